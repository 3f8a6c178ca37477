//! How the recovery scan handles damage. The scan cannot tell at once whether damage is a hole or the end of the log,
//! so it first treats the range as a `Suspect`. When it fails to read a record, it takes these steps:
//!
//! 1. If the record's header is damaged, `end_despite_damaged_head` tries to find the record's end anyway.
//! 2. `starts_torn_tail` checks for a torn tail. If there is one, the log ends.
//! 3. Otherwise the scan looks for the next record: with `skip_damaged_record` if it knows the damaged record's end,
//!    and else with `resync`. If no record follows, the log ends. Otherwise the skipped range is added to `suspects`.
//! 4. At the next intact record, `confirm_holes` turns all suspects into holes. If none comes, the log ends at the
//!    first suspect.
//!
//! After the scan, `has_data_after` and `end_of_complete_records` find out what the truncation will discard.

use std::ops::Range;

use minimq_protocol::message::properties::{PAIR_SEPARATOR, name};
use minimq_protocol::message::{
    BLANK_LEN, MAGIC_AT, MAGIC_BLANK, MAGIC_V1, MAGIC_V2, MIN_RECORD_LEN, PHYSICAL_OFFSET_AT,
    RecordRef, SEAL_LEN, TOTAL_SIZE_AT,
};

use super::{Pass, is_stale};
use crate::append::queue_offsets::QueueOffsets;
use crate::commit_log::scanner::{LONGEST_RECORD, damage_reason, read_i32};
use crate::damage::{DamagedRange, SECTOR_SIZE};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::recovery::Derived;
use crate::recovery::tail::TornWrites;

/// This many bytes after the log's end are searched to find out whether truncation discards any data.
const TRAILING_SEARCH_BYTES: i64 = 4 << 20;
/// `has_data_after` checks this many bytes at a time for zeros.
const ZERO_CHECK_BYTES: usize = 1 << 16;

#[derive(Clone)]
pub(super) struct Suspect {
    pub(super) range: DamagedRange,
    /// The record's bytes if its length fields are consistent, and otherwise empty.
    pub(super) bytes: Vec<u8>,
}

impl Suspect {
    /// Whether the suspect is a record whose last byte was written. Unwritten parts of a log file read as zeros.
    fn is_complete(&self) -> bool {
        self.bytes.last().is_some_and(|byte| *byte != 0)
    }

    pub(super) fn without_record(from: i64, to: i64, reason: String) -> Self {
        Self {
            range: DamagedRange::without_record(from..to, reason),
            bytes: Vec::new(),
        }
    }
}

impl Pass<'_, '_> {
    /// Finds the end of the record at `at`, whose header is damaged. This succeeds if the record is intact once its
    /// size field is corrected, or if another record starts where the size field points.
    pub(super) fn end_despite_damaged_head(&mut self, at: i64) -> Result<Option<i64>, StoreError> {
        let size = read_i32(self.scanner.peek(at, BLANK_LEN)?, TOTAL_SIZE_AT).unwrap_or(0);
        let magic = read_i32(self.scanner.peek(at, BLANK_LEN)?, MAGIC_AT);
        // Assume that the record ends with the next seal, and test whether it is intact with that size.
        if matches!(magic, Some(MAGIC_V1 | MAGIC_V2))
            && let Some(end) = self.end_of_next_seal(at)?
        {
            let mut corrected = self.scanner.peek(at, (end - at) as usize)?.to_vec();
            corrected.splice(..size_of::<i32>(), ((end - at) as i32).to_be_bytes());
            if damage_reason(&corrected, at).is_none() {
                return Ok(Some(end));
            }
        }
        let stated_end = at + i64::from(size);
        Ok((size > 0 && self.is_plausible_record_start(stated_end, at)?).then_some(stated_end))
    }

    /// Whether writes that the last crash interrupted explain this damage. Also updates `found_torn_tail`.
    pub(super) fn starts_torn_tail(&mut self, suspect: &Suspect) -> Result<bool, StoreError> {
        let at = suspect.range.from.get();
        let is_torn = match self.scan.tail.torn {
            // The damage is a hole if an intact record follows it, so the scan must go on.
            TornWrites::LastWrite => false,
            TornWrites::AnyFrom(start) => at >= start,
            TornWrites::ZerosFrom(start) => at >= start && self.has_sector_of_zeros(suspect)?,
        };
        // If earlier suspects are still unconfirmed, the log ends at the first of them. The crash does not explain the
        // earlier damage, so that end is not a torn tail.
        self.found_torn_tail = is_torn && self.suspects.is_empty();
        Ok(is_torn)
    }

