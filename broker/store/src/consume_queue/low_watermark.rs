//! Hides the entries of a consume queue that lie below its topic's low watermark.
//!
//! The queue keeps the watermark in two forms: `low_watermark` is the commit log offset, and `hidden_below` is the
//! corresponding queue offset.
//!
//! Hiding changes only memory, so it can be undone if a failover discards the log record that set the watermark.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::queue::ConsumeQueue;
use crate::error::StoreError;

impl ConsumeQueue {
    /// Hides the entries of records below `low_watermark`, including entries that are added later. Writes nothing, so
    /// it works on a full disk.
    pub(super) fn raise_low_watermark(&self, low_watermark: i64) -> Result<(), StoreError> {
        loop {
            let writer = self.writer.lock();
            self.low_watermark
                .fetch_max(low_watermark, Ordering::Relaxed);
            let hides_all_entries = writer.physical_end <= low_watermark;
            if hides_all_entries {
                self.hidden_below
                    .fetch_max(self.max_offset(), Ordering::AcqRel);
                return Ok(());
            }
            let generation = writer.generation;
            // Search without the lock, so that adding entries does not wait. If the queue is reset or truncated
            // meanwhile, its generation changes, and the search is repeated.
            drop(writer);
            let first_visible = self.queue_offset_at_log_offset(low_watermark)?;
            let writer = self.writer.lock();
            if writer.generation == generation {
                self.hidden_below.fetch_max(first_visible, Ordering::AcqRel);
                return Ok(());
            }
        }
    }

    /// Makes the entries of the records from `low_watermark` on visible again.
    pub(super) fn lower_low_watermark(&self, low_watermark: i64) -> Result<(), StoreError> {
        let _writer = self.writer.lock();
        let first_visible = self.search_from(self.stored_min(), low_watermark)?;
        self.low_watermark.store(low_watermark, Ordering::Relaxed);
        self.hidden_below.store(first_visible, Ordering::Release);
        Ok(())
    }

    /// The queue offset after the last message that starts below `log_offset`.
    pub fn queue_offset_at_log_offset(&self, log_offset: i64) -> Result<i64, StoreError> {
        Ok(self
            .search_from(self.min_offset(), log_offset)?
            .max(self.min_offset()))
    }

    /// Binary search from queue offset `low` on, for the offset after the last message that starts below `log_offset`.
    fn search_from(&self, mut low: i64, log_offset: i64) -> Result<i64, StoreError> {
        let mut high = self.max_offset();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_message_in(middle..high)? {
                Some((queue_offset, record_offset)) if record_offset < log_offset => {
                    low = queue_offset + 1
                }
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Finds the first valid entry in `queue_offsets`, and returns its (queue offset, commit log offset).
    ///
    /// Skips fillers, and any entry that is out of order with its predecessor. Such an entry has a damaged log offset
    /// that is too low, so the binary search would wrongly hide the messages before it.
    fn first_message_in(
        &self,
        queue_offsets: Range<i64>,
    ) -> Result<Option<(i64, i64)>, StoreError> {
        // Retention may delete the queue's oldest files during the search, so reread the first stored offset for each
        // entry.
        for queue_offset in queue_offsets.filter(|queue_offset| *queue_offset >= self.stored_min())
        {
            if let Some(entry) = self.entry(queue_offset)?.filter(|entry| !entry.is_filler())
                && self
                    .entry(queue_offset - 1)?
                    .is_none_or(|previous| !previous.is_out_of_order_with(&entry))
            {
                return Ok(Some((queue_offset, entry.physical_offset)));
            }
        }
        Ok(None)
    }
}
