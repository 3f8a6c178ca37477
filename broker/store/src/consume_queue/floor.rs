//! Hides the entries of a queue whose records lie below a log offset, the *floor* of its topic.
//!
//! Only memory changes. The broker's journal keeps the floors, so one that a failover takes back has destroyed nothing.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::queue::ConsumeQueue;
use crate::error::StoreError;

impl ConsumeQueue {
    /// Hides the entries of records below `floor`, also those that are added later. Writes nothing, so it works on a full disk.
    pub(super) fn raise_floor(&self, floor: i64) -> Result<(), StoreError> {
        loop {
            let writer = self.writer.lock();
            self.floor.fetch_max(floor, Ordering::Relaxed);
            if writer.physical_end <= floor {
                self.hidden.fetch_max(self.max_offset(), Ordering::AcqRel);
                return Ok(());
            }
            let generation = writer.generation;
            // The dispatcher must not wait for the search.
            drop(writer);
            let first = self.first_above(floor)?;
            let writer = self.writer.lock();
            if writer.generation == generation {
                self.hidden.fetch_max(first, Ordering::AcqRel);
                return Ok(());
            }
        }
    }

    /// Shows the entries of the records from `floor` on again.
    pub(super) fn lower_floor(&self, floor: i64) -> Result<(), StoreError> {
        let _writer = self.writer.lock();
        let first = self.search_from(self.stored_min(), floor)?;
        self.floor.store(floor, Ordering::Relaxed);
        self.hidden.store(first, Ordering::Release);
        Ok(())
    }

    /// The offset after the last message below `floor`.
    pub(crate) fn first_above(&self, floor: i64) -> Result<i64, StoreError> {
        Ok(self
            .search_from(self.min_offset(), floor)?
            .max(self.min_offset()))
    }

    fn search_from(&self, mut low: i64, floor: i64) -> Result<i64, StoreError> {
        let mut high = self.max_offset();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_place(middle..high)? {
                Some((number, at)) if at < floor => low = number + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Number and log offset of the first of these entries that has a message. A damaged one that points too far back
    /// is passed, because it would hide the messages before it.
    fn first_place(&self, numbers: Range<i64>) -> Result<Option<(i64, i64)>, StoreError> {
        // The cleaner may delete files during the search.
        for number in numbers.filter(|number| *number >= self.stored_min()) {
            if let Some(entry) = self.entry(number)?.filter(|entry| !entry.is_filler())
                && self
                    .entry(number - 1)?
                    .is_none_or(|before| !before.contradicts(&entry))
            {
                return Ok(Some((number, entry.physical_offset)));
            }
        }
        Ok(None)
    }
}