    /// Whether the damaged range touches a disk sector of zeros, as after a lost write. Bytes before the range's start
    /// are ignored.
    fn has_sector_of_zeros(&mut self, suspect: &Suspect) -> Result<bool, StoreError> {
        let file_size = self.scan.config.mapped_file_size_commit_log as i64;
        let mut at = suspect.range.from.get();
        let file_start = at - at % file_size;
        let to = suspect.range.to.get().max(at + MIN_RECORD_LEN as i64);
        while at < to.min(file_start + file_size) {
            let left_in_sector = SECTOR_SIZE - (at - file_start) as usize % SECTOR_SIZE;
            // If the record starts less than four bytes before a sector's end, that sector holds only the high bytes of
            // the size field. These may be zero in a valid record, so they do not prove a lost write.
            let is_in_valid_size_field =
                left_in_sector < size_of::<i32>() && !suspect.bytes.is_empty();
            if !is_in_valid_size_field
                && self
                    .scanner
                    .peek(at, left_in_sector)?
                    .iter()
                    .all(|byte| *byte == 0)
            {
                return Ok(true);
            }
            at += left_in_sector as i64;
        }
        Ok(false)
    }

    /// Locates the end of a record whose length fields are damaged. The seal is written last, so a record with a seal
    /// was complete.
    fn end_of_next_seal(&mut self, at: i64) -> Result<Option<i64>, StoreError> {
        let bytes = self.scanner.peek(at, LONGEST_RECORD)?;
        let len = memchr::memmem::find(bytes, name::SEAL.as_bytes()).map(|start| start + SEAL_LEN);
        let is_complete = |len: &usize| bytes.get(len - 1) == Some(&PAIR_SEPARATOR);
        Ok(len.filter(is_complete).map(|len| at + len as i64))
    }

    /// Moves the scanner past a damaged record that states its size. Returns false if the log ends at that record.
    pub(super) fn skip_damaged_record(&mut self, suspect: Suspect) -> Result<bool, StoreError> {
        if let Ok(record) = RecordRef::parse_slice(&suspect.bytes)
            && suspect.is_complete()
        {
            self.derived.see_damaged(&record);
        }
        let Range { start, end } = suspect.range.log_range();
        // If the record's length fields do not add up (`bytes` is empty), its size may be wrong, and following it could
        // skip intact records. So in the durable part of the log, search for the next record instead.
        let is_size_doubtful = suspect.bytes.is_empty() && start < self.durable;
        if is_size_doubtful || !self.is_plausible_record_start(end, start)? {
            return self.resync(suspect);
        }
        self.scanner.seek(end);
        self.suspects.push(suspect);
        Ok(true)
    }

    /// Whether a record or an end mark seems to start at `at`, in the file that contains `previous_start`. Checks only
    /// the header.
    fn is_plausible_record_start(
        &mut self,
        at: i64,
        previous_start: i64,
    ) -> Result<bool, StoreError> {
        let file_end = self.scan.file_start(previous_start)
            + self.scan.config.mapped_file_size_commit_log as i64;
        if at + BLANK_LEN as i64 > file_end {
            return Ok(false);
        }
        let head = self
            .scanner
            .peek(at, PHYSICAL_OFFSET_AT + size_of::<i64>())?;
        let i32_at = |from: usize| {
            head.get(from..)
                .and_then(|rest| rest.first_chunk())
                .map(|word| i32::from_be_bytes(*word))
        };
        let stated_offset = head
            .get(PHYSICAL_OFFSET_AT..)
            .and_then(|rest| rest.first_chunk())
            .map(|stated_offset| i64::from_be_bytes(*stated_offset));
        Ok(match (i32_at(TOTAL_SIZE_AT), i32_at(MAGIC_AT)) {
            (Some(size), Some(MAGIC_BLANK)) => i64::from(size) == file_end - at,
            (Some(size), Some(MAGIC_V1 | MAGIC_V2)) => {
                stated_offset == Some(at)
                    && size >= MIN_RECORD_LEN as i32
                    && at + i64::from(size) <= file_end
            }
            _ => false,
        })
    }

