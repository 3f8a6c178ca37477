//! Finds the intact records around a damaged range of the commit log, where record boundaries are unknown.
//!
//! A *candidate* is an offset where a record seems to begin: there is a magic number, and the header states this very
//! offset. An *imitation* is a part of a message body that looks like a whole record. A *chain* is a run of consecutive
//! intact records.

use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::message::{
    BLANK_LEN, MAGIC_AT, MAGIC_V1, MAGIC_V2, MIN_RECORD_LEN, PHYSICAL_OFFSET_AT, RecordRef,
    VerifyBody,
};

use super::CommitLog;
use super::file::LogFile;
use super::scanner::{LONGEST_RECORD, LogScanner, Step, classify};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

const SEARCH_CHUNK_BYTES: usize = 1 << 16;
const NO_OFFSET_LIMIT: i64 = i64::MAX;

/// The length of the prefix of `bytes` that consists of intact records and complete end marks. `bytes` start at log
/// offset `from`.
#[must_use]
pub fn intact_len(bytes: &[u8], from: i64, file_size: i64) -> usize {
    let mut len = 0;
    while len < bytes.len() {
        let at = from + len as i64;
        let left_in_file = file_size - at % file_size;
        let rest = &bytes[len..];
        len += match classify(rest, at, at + left_in_file, VerifyBody::Crc) {
            Step::Record(record) => record.size(),
            Step::EndOfFile if rest.len() as i64 >= left_in_file => left_in_file as usize,
            _ => break,
        };
    }
    len
}

/// The index range of the first run of intact records in `bytes`, which start at log offset `from`.
#[must_use]
pub fn first_intact_run(bytes: &[u8], from: i64, file_size: i64) -> Option<Range<usize>> {
    std::iter::once(from)
        .chain(candidates(bytes, from))
        .find_map(|at| {
            let start = (at - from) as usize;
            let len = intact_len(&bytes[start..], at, file_size);
            (len > 0).then_some(start..start + len)
        })
}

pub(crate) struct RecordSearch {
    scanner: LogScanner,
    files: Arc<Vec<Arc<LogFile>>>,
}

impl RecordSearch {
    pub(crate) fn new(files: &Arc<Vec<Arc<LogFile>>>) -> Self {
        Self {
            scanner: LogScanner::over_files(Arc::clone(files), 0, VerifyBody::Crc),
            files: Arc::clone(files),
        }
    }

    /// The first candidate in a range. It may be an imitation.
    fn next_candidate(&mut self, range: Range<i64>) -> Result<Option<i64>, StoreError> {
        for file in self.files.iter() {
            for from in
                (range.start.max(file.base)..range.end.min(file.end())).step_by(SEARCH_CHUNK_BYTES)
            {
                let bytes = self
                    .scanner
                    .peek(from, SEARCH_CHUNK_BYTES + MIN_RECORD_LEN)?;
                if let Some(candidate) = candidates(bytes, from).next() {
                    return Ok((candidate < range.end).then_some(candidate));
                }
            }
        }
        Ok(None)
    }

    /// The first intact record that begins in a range and satisfies `accepts`. It may be an imitation.
    pub(crate) fn next_record(
        &mut self,
        mut range: Range<i64>,
        accepts: impl Fn(&RecordRef<'_>) -> bool,
    ) -> Result<Option<Range<i64>>, StoreError> {
        while let Some(candidate) = self.next_candidate(range.clone())? {
            self.scanner.seek(candidate);
            if matches!(self.scanner.step(NO_OFFSET_LIMIT)?, Step::Record(record) if accepts(&record))
            {
                return Ok(Some(candidate..self.scanner.position()));
            }
            range.start = candidate + 1;
        }
        Ok(None)
    }

    /// The offset of the first real record after the damage at `damaged_at`. The log is known to reach `known_end`,
    /// which is a record boundary. `is_real` says whether the caller has proof that a chain is real, such as a queue
    /// entry that refers to one of its records. Records that fail `accepts` are passed over.
    ///
    /// A valid checksum does not prove a record real, because a producer can put a whole chain of imitations into a
    /// body. But such a chain ends within that body. So a record counts as real only with the caller's proof, or if
    /// its chain reaches too far to lie within one body.
    pub(crate) fn end_of_damage(
        &mut self,
        damaged_at: i64,
        known_end: i64,
        accepts: impl Fn(&RecordRef<'_>) -> bool,
        is_real: impl Fn(Range<PhysicalOffset>) -> Result<bool, StoreError>,
    ) -> Result<Option<i64>, StoreError> {
        let mut from = damaged_at + 1;
        while let Some(first) = self.next_record(from..known_end.saturating_add(1), &accepts)? {
            let begins_file = self.files.iter().any(|file| file.base == first.start);
            let beyond_any_body = known_end.min(first.start + LONGEST_RECORD as i64);
            // The record is real if its chain is unbroken up to `beyond_any_body`, or if the record begins a file. An
            // imitation cannot begin a file, because no body spans files.
            let Some(chain_end) = self
                .find_chain_break(first.start..beyond_any_body)?
                .filter(|_| !begins_file)
            else {
                return Ok(Some(first.start));
            };
            if is_real(PhysicalOffset(first.start)..PhysicalOffset(chain_end))? {
                return Ok(Some(first.start));
            }
            from = chain_end.max(first.end);
        }
        Ok(None)
    }

    /// The offset at which the chain from the start of a range breaks. `None` if it reaches the end of the range or of
    /// its file.
    pub(crate) fn find_chain_break(
        &mut self,
        range: Range<i64>,
    ) -> Result<Option<i64>, StoreError> {
        self.scanner.seek(range.start);
        while self.scanner.position() < range.end {
            let at = self.scanner.position();
            match self.scanner.step(NO_OFFSET_LIMIT)? {
                Step::Record(_) => {}
                // Only zeros follow a real end mark. If other bytes follow, the mark is an imitation in some record's
                // body, so the chain breaks here.
                Step::EndOfFile => {
                    let rest = self.scanner.peek(at, LONGEST_RECORD)?;
                    return Ok(rest
                        .iter()
                        .skip(BLANK_LEN)
                        .any(|byte| *byte != 0)
                        .then_some(at));
                }
                _ => return Ok(Some(at)),
            }
        }
        Ok(None)
    }
}

/// The offset of the first intact record from `from` on, or else the end of the log. The record may be an imitation.
pub fn next_intact_record(log: &CommitLog, from: i64) -> Result<i64, StoreError> {
    let end = log.max_offset().get();
    let found =
        RecordSearch::new(&Arc::new(log.files_in(from, end))).next_record(from..end, |_| true)?;
    Ok(found.map_or(end, |record| record.start))
}

fn candidates(bytes: &[u8], from: i64) -> impl Iterator<Item = i64> {
    let states_own_offset = move |start: &usize| {
        let stated = bytes.get(start + PHYSICAL_OFFSET_AT..).unwrap_or_default();
        stated.starts_with(&(from + *start as i64).to_be_bytes())
    };
    memchr::memchr2_iter(MAGIC_V1.to_be_bytes()[0], MAGIC_V2.to_be_bytes()[0], bytes)
        .filter_map(|magic| magic.checked_sub(MAGIC_AT))
        .filter(states_own_offset)
        .map(move |start| from + start as i64)
}
