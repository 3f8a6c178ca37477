//! Periodic maintenance of the journal. The log must be kept from the latest snapshot on, so old log files can be
//! deleted only after a newer snapshot is written.
//!
//! On each *tick*, a slave applies new journal records. A master writes a snapshot if one is due, and then the buffered
//! offset commits. Once the journal alone can rebuild the tables (`is_from_log`), both also mark the exports as covered
//! (see `exports`).

use std::sync::atomic::Ordering;

use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::PhysicalOffset;

use super::Log;
use crate::base::Refusal;
use crate::log::journal::{Activity, Gap, StoreLog, Writer};

/// The disk counts as nearly full if it has room for fewer than this many log files.
const LOW_SPACE_FILES: i64 = 4;

impl Log {
    /// Makes the next tick write a snapshot.
    pub(crate) fn request_snapshot(&self) {
        self.snapshot_requested.store(true, Ordering::Release);
    }

    /// Records for `journal_problem` whether a tick failed. Of several failures in a row, only the first is logged.
    pub(crate) fn record_tick_outcome(&self, outcome: Result<(), Refusal>) {
        // A refusal during a handover or a shutdown is not a failure.
        let failure = outcome.err().filter(|refusal| !refusal.is_transient());
        let problem = failure.map(|refusal| {
            format!(
                "the journal of topics, groups and offsets is behind: {}",
                refusal.remark
            )
        });
        let previous_problem = std::mem::replace(&mut *self.tick_error.lock(), problem.clone());
        if let Some(problem) = problem.filter(|_| previous_problem.is_none()) {
            tracing::error!("{problem}");
        }
    }

    /// Why the tables and the log disagree, if they do: the last tick failed, or journal records are missing.
    pub(crate) fn journal_problem(&self) -> Option<String> {
        let tick_error = self.tick_error.lock().clone();
        tick_error.or_else(|| self.journal.gap().as_ref().map(Gap::operator_message))
    }

    pub(crate) fn hold_for_archive(&self, from: i64) {
        self.archive_from.store(from, Ordering::Release);
    }

    /// Tells retention from which offset on it must keep the log: the lowest one that the snapshot, the archive or a
    /// waiting message needs.
    ///
    /// - `reserve` is called with the maximum size of the next snapshot, to reserve disk space for it.
    /// - `oldest_waiting` is called with the offset up to which the log is flushed and replicated. It also gets the
    ///   offset from which the snapshot needs the log, if the tables come from one. It returns the offset of the oldest
    ///   waiting message that must be kept.
    ///
    /// Does nothing if another thread holds the journal's lock.
    pub(crate) fn advance_retention(
        &self,
        reserve: impl FnOnce(i64),
        oldest_waiting: impl FnOnce(i64, Option<i64>) -> i64,
    ) {
        let log = self.store.log();
        self.journal.try_with_retention_needs(|needs| {
            let durable_end = log.flushed_offset().min(log.dispatch_limit()).get();
            let snapshot_start = needs.snapshot.as_ref().map(|snapshot| snapshot.start);
            let snapshot_from = match needs.snapshot {
                // The latest snapshot is not durable yet. If a power cut or a failover removes it, the previous
                // snapshot is needed, so leave the retention limit unchanged.
                Some(snapshot) if snapshot.end > durable_end => None,
                Some(snapshot) => Some(snapshot.start),
                // No snapshot yet. Keep the log that is not dispatched yet: it may hold a first snapshot that this
                // broker has not read.
                None => Some(self.store.dispatcher().position().get()),
            };
            if let Some(len) = needs.next_snapshot_len {
                reserve(len);
            }
            if let Some(from) = snapshot_from {
                let from = from
                    .min(oldest_waiting(durable_end, snapshot_start))
                    .min(self.archive_from.load(Ordering::Acquire));
                self.store.cleaner().keep_from(Some(PhysicalOffset(from)));
            }
        });
    }

