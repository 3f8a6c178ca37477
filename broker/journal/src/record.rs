//! The format of a journal record. Its body is a header (version, kind, offset of the newest snapshot, offset of the
//! previous record) followed by the encoded changes.

use bytes::{Buf, BufMut};

use crate::change::Change;
use crate::gap::{Gap, GapCause};

const VERSION: u8 = 1;
/// Bytes before the changes.
pub const HEADER_LEN: usize = 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    Changes = 0,
    /// A part of a snapshot. Valid only if the snapshot's end record follows.
    SnapshotPart = 1,
    /// Ends an ordinary snapshot: replaying the earlier records would give the same tables.
    SnapshotEnd = 2,
    /// Ends a snapshot of tables that did not come from the log, such as imported files. Replaying the earlier records
    /// would not give these tables, so every broker has to load it.
    ReplacingSnapshotEnd = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    pub kind: RecordKind,
    /// Log offset of the newest complete snapshot, or -1. An end record points to its own snapshot.
    pub snapshot: i64,
    /// Log offset of the previous journal record, or -1. Lets a reader notice that it has missed a damaged record.
    pub previous: i64,
}

impl RecordHeader {
    pub fn encode_with(&self, changes: &[u8]) -> Vec<u8> {
        let mut body = Vec::with_capacity(HEADER_LEN + changes.len());
        body.put_slice(&[VERSION, self.kind as u8]);
        body.put_i64(self.snapshot);
        body.put_i64(self.previous);
        body.put_slice(changes);
        body
    }

    /// Returns a gap if the reader has missed a record between the one at `last_read_offset` and this one.
    pub fn gap_after(&self, last_read_offset: i64) -> Option<Gap> {
        (self.previous > last_read_offset).then_some(Gap {
            at: self.previous,
            end: None,
            cause: GapCause::Damaged,
        })
    }

    /// Splits a body into the header and the encoded changes. `None` if the record is damaged, or of a later release.
    pub fn decode(mut body: &[u8]) -> Option<(Self, &[u8])> {
        body.try_get_u8()
            .ok()
            .filter(|version| *version == VERSION)?;
        let kinds_by_code = [
            RecordKind::Changes,
            RecordKind::SnapshotPart,
            RecordKind::SnapshotEnd,
            RecordKind::ReplacingSnapshotEnd,
        ];
        let header = Self {
            kind: *kinds_by_code.get(usize::from(body.try_get_u8().ok()?))?,
            snapshot: body.try_get_i64().ok()?,
            previous: body.try_get_i64().ok()?,
        };
        Some((header, body))
    }
}

#[derive(Debug)]
pub struct Record {
    pub header: RecordHeader,
    pub changes: Vec<Change>,
}

impl Record {
    /// Returns `None` if the record is damaged, or of a later release.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (header, bytes) = RecordHeader::decode(body)?;
        Some(Self {
            header,
            changes: decode_changes(bytes)?,
        })
    }
}

/// Decodes all changes of a record. `None` if any is damaged, or of a later release.
pub fn decode_changes(mut bytes: &[u8]) -> Option<Vec<Change>> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| Change::decode(&mut bytes))).collect()
}
