//! The work on the journal that no request asks for. A slave applies new records. A master writes what it has gathered, and
//! snapshots. Both keep retention from deleting what is still needed.

use std::sync::atomic::Ordering;

use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::{PhysicalOffset, internal};

use crate::base::Refusal;
use crate::log::journal::{Activity, Gap, StoreLog, Writer};

use super::Log;

/// With room for fewer log files than this, the reserve is about to be reached.
const FEW_FILES: i64 = 4;

impl Log {
    /// Has the next tick write a snapshot: for a slave whose log has none, or in place of damaged records.
    pub(crate) fn want_snapshot(&self) {
        self.snapshot_wanted.store(true, Ordering::Release);
    }

    /// Notes how a tick went. Of several failures in a row, only the first is logged.
    pub(crate) fn note_tick(&self, outcome: Result<(), Refusal>) {
        // A master that hands over or stops does not fail.
        let failure = outcome.err().filter(|refusal| !refusal.is_transient());
        let trouble = failure.map(|refusal| {
            format!(
                "the journal of topics, groups and offsets is behind: {}",
                refusal.remark
            )
        });
        let before = std::mem::replace(&mut *self.trouble.lock(), trouble.clone());
        if let Some(trouble) = trouble.filter(|_| before.is_none()) {
            tracing::error!("{trouble}");
        }
    }

    /// Why the tables are not what the log says, or the reverse.
    pub(crate) fn trouble(&self) -> Option<String> {
        let of_tick = self.trouble.lock().clone();
        of_tick.or_else(|| self.journal.gap().as_ref().map(Gap::trouble))
    }

    /// [`Log::advance_retention`] will keep the log from this offset on.
    pub(crate) fn hold_for_archive(&self, from: i64) {
        self.archive_from.store(from, Ordering::Release);
    }

    /// Moves the limit of retention up to the journal's snapshot, or to what `others_keep_from` says. That gets the offset up to
    /// which the log is on disk and confirmed. `reserve` gets the bytes that the next snapshot may take.
    pub(crate) fn advance_retention(
        &self,
        reserve: impl FnOnce(i64),
        others_keep_from: impl FnOnce(i64) -> i64,
    ) {
        let log = self.store.log();
        self.journal.with_needs(|needs| {
            let safe = log.flushed_offset().min(log.dispatch_limit()).get();
            let snapshot_from = match needs.snapshot {
                // A power cut or a failover may still remove a new snapshot, and then the one before it is needed.
                Some(snapshot) if snapshot.end > safe => None,
                Some(snapshot) => Some(snapshot.start),
                // The first snapshot may arrive before the next tick.
                None => Some(self.store.dispatcher().position().get()),
            };
            if let Some(len) = needs.next_snapshot_len {
                reserve(len);
            }
            if let Some(from) = snapshot_from {
                let from = from
                    .min(others_keep_from(safe))
                    .min(self.archive_from.load(Ordering::Acquire));
                self.store.cleaner().keep_from(Some(PhysicalOffset(from)));
            }
        });
    }

    /// Whether [`Log::tend`] may have something to do. Never waits, which spares an idle broker a thread.
    pub(crate) fn has_work(&self) -> bool {
        if self.trouble.lock().is_some() {
            return true;
        }
        let is_unclaimed = !self.journal.log().exports.is_claimed();
        match self.journal.activity() {
            Activity::Busy => true,
            Activity::Leading(writer) => {
                writer.is_from_log() && is_unclaimed
                    || writer.has_gathered()
                    || self.is_snapshot_due(&writer)
            }
            Activity::Following {
                read_to,
                is_from_log,
            } => {
                let queue = self.store.queues().get(JOURNAL_TOPIC, 0);
                is_from_log && is_unclaimed
                    || !self.config.get().is_slave()
                    || queue.is_some_and(|queue| queue.physical_end() > read_to)
            }
        }
    }

    fn is_snapshot_due(&self, writer: &Writer<'_, StoreLog>) -> bool {
        if !writer.is_from_log() {
            // A broker that was never used writes nothing, so that it can still become the slave of any master.
            let tables = self.tables();
            let counters = (
                tables.topics.version().counter,
                tables.groups.version().counter,
            );
            return self.end() > 0 || counters != (0, 0) || !tables.offsets.is_empty();
        }
        // The archive or a waiting message may hold the log instead. More snapshots would then only take the room that those need.
        let holds_back = self
            .wants_to_delete()
            .max(self.slave_wants_to_delete())
            .is_some_and(|below| writer.has_snapshot_below(below))
            || self.will_soon_hold_back(writer);
        self.snapshot_wanted.load(Ordering::Acquire)
            || writer.is_snapshot_due(self.store.log().file_size(), holds_back)
    }

    /// Growing queues can take the room of a whole log file out of the reserve. So the snapshot leaves the oldest file before that.
    fn will_soon_hold_back(&self, writer: &Writer<'_, StoreLog>) -> bool {
        let log = self.store.log();
        internal::room(&self.store) < FEW_FILES * log.file_size()
            && writer.has_snapshot_below(log.next_file_start(log.min_offset()).get())
    }

    /// One tick. A master also calls `write_more`. Waits for the disk.
    pub(crate) fn tend(
        &self,
        write_more: impl FnOnce(&mut Writer<'_, StoreLog>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let Ok(is_due) = self
            .journal
            .writer()
            .map(|writer| self.is_snapshot_due(&writer))
        else {
            return self.journal.catch_up_and_claim();
        };
        // Offsets are written even if the snapshot has no room.
        let snapshot = if is_due {
            self.write_snapshot()
        } else {
            Ok(())
        };
        let mut writer = self.journal.writer()?;
        if writer.is_from_log() {
            writer.begin()?;
        }
        write_more(&mut writer)?;
        writer.write_gathered().and(snapshot)
    }

    fn write_snapshot(&self) -> Result<(), Refusal> {
        let was_wanted = self.snapshot_wanted.swap(false, Ordering::AcqRel);
        let written = self.journal.snapshot();
        if written.is_err() && was_wanted {
            self.want_snapshot();
        }
        written
    }
}
