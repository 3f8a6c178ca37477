//! Finds damaged records in commit log bytes while they are backed up or restored. The bytes arrive in chunks, which
//! may begin and end inside a record.

use std::ops::Range;

use minimq_protocol::message::PHYSICAL_OFFSET_AT;
use minimq_store::commit_log::resync::intact_len;
use serde_json::{Value, json};

/// The length of a record's header, up to the end of the field that holds the record's log offset.
const OFFSET_FIELD_END: usize = PHYSICAL_OFFSET_AT + size_of::<i64>();

/// Where the first unchecked byte lies in relation to the records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    AtRecordStart,
    /// The byte may be inside a record that an earlier backup run has checked.
    Unknown,
    InDamagedRange,
}

/// Checks a range of the commit log, whose bytes must be pushed in order.
pub(super) struct RecordChecker {
    file_size: i64,
    /// The log offsets that remain to be checked.
    unchecked: Range<i64>,
    position: Position,
    /// Bytes that were pushed but not yet checked. They start at the log offset `unchecked.start`.
    buffered: Vec<u8>,
    damaged_ranges: Vec<Range<i64>>,
}

impl RecordChecker {
    /// `range` must end at the end of a record or of a commit log file.
    pub(super) fn new(file_size: i64, range: Range<i64>, position: Position) -> Self {
        Self {
            file_size,
            unchecked: range,
            position,
            buffered: Vec::new(),
            damaged_ranges: Vec::new(),
        }
    }

    pub(super) fn checked_end(&self) -> i64 {
        self.unchecked.start
    }

    pub(super) fn damaged_ranges(&self) -> &[Range<i64>] {
        &self.damaged_ranges
    }

    /// `bytes` must lie within one file of the log.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let mut buffered = std::mem::take(&mut self.buffered);
        buffered.extend_from_slice(bytes);
        let mut consumed = 0;
        while let len @ 1.. = self.check_prefix(&buffered[consumed..]) {
            consumed += len;
            self.unchecked.start += len as i64;
            // Each log file begins with a record.
            if self.unchecked.start % self.file_size == 0 {
                self.position = Position::AtRecordStart;
            }
        }
        buffered.drain(..consumed);
        self.buffered = buffered;
    }

    /// Classifies the start of `bytes`, the first unchecked bytes, as intact or damaged. Returns how many bytes it has
    /// consumed, or 0 if it needs more input.
    fn check_prefix(&mut self, bytes: &[u8]) -> usize {
        let offset = self.unchecked.start;
        if let len @ 1.. = intact_len(bytes, offset, self.file_size) {
            self.position = Position::AtRecordStart;
            return len;
        }
        // The bytes start with a record that has not fully arrived, with damage, or with the tail of a record that an
        // earlier run has checked. No record can extend past the end of the file or of the range.
        let max_len =
            (self.file_size - offset % self.file_size).min(self.unchecked.end - offset) as usize;
        let has_all_bytes = bytes.len() >= max_len;
        let may_be_record =
            self.position == Position::AtRecordStart || states_log_offset(bytes, offset);
        let stated_len = bytes
            .first_chunk()
            .map_or(0, |len| u32::from_be_bytes(*len) as usize);
        let is_partial_record = may_be_record && (bytes.len() + 1..=max_len).contains(&stated_len);
        let is_too_short_to_search = bytes.len() <= OFFSET_FIELD_END;
        if bytes.is_empty() || !has_all_bytes && (is_partial_record || is_too_short_to_search) {
            return 0;
        }
        // Skip to the next record, which is recognized by the log offset in its header. If more bytes will come, keep
        // the last few, which may be the start of a header.
        let searched = bytes.len() - if has_all_bytes { 0 } else { OFFSET_FIELD_END };
        let next =
            (1..searched).find(|&start| states_log_offset(&bytes[start..], offset + start as i64));
        let len = next.unwrap_or(searched);
        let end = offset + len as i64;
        // The skipped bytes extend the current damaged range, or open a new one if a record should have started here.
        // Otherwise they are the tail of an already checked record.
        match (self.position, self.damaged_ranges.last_mut()) {
            (Position::InDamagedRange, Some(last)) => last.end = end,
            _ if may_be_record => {
                self.damaged_ranges.push(offset..end);
                self.position = Position::InDamagedRange;
            }
            _ => {}
        }
        len
    }
}