    /// Whether `Log::maintain` may have something to do. Never blocks, so that an idle broker needs no blocking thread.
    pub(crate) fn has_work(&self) -> bool {
        if self.tick_error.lock().is_some() {
            return true;
        }
        let exports_are_uncovered = !self.journal.log().exports.is_covered_by_journal();
        match self.journal.activity() {
            Activity::Busy => true,
            Activity::Leading(writer) => {
                writer.is_from_log() && exports_are_uncovered
                    || writer.has_buffered()
                    || self.is_snapshot_due(&writer)
            }
            Activity::Following {
                read_to,
                is_from_log,
            } => {
                // This is a slave, or a master that has yet to make its journal writable and so always has work. A
                // slave has work if the journal's queue has unread records, or if the next tick would mark it as caught
                // up (see `freshness`).
                let dispatched = self.store.dispatcher().position().get();
                let journal_queue = self.store.queues().get(JOURNAL_TOPIC, 0);
                is_from_log && exports_are_uncovered
                    || !self.config.get().is_slave()
                    || journal_queue.is_some_and(|queue| queue.physical_end() > read_to)
                    || self.freshness.lock().catches_up_at(dispatched)
            }
        }
    }

    fn is_snapshot_due(&self, writer: &Writer<'_, StoreLog>) -> bool {
        if !writer.is_from_log() {
            // The first snapshot is due once there is a message or any metadata. A broker that was never used writes
            // nothing, so that it can still become the slave of any master.
            let tables = self.tables();
            let change_counts = (
                tables.topics.version().counter,
                tables.groups.version().counter,
            );
            return self.end() > 0 || change_counts != (0, 0) || !tables.offsets.is_empty();
        }
        // Write a new snapshot if the current one lies in log files that this broker or a slave wants to delete. If
        // only the archive or a waiting message keeps those files, a new snapshot would free nothing.
        let blocks_retention = self
            .local_deletion_offset()
            .max(self.slave_deletion_offset())
            .is_some_and(|below| writer.has_snapshot_below(below))
            || self.will_soon_block_retention(writer);
        self.snapshot_requested.load(Ordering::Acquire)
            || writer.is_snapshot_due(self.store.log().file_size(), blocks_retention)
    }

    /// Whether the disk is nearly full and the snapshot pins the oldest log file. A new snapshot is then written early.
    /// By the time the file is due for deletion, growing consume queues may have used up the space reserved for the
    /// snapshot.
    fn will_soon_block_retention(&self, writer: &Writer<'_, StoreLog>) -> bool {
        let log = self.store.log();
        self.store.free_log_bytes() < LOW_SPACE_FILES * log.file_size()
            && writer.has_snapshot_below(log.next_file_start(log.min_offset()).get())
    }

    /// Runs one tick. On a master, `write_more` can add the caller's own changes to the journal. Blocks on disk I/O.
    pub(crate) fn maintain(
        &self,
        write_more: impl FnOnce(&mut Writer<'_, StoreLog>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let Ok(is_due) = self
            .journal
            .writer()
            .map(|writer| self.is_snapshot_due(&writer))
        else {
            // This broker is not master, so it only reads the journal.
            let dispatched = self.store.dispatcher().position().get();
            self.journal.catch_up_and_mark_exports()?;
            self.record_applied(dispatched);
            return Ok(());
        };
        // Return a failure of the snapshot only at the end, so that the buffered offsets are written anyway.
        let snapshot_result = if is_due {
            self.write_snapshot()
        } else {
            Ok(())
        };
        let mut writer = self.journal.writer()?;
        if writer.is_from_log() {
            // The snapshot exists, so this call only marks the exports as covered.
            writer.ensure_initial_snapshot()?;
        }
        write_more(&mut writer)?;
        writer.write_buffered().and(snapshot_result)
    }

    fn write_snapshot(&self) -> Result<(), Refusal> {
        let was_requested = self.snapshot_requested.swap(false, Ordering::AcqRel);
        let written = self.journal.snapshot();
        if written.is_err() && was_requested {
            self.request_snapshot();
        }
        written
    }
}
