//! The format of a journal record. The *journal* is the chain of commit log records that store changes of the broker's
//! metadata tables. A *snapshot* is a series of them with the tables' whole content. A record's body is a header
//! (version, kind, offset of the newest snapshot, offset of the previous record) followed by the encoded changes.

use bytes::{Buf, BufMut};

use crate::state::Change;

use super::gap::{Gap, GapCause};

const VERSION: u8 = 1;
/// Bytes before the changes.
pub(super) const HEADER_LEN: usize = 18;

/// What a record is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    Changes = 0,
    /// A part of a snapshot. Valid only if the snapshot's end record follows.
    SnapshotPart = 1,
    /// Ends a snapshot whose content is what replaying the earlier records yields.
    SnapshotEnd = 2,
    /// Ends a snapshot of tables that did not come from the log, such as imported files. Every broker has to load it.
    ReplacingSnapshotEnd = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) kind: RecordKind,
    /// Log offset of the newest complete snapshot, or -1. An end record points to its own snapshot.
    pub(super) snapshot: i64,
    /// Log offset of the previous journal record, or -1. Lets a reader notice that it has missed a corrupt record.
    pub(super) previous: i64,
}

impl RecordHeader {
    pub(super) fn encode_with(&self, changes: &[u8]) -> Vec<u8> {
        let mut body = Vec::with_capacity(HEADER_LEN + changes.len());
        body.put_slice(&[VERSION, self.kind as u8]);
        body.put_i64(self.snapshot);
        body.put_i64(self.previous);
        body.put_slice(changes);
        body
    }

    /// Checks for a missed record, given the log offset of the last record that was read. Returns a gap if this
    /// record's predecessor lies after that one.
    pub(super) fn gap_after(&self, last_read_offset: i64) -> Option<Gap> {
        (self.previous > last_read_offset).then_some(Gap {
            at: self.previous,
            end: None,
            cause: GapCause::Corrupt,
        })
    }

    /// Splits a body into the header and the encoded changes. `None` if the record is corrupt, or of a later release.
    pub(super) fn decode(mut body: &[u8]) -> Option<(Self, &[u8])> {
        body.try_get_u8()
            .ok()
            .filter(|version| *version == VERSION)?;
        let kinds = [
            RecordKind::Changes,
            RecordKind::SnapshotPart,
            RecordKind::SnapshotEnd,
            RecordKind::ReplacingSnapshotEnd,
        ];
        let header = Self {
            kind: *kinds.get(usize::from(body.try_get_u8().ok()?))?,
            snapshot: body.try_get_i64().ok()?,
            previous: body.try_get_i64().ok()?,
        };
        Some((header, body))
    }
}

/// A whole record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) header: RecordHeader,
    pub(super) changes: Vec<Change>,
}

impl Record {
    /// Returns `None` if the record is corrupt, or of a later release.
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (header, bytes) = RecordHeader::decode(body)?;
        Some(Self {
            header,
            changes: decode_changes(bytes)?,
        })
    }
}

/// Decodes all changes of a record. `None` if any is corrupt, or of a later release.
pub(super) fn decode_changes(mut bytes: &[u8]) -> Option<Vec<Change>> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| Change::decode(&mut bytes))).collect()
}

/// The changes in the body of a record that is no part of a snapshot.
#[cfg(test)]
pub(crate) fn changes_in(body: &[u8]) -> Vec<Change> {
    changes_of_kind(RecordKind::Changes, body)
}

/// The changes in the body of a record that is a part of a snapshot.
#[cfg(test)]
pub(crate) fn changes_in_snapshot(body: &[u8]) -> Vec<Change> {
    changes_of_kind(RecordKind::SnapshotPart, body)
}

#[cfg(test)]
fn changes_of_kind(kind: RecordKind, body: &[u8]) -> Vec<Change> {
    let record = Record::decode(body).filter(|record| record.header.kind == kind);
    record.map_or_else(Vec::new, |record| record.changes)
}
