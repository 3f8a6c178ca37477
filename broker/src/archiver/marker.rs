//! Checks that the archive belongs to this broker set: the archive's marker and the set's journal must hold the same
//! random owner id. The check keeps a folder that is not mounted, or not shared by all members, from being mistaken for
//! an empty archive. It also keeps a second broker of the same name from writing.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_store::StoreError;
use minimq_store::backup::RESTORED;
use tokio::time::{Instant, timeout};

use crate::base::Refusal;
use crate::state::{ArchiveOwner, Change, Ownership};

use super::{Archiver, SHORT_TIMEOUT};

/// This name cannot clash with a topic's folder, because topic names have no dot.
pub(super) const MARKER: &str = "owner.id";
/// The id reported for a damaged marker. No owner has this id.
const DAMAGED_MARKER_ID: u64 = 0;

pub(super) fn new_owner_id() -> u64 {
    fastrand::u64(DAMAGED_MARKER_ID + 1..)
}

pub(super) fn encode_marker(id: u64) -> Bytes {
    format!("{id:016x}\n").into()
}

impl Archiver {
    /// Reads the owner id from the marker, and caches it in `state`. `None` if there is no marker.
    pub(super) async fn read_marker(&self) -> Result<Option<u64>, Refusal> {
        let owner = self.archived.owner();
        let marker = self
            .with_timeout(SHORT_TIMEOUT, self.storage()?.get(MARKER))
            .await?;
        let id = marker.map(|bytes| {
            u64::from_str_radix(String::from_utf8_lossy(&bytes).trim(), 16)
                .unwrap_or(DAMAGED_MARKER_ID)
        });
        let mut state = self.state.lock();
        state.marker_owner_id = id;
        state.marker_read = Some((Instant::now(), owner));
        Ok(id)
    }

    /// Whether the marker had this broker set's id when it was last read.
    pub(super) fn has_seen_own_marker(&self) -> bool {
        let marker_id = self.state.lock().marker_owner_id;
        self.archived.owner().is_some_and(|owner| {
            owner.ownership == Ownership::Marked && marker_id == Some(owner.id)
        })
    }

    /// Whether this broker may only read the archive until an operator takes it over with `mqadmin archive adopt`.
    pub(super) fn awaits_adoption(&self) -> bool {
        let marker_id = self.state.lock().marker_owner_id;
        let owner = self.archived.owner();
        let is_restored = owner.is_some_and(|owner| owner.ownership == Ownership::Restored);
        is_restored || marker_id.is_some() && marker_id != owner.map(|owner| owner.id)
    }

    /// Whether this store is restored from a backup, so that it may only read the archive, and no old log file is
    /// waiting for an upload. That state is normal when an operator opens a backup to rescue messages or to practise a
    /// restore.
    pub(crate) fn only_reads_without_harm(&self) -> bool {
        let owner = self.archived.owner();
        let state = self.state.lock();
        owner.is_some_and(|owner| {
            owner.ownership == Ownership::Restored && state.marker_owner_id == Some(owner.id)
        }) && state.cleaner_blocked.is_none()
    }

    /// Whether the archive may have messages that the journal does not list, because they were archived before this
    /// set's store was replaced. Also true if the marker cannot be read in time.
    pub(crate) async fn may_have_unlisted_messages(&self, timeout_duration: Duration) -> bool {
        let is_marked = self
            .archived
            .owner()
            .is_some_and(|owner| owner.ownership == Ownership::Marked);
        // `awaits_adoption` relies on the last read of the marker. A new store reads the marker only once it has
        // something to archive, so read it now.
        if self.storage.is_some() && !is_marked {
            let Ok(Ok(_)) = timeout(timeout_duration, self.read_marker()).await else {
                return true;
            };
        }
        self.awaits_adoption()
    }

