//! Moves the two ends of a consume queue (`ConsumeQueue` of RocketMQ 4.9.8). Recovery corrects the end. The start
//! advances after retention has deleted log files.
//!
//! After a crash, a queue may lack entries for the log's last records, or have entries for records that the log has
//! lost. Recovery corrects both:
//!
//! 1. [`ConsumeQueue::recover`] finds the end of the entries on disk (`on_disk.end`).
//! 2. [`ConsumeQueue::rewind`] moves the queue's end (`max_offset`) back, in memory only, to where the scan of the log
//!    begins.
//! 3. The store scans the log, and dispatches each record again. The old entries up to `on_disk.end` remain readable
//!    for [`ConsumeQueue::record_starts`].
//! 4. [`ConsumeQueue::truncate`] removes entries of records that the log no longer has, and erases old bytes after the
//!    end, which a later recovery would take for entries.
//!
//! A store may have far more queues than open files, so these steps open no file if the queue's in-memory tail is
//! enough. Before they search or change the files, they write the buffered entries if the disk has room
//! (`write_if_room`).

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::Blocking;
use super::ReadError;
use super::entry::{ENTRY_LEN, QueueEntry, entries};
use super::ext::{self, ExtWriter};
use super::queue::{
    ConsumeQueue, ENTRY_BYTES, OnDisk, SEARCH_BATCH_ENTRIES, WALK_BATCH_ENTRIES, Writer,
};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::record_location::RecordPlace;

/// When a binary search has at most this many entries left, it reads them all at once. They fill about one page.
const SEARCH_PAGE_ENTRIES: i64 = 200;

impl ConsumeQueue {
    /// Calls `visit` with the entries `[from, to)` until it returns false.
    fn walk(
        &self,
        from: i64,
        to: i64,
        mut visit: impl FnMut(&QueueEntry) -> bool,
    ) -> Result<(), StoreError> {
        let mut bytes = Vec::new();
        let mut next = from;
        while next < to {
            self.read_entries(next, (to - next).min(WALK_BATCH_ENTRIES), &mut bytes)?;
            if bytes.is_empty() || !entries(&bytes).all(|e| visit(&e)) {
                return Ok(());
            }
            next += (bytes.len() / ENTRY_LEN) as i64;
        }
        Ok(())
    }

    /// Reads entries from the tail or the files, even beyond the queue's maximum offset. Stops at the end of a file.
    fn read_entries(&self, from: i64, count: i64, out: &mut Vec<u8>) -> Result<(), StoreError> {
        let left_in_file = self.entries_per_file() - from % self.entries_per_file();
        let queue_offsets = from..from + count.min(left_in_file);
        out.clear();
        if self.copy_from_tail(queue_offsets.clone(), out) {
            return Ok(());
        }
        out.resize(count as usize * ENTRY_LEN, 0);
        let read = self
            .files
            .read_or_zeros(from * ENTRY_BYTES, out, Blocking::Allowed);
        out.truncate(read.map_err(ReadError::into_store_error)?);
        self.overlay_tail(queue_offsets, out);
        Ok(())
    }

    /// Makes the queue continue at the queue offset `next`. Reads the entries before `next` to find where the queue's
    /// last record ends in the log, and where the next extension unit belongs.
    pub(super) fn resume_at(&self, writer: &mut Writer, next: i64) -> Result<(), StoreError> {
        let physical_end = self
            .last_message(next)?
            .and_then(|e| e.physical_end())
            .unwrap_or(0);
        self.set_end(writer, next, physical_end);
        writer.empty = next == 0;
        // Continue after the last extension unit that an entry refers to, or else scan the extension files for their
        // end.
        if let Some(files) = &self.ext_files {
            let last_with_unit = self.last_before(next, |e| ext::is_address(e.tags_code))?;
            let end = match last_with_unit {
                Some(entry) => ext::end_of_unit(files, entry.tags_code)?,
                None => None,
            };
            let end = match end {
                Some(end) => end,
                None => ext::scan_end(files, &files.list()?)?,
            };
            writer.ext = ExtWriter::at(end);
        }
        Ok(())
    }

    pub(super) fn last_message(&self, before: i64) -> Result<Option<QueueEntry>, StoreError> {
        self.last_before(before, |e| e.is_written() && !e.is_filler())
    }

