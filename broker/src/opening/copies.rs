//! Repairs damage in the commit log at startup, before any consumer can skip the affected messages. Intact bytes
//! are fetched from the other members of the set, and written over the damaged ranges as patches.
//!
//! The store is reopened after each round of patches, so that recovery sees the repaired records.
//!
//! If recovery finds damage at the end of the log, it truncates the log there, and lists the lost tail as a range in
//! the state `LostEnd`.

use std::cell::LazyCell;
use std::ops::Range;

use minimq_store::commit_log::resync::intact_len;
use minimq_store::damage::list::DamageState;
use minimq_store::patch::Patch;
use minimq_store::repair::check::give_up;
use minimq_store::repair::end::DoubtfulEnd;
use minimq_store::{PhysicalOffset, Store, StoreError, StoreRole};
use tokio::runtime::Handle;

use super::{Opened, Opener};
use crate::base::StartError;
use crate::ha::{MAX_REPAIR_LEN, RepairAction, RepairSources, local_intact_copy};
use crate::log::journal::GapCause;

impl Opener<'_> {
    /// Fetches any intact records that another member has after the end of the local log, within the same log file.
    /// Recovery cannot always tell whether a crash has lost acknowledged records there. That doubt is common, since
    /// merely killing a master causes it, so the fetch does not wait for absent members.
    pub(super) fn patch_for_suspect_tail(&self, store: &Store) -> Option<Patch> {
        let DoubtfulEnd { at, epoch } = DoubtfulEnd::of(store, self.store_config.role)?;
        let log = store.log();
        let file_end = log.next_file_start(PhysicalOffset(at)).get();
        let range = at..file_end.min(at + MAX_REPAIR_LEN);
        let mut members = self.repair_sources(store);
        let search = async {
            // Ask only members in the same epoch: a later master has written different records at this offset.
            members.retain_in_epoch(epoch).await;
            members.copy_of(&range).await
        };
        let mut copy = Handle::current().block_on(search)?;
        let len @ 1.. = intact_len(&copy.patch.bytes, at, log.file_size()) else {
            return None;
        };
        copy.patch.bytes.truncate(len);
        tracing::warn!("{copy}");
        Some(copy.patch)
    }

    /// Patches damaged ranges and reopens the store, until nothing more can be repaired. It loops because a repaired
    /// journal record may point to another damaged one.
    pub(super) fn repair_from_members(&mut self, mut opened: Opened) -> Result<Opened, StartError> {
        loop {
            let gaps_before = opened.journal.gaps();
            let mut patches = self.patches_for_log(&opened)?;
            let mut ranges_to_patch = opened.damaged_ranges().undecided();
            ranges_to_patch.retain(|part| {
                patches
                    .iter()
                    .any(|patch| part.log_range().contains(&patch.at))
            });
            let is_for_journal = patches.is_empty();
            if is_for_journal {
                patches = self.patches_for_journal(&opened);
            }
            if patches.is_empty() {
                return Ok(opened);
            }
            opened = self.reopen_with(opened, &patches)?;
            // Stop if the patches have not changed the gaps, or this would loop forever.
            if is_for_journal && opened.journal.gaps() == gaps_before {
                return Ok(opened);
            }
            let mut still_damaged = opened.damaged_ranges().undecided();
            still_damaged.retain(|part| {
                ranges_to_patch
                    .iter()
                    .any(|before| before.log_range() == part.log_range())
            });
            for part in still_damaged {
                if !self.config.store.skip_damaged_records {
                    opened.close()?;
                    return Err(StartError::Setting(format!(
                        "the log is still damaged at offset {} after another member's copy was written there. Check \
                         the disk. Promote that member, which has more messages, or give them up with \
                         skipDamagedRecords=true",
                        part.log_range().start
                    )));
                }
                give_up(&opened.store, &part)?;
            }
        }
    }

    /// Fetches patches for the undecided ranges, until `MAX_REPAIR_LEN` bytes are reached. A master gives up the ranges
    /// that no member can supply.
    fn patches_for_log(&self, opened: &Opened) -> Result<Vec<Patch>, StoreError> {
        let mut parts = opened.damaged_ranges().undecided();
        // A truncated tail needs no patch if replication will restore it.
        parts
            .retain(|part| part.state != DamageState::LostEnd || !self.replication_restores_tail());
        let mut members = LazyCell::new(|| self.repair_sources(&opened.store));
        let mut patches = Vec::new();
        let mut copied_bytes = 0;
        for part in parts {
            match Handle::current().block_on(members.decide(&part)) {
                RepairAction::Copy(copy) => {
                    tracing::warn!("{copy}");
                    copied_bytes += copy.patch.bytes.len() as i64;
                    patches.push(copy.patch);
                }
                RepairAction::GiveUp if self.store_config.role == StoreRole::Master => {
                    give_up(&opened.store, &part)?
                }
                // Left undecided: the running broker keeps asking the other members.
                RepairAction::GiveUp | RepairAction::Wait(_) => {}
            }
            if copied_bytes >= MAX_REPAIR_LEN {
                break;
            }
        }
        Ok(patches)
    }

    /// Fetches patches for the journal's gaps. A gap can lie outside the undecided ranges: in a part of the log that
    /// recovery did not scan, or in a range that was given up.
    ///
    /// A record can also be intact, with only its consume queue entry wrong. The patch is then the local record itself:
    /// after any patch, the store rescans the log from that offset, and so rebuilds the entry.
    fn patches_for_journal(&self, opened: &Opened) -> Vec<Patch> {
        let mut members = LazyCell::new(|| self.repair_sources(&opened.store));
        let mut tail_sources = LazyCell::new(|| self.sources_for_lost_tail(&opened.store));
        let end = opened.store.log().max_offset().get();
        let mut copy_of = |part: &Range<i64>| {
            let members = if part.start < end {
                &mut *members
            } else {
                &mut *tail_sources
            };
            Handle::current().block_on(members.copy_of(part))
        };
        let mut patches = Vec::new();
        for gap in opened.journal.gaps() {
            if gap.cause == GapCause::Damaged
                && let Some(part) = opened.journal.log().damaged_range(&gap)
                && let Some(copy) =
                    copy_of(&part).or_else(|| local_intact_copy(&opened.store, &part))
            {
                tracing::warn!("{copy}");
                patches.push(copy.patch);
            }
        }
        patches
    }

    /// The members from which records past the end of the local log may be fetched. A slave may use only members in its
    /// own last epoch. Records of a later master would contradict its epoch history, so its log would be truncated and
    /// copied again at each start.
    fn sources_for_lost_tail<'s>(&'s self, store: &'s Store) -> RepairSources<'s> {
        let mut members = self.repair_sources(store);
        // `epoch` contains the first byte after the log's end. `last_epoch` returns 0 if no epoch does.
        if self.store_config.role == StoreRole::Slave
            && let Some(epochs) = store.log_store().epochs()
            && let epoch @ 1.. = epochs.last_epoch(store.log().max_offset().plus(1))
        {
            Handle::current().block_on(members.retain_in_epoch(epoch));
        }
        members
    }

    /// Whether replication brings back a lost tail. A slave copies it from its master, and some masters wait until they
    /// have copied it from a slave.
    fn replication_restores_tail(&self) -> bool {
        self.store_config.role == StoreRole::Slave || self.config.waits_indefinitely_for_restore()
    }

    /// If replication will restore a lost tail, removes that tail from the damaged ranges. Clears the log's `intact`
    /// flag instead, so that the broker set knows that this broker may lack messages.
    pub(super) fn leave_truncated_tail_to_replication(
        &self,
        opened: &Opened,
    ) -> Result<(), StoreError> {
        if let Some(lost) = opened.damaged_ranges().lost_end()
            && self.replication_restores_tail()
        {
            opened
                .store
                .log_store()
                .update_epochs(|epochs| epochs.intact = false)?;
            opened.damaged_ranges().remove(&lost);
            opened.damaged_ranges().save()?;
        }
        Ok(())
    }
}
