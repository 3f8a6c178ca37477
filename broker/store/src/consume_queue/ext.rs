//! The extension files of a consume queue (`ConsumeQueueExt` of RocketMQ 4.9.8), which hold units of variable length. A
//! unit's *address* is its byte offset with the highest bit set.
//!
//! A unit consists of its size (2 bytes), the real tags code (8), the store time (8), the length of the bit map (2),
//! and the bit map: a bloom filter of the consumer groups whose filters match the message.

use super::segments::Segments;
use super::{Blocking, ReadError};
use crate::error::StoreError;

/// A tags code with at most this value is the address of a unit. Hashes and times are never that small.
const MAX_ADDRESS: i64 = i32::MIN as i64 - 1;

/// Bytes of a unit without its bit map.
const UNIT_HEADER_LEN: usize = 20;

/// Bytes that stay free at the end of a file, for `END_MARK`.
const END_ROOM: i64 = 4;

/// Written where the rest of a file is unused.
const END_MARK: [u8; 2] = [0xff, 0xff];

pub fn is_address(tags_code: i64) -> bool {
    tags_code <= MAX_ADDRESS
}

fn address_of(position: i64) -> i64 {
    position.wrapping_add(i64::MIN)
}

pub(crate) fn position_of(address: i64) -> i64 {
    address.wrapping_sub(i64::MIN)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtUnit {
    /// Hash of the tags, or the delivery time of a delayed message.
    pub tags_code: i64,
    pub store_timestamp: i64,
    /// The bloom filter; empty if it was not computed.
    pub bit_map: Vec<u8>,
}

impl ExtUnit {
    /// Appends an encoded unit to `out`, and returns its size. `None` if the bit map is too long for a unit.
    fn encode(
        tags_code: i64,
        store_timestamp: i64,
        bit_map: &[u8],
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let size = i16::try_from(UNIT_HEADER_LEN + bit_map.len()).ok()?;
        out.extend_from_slice(&size.to_be_bytes());
        out.extend_from_slice(&tags_code.to_be_bytes());
        out.extend_from_slice(&store_timestamp.to_be_bytes());
        out.extend_from_slice(&(size - UNIT_HEADER_LEN as i16).to_be_bytes());
        out.extend_from_slice(bit_map);
        Some(size as usize)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let size = unit_size(bytes)?;
        let head: &[u8; UNIT_HEADER_LEN] = bytes.first_chunk()?;
        let map_len = usize::from(u16::from_be_bytes([head[18], head[19]]));
        (map_len + UNIT_HEADER_LEN == size).then_some(())?;
        let i64_at = |at: usize| {
            head[at..at + 8]
                .iter()
                .fold(0, |n, b| n << 8 | i64::from(*b))
        };
        Some(Self {
            tags_code: i64_at(2),
            store_timestamp: i64_at(10),
            bit_map: bytes.get(UNIT_HEADER_LEN..size)?.to_vec(),
        })
    }
}

/// The size field of a unit. `None` for zeros, the end mark, and anything else that is not a unit.
fn unit_size(bytes: &[u8]) -> Option<usize> {
    let size = i16::from_be_bytes(*bytes.first_chunk()?);
    usize::try_from(size).ok().filter(|s| *s >= UNIT_HEADER_LEN)
}

/// Buffers new units. Only the writer of the queue uses it.
#[derive(Debug, Default)]
pub(crate) struct ExtWriter {
    /// Byte offset of the first pending byte.
    written: i64,
    pending: Vec<u8>,
}

impl ExtWriter {
    pub(crate) fn at(position: i64) -> Self {
        Self {
            written: position,
            pending: Vec::new(),
        }
    }

    fn next_position(&self) -> i64 {
        self.written + self.pending.len() as i64
    }

    /// Adds a unit and returns its address. Returns `None` if the unit cannot be stored, and the entry then gets the
    /// plain tags code.
    pub(crate) fn push(
        &mut self,
        file_len: i64,
        tags_code: i64,
        store_timestamp: i64,
        bit_map: &[u8],
    ) -> Option<i64> {
        let size = (UNIT_HEADER_LEN + bit_map.len()) as i64;
        let room_in_file = |next: i64| file_len - next % file_len;
        if size > file_len - END_ROOM || size > i64::from(i16::MAX) {
            return None;
        }
        let room = room_in_file(self.next_position());
        // A unit never spans files. If it does not fit, fill this file with the end mark and zeros.
        if size > room - END_ROOM {
            self.pending
                .extend_from_slice(&END_MARK[..(room as usize).min(2)]);
            self.pending
                .resize(self.pending.len() + (room as usize).saturating_sub(2), 0);
        }
        let position = self.next_position();
        let address = Some(address_of(position)).filter(|a| is_address(*a))?;
        ExtUnit::encode(tags_code, store_timestamp, bit_map, &mut self.pending)?;
        Some(address)
    }

    pub(crate) fn write_out(&mut self, files: &Segments) -> Result<(), StoreError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        files.write(self.written, &self.pending)?;
        self.written = self.next_position();
        self.pending.clear();
        self.pending.shrink_to(4096);
        Ok(())
    }

    /// The unit at `address`, if it is not written yet.
    pub(crate) fn pending_unit(&self, address: i64) -> Option<ExtUnit> {
        let from = usize::try_from(position_of(address) - self.written).ok()?;
        ExtUnit::decode(self.pending.get(from..)?)
    }

    /// Units below this byte offset are in the files.
    pub(crate) fn written(&self) -> i64 {
        self.written
    }
}

