//! Brings the data that is *derived* from the commit log, the consume queues and the key index, into agreement with the
//! log. Recovery calls this through the trait `Derived` while it scans the log.
//!
//! Not here: the scan of the log (`recovery`). The index adds missing records by itself after the store is open.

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

/// Queues and index during recovery.
#[derive(Debug)]
pub struct DerivedData<'a> {
    queues: &'a ConsumeQueues,
    index: &'a Index,
    recent: RecentQueues,
    deletions: Deletions,
    /// After a clean stop: all records below this offset have their entries.
    complete_below: i64,
    log_min: i64,
    /// Whether this recovery truncates the log on request, as a slave does to match its master.
    is_truncating: bool,
    pub(crate) pre_recovery: PreRecoveryState,
}

impl<'a> DerivedData<'a> {
    /// `queues` and `index` must not be loaded yet.
    pub fn new(queues: &'a ConsumeQueues, index: &'a Index) -> Self {
        Self {
            queues,
            index,
            recent: RecentQueues::default(),
            deletions: Deletions::default(),
            complete_below: 0,
            log_min: 0,
            is_truncating: false,
            pre_recovery: PreRecoveryState::default(),
        }
    }

    /// The log range of the last record in the queue of the journal, the topic in which the broker keeps its own state.
    fn journal_end(&self) -> Result<Option<Range<i64>>, StoreError> {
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

    fn load(&mut self, clean: bool, checkpoint: &CheckpointContent) -> Result<(), StoreError> {
        // A checkpoint without these offsets was written by a RocketMQ 4.9.8 broker, which may have deleted queues.
        let checkpoint_offsets = checkpoint.flushed_offset.zip(checkpoint.dispatched_offset);
        let dispatched = checkpoint_offsets.map(|(flushed, dispatched)| flushed.min(dispatched));
        // Queue entries of records below `trusted` are taken to be on disk. Only a crash with a known offset limits
        // that.
        let trusted = dispatched.filter(|_| !clean).unwrap_or(i64::MAX);
        let without_queues = self.queues.load(clean, trusted)?;
        // Find the deleted topics: in the file `queues`, which `read_catalogue` loads if it exists, or, after a clean
        // stop of RocketMQ, by their empty folders.
        match dispatched {
            Some(dispatched) if self.queues.read_catalogue(clean)? => {
                self.deletions = self.queues.deletions(checkpoint);
                self.complete_below = if clean { dispatched } else { 0 };
            }
            None if clean => {
                let ever_dispatched = self.queues.largest_physical_end();
                self.deletions = Deletions::by_empty_folders(without_queues, ever_dispatched);
            }
            _ => {}
        }
        // This must come after corrupt queues were dropped above: their last entry could refer to a record that never
        // existed.
        self.pre_recovery = PreRecoveryState {
            flushed: checkpoint.flushed_offset.unwrap_or(0),
            // A record that is truncated on request must not be reported as lost.
            journal_end: self.journal_end()?.filter(|_| !self.is_truncating),
            unreadable: None,
        };
        self.index.load(clean, checkpoint.index_timestamp)
    }

    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        self.pre_recovery.observe(record, true);
        Ok(())
    }

    fn see_damaged(&mut self, record: &RecordRef<'_>) {
        // What a slave truncates is not lost: it copies that range again.
        if !self.is_truncating {
            self.pre_recovery.observe(record, false);
        }
    }

    fn largest_end(&self) -> PhysicalOffset {
        PhysicalOffset(self.queues.largest_physical_end())
    }

    fn needed_from(&mut self, log_min: PhysicalOffset) -> PhysicalOffset {
        self.log_min = log_min.get();
        if let Err(error) = self.queues.check_starts(self.log_min) {
            tracing::error!(%error, "the first entries of the consume queues cannot be checked");
        }
        if self.queues.lacks_any() {
            return log_min;
        }
        // The last records may belong to a deleted topic, so they have no entries.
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
        // If the record's queue offset is already taken, the queue is reset, provided that its last record ends at or
        // below this log offset. Normally that requires all its messages to have expired. If the queue may have been
        // filled with messages from before a deletion of the topic, it is always reset.
        let restart_below = |topic: &str| match deletions.may_span_deletion(topic) {
            true => i64::MAX,
            false => log_min,
        };
        add_to_queue(
            self.queues,
            &mut self.recent,
            record,
            &[],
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
            self.recent = RecentQueues::default();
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
