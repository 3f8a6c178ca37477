//! Brings the consume queues and the key index into agreement with the log. Recovery calls the methods of the trait
//! `Derived` in this order:
//!
//! 1. `will_cut`, only if a slave is about to truncate its log, and then `load`, which opens queues and index.
//! 2. `needed_from` says from where the log must be replayed, and `rewind` moves the queues' ends back to that point.
//! 3. Recovery scans the log. It shows each intact record to `see`, and each damaged one to `see_damaged`. `accept`
//!    gives a replayed record its queue entry, unless `is_deleted` says that the record's topic was deleted. If the log
//!    is damaged, `record_starts` tells the scan where records begin according to the queues.
//! 4. In a replicated store, `undo_deletions` undoes the deletions of topics whose journal records the log has lost. If
//!    there are any, the whole log is replayed.
//! 5. `truncate` removes the entries beyond the end of the log, and `next_offsets` says where appends continue.
//!
//! The index adds missing records by itself after the store is open.

use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;

use super::dispatcher::{RecentQueues, add_to_queue};
use super::last_stop::PreRecoveryState;
use crate::checkpoint::CheckpointContent;
use crate::consume_queue::{ConsumeQueues, Deletions, WhenFull};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::index::Index;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::recovery::{Derived, RecordPlace};

/// The consume queues and the key index, as recovery sees them.
#[derive(Debug)]
pub struct DerivedData<'a> {
    queues: &'a ConsumeQueues,
    index: &'a Index,
    queue_cache: RecentQueues,
    deletions: Deletions,
    /// After a clean shutdown, all records below this log offset have their queue entries. Otherwise 0.
    complete_below: i64,
    log_min: i64,
    /// Whether this recovery truncates the log on request, as a slave does to match its master.
    is_truncating: bool,
    /// What the store had before this recovery, for reporting what was lost.
    pub(crate) pre_recovery: PreRecoveryState,
}

impl<'a> DerivedData<'a> {
    /// `queues` and `index` must not be loaded yet.
    pub fn new(queues: &'a ConsumeQueues, index: &'a Index) -> Self {
        Self {
            queues,
            index,
            queue_cache: RecentQueues::default(),
            deletions: Deletions::default(),
            complete_below: 0,
            log_min: 0,
            is_truncating: false,
            pre_recovery: PreRecoveryState::default(),
        }
    }

    /// The log range of the last record in the journal's queue.
    fn last_journal_record(&self) -> Result<Option<Range<i64>>, StoreError> {
        let Some(queue) = self.queues.get(JOURNAL_TOPIC, 0) else {
            return Ok(None);
        };
        let entry = queue.entry(queue.max_offset() - 1)?;
        Ok(entry.and_then(|entry| Some(entry.physical_offset..entry.physical_end()?)))
    }
}