    /// The last entry below `before` that satisfies `predicate`, in the same file or the previous one.
    fn last_before(
        &self,
        before: i64,
        predicate: impl Fn(&QueueEntry) -> bool,
    ) -> Result<Option<QueueEntry>, StoreError> {
        let per_file = self.entries_per_file();
        let previous_file_first = before - 1 - (before - 1).rem_euclid(per_file) - per_file;
        let lowest = previous_file_first.max(self.stored_min());
        let mut bytes = Vec::new();
        let mut to = before;
        while to > lowest {
            let file_first = (to - 1) - (to - 1) % per_file;
            let mut from = (to - SEARCH_BATCH_ENTRIES).max(file_first).max(lowest);
            let in_memory_from = self.in_memory_from();
            if in_memory_from < to {
                from = from.max(in_memory_from);
            }
            self.read_entries(from, to - from, &mut bytes)?;
            if let Some(entry) = entries(&bytes).rev().find(&predicate) {
                return Ok(Some(entry));
            }
            to = from;
        }
        Ok(None)
    }

    /// The first message in `[from, to)`, and its queue offset. Skips fillers.
    fn next_message(&self, from: i64, to: i64) -> Result<Option<(i64, QueueEntry)>, StoreError> {
        let mut bytes = Vec::new();
        let mut next = from;
        while next < to {
            self.read_entries(next, (to - next).min(SEARCH_BATCH_ENTRIES), &mut bytes)?;
            let found = (next..)
                .zip(entries(&bytes))
                .find(|(_, e)| e.is_written() && !e.is_filler());
            if found.is_some() || bytes.is_empty() {
                return Ok(found);
            }
            next += (bytes.len() / ENTRY_LEN) as i64;
        }
        Ok(None)
    }

    /// As [`Self::next_message`], but skips an entry whose physical offset is out of order with a neighbour's. One of
    /// the two is damaged, and would mislead a binary search. `end` is the end of the queue, and entries from there on
    /// are not compared.
    fn next_ordered_message(
        &self,
        mut queue_offsets: Range<i64>,
        end: i64,
    ) -> Result<Option<(i64, QueueEntry)>, StoreError> {
        let neighbour = |queue_offset| match (self.stored_min()..end).contains(&queue_offset) {
            true => self.raw_entry(queue_offset),
            false => Ok(None),
        };
        while let Some((queue_offset, entry)) =
            self.next_message(queue_offsets.start, queue_offsets.end)?
        {
            if neighbour(queue_offset - 1)?
                .is_none_or(|before| !before.is_out_of_order_with(&entry))
                && neighbour(queue_offset + 1)?
                    .is_none_or(|after| !entry.is_out_of_order_with(&after))
            {
                return Ok(Some((queue_offset, entry)));
            }
            queue_offsets.start = queue_offset + 1;
        }
        Ok(None)
    }

    /// Where the queue ends if the log is truncated at `physical_offset`. Considers only the entries below the queue
    /// offset `to`.
    fn end_after_truncation(&self, physical_offset: i64, to: i64) -> Result<i64, StoreError> {
        let mut queue_offset = self.first_at_or_after(physical_offset, to)?;
        // If only fillers follow, keep them, because their queue offsets remain in use.
        if self.next_message(queue_offset, to)?.is_none() {
            queue_offset = to;
        }
        // Also drop a record that starts before `physical_offset` but ends after it.
        while queue_offset > self.stored_min()
            && self
                .raw_entry(queue_offset - 1)?
                .and_then(|e| e.physical_end())
                > Some(physical_offset)
        {
            queue_offset -= 1;
        }
        Ok(queue_offset)
    }

