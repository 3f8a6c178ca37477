//! An entry of a consume queue: 20 bytes that refer to a record in the commit log (`ConsumeQueue` of RocketMQ 4.9.8).

pub const ENTRY_LEN: usize = 20;

pub const FILLER_SIZE: i32 = i32::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueEntry {
    pub physical_offset: i64,
    /// Length of the record; [`FILLER_SIZE`] for filler; 0 if the entry is not written yet.
    pub size: i32,
    pub tags_code: i64,
}

impl QueueEntry {
    pub const FILLER: Self = Self {
        physical_offset: 0,
        size: FILLER_SIZE,
        tags_code: 0,
    };

    /// The format on disk: physical offset (8 bytes), size (4) and tags code (8), all big-endian.
    pub fn encode(&self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..8].copy_from_slice(&self.physical_offset.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.size.to_be_bytes());
        bytes[12..].copy_from_slice(&self.tags_code.to_be_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8; ENTRY_LEN]) -> Self {
        let [a, b, c, d, e, f, g, h, i, j, k, l, tags_code @ ..] = *bytes;
        Self {
            physical_offset: i64::from_be_bytes([a, b, c, d, e, f, g, h]),
            size: i32::from_be_bytes([i, j, k, l]),
            tags_code: i64::from_be_bytes(tags_code),
        }
    }

    pub fn is_filler(&self) -> bool {
        self.physical_offset == 0 && self.size == FILLER_SIZE
    }

    /// Whether the entry was written, even as a filler. False for the zeroed, unused part of a file.
    pub fn is_written(&self) -> bool {
        self.physical_offset >= 0 && self.size > 0
    }

    /// Whether both entries refer to records, and this entry's record reaches beyond the start of `next`'s record. If
    /// so, one of the entries is damaged.
    pub(crate) fn is_out_of_order_with(&self, next: &Self) -> bool {
        next.physical_end().is_some() && self.physical_end() > Some(next.physical_offset)
    }

    /// Offset after the record. `None` for filler and for impossible values.
    pub fn physical_end(&self) -> Option<i64> {
        if self.is_filler() || !self.is_written() {
            return None;
        }
        self.physical_offset.checked_add(i64::from(self.size))
    }
}

/// The complete entries in `bytes`. Ignores an incomplete one at the end.
pub fn entries(
    bytes: &[u8],
) -> impl DoubleEndedIterator<Item = QueueEntry> + ExactSizeIterator + '_ {
    bytes
        .as_chunks::<ENTRY_LEN>()
        .0
        .iter()
        .map(QueueEntry::decode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_survives_its_bytes() {
        let entry = QueueEntry {
            physical_offset: 0x0102_0304_0506_0708,
            size: 167,
            tags_code: -2_598_919,
        };
        assert_eq!(QueueEntry::decode(&entry.encode()), entry);
    }

    #[test]
    fn filler_has_the_recorded_bytes_and_no_end() {
        let mut expected = [0; ENTRY_LEN];
        expected[8..12].copy_from_slice(&[0x7f, 0xff, 0xff, 0xff]);
        assert_eq!(QueueEntry::FILLER.encode(), expected);
        assert!(QueueEntry::FILLER.is_written());
        assert_eq!(QueueEntry::FILLER.physical_end(), None);
        assert!(!QueueEntry::decode(&[0; ENTRY_LEN]).is_written());
    }
}
