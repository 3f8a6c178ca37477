//! Checks the records in the parts of a backup. A part may begin and end inside of a record.

use std::ops::Range;

use minimq_protocol::message::PHYSICAL_OFFSET_AT;
use minimq_store::internal::sound_len;
use serde_json::{Value, json};

/// So many bytes of a record say where it belongs.
const PLACE_LEN: usize = PHYSICAL_OFFSET_AT + size_of::<i64>();

/// What is known about the first unchecked byte.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    AtRecord,
    /// It may be inside of a record that an earlier run has checked.
    Unknown,
    InDamage,
}

/// Checks a range of the log, whose bytes come in their order.
pub(super) struct RecordCheck {
    file_size: i64,
    unchecked: Range<i64>,
    position: Position,
    /// The first bytes of `unchecked`.
    pending: Vec<u8>,
    damaged: Vec<Range<i64>>,
}

impl RecordCheck {
    /// `range` must end with a record or a file.
    pub(super) fn new(file_size: i64, range: Range<i64>, position: Position) -> Self {
        Self {
            file_size,
            unchecked: range,
            position,
            pending: Vec::new(),
            damaged: Vec::new(),
        }
    }

    pub(super) fn checked_end(&self) -> i64 {
        self.unchecked.start
    }

    pub(super) fn damaged(&self) -> &[Range<i64>] {
        &self.damaged
    }

    /// Takes the next bytes, which lie in one file of the log.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let mut done = 0;
        while let len @ 1.. = self.judge(&pending[done..]) {
            done += len;
            self.unchecked.start += len as i64;
            if self.unchecked.start % self.file_size == 0 {
                self.position = Position::AtRecord;
            }
        }
        pending.drain(..done);
        self.pending = pending;
    }

    /// Returns how many of these first unchecked bytes it has judged. 0 if that takes more of them.
    fn judge(&mut self, bytes: &[u8]) -> usize {
        let at = self.unchecked.start;
        if let len @ 1.. = sound_len(bytes, at, self.file_size) {
            self.position = Position::AtRecord;
            return len;
        }
        let room = (self.file_size - at % self.file_size).min(self.unchecked.end - at) as usize;
        let is_complete = bytes.len() >= room;
        let may_be_record = self.position == Position::AtRecord || states_offset(bytes, at);
        let stated_len = bytes
            .first_chunk()
            .map_or(0, |len| u32::from_be_bytes(*len) as usize);
        let is_cut = may_be_record && (bytes.len() + 1..=room).contains(&stated_len);
        if bytes.is_empty() || !is_complete && (is_cut || bytes.len() <= PLACE_LEN) {
            return 0;
        }
        let searched = bytes.len() - if is_complete { 0 } else { PLACE_LEN };
        let next = (1..searched).find(|&start| states_offset(&bytes[start..], at + start as i64));
        let len = next.unwrap_or(searched);
        let end = at + len as i64;
        match (self.position, self.damaged.last_mut()) {
            (Position::InDamage, Some(last)) => last.end = end,
            _ if may_be_record => {
                self.damaged.push(at..end);
                self.position = Position::InDamage;
            }
            _ => {}
        }
        len
    }
}

/// Whether these bytes look like the record at this offset.
fn states_offset(bytes: &[u8], at: i64) -> bool {
    bytes.get(PHYSICAL_OFFSET_AT..PLACE_LEN) == Some(&at.to_be_bytes())
}

pub(super) fn damage_json(damaged: &[Range<i64>]) -> Value {
    let place = |range: &Range<i64>| json!({ "from": range.start, "to": range.end });
    damaged.iter().map(place).collect()
}

pub(super) fn damage_warning(damaged: &[Range<i64>]) -> Option<String> {
    let first = damaged.first()?.start;
    let bytes: i64 = damaged.iter().map(|range| range.end - range.start).sum();
    Some(format!(
        "{bytes} bytes of the broker's log were damaged when they were copied, the first at offset {first}. The backup lacks their \
         messages, and has all others"
    ))
}

#[cfg(test)]
mod tests {
    use minimq_protocol::crc::BodyHash;
    use minimq_protocol::message::{MAGIC_BLANK, RecordFields};

    use super::*;

    const RECORD: usize = 116;
    const FILE: usize = 3 * RECORD + 50;

    /// A full file and one more record.
    fn log() -> Vec<u8> {
        let mut log = vec![0; FILE + RECORD];
        let (host, hash) = ("10.0.0.1:1".parse().unwrap(), BodyHash::of(b"body"));
        for at in [0, RECORD, 2 * RECORD, FILE] {
            let fields = RecordFields {
                topic: "T",
                queue_id: 0,
                flag: 0,
                queue_offset: 0,
                physical_offset: at as i64,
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
            let len = fields.encode_sealed_into(&mut log[at..], fields.seal_len(FILE), hash);
            assert_eq!(len, Ok(RECORD));
        }
        let mark = [50, MAGIC_BLANK].map(i32::to_be_bytes).concat();
        log[3 * RECORD..][..mark.len()].copy_from_slice(&mark);
        log
    }

    fn damaged(log: &[u8], from: usize, position: Position, part: usize) -> Vec<Range<i64>> {
        let mut check = RecordCheck::new(FILE as i64, from as i64..log.len() as i64, position);
        for bytes in log[from..FILE].chunks(part).chain(log[FILE..].chunks(part)) {
            check.push(bytes);
        }
        assert_eq!(check.checked_end(), log.len() as i64);
        check.damaged
    }

    #[test]
    fn exactly_the_damaged_records_are_found_wherever_parts_end() {
        let expected = [RECORD, FILE].map(|at| at as i64..(at + RECORD) as i64);
        for part in [1, 7, 40, RECORD, 200, FILE] {
            assert_eq!(damaged(&log(), 0, Position::AtRecord, part), []);
            for byte in 0..RECORD {
                let mut log = log();
                log[RECORD + byte] ^= 0x80;
                log[FILE + byte] ^= 0x80;
                assert_eq!(damaged(&log, 0, Position::AtRecord, part), expected);
            }
        }
    }

    #[test]
    fn a_check_can_begin_inside_of_a_record() {
        for from in 0..FILE {
            assert_eq!(damaged(&log(), from, Position::Unknown, 50), []);
        }
    }
}
