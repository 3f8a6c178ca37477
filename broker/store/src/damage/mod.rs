//! Damage in the commit log: the types that describe a damaged range, and the test for torn writes.

pub(crate) mod files;
pub mod list;
pub(crate) mod report;

use std::ops::Range;

use minimq_protocol::message::RecordRef;

use crate::offset::{PhysicalOffset, QueueOffset};

pub use list::DamageList;

/// Disks write or lose whole sectors, and a lost sector reads as zeros. So a torn write leaves zeros at the start or
/// end of a record's field, or at least this many consecutive zeros inside it.
pub(crate) const SECTOR_SIZE: usize = 512;

/// Whether a record's encoded message properties look like a torn write: they are not UTF-8, start or end with a zero
/// byte, or contain a whole sector of zeros. Other zero bytes are unusual, but a producer may have sent them.
#[must_use]
pub fn is_torn(properties: &[u8]) -> bool {
    if simdutf8::basic::from_utf8(properties).is_err() {
        return true;
    }
    if memchr::memchr(0, properties).is_none() {
        return false;
    }
    let has_zero_at_edge = properties.first() == Some(&0) || properties.last() == Some(&0);
    has_zero_at_edge
        || properties
            .split(|byte| *byte != 0)
            .any(|zeros| zeros.len() >= SECTOR_SIZE)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// The first damaged byte, which is the start of a record.
    pub from: PhysicalOffset,
    /// The first byte after the range, which is the start of the next intact record.
    pub to: PhysicalOffset,
    /// The identity of the damaged record, if its header is valid.
    pub record: Option<DamagedRecord>,
    pub reason: String,
}

impl DamagedRange {
    pub(crate) fn without_record(log_range: Range<i64>, reason: impl Into<String>) -> Self {
        Self {
            from: PhysicalOffset(log_range.start),
            to: PhysicalOffset(log_range.end),
            record: None,
            reason: reason.into(),
        }
    }

    fn can_merge_with(&self, next: &Self) -> bool {
        self.to == next.from && self.record.is_none() && next.record.is_none()
    }

    pub(crate) fn log_range(&self) -> Range<i64> {
        self.from.get()..self.to.get()
    }
}

/// The identity of a damaged record, from its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRecord {
    pub topic: String,
    pub queue_id: i32,
    pub queue_offset: QueueOffset,
}

impl DamagedRecord {
    pub(crate) fn of(record: &RecordRef<'_>) -> Self {
        Self {
            topic: record.topic().to_owned(),
            queue_id: record.queue_id(),
            queue_offset: QueueOffset(record.queue_offset()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_torn_if_zeros_are_at_an_end_or_fill_a_sector() {
        let sector = [b"a".as_slice(), &[0; 512], b"b"].concat();
        for torn in [b"\0a\x01b".as_slice(), b"a\x01b\0", b"a\x01\xff", &sector] {
            assert!(is_torn(torn), "{torn:?}");
        }
        for sound in [
            b"".as_slice(),
            b"a\x01b\x02c\x01d\x02",
            b"a\x01b\0b",
            "名\u{1}值".as_bytes(),
        ] {
            assert!(!is_torn(sound), "{sound:?}");
        }
    }
}