    /// Reads the marker, and refuses unless this broker may change the archive.
    pub(super) async fn check_owner(&self) -> Result<(), Refusal> {
        let storage = self.storage()?;
        // A fenced site must not write, because a second site is about to take the archive over.
        self.log.refuse_while_fenced()?;
        let marker = self.read_marker().await?;
        // Check the flag file of a restore before the journal, because the file is removed once the journal records the
        // restore. In the other order, the removal could fall between the two checks, and both would miss the restore.
        let has_restored_file = !self.config.get().is_slave() && self.restored_file().exists();
        let owner = self.archived.owner();
        let why = match (owner, marker) {
            (Some(owner), _) if has_restored_file || owner.ownership == Ownership::Restored => {
                format!(
                    "this broker was restored from a backup, and only reads {storage}. While the original broker runs, \
                     as during a rescue or a drill, leave it so. If that one is gone for good, stop this set and run \
                     `mqbroker --restore-archive`, or, to do without the messages that were archived after the backup, \
                     `mqadmin archive adopt -b SET`. Both take the archive from the original"
                )
            }
            (Some(owner), Some(id)) if owner.id == id => return Ok(()),
            (_, Some(_)) => format!(
                "{storage} belongs to another store, so this broker writes nothing there. If that store is gone for \
                 good, stop this set and run `mqbroker --restore-archive`. If this one has lost its journal, run \
                 `mqadmin archive adopt -b SET`. Otherwise change archiveLocation"
            ),
            (_, None) => format!(
                "{storage} lacks the marker {MARKER} of this broker set. Check archiveLocation: a folder must be \
                 mounted, and shared by all members. If the archive is lost, run `mqadmin archive adopt -b SET`"
            ),
        };
        Err(Refusal::error(why))
    }

    /// Claims an unused archive for this broker set. The id is durable in the journal before the marker is written, so
    /// a crash cannot leave a marker without an owner.
    pub(super) async fn claim(self: &Arc<Self>) -> Result<(), Refusal> {
        let _write_guard = self.write_lock.lock().await;
        let id = match self.archived.owner() {
            Some(ArchiveOwner {
                id,
                ownership: Ownership::Claimed,
            }) => id,
            // The claim is complete, or this is a restored store, which must not claim the archive.
            Some(_) => return Ok(()),
            None => new_owner_id(),
        };
        if self.read_marker().await?.is_none() {
            if self.archived.owner().is_none() {
                self.write_owner(id, Ownership::Claimed).await?;
            }
            self.wait_until_durable().await?;
            self.with_timeout(SHORT_TIMEOUT, self.storage()?.create())
                .await?;
            self.with_timeout(
                SHORT_TIMEOUT,
                self.storage()?.put_new(MARKER, encode_marker(id)),
            )
            .await?;
        }
        // Read the marker back, since another broker may have written its own first.
        self.check_owner().await?;
        self.write_owner(id, Ownership::Marked).await
    }

    pub(super) async fn write_owner(
        self: &Arc<Self>,
        id: u64,
        ownership: Ownership,
    ) -> Result<(), Refusal> {
        self.run_blocking(move |archiver| {
            archiver
                .log
                .writer()?
                .write([Change::ArchiveOwner(ArchiveOwner { id, ownership })])
        })
        .await
    }

    pub(super) async fn wait_until_durable(&self) -> Result<(), Refusal> {
        let durability = self
            .log
            .capture_durability()
            .with_forced_fsync()
            .allow_without_slave();
        durability.wait(&self.log, self.log.end()).await
    }

    /// The flag file that `mqadmin restore` leaves in a store.
    pub(super) fn restored_file(&self) -> PathBuf {
        self.config.get().store.store_path_root_dir.join(RESTORED)
    }

    /// If this store has the flag file of a restore from a backup, records the restore in the journal for all later
    /// replicas and masters, and removes the file. Returns `false` if it must be called again later. Blocks on disk
    /// I/O.
    ///
    /// `restored_end` is the end of the log at startup. On a slave, later records come from its master.
    pub(super) fn record_restore(&self, restored_end: i64) -> Result<bool, Refusal> {
        let file = self.restored_file();
        if !file.exists() {
            return Ok(true);
        }
        if let Some(owner) = self.archived.owner() {
            if self.config.get().is_slave() {
                // A slave records nothing, because the backup may only have seeded it for a running set, whose master's
                // journal has the true ownership. Keep the flag file until a journal record has arrived from that
                // master.
                if self.log.journal.last_record() < Some(restored_end) {
                    return Ok(false);
                }
            } else if owner.ownership != Ownership::Restored {
                let restored = ArchiveOwner {
                    ownership: Ownership::Restored,
                    ..owner
                };
                self.log
                    .journal
                    .writer()?
                    .write([Change::ArchiveOwner(restored)])?;
            }
            // The journal's record must be on disk before the flag file is removed.
            self.store.log_store().flush()?;
        }
        std::fs::remove_file(&file).map_err(|error| StoreError::io(file, "remove", error))?;
        Ok(true)
    }
}
