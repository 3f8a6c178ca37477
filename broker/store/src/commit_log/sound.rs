//! Finds the sound records beside damage.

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
use crate::record_location::RecordPlace;

/// So many bytes are searched at once for the next sound record.
const SEARCHED: usize = 1 << 16;

/// How many of these bytes, which begin at log offset `from`, are sound records and complete end marks.
#[must_use]
pub fn sound_len(bytes: &[u8], from: i64, file_size: i64) -> usize {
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

/// Where in these bytes, which begin at log offset `from`, the first sound records follow each other.
#[must_use]
pub fn first_sound_run(bytes: &[u8], from: i64, file_size: i64) -> Option<Range<usize>> {
    std::iter::once(from)
        .chain(heads(bytes, from))
        .find_map(|at| {
            let start = (at - from) as usize;
            let len = sound_len(&bytes[start..], at, file_size);
            (len > 0).then_some(start..start + len)
        })
}

/// Reads the files of a log, to find out where it goes on behind damage.
pub(crate) struct Search {
    scanner: LogScanner,
    files: Arc<Vec<Arc<LogFile>>>,
}

impl Search {
    pub(crate) fn new(files: &Arc<Vec<Arc<LogFile>>>) -> Self {
        Self {
            scanner: LogScanner::over_files(Arc::clone(files), 0, VerifyBody::Crc),
            files: Arc::clone(files),
        }
    }

    /// The first place in a range that looks like the start of a record. A body can contain such a place.
    fn next_head(&mut self, range: Range<i64>) -> Result<Option<i64>, StoreError> {
        for file in self.files.iter() {
            for from in (range.start.max(file.base)..range.end.min(file.end())).step_by(SEARCHED) {
                let bytes = self.scanner.peek(from, SEARCHED + MIN_RECORD_LEN)?;
                if let Some(head) = heads(bytes, from).next() {
                    return Ok((head < range.end).then_some(head));
                }
            }
        }
        Ok(None)
    }

    /// The first sound record that begins in a range, and that `is_wanted`. It may be an imitation in a body.
    pub(crate) fn next_record(
        &mut self,
        mut range: Range<i64>,
        is_wanted: impl Fn(&RecordRef<'_>) -> bool,
    ) -> Result<Option<Range<i64>>, StoreError> {
        while let Some(head) = self.next_head(range.clone())? {
            self.scanner.seek(head);
            if matches!(self.scanner.step(i64::MAX)?, Step::Record(record) if is_wanted(&record)) {
                return Ok(Some(head..self.scanner.position()));
            }
            range.start = head + 1;
        }
        Ok(None)
    }

    /// The first real record behind the damage at `damage_at`. The log is known to reach `known_end`, where a record begins or ends.
    ///
    /// A checksum has no secret, so a body can imitate a chain of records. But that chain ends within the body. So a record counts
    /// only if a queue names it, or if its chain reaches a place that no body contains.
    pub(crate) fn end_of_hole(
        &mut self,
        damage_at: i64,
        known_end: i64,
        is_wanted: impl Fn(&RecordRef<'_>) -> bool,
        queued_in: impl Fn(Range<PhysicalOffset>) -> Result<Vec<RecordPlace>, StoreError>,
    ) -> Result<Option<i64>, StoreError> {
        let mut from = damage_at + 1;
        while let Some(first) = self.next_record(from..known_end.saturating_add(1), &is_wanted)? {
            let begins_file = self.files.iter().any(|file| file.base == first.start);
            let far_enough = known_end.min(first.start + LONGEST_RECORD as i64);
            let Some(chain_end) = self
                .break_of_chain(first.start..far_enough)?
                .filter(|_| !begins_file)
            else {
                return Ok(Some(first.start));
            };
            if !queued_in(PhysicalOffset(first.start)..PhysicalOffset(chain_end))?.is_empty() {
                return Ok(Some(first.start));
            }
            from = chain_end.max(first.end);
        }
        Ok(None)
    }

    /// Where the sound records from the start of a range on break off, unless they reach its end or that of their file.
    pub(crate) fn break_of_chain(&mut self, range: Range<i64>) -> Result<Option<i64>, StoreError> {
        self.scanner.seek(range.start);
        while self.scanner.position() < range.end {
            let at = self.scanner.position();
            match self.scanner.step(i64::MAX)? {
                Step::Record(_) => {}
                // A body can imitate an end mark too, but then the rest of its record follows.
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

/// The offset of the first sound record from `from` on, or else the end of the log. It may be an imitation in a body.
///
/// # Errors
/// When the disk fails.
pub fn next_sound_record(log: &CommitLog, from: i64) -> Result<i64, StoreError> {
    let end = log.max_offset().get();
    let found = Search::new(&Arc::new(log.files_in(from, end))).next_record(from..end, |_| true)?;
    Ok(found.map_or(end, |record| record.start))
}

/// The log offsets in these bytes that look like the start of a record, because they have a magic number and state themselves.
fn heads(bytes: &[u8], from: i64) -> impl Iterator<Item = i64> {
    let states_itself = move |start: &usize| {
        let stated = bytes.get(start + PHYSICAL_OFFSET_AT..).unwrap_or_default();
        stated.starts_with(&(from + *start as i64).to_be_bytes())
    };
    memchr::memchr2_iter(MAGIC_V1.to_be_bytes()[0], MAGIC_V2.to_be_bytes()[0], bytes)
        .filter_map(|magic| magic.checked_sub(MAGIC_AT))
        .filter(states_itself)
        .map(move |start| from + start as i64)
}
