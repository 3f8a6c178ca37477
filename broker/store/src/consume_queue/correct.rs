//! Replaces damaged entries of a queue, and compares its files with what the list of queues says about them.
//!
//! Not here: finding the right entries in the log (`read::rebuild`).

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::entry::{ENTRY_LEN, QueueEntry, entries};
use super::queue::{ConsumeQueue, ENTRY, MAX_GAP, WhenFull};
use super::{Blocking, ReadError};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;

/// Where the entries of a queue end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct End {
    /// The queue offset after the last one.
    pub(super) next: i64,
    /// The log offset after the last record that they name; 0 if that is not known.
    pub(super) physical: i64,
}

/// The entries that the files of a queue have for sure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) first: i64,
    pub(super) end: End,
}

impl ConsumeQueue {
    /// One entry for each of these offsets, with zeros for those that are missing.
    pub(crate) fn stored_entries(
        &self,
        numbers: Range<i64>,
    ) -> Result<Vec<QueueEntry>, StoreError> {
        let (mut all, mut bytes) = (Vec::new(), Vec::new());
        let mut next = numbers.start;
        while next < numbers.end {
            let left_in_file = self.entries_per_file() - next % self.entries_per_file();
            let count = left_in_file.min(numbers.end - next) as usize;
            self.read(next, count, &mut bytes, Blocking::Allowed)
                .map_err(ReadError::into_store_error)?;
            if bytes.is_empty() {
                bytes.resize(count * ENTRY_LEN, 0);
            }
            all.extend(entries(&bytes));
            next = numbers.start + all.len() as i64;
        }
        Ok(all)
    }

    /// Whether retention has deleted the record of an entry. The log starts at `log_min`.
    pub(crate) fn has_expired(&self, number: i64, entry: &QueueEntry, log_min: i64) -> bool {
        // The cleaner raises the minimum only some time after it has deleted a file of the log.
        let just_deleted = self.lowest_place.load(Ordering::Acquire)..log_min;
        (entry.is_written() && just_deleted.contains(&entry.physical_offset))
            || number < self.stored_min()
    }

    /// The log has a sound record for an offset. Its entry may have passed for expired, or may be filler after the last message.
    pub(crate) fn include(
        &self,
        number: i64,
        record: &DispatchRecord<'_>,
    ) -> Result<(), StoreError> {
        // The cleaner must not delete the file meanwhile.
        let mut writer = self.writer.lock();
        if !writer.empty && self.entry(number)?.is_some() {
            writer.physical_end = writer.physical_end.max(record.end().get());
            self.min.fetch_min(number, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Changes when other messages get the same offsets.
    pub(crate) fn generation(&self) -> u64 {
        self.writer.lock().generation
    }

    /// Overwrites the entries from `first` on, which lie in one file, unless the queue is no longer of that `generation`. Returns
    /// whether it did.
    pub(crate) fn replace(
        &self,
        first: i64,
        right: &[QueueEntry],
        generation: u64,
    ) -> Result<bool, StoreError> {
        let end = first + right.len() as i64;
        let bytes: Vec<u8> = right.iter().flat_map(QueueEntry::encode).collect();
        let mut writer = self.writer.lock();
        if writer.deleted || writer.generation != generation || end <= self.stored_min() {
            return Ok(false);
        }
        self.files.delete_if_unreadable(first * ENTRY)?;
        self.write_rest(&mut writer)?;
        self.files.write(first * ENTRY, &bytes)?;
        self.forget_tail(&writer);
        drop(writer);
        self.files.sync(first * ENTRY, end * ENTRY)?;
        Ok(true)
    }

    /// What the list of queues notes for the next start.
    pub(super) fn extent(&self) -> Extent {
        Extent {
            first: self.stored_min(),
            end: self.writer.lock().synced,
        }
    }

    /// Used in recovery. Returns whether the files reach the listed end, and if so takes them for synced up to there.
    pub(super) fn confirm_end(&self, listed: End) -> Result<bool, StoreError> {
        if self.max_offset() < listed.next {
            return Ok(false);
        }
        let found = self
            .last_message(listed.next)?
            .and_then(|entry| entry.physical_end());
        if listed.physical > 0 && found.is_some_and(|found| found != listed.physical) {
            return Ok(false);
        }
        let mut writer = self.writer.lock();
        writer.synced = writer.synced.max(listed);
        Ok(true)
    }

    /// Used in recovery. Whether the first files are gone, although the log, which starts at `log_min`, may have their messages.
    pub(super) fn lacks_start(&self, listed_first: i64, log_min: i64) -> Result<bool, StoreError> {
        let first = self.stored_min();
        // Filler does not say where in the log the messages before it are.
        let may_follow_kept =
            |entry: QueueEntry| entry.is_filler() || entry.physical_offset > log_min;
        Ok(first > listed_first && self.entry(first)?.is_some_and(may_follow_kept))
    }

    /// Adds filler up to the offset that was next before this start, or up to `listed_next` if that is higher.
    pub(super) fn restore_end(&self, listed_next: i64) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        let next = writer.next_before_start.max(listed_next);
        if writer.empty {
            drop(writer);
            self.begin_at(next);
        } else if (1..=MAX_GAP).contains(&(next - self.max_offset())) {
            self.pad(&mut writer, next, WhenFull::KeepInMemory)?;
            drop(writer);
            // Recovery has erased the entries that tell of these offsets. If the disk is full, a later flush writes the filler.
            let _ = self.flush();
        }
        Ok(())
    }
}
