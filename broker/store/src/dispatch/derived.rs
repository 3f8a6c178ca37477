//! Corrects queues and index during recovery, so that they agree with the log.
//!
//! Not here: the scan of the log (`recovery`). The index adds missing records by itself after the store is open.

use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;

use super::dispatcher::{RecentQueues, enter};
use super::last_stop::LastStop;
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
    is_cutting: bool,
    pub(crate) last_stop: LastStop,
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
            is_cutting: false,
            last_stop: LastStop::default(),
        }
    }

    /// The place of the last record in the journal's queue.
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
        self.is_cutting = true;
        self.queues.set_truncation_offset(at.get());
    }

    fn load(&mut self, clean: bool, checkpoint: &CheckpointContent) -> Result<(), StoreError> {
        // If a 4.9.8 broker used the store since, it may have deleted queues.
        let ours = checkpoint.flushed_offset.zip(checkpoint.dispatched_offset);
        let dispatched = ours.map(|(flushed, dispatched)| flushed.min(dispatched));
        let trusted = dispatched.filter(|_| !clean).unwrap_or(i64::MAX);
        let without_queues = self.queues.load(clean, trusted)?;
        match dispatched {
            Some(dispatched) if self.queues.read_catalogue(clean)? => {
                self.deletions = self.queues.deletions(checkpoint);
                self.complete_below = if clean { dispatched } else { 0 };
            }
            None if clean => {
                let entered = self.queues.largest_physical_end();
                self.deletions = Deletions::by_empty_folders(without_queues, entered);
            }
            _ => {}
        }
        // Only now is a damaged queue dropped, whose last entry would tell of a record that never was.
        self.last_stop = LastStop {
            flushed: checkpoint.flushed_offset.unwrap_or(0),
            journal_end: self.journal_end()?.filter(|_| !self.is_cutting),
            unreadable: None,
        };
        self.index.load(clean, checkpoint.index_timestamp)
    }

    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        self.last_stop.see(record, true);
        Ok(())
    }

    fn see_damaged(&mut self, record: &RecordRef<'_>) {
        // What a slave cuts off is no loss: it copies that part again.
        if !self.is_cutting {
            self.last_stop.see(record, false);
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
        // If the log has no message of a queue, the queue can start again without a loss. If the deletion of a topic
        // was interrupted, its new queue may have started with messages from before the deletion.
        let restart_below = |topic: &str| match deletions.may_span_deletion(topic) {
            true => i64::MAX,
            false => log_min,
        };
        enter(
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