    /// The queue offset of the first entry below `to` whose record is at or after `physical_offset`, or `to` if there
    /// is none. A filler is treated like the next message after it.
    fn first_at_or_after(&self, physical_offset: i64, to: i64) -> Result<i64, StoreError> {
        let (mut low, mut high) = (self.stored_min(), to);
        // Recovery searches near the end of the log, so first try to confine the search to the entries in memory. Leave
        // out the oldest of them, since each entry is compared with its predecessor.
        let recent_from = self.in_memory_from() + 1;
        if low < recent_from
            && let Some((queue_offset, entry)) = self.next_ordered_message(recent_from..high, to)?
            && entry.physical_offset < physical_offset
        {
            low = queue_offset + 1;
        }
        while low < high {
            if high - low <= SEARCH_PAGE_ENTRIES
                && let Some(found) = self.search_page(physical_offset, low..high, to)?
            {
                return Ok(found);
            }
            let middle = low + (high - low) / 2;
            match self.next_ordered_message(middle..high, to)? {
                Some((queue_offset, entry)) if entry.physical_offset < physical_offset => {
                    low = queue_offset + 1
                }
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Finishes the search of `first_at_or_after` with one read. The read covers `remaining` and one entry on each
    /// side, but none from `end` on. Returns `None` unless all these entries lie in one file and are messages in log
    /// order.
    fn search_page(
        &self,
        physical_offset: i64,
        remaining: Range<i64>,
        end: i64,
    ) -> Result<Option<i64>, StoreError> {
        let from = remaining.start - i64::from(remaining.start > self.stored_min());
        let count = end.min(remaining.end + 1) - from;
        let mut bytes = Vec::new();
        self.read_entries(from, count, &mut bytes)?;
        let page: Vec<_> = entries(&bytes).collect();
        let is_usable = page.len() as i64 == count
            && page.iter().all(|entry| entry.physical_end().is_some())
            && page.is_sorted_by(|entry, next| !entry.is_out_of_order_with(next));
        let entries_below = page.partition_point(|entry| entry.physical_offset < physical_offset);
        Ok(is_usable.then(|| (from + entries_below as i64).clamp(remaining.start, remaining.end)))
    }

    /// Moves the end back so that the records from `physical_offset` on can be dispatched again. Erases nothing on
    /// disk.
    pub(super) fn rewind(&self, physical_offset: i64) -> Result<(), StoreError> {
        self.write_if_room(&mut self.writer.lock())?;
        let mut writer = self.writer.lock();
        let max = self.max_offset();
        writer.on_disk.end = writer.on_disk.end.max(max);
        if writer.ends_by(physical_offset) {
            return Ok(());
        }
        let queue_offset = self.first_at_or_after(physical_offset, max)?;
        // Rewind only if a message follows. Trailing fillers cannot be matched to log records, and their queue offsets
        // must stay in use.
        if self.next_message(queue_offset, max)?.is_some() {
            self.resume_at(&mut writer, queue_offset)?;
        }
        Ok(())
    }

    /// Moves the end back to `queue_offset`, unless a message has that offset or a later one. Returns whether it did.
    ///
    /// A queue whose files were lost keeps its previous end offset. If the log was truncated too, a slave may then
    /// receive records with lower queue offsets from its master, and the queue must accept them.
    pub(super) fn try_rewind_to(
        &self,
        writer: &mut Writer,
        queue_offset: i64,
    ) -> Result<bool, StoreError> {
        self.write_if_room(writer)?;
        if self
            .next_message(queue_offset, self.max_offset())?
            .is_some()
        {
            return Ok(false);
        }
        let was_empty = writer.empty;
        self.resume_at(writer, queue_offset)?;
        writer.empty |= was_empty;
        // The files may still have fillers after the new end. During recovery from a crash, make `truncate` erase them.
        writer.on_disk.dirty |= writer.on_disk.follows_crash;
        Ok(true)
    }

    /// Removes the entries of records that end after `physical_offset`, the new end of the log, and erases stale bytes
    /// after the queue's new end. Returns whether the files need a sync, because this call has erased bytes or a
    /// crashed run may have left an erasure unsynced.
    pub(super) fn truncate(&self, physical_offset: i64) -> Result<bool, StoreError> {
        let mut writer = self.writer.lock();
        let keeps_all = writer.ends_by(physical_offset);
        // A queue without files has nothing to correct. Creating its files is slow, and can wait for a flush.
        if keeps_all && writer.written == 0 && writer.on_disk == OnDisk::default() {
            return Ok(false);
        }
        let max = self.max_offset();
        // Entries that were dispatched again can wait for the next flush, unless something must be removed from the
        // files.
        let on_disk = writer.on_disk;
        if !keeps_all
            || on_disk.dirty
            || on_disk.end > max
            || on_disk.physical_end > physical_offset
        {
            self.write_if_room(&mut writer)?;
        }
        let new_end = match keeps_all {
            true => max,
            false => self.end_after_truncation(physical_offset, max)?,
        };
        // The files had more entries than the scan of the log has added. Remember their end, so that those queue
        // offsets are not reused.
        if writer.on_disk.end > max {
            writer.next_before_restart =
                self.end_after_truncation(physical_offset, writer.on_disk.end)?;
        }
        let drops_entries = new_end < max;
        if drops_entries {
            tracing::info!(
                topic = self.topic(),
                queue = self.queue_id(),
                from = new_end,
                to = max,
                "entries beyond the end of the log dropped"
            );
            self.resume_at(&mut writer, new_end)?;
        }
        let recovered = std::mem::take(&mut writer.on_disk);
        let must_erase = drops_entries || recovered.dirty || recovered.end > new_end;
        if must_erase {
            self.files.erase_from(new_end * ENTRY_BYTES)?;
            if let Some(files) = &self.ext_files {
                files.erase_from(writer.ext.written())?;
            }
        }
        Ok(must_erase || recovered.follows_crash)
    }

    /// Reads one entry, even if it is unwritten or lies beyond the queue's maximum offset.
    pub(super) fn raw_entry(&self, queue_offset: i64) -> Result<Option<QueueEntry>, StoreError> {
        let mut bytes = Vec::new();
        self.read_entries(queue_offset, 1, &mut bytes)?;
        Ok(entries(&bytes).next())
    }

    /// Appends to `out` the position and size of this queue's records that start in `range`, even if `rewind` has left
    /// their entries beyond the queue's end. Recovery uses them to find the next record after a damaged one.
    pub(super) fn record_starts(
        &self,
        range: &Range<PhysicalOffset>,
        out: &mut Vec<RecordPlace>,
    ) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        let end = writer.on_disk.end.max(self.max_offset());
        if end == self.max_offset() && writer.ends_by(range.start.get()) {
            return Ok(());
        }
        self.write_if_room(&mut writer)?;
        drop(writer);
        let from = self.first_at_or_after(range.start.get(), end)?;
        self.walk(from, end, |entry| {
            let at = PhysicalOffset(entry.physical_offset);
            let is_message = entry.is_written() && !entry.is_filler();
            if is_message && range.contains(&at) {
                out.push(RecordPlace {
                    at,
                    size: entry.size,
                });
            }
            !is_message || at < range.end
        })
    }

    /// Raises the queue's minimum offset to the first message that is still in the log.
    pub(super) fn raise_min(&self, log_min: i64) -> Result<(), StoreError> {
        // The search runs without the lock. If the queue is reset or truncated meanwhile, its generation changes, and
        // the result is discarded.
        let mut writer = self.writer.lock();
        let (generation, loaded_first) = (writer.generation, writer.first_entry.take());
        drop(writer);
        let (min, max) = (self.stored_min(), self.max_offset());
        let first = match loaded_first {
            Some(entry) => Some(entry),
            None => self.entry(min)?,
        };
        let mut queue_offset = min;
        if first.is_none_or(|e| e.is_filler() || e.physical_offset < log_min) {
            self.write_if_room(&mut self.writer.lock())?;
            queue_offset = self.first_at_or_after(log_min, max)?;
            // Advance past leading fillers. Stop at a damaged entry, because its message may still be in the log.
            self.walk(queue_offset, max, |entry| {
                queue_offset += i64::from(entry.is_filler());
                entry.is_filler()
            })?;
        }
        let writer = self.writer.lock();
        if writer.generation == generation {
            self.min.fetch_max(queue_offset, Ordering::AcqRel);
            self.min_log_offset.store(log_min, Ordering::Release);
            self.assert_bounds(&writer);
        }
        Ok(())
    }

    /// Calls `raise_min` and deletes the files below the new minimum, but never the last file. Returns the number of
    /// deleted files.
    pub(crate) fn clean(&self, log_min: i64) -> Result<usize, StoreError> {
        self.raise_min(log_min)?;
        // Hold the lock, so that the queue cannot create a file with the name of one that is being deleted.
        let _writer = self.writer.lock();
        let min = self.stored_min();
        let file_starts = self.files.list()?;
        let mut deleted = 0;
        for start in file_starts.iter().take(file_starts.len().saturating_sub(1)) {
            if start / ENTRY_BYTES + self.entries_per_file() > min {
                break;
            }
            self.files.delete(*start)?;
            deleted += 1;
        }
        if let (Some(files), Some(entry)) = (&self.ext_files, self.entry(min)?)
            && ext::is_address(entry.tags_code)
        {
            ext::delete_below(files, entry.tags_code)?;
        }
        Ok(deleted)
    }
}
