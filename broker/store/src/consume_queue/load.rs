//! Finds the end of a queue's entries in its files, at startup.
//!
//! Loading keeps the last entries in memory, with the other facts that recovery needs later. Otherwise each step of
//! recovery would have to reopen a queue's file, because a store may have far more queues than it can keep files open.

use std::sync::atomic::Ordering;

use super::entry::{ENTRY_LEN, QueueEntry, entries};
use super::queue::{
    ConsumeQueue, ENTRY_BYTES, OnDisk, SEARCH_BATCH_ENTRIES, TAIL_ENTRIES, WALK_BATCH_ENTRIES,
};
use super::usage::RecordSizes;
use super::{Blocking, ReadError};
use crate::error::StoreError;

/// Recovery searches at least this many of the last files for the end of the queue.
const RECOVERED_FILES: usize = 3;

/// A run of valid entries.
#[derive(Debug, Default)]
struct Scanned {
    /// Queue offset just past the last entry.
    end: i64,
    /// Log offset just past the last entry's record.
    physical_end: i64,
    sizes: RecordSizes,
    first: Option<QueueEntry>,
    /// The run's last entries, encoded; at most [`TAIL_ENTRIES`].
    last_entries: Vec<u8>,
    /// Whether only zeros follow the run in the files. False if that is unknown.
    is_followed_by_zeros: bool,
}

impl Scanned {
    /// Takes the entries at the start of `bytes` that continue the run, and returns the rest.
    fn extend<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let mut len = 0;
        for entry in entries(bytes) {
            let is_in_log_order = entry.is_filler() || entry.physical_offset >= self.physical_end;
            if !entry.is_written() || !is_in_log_order {
                break;
            }
            self.physical_end = entry.physical_end().unwrap_or(self.physical_end);
            self.sizes.add(&entry);
            self.first.get_or_insert(entry);
            self.end += 1;
            len += ENTRY_LEN;
        }
        let (valid, rest) = bytes.split_at(len);
        let joined = [&self.last_entries, valid].concat();
        let tail_start = joined.len().saturating_sub(TAIL_ENTRIES * ENTRY_LEN);
        self.last_entries = joined[tail_start..].to_vec();
        rest
    }
}

impl ConsumeQueue {
    /// Finds the end of the entries on disk: the first entry that is unwritten or out of log order. After an unclean
    /// stop, the bytes after that end are not reliable. The entries of records below the log offset `flushed_below` are
    /// known to be on disk.
    ///
    /// Normally returns `None`. If files are missing in the middle, discards all files so that the queue is rebuilt
    /// from the log, and returns the offset that the queue's next message would have had.
    pub(super) fn recover(
        &self,
        was_clean_stop: bool,
        flushed_below: i64,
    ) -> Result<Option<i64>, StoreError> {
        let file_starts = self.files.load()?;
        if let Some(files) = &self.ext_files {
            files.load()?;
        }
        let contiguous_starts = contiguous_suffix(&file_starts, self.files.file_len());
        let (Some(&first_start), Some(&last_start)) =
            (contiguous_starts.first(), contiguous_starts.last())
        else {
            return Ok(None);
        };
        let scanned_from = self.scan_start(contiguous_starts, flushed_below)?;
        let scanned = self.scan(scanned_from, self.files.data_end(last_start)?)?;
        let has_later_files = scanned.end * ENTRY_BYTES < last_start;
        // A crash may have left bytes after the last entry, or after the last extension unit.
        let may_have_stale_bytes = self.ext_files.is_some() || !scanned.is_followed_by_zeros;
        let mut writer = self.writer.lock();
        self.min.store(first_start / ENTRY_BYTES, Ordering::Release);
        self.load_tail(&mut writer, scanned.end, scanned.last_entries);
        self.resume_at(&mut writer, scanned.end)?;
        writer.sizes = scanned.sizes;
        writer.first_entry = scanned.first.filter(|_| scanned_from == first_start);
        writer.on_disk = OnDisk {
            end: scanned.end,
            physical_end: scanned.physical_end,
            dirty: has_later_files || (!was_clean_stop && may_have_stale_bytes),
            follows_crash: !was_clean_stop,
        };
        drop(writer);
        if was_clean_stop {
            // A clean shutdown has synced all entries.
            self.set_flushed_if_unchanged();
        }
        if contiguous_starts.len() < file_starts.len() {
            tracing::warn!(
                folder = %self.files.folder().display(),
                from = first_start,
                "files missing in a consume queue: it is made again from the log"
            );
            return self.discard_files().map(Some);
        }
        Ok(None)
    }

    /// Returns the start of the file in which the search for the queue's end begins. Normally that is the third file
    /// from the last. But a power cut may lose whole files of unsynced entries and keep later ones, and a search that
    /// began after such a gap would miss it. So this goes back to a file whose first entry is known to be synced, or
    /// else to the first file.
    fn scan_start(&self, contiguous_starts: &[i64], flushed_below: i64) -> Result<i64, StoreError> {
        let mut index = contiguous_starts.len().saturating_sub(RECOVERED_FILES);
        while index > 0 {
            let first = self.raw_entry(contiguous_starts[index] / ENTRY_BYTES)?;
            if first.is_some_and(|e| {
                e.is_written() && !e.is_filler() && e.physical_offset < flushed_below
            }) {
                break;
            }
            index -= 1;
        }
        Ok(contiguous_starts[index])
    }

    /// Reads the valid entries from the byte address `from` on. After `data_end` there is only a sparse file's hole.
    fn scan(&self, from: i64, data_end: i64) -> Result<Scanned, StoreError> {
        let mut scanned = Scanned {
            end: from / ENTRY_BYTES,
            ..Scanned::default()
        };
        loop {
            let address = scanned.end * ENTRY_BYTES;
            // Stop at `data_end`, because reading the hole of a sparse file fills the page cache with zeros. But if
            // valid entries reach that far, read a little further, because a sparse copy of a file can turn an entry's
            // last bytes (a tags code of 0) into a hole.
            let len = match data_end - address {
                before_hole @ ENTRY_BYTES.. => before_hole.min(WALK_BATCH_ENTRIES * ENTRY_BYTES),
                _ => SEARCH_BATCH_ENTRIES * ENTRY_BYTES,
            };
            let mut bytes = vec![0; len as usize];
            let Some(read) = self
                .files
                .read_unless_lost(address, &mut bytes, Blocking::Allowed)
                .map_err(ReadError::into_store_error)?
            else {
                return Ok(scanned);
            };
            let rest = scanned.extend(&bytes[..read]);
            let has_met_invalid_entry = rest.len() >= ENTRY_LEN;
            if read == 0 || has_met_invalid_entry {
                scanned.is_followed_by_zeros =
                    address + read as i64 >= data_end && rest.iter().all(|byte| *byte == 0);
                return Ok(scanned);
            }
        }
    }
}

/// The files at the end of the list that follow each other without a gap.
fn contiguous_suffix(starts: &[i64], file_len: i64) -> &[i64] {
    let last_gap = starts
        .windows(2)
        .rposition(|w| matches!(w, [a, b] if *b != a + file_len));
    &starts[last_gap.map_or(0, |at| at + 1)..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_run_ends_at_a_gap() {
        assert_eq!(contiguous_suffix(&[], 20), &[] as &[i64]);
        assert_eq!(contiguous_suffix(&[0, 20, 40], 20), [0, 20, 40]);
        assert_eq!(contiguous_suffix(&[0, 20, 60, 80], 20), [60, 80]);
    }
}
