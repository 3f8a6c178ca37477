//! The methods of a consume queue that deal with damaged or lost entries.
//!
//! While the store runs, `read::rebuild` repairs wrong entries. It notes the queue's `generation`, computes the correct
//! entries from the log, compares them with `stored_entries`, and writes them with `replace`.
//!
//! Lost entries are detected with the queue list, which records every queue's `extent` at each checkpoint. At startup,
//! recovery compares the queue's files with that extent:
//!
//! 1. `confirm_end` and `has_lost_first_entries` detect entries that are missing at either end. Such a queue is rebuilt
//!    from the log.
//! 2. If the queue's last messages were in a damaged range of the log, `restore_end` adds fillers at their offsets.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::entry::{ENTRY_LEN, QueueEntry, entries};
use super::queue::{ConsumeQueue, ENTRY_BYTES, MAX_GAP, WhenFull};
use super::{Blocking, ReadError};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueEnd {
    /// The queue offset after the last entry.
    pub(super) next: i64,
    /// The log offset after the last record that an entry refers to; 0 if that is not known.
    pub(super) physical: i64,
}

/// The range of a queue's entries that is known to be on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DurableExtent {
    pub(super) first: i64,
    pub(super) end: QueueEnd,
}

impl ConsumeQueue {
    /// Returns one entry for each of these offsets. A missing entry is returned as zeros.
    pub(crate) fn stored_entries(
        &self,
        queue_offsets: Range<i64>,
    ) -> Result<Vec<QueueEntry>, StoreError> {
        let (mut all, mut bytes) = (Vec::new(), Vec::new());
        let mut next = queue_offsets.start;
        while next < queue_offsets.end {
            let left_in_file = self.entries_per_file() - next % self.entries_per_file();
            let count = left_in_file.min(queue_offsets.end - next) as usize;
            self.read(next, count, &mut bytes, Blocking::Allowed)
                .map_err(ReadError::into_store_error)?;
            if bytes.is_empty() {
                bytes.resize(count * ENTRY_LEN, 0);
            }
            all.extend(entries(&bytes));
            next = queue_offsets.start + all.len() as i64;
        }
        Ok(all)
    }

    /// Whether retention has deleted the record of an entry.
    pub(crate) fn has_expired(&self, queue_offset: i64, entry: &QueueEntry, log_min: i64) -> bool {
        // Retention raises the queue's minimum offset only some time after it has deleted a log file, so also check
        // whether the entry points into such a file. An entry that points below `min_log_offset` is damaged, not
        // expired.
        let just_deleted = self.min_log_offset.load(Ordering::Acquire)..log_min;
        (entry.is_written() && just_deleted.contains(&entry.physical_offset))
            || queue_offset < self.stored_min()
    }

    /// Widens the queue's bounds to include an intact record that was found in the log, so that its wrong entry can be
    /// rebuilt. The wrong entry may have narrowed the bounds in two ways. If it looked expired, the minimum offset has
    /// moved past it. If it was a filler at the queue's end, `physical_end` stops short of the record.
    pub(crate) fn extend_to_record(
        &self,
        queue_offset: i64,
        record: &DispatchRecord<'_>,
    ) -> Result<(), StoreError> {
        // Hold the lock, so that retention cannot delete the entry's file meanwhile.
        let mut writer = self.writer.lock();
        if !writer.empty && self.entry(queue_offset)?.is_some() {
            writer.physical_end = writer.physical_end.max(record.end().get());
            self.min.fetch_min(queue_offset, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Read the generation before computing corrections, and pass it to `replace`. If the generation has changed
    /// meanwhile, `replace` discards the corrections.
    pub(crate) fn generation(&self) -> u64 {
        self.writer.lock().generation
    }

    /// Overwrites the entries from `first` on, which must lie in one file. Does nothing if the queue's generation is no
    /// longer `generation`. Returns whether it wrote.
    pub(crate) fn replace(
        &self,
        first: i64,
        corrected: &[QueueEntry],
        generation: u64,
    ) -> Result<bool, StoreError> {
        let end = first + corrected.len() as i64;
        let bytes: Vec<u8> = corrected.iter().flat_map(QueueEntry::encode).collect();
        let mut writer = self.writer.lock();
        if writer.deleted || writer.generation != generation || end <= self.stored_min() {
            return Ok(false);
        }
        self.files.delete_if_unreadable(first * ENTRY_BYTES)?;
        self.write_pending(&mut writer)?;
        self.files.write(first * ENTRY_BYTES, &bytes)?;
        // The entries in memory may be outdated now.
        self.clear_tail(&writer);
        drop(writer);
        self.files.sync(first * ENTRY_BYTES, end * ENTRY_BYTES)?;
        Ok(true)
    }

    pub(super) fn extent(&self) -> DurableExtent {
        DurableExtent {
            first: self.stored_min(),
            end: self.writer.lock().synced,
        }
    }

    /// Used in recovery. Returns whether the files reach the end that the queue list recorded, and if so marks them as
    /// synced up to there.
    pub(super) fn confirm_end(&self, recorded_end: QueueEnd) -> Result<bool, StoreError> {
        if self.max_offset() < recorded_end.next {
            return Ok(false);
        }
        let physical_end = if self.max_offset() == recorded_end.next {
            // The recorded end is the queue's current end, so the last entry need not be read again.
            Some(self.physical_end()).filter(|end| *end > 0)
        } else {
            self.last_message(recorded_end.next)?
                .and_then(|entry| entry.physical_end())
        };
        if recorded_end.physical > 0 && physical_end.is_some_and(|end| end != recorded_end.physical)
        {
            return Ok(false);
        }
        let mut writer = self.writer.lock();
        writer.synced = writer.synced.max(recorded_end);
        Ok(true)
    }

    /// Used in recovery. Whether entries are missing at the queue's start, although their messages may still be in the
    /// log. `listed_first` is the start according to the queue list.
    pub(super) fn has_lost_first_entries(
        &self,
        listed_first: i64,
        log_min: i64,
    ) -> Result<bool, StoreError> {
        let first = self.stored_min();
        // The missing messages precede the queue's first remaining message, so they can still be in the log only if
        // that message lies after `log_min`. A filler has no log offset, so it rules nothing out.
        let log_may_have_earlier =
            |entry: QueueEntry| entry.is_filler() || entry.physical_offset > log_min;
        Ok(first > listed_first && self.entry(first)?.is_some_and(log_may_have_earlier))
    }

    /// Adds fillers at the offsets of the queue's last messages. Recovery calls this last, if those messages may have
    /// been in a damaged range of the log. Without the fillers, new messages would reuse the offsets, and consumers
    /// that are already past them would skip the new messages.
    ///
    /// `listed_next` is the queue's end according to the queue list, or 0 to go by the queue's files alone.
    pub(super) fn restore_end(&self, listed_next: i64) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        let next = writer.next_before_restart.max(listed_next);
        if writer.empty {
            drop(writer);
            self.begin_at(next);
        } else if (1..=MAX_GAP).contains(&(next - self.max_offset())) {
            // A gap above `MAX_GAP` would indicate damage, and is not filled.
            self.pad(&mut writer, next, WhenFull::KeepInMemory)?;
            drop(writer);
            // Recovery has erased the old entries, so only the fillers show that these offsets are in use. Flush them
            // now. If the disk is full, a later flush writes them.
            let _ = self.flush();
        }
        Ok(())
    }
}