impl Derived for DerivedData<'_> {
    fn will_cut(&mut self, at: PhysicalOffset) {
        self.is_truncating = true;
        self.queues.set_truncation_offset(at.get());
    }

    fn load(
        &mut self,
        was_clean_shutdown: bool,
        checkpoint: &CheckpointContent,
    ) -> Result<(), StoreError> {
        // Only mini-MQ writes log offsets to the checkpoint, so `dispatched` is `None` if RocketMQ 4.9.8 ran on this
        // store last.
        let checkpoint_offsets = checkpoint.flushed_offset.zip(checkpoint.dispatched_offset);
        let dispatched = checkpoint_offsets.map(|(flushed, dispatched)| flushed.min(dispatched));
        // After a crash, only the queue entries of records below `dispatched` are certain to be on disk. After a clean
        // shutdown, or if that offset is unknown, all entries are trusted.
        let trusted_below = dispatched
            .filter(|_| !was_clean_shutdown)
            .unwrap_or(i64::MAX);
        let topics_without_queues = self.queues.load(was_clean_shutdown, trusted_below)?;
        // Find out which topics were deleted.
        match dispatched {
            // mini-MQ ran last, and records deletions in the queue list. `read_catalogue` says whether the list exists.
            Some(dispatched) if self.queues.read_catalogue(was_clean_shutdown)? => {
                self.deletions = self.queues.deletions(checkpoint);
                self.complete_below = if was_clean_shutdown { dispatched } else { 0 };
            }
            // RocketMQ ran last. It does not update the queue list, but leaves an empty folder for a deleted topic. An
            // empty folder proves a deletion only after a clean shutdown.
            None if was_clean_shutdown => {
                let ever_dispatched = self.queues.largest_physical_end();
                self.deletions =
                    Deletions::by_empty_folders(topics_without_queues, ever_dispatched);
            }
            _ => {}
        }
        // Read the journal's queue only after loading has dropped damaged queues, because the last entry of a damaged
        // queue could refer to a record that never existed.
        self.pre_recovery = PreRecoveryState {
            flushed: checkpoint.flushed_offset.unwrap_or(0),
            // A record that is truncated on request must not be reported as lost.
            last_journal_record: self.last_journal_record()?.filter(|_| !self.is_truncating),
            last_damaged_record: None,
        };
        self.index
            .load(was_clean_shutdown, checkpoint.index_timestamp)
    }

    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        let is_intact = true;
        self.pre_recovery.observe(record, is_intact);
        Ok(())
    }

    fn see_damaged(&mut self, record: &RecordRef<'_>) {
        // What a slave truncates is not lost: it copies that range again.
        if !self.is_truncating {
            let is_intact = false;
            self.pre_recovery.observe(record, is_intact);
        }
    }

    fn largest_end(&self) -> PhysicalOffset {
        PhysicalOffset(self.queues.largest_physical_end())
    }

    fn needed_from(&mut self, log_min: PhysicalOffset) -> PhysicalOffset {
        self.log_min = log_min.get();
        // A queue whose first files are missing is discarded, and then counts as lost. If any queue is lost, the whole
        // log is replayed to rebuild it.
        if let Err(error) = self.queues.discard_queues_with_lost_start(self.log_min) {
            tracing::error!(%error, "the first entries of the consume queues cannot be checked");
        }
        if self.queues.lacks_any() {
            return log_min;
        }
        // The last queue entry may lie well before the end of the log, because records of deleted topics have no
        // entries. Start no earlier than `complete_below`, so that those records are not replayed.
        let complete = PhysicalOffset(self.complete_below);
        self.largest_end().max(complete)
    }

    fn rewind(&mut self, from: PhysicalOffset) -> Result<(), StoreError> {
        self.queues.rewind(from.get())
    }

    fn record_starts(&self, range: Range<PhysicalOffset>) -> Result<Vec<RecordPlace>, StoreError> {
        self.queues.record_starts(&range)
    }

    fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        self.deletions.is_deleted(record)
    }

    fn accept(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
        if !record.is_consumable() {
            return Ok(());
        }
        let (deletions, log_min) = (&self.deletions, self.log_min);
        // `add_to_queue` may have to empty a queue for a recreated topic. It does so only if all of the queue's records
        // end at or below the limit that `restart_below` returns:
        //
        // - Normally the limit is the start of the log, so only messages that retention has deleted are dropped.
        // - There is no limit if the offset of the topic's deletion is uncertain, as after a crash during the deletion.
        //   Recovery itself may then have filled the queue with records of the deleted topic.
        let restart_below = |topic: &str| match deletions.may_span_deletion(topic) {
            true => i64::MAX,
            false => log_min,
        };
        let no_filter_bits: &[u8] = &[];
        add_to_queue(
            self.queues,
            &mut self.queue_cache,
            record,
            no_filter_bits,
            WhenFull::KeepInMemory,
            restart_below,
        )
    }

    fn undo_deletions(
        &mut self,
        end: PhysicalOffset,
        checkpoint: &CheckpointContent,
    ) -> Result<bool, StoreError> {
        let has_undone = self.queues.undo_deletions(end.get())?;
        if has_undone {
            self.deletions = self.queues.deletions(checkpoint);
            self.queue_cache = RecentQueues::default();
        }
        Ok(has_undone)
    }

    fn truncate(&mut self, end: PhysicalOffset) -> Result<(), StoreError> {
        self.queues.truncate(end.get())?;
        self.index.truncate(end.get())
    }

    fn next_offsets(&self, visit: &mut dyn FnMut(&str, i32, QueueOffset)) {
        self.queues.next_offsets(visit);
    }
}