/// `None` if there is no unit at `address`.
pub(crate) fn read(
    files: &Segments,
    address: i64,
    blocking: Blocking,
) -> Result<Option<ExtUnit>, ReadError> {
    let position = position_of(address);
    let room = files.start_of(position) + files.file_len() - position;
    // The unit's size is not known yet. Read a short prefix, and read again if the unit is longer.
    let mut bytes = vec![0; room.min(256) as usize];
    let read = files.read_or_zeros(position, &mut bytes, blocking)?;
    let Some(size) = unit_size(&bytes[..read]) else {
        return Ok(None);
    };
    if size as i64 > room {
        return Ok(None);
    }
    if size > read {
        bytes.resize(size, 0);
        files.read(position, &mut bytes, blocking)?;
    }
    Ok(ExtUnit::decode(&bytes))
}

pub(crate) fn end_of_unit(files: &Segments, address: i64) -> Result<Option<i64>, StoreError> {
    let position = position_of(address);
    let unit = read(files, address, Blocking::Allowed).map_err(ReadError::into_store_error)?;
    Ok(unit.map(|u| position + (UNIT_HEADER_LEN + u.bit_map.len()) as i64))
}

/// Finds the end of the last unit by reading all units in the files that begin at the offsets `starts`. Needed if none
/// of the queue's last entries refers to a unit.
pub(crate) fn scan_end(files: &Segments, starts: &[i64]) -> Result<i64, StoreError> {
    let mut end = starts.first().copied().unwrap_or(0);
    let mut bytes = vec![0; files.file_len() as usize];
    for &start in starts {
        let read = files
            .read_or_zeros(start, &mut bytes, Blocking::Allowed)
            .map_err(ReadError::into_store_error)?;
        let mut rest = &bytes[..read];
        while let Some(next) = unit_size(rest).and_then(|size| rest.get(size..)) {
            rest = next;
        }
        if rest.len() < read {
            end = start + (read - rest.len()) as i64;
        }
    }
    Ok(end)
}

/// Deletes the files that end before the unit at `address`.
pub(crate) fn delete_below(files: &Segments, address: i64) -> Result<(), StoreError> {
    let first_needed = files.start_of(position_of(address));
    for start in files.list()?.into_iter().take_while(|s| *s < first_needed) {
        files.delete(start)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::segments::SegmentIo;
    use super::*;
    use crate::io::RealDisk;

    #[test]
    fn units_fill_files_up_to_an_end_mark_and_can_be_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let shared = SegmentIo::new(Arc::new(RealDisk));
        let files = Segments::new(
            folder.path().join("a/b/0"),
            100,
            "mappedFileSizeConsumeQueueExt",
            &Arc::new(shared),
        );
        let mut writer = ExtWriter::default();
        let maps: [&[u8]; 5] = [&[], &[1, 2, 3], &[0xff; 14], &[9; 60], &[]];
        let addresses: Vec<i64> = maps
            .iter()
            .zip(1..)
            .map(|(map, n)| writer.push(100, n, 1000 + n, map).expect("fits"))
            .collect();
        // A file has 100 bytes. The first three units (20, 23 and 34 bytes) end at 77. The fourth (80 bytes) starts the
        // second file. The fifth (20 bytes) would leave no `END_ROOM` there, so it starts the third file.
        assert_eq!(
            addresses
                .iter()
                .map(|a| position_of(*a))
                .collect::<Vec<_>>(),
            [0, 20, 43, 100, 200]
        );
        writer.write_out(&files).unwrap();
        assert_eq!(writer.written(), 220);
        for ((address, map), n) in addresses.iter().zip(maps).zip(1..) {
            assert!(is_address(*address));
            let unit = read(&files, *address, Blocking::Allowed)
                .unwrap()
                .expect("a unit");
            assert_eq!(
                (unit.tags_code, unit.store_timestamp, &unit.bit_map[..]),
                (n, 1000 + n, map)
            );
        }
        let mut mark = [0; 4];
        files.read(77, &mut mark, Blocking::Allowed).unwrap();
        assert_eq!(mark, [0xff, 0xff, 0, 0]);
        assert_eq!(scan_end(&files, &files.list().unwrap()).unwrap(), 220);
        assert_eq!(end_of_unit(&files, addresses[3]).unwrap(), Some(180));
        delete_below(&files, addresses[3]).unwrap();
        assert_eq!(files.list().unwrap(), [100, 200]);
    }

    #[test]
    fn nonsense_is_no_unit() {
        assert!(ExtUnit::decode(&[0; 40]).is_none());
        assert!(ExtUnit::decode(&[0xff; 40]).is_none());
        let mut bytes = Vec::new();
        ExtUnit::encode(1, 2, &[3; 10], &mut bytes).unwrap();
        assert!(ExtUnit::decode(&bytes[..29]).is_none(), "truncated");
        // Byte 19 is the low byte of the bit map's length.
        bytes[19] = 11;
        assert!(ExtUnit::decode(&bytes).is_none(), "lengths disagree");
        assert!(!is_address(i64::from(i32::MIN)) && is_address(i64::from(i32::MIN) - 1));
    }
}