fn states_log_offset(bytes: &[u8], offset: i64) -> bool {
    bytes.get(PHYSICAL_OFFSET_AT..OFFSET_FIELD_END) == Some(&offset.to_be_bytes())
}

pub(super) fn damage_json(damaged_ranges: &[Range<i64>]) -> Value {
    let range_json = |range: &Range<i64>| json!({ "from": range.start, "to": range.end });
    damaged_ranges.iter().map(range_json).collect()
}

pub(super) fn damage_warning(damaged_ranges: &[Range<i64>]) -> Option<String> {
    let first = damaged_ranges.first()?.start;
    let bytes: i64 = damaged_ranges
        .iter()
        .map(|range| range.end - range.start)
        .sum();
    Some(format!(
        "{bytes} bytes of the broker's log were damaged when they were copied, the first at offset {first}. The backup \
         lacks their messages, and has all others"
    ))
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::crc::BodyHash;
    use minimq_protocol::message::{MAGIC_BLANK, RecordFields};

    use super::*;

    const RECORD: usize = 116;
    /// The rest of the file after three records, which begins with the end-of-file mark.
    const PADDING: usize = 50;
    const FILE: usize = 3 * RECORD + PADDING;

    /// A full file and one more record.
    fn log() -> Vec<u8> {
        let mut log = vec![0; FILE + RECORD];
        let (host, hash) = ("10.0.0.1:1".parse().unwrap(), BodyHash::of(b"body"));
        for offset in [0, RECORD, 2 * RECORD, FILE] {
            let fields = RecordFields {
                topic: "T",
                queue_id: 0,
                flag: 0,
                queue_offset: 0,
                physical_offset: offset as i64,
                sys_flag: 0,
                born_timestamp: 0,
                born_host: host,
                store_timestamp: 0,
                store_host: host,
                reconsume_times: 0,
                prepared_transaction_offset: 0,
                body_crc: hash.crc(),
                body: b"body",
                properties: b"",
                appended_properties: b"",
            };
            let len = fields.encode_sealed_into(&mut log[offset..], fields.seal_len(FILE), hash);
            assert_eq!(len, Ok(RECORD));
        }
        let mark = [PADDING as i32, MAGIC_BLANK].map(i32::to_be_bytes).concat();
        log[3 * RECORD..][..mark.len()].copy_from_slice(&mark);
        log
    }

    fn damaged_ranges(
        log: &[u8],
        from: usize,
        position: Position,
        chunk_len: usize,
    ) -> Vec<Range<i64>> {
        let mut check = RecordChecker::new(FILE as i64, from as i64..log.len() as i64, position);
        for bytes in log[from..FILE]
            .chunks(chunk_len)
            .chain(log[FILE..].chunks(chunk_len))
        {
            check.push(bytes);
        }
        assert_eq!(check.checked_end(), log.len() as i64);
        check.damaged_ranges
    }

    #[test]
    fn exactly_the_damaged_records_are_found_wherever_parts_end() {
        let expected = [RECORD, FILE].map(|offset| offset as i64..(offset + RECORD) as i64);
        for chunk_len in [1, 7, 40, RECORD, 200, FILE] {
            assert_eq!(
                damaged_ranges(&log(), 0, Position::AtRecordStart, chunk_len),
                []
            );
            for byte in 0..RECORD {
                let mut log = log();
                log[RECORD + byte] ^= 0x80;
                log[FILE + byte] ^= 0x80;
                assert_eq!(
                    damaged_ranges(&log, 0, Position::AtRecordStart, chunk_len),
                    expected
                );
            }
        }
    }

    #[test]
    fn a_check_can_begin_inside_of_a_record() {
        for from in 0..FILE {
            assert_eq!(damaged_ranges(&log(), from, Position::Unknown, 50), []);
        }
    }
}
