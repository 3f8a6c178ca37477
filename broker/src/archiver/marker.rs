//! Whether the archive is this broker set's. The journal and a marker object hold the same random id. That tells a folder that is
//! not shared or not mounted from an empty archive, and keeps a second broker of the same name from writing.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_store::StoreError;
use minimq_store::backup::RESTORED;
use tokio::time::{Instant, timeout};

use crate::base::Refusal;
use crate::state::{Change, Owner, Tenure};

use super::{Archiver, SHORT_CALL};

/// No topic has a dot in its name.
pub(super) const MARKER: &str = "owner.id";
/// Stands for the id of a damaged marker. No owner has it.
const UNREADABLE: u64 = 0;

pub(super) fn new_id() -> u64 {
    fastrand::u64(UNREADABLE + 1..)
}

pub(super) fn marker_of(id: u64) -> Bytes {
    format!("{id:016x}\n").into()
}

impl Archiver {
    /// The id in the marker; `None` if there is no marker.
    pub(super) async fn read_marker(&self) -> Result<Option<u64>, Refusal> {
        let owner = self.archived.owner();
        let marker = self.call(SHORT_CALL, self.place()?.get(MARKER)).await?;
        let id = marker.map(|bytes| {
            u64::from_str_radix(String::from_utf8_lossy(&bytes).trim(), 16).unwrap_or(UNREADABLE)
        });
        let mut findings = self.findings.lock();
        findings.marker = id;
        findings.marker_read = Some((Instant::now(), owner));
        Ok(id)
    }

    /// Whether the archive was this set's when it last answered.
    pub(super) fn has_seen_own_marker(&self) -> bool {
        let marker = self.findings.lock().marker;
        self.archived
            .owner()
            .is_some_and(|owner| owner.tenure == Tenure::Marked && marker == Some(owner.id))
    }

    /// Whether this broker may only read until an operator adopts the archive.
    pub(super) fn awaits_adoption(&self) -> bool {
        let marker = self.findings.lock().marker;
        let owner = self.archived.owner();
        let is_restored = owner.is_some_and(|owner| owner.tenure == Tenure::Restored);
        is_restored || marker.is_some() && marker != owner.map(|owner| owner.id)
    }

    /// Whether an earlier store of this set may have archived messages that the journal does not list.
    pub(crate) async fn may_have_unlisted_messages(&self, patience: Duration) -> bool {
        let is_marked = self
            .archived
            .owner()
            .is_some_and(|owner| owner.tenure == Tenure::Marked);
        // A new store has not read the marker yet, unless it has something to archive.
        if self.place.is_some() && !is_marked {
            let Ok(Ok(_)) = timeout(patience, self.read_marker()).await else {
                return true;
            };
        }
        self.awaits_adoption()
    }

    /// Reads the marker, and refuses unless this broker may change the archive.
    pub(super) async fn check_owner(&self) -> Result<(), Refusal> {
        let place = self.place()?;
        let marker = self.read_marker().await?;
        // In this order, since the file is removed after the journal has the fact.
        let has_file = !self.config.get().is_slave() && self.restored_file().exists();
        let owner = self.archived.owner();
        let why = match (owner, marker) {
            (Some(owner), _) if has_file || owner.tenure == Tenure::Restored => format!(
                "this broker was restored from a backup, and only reads {place}. If the original broker is gone for good, stop this one \
                 and run `mqbroker --restore-archive`. To do without the messages that were archived after the backup, run `mqadmin \
                 archive adopt`"
            ),
            (Some(owner), Some(id)) if owner.id == id => return Ok(()),
            (_, Some(_)) => format!(
                "{place} belongs to another store, so this broker writes nothing there. If that store is gone for good, stop this broker \
                 and run `mqbroker --restore-archive`. If this one has lost its journal, run `mqadmin archive adopt`. Otherwise \
                 change archiveLocation"
            ),
            (_, None) => format!(
                "{place} lacks the marker {MARKER} of this broker set. Check archiveLocation: a folder must be mounted, and shared by \
                 all members. If the archive is lost, run `mqadmin archive adopt`"
            ),
        };
        Err(Refusal::error(why))
    }

    /// Makes an unused archive this set's. The id is durable before the marker has it, so a crash leaves no marker of nobody's.
    pub(super) async fn claim(self: &Arc<Self>) -> Result<(), Refusal> {
        let _turn = self.turn.lock().await;
        let id = match self.archived.owner() {
            Some(Owner {
                id,
                tenure: Tenure::Claimed,
            }) => id,
            Some(_) => return Ok(()),
            None => new_id(),
        };
        if self.read_marker().await?.is_none() {
            if self.archived.owner().is_none() {
                self.write_owner(id, Tenure::Claimed).await?;
            }
            self.until_safe().await?;
            self.call(SHORT_CALL, self.place()?.create()).await?;
            self.call(SHORT_CALL, self.place()?.put_new(MARKER, marker_of(id)))
                .await?;
        }
        self.check_owner().await?;
        self.write_owner(id, Tenure::Marked).await
    }

    pub(super) async fn write_owner(
        self: &Arc<Self>,
        id: u64,
        tenure: Tenure,
    ) -> Result<(), Refusal> {
        self.blocking(move |archiver| {
            archiver
                .log
                .writer()?
                .write([Change::ArchiveOwner(Owner { id, tenure })])
        })
        .await
    }

    /// Returns when all that this master has written is durable.
    pub(super) async fn until_safe(&self) -> Result<(), Refusal> {
        let durability = self.log.begin_change().synced().allow_without_slave();
        durability.wait(&self.log, self.log.end()).await
    }

    /// The file that `mqadmin restore` leaves in a store.
    pub(super) fn restored_file(&self) -> PathBuf {
        self.config.get().store.store_path_root_dir.join(RESTORED)
    }

    /// Moves the fact that this store was restored from its file to the journal, where it binds all later members and masters.
    /// `restored_end`: where the log ended at the start. Returns whether that is done. Waits for the disk.
    pub(super) fn note_restore(&self, restored_end: i64) -> Result<bool, Refusal> {
        let file = self.restored_file();
        if !file.exists() {
            return Ok(true);
        }
        if let Some(owner) = self.archived.owner() {
            if self.config.get().is_slave() {
                // A backup may be the start of a new member of the live set. Then the master's journal decides.
                if self.log.journal.last_record() < Some(restored_end) {
                    return Ok(false);
                }
            } else if owner.tenure != Tenure::Restored {
                let restored = Owner {
                    tenure: Tenure::Restored,
                    ..owner
                };
                self.log
                    .journal
                    .writer()?
                    .write([Change::ArchiveOwner(restored)])?;
            }
            self.store.log_store().flush()?;
        }
        std::fs::remove_file(&file).map_err(|error| StoreError::io(file, "remove", error))?;
        Ok(true)
    }
}
