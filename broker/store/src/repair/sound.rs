//! Finds the sound records beside damage.

use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::message::{
    MAGIC_AT, MAGIC_V1, MAGIC_V2, MIN_RECORD_LEN, PHYSICAL_OFFSET_AT, VerifyBody,
};

use crate::commit_log::CommitLog;
use crate::commit_log::scanner::{LogScanner, Step, judge};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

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
        len += match judge(rest, at, at + left_in_file, VerifyBody::Crc) {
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

/// The offset of the first sound record from `from` on, or else the end of the log.
///
/// # Errors
/// When the disk fails.
pub fn next_sound_record(log: &Arc<CommitLog>, mut from: i64) -> Result<i64, StoreError> {
    let end = log.max_offset().get();
    let mut scanner = LogScanner::checking(Arc::clone(log), from);
    while from < end {
        for at in heads(scanner.peek(from, SEARCHED + MIN_RECORD_LEN)?, from) {
            scanner.seek(at);
            if let Step::Record(_) = scanner.step(end)? {
                return Ok(at);
            }
        }
        from = (from + SEARCHED as i64).min(log.next_file_start(PhysicalOffset(from)).get());
    }
    Ok(end)
}

/// The log offsets in these bytes that look like the start of a record, because they have a magic number and state themselves.
fn heads(bytes: &[u8], from: i64) -> Vec<i64> {
    let states_itself = |start: &usize| {
        let stated = bytes.get(start + PHYSICAL_OFFSET_AT..).unwrap_or_default();
        stated.starts_with(&(from + *start as i64).to_be_bytes())
    };
    memchr::memchr2_iter(MAGIC_V1.to_be_bytes()[0], MAGIC_V2.to_be_bytes()[0], bytes)
        .filter_map(|magic| magic.checked_sub(MAGIC_AT))
        .filter(states_itself)
        .map(|start| from + start as i64)
        .collect()
}