    /// After damage, moves the scanner to the next intact record. Returns false if the log ends here.
    pub(super) fn resync(&mut self, mut suspect: Suspect) -> Result<bool, StoreError> {
        let at = suspect.range.from.get();
        if at >= self.durable {
            return Ok(false);
        }
        let (queues, last_stored) = (&self.queues, self.last_store_timestamp);
        let is_current = |record: &RecordRef<'_>| !is_stale(record, queues, last_stored);
        // The search finds chains of adjacent records, but a message body can imitate one. A chain is real if a queue
        // entry points into it, or if it ends exactly where known damage begins, which is a record boundary. The second
        // test works even if the consume queues are lost.
        let is_real = |chain: Range<PhysicalOffset>| {
            let mut known_damage = self.scan.known_damage.iter();
            Ok(known_damage.any(|part| part.range.from == chain.end)
                || !self.derived.record_starts(chain)?.is_empty())
        };
        let Some(next) = self
            .search
            .end_of_damage(at, self.durable, is_current, is_real)?
        else {
            return Ok(false);
        };
        suspect.range.to = PhysicalOffset(next);
        self.suspects.push(suspect);
        self.scanner.seek(next);
        Ok(true)
    }

    /// The end of the last completely written record at or after the damage at `from`. A message body that looks like a
    /// record may give a false positive. That is harmless, because the result only decides whether the truncated bytes
    /// are saved and reported as lost.
    pub(super) fn end_of_complete_records(&mut self, from: i64) -> Result<Option<i64>, StoreError> {
        // Allow for the longest possible record, because `maxMessageSize` may have been higher when it was written.
        let max_gap = TRAILING_SEARCH_BYTES + LONGEST_RECORD as i64;
        let (queues, last_stored) = (&self.queues, self.last_store_timestamp);
        let is_current = |record: &RecordRef<'_>| !is_stale(record, queues, last_stored);
        let (mut at, mut end) = (from + 1, None);
        while let Some(record) = self.search.next_record(at..at + max_gap, is_current)? {
            (at, end) = (record.end, Some(record.end));
        }
        if end.is_some() || self.found_torn_tail {
            return Ok(end);
        }
        // No intact record follows, but the damaged record itself may have been written completely.
        match self
            .suspects
            .first()
            .filter(|first| !first.bytes.is_empty())
        {
            Some(damaged) => Ok(damaged.is_complete().then_some(damaged.range.to.get())),
            None => self.end_of_next_seal(from),
        }
    }

    /// Whether there is anything but zeros after the end. Searches only a few megabytes.
    pub(super) fn has_data_after(&mut self, end: i64) -> Result<bool, StoreError> {
        let is_end_mark = |head: &[u8]| {
            head.get(MAGIC_AT..).and_then(|rest| rest.first_chunk())
                == Some(&MAGIC_BLANK.to_be_bytes())
        };
        // An end mark with nothing after it is no loss.
        if is_end_mark(self.scanner.peek(end, BLANK_LEN)?) {
            let next_file_start =
                self.scan.file_start(end) + self.scan.config.mapped_file_size_commit_log as i64;
            return Ok(self
                .scanner
                .peek(next_file_start, ZERO_CHECK_BYTES)?
                .iter()
                .any(|byte| *byte != 0));
        }
        let mut at = end;
        while at < end + TRAILING_SEARCH_BYTES {
            let bytes = self.scanner.peek(at, ZERO_CHECK_BYTES)?;
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(true);
            }
            if bytes.is_empty() {
                break;
            }
            at += bytes.len() as i64;
        }
        Ok(false)
    }
}

/// Moves the suspects before an intact record to `damaged`, and keeps new messages from reusing their queue offsets.
/// `dispatch` says whether the scan is rebuilding the consume queues for this part of the log.
pub(super) fn confirm_holes(
    suspects: &mut Vec<Suspect>,
    damaged: &mut Vec<DamagedRange>,
    queues: &mut QueueOffsets,
    dispatch: bool,
    derived: &mut dyn Derived,
) -> Result<(), StoreError> {
    for suspect in suspects.drain(..) {
        tracing::error!(
            from = suspect.range.from.get(),
            to = suspect.range.to.get(),
            reason = %suspect.range.reason,
            "damaged part of the commit log: never served"
        );
        if suspect.range.record.is_some()
            && let Ok(record) = RecordRef::parse_slice(&suspect.bytes)
            && !derived.is_deleted(&record)
        {
            if dispatch {
                derived.accept(&DispatchRecord::damaged(&record))?;
            }
            queues.advance_past(&record);
        }
        damaged.push(suspect.range);
    }
    Ok(())
}
