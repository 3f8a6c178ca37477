//! The body of a journal record: a head, then changes.

use bytes::{Buf, BufMut};

use crate::state::Change;

use super::gap::{Cause, Gap};

const VERSION: u8 = 1;
/// Bytes before the changes.
pub(super) const HEAD_LEN: usize = 18;

/// What a record is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Changes = 0,
    /// A part of a snapshot. It counts only if the snapshot has an end.
    Part = 1,
    /// Ends a snapshot of what the records before it add up to.
    End = 2,
    /// Ends a snapshot of tables that came from elsewhere. Every broker loads it.
    ReplacingEnd = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) kind: Kind,
    /// Log offset of the newest complete snapshot, or -1. An end names its own snapshot.
    pub(super) snapshot: i64,
    /// Log offset of the record before this one, or -1. It shows a reader that it has missed a damaged record.
    pub(super) previous: i64,
}

impl Head {
    pub(super) fn with(&self, changes: &[u8]) -> Vec<u8> {
        let mut body = Vec::with_capacity(HEAD_LEN + changes.len());
        body.put_slice(&[VERSION, self.kind as u8]);
        body.put_i64(self.snapshot);
        body.put_i64(self.previous);
        body.put_slice(changes);
        body
    }

    /// The record that a reader has missed if it comes to this one from the record at `last`.
    pub(super) fn gap_after(&self, last: i64) -> Option<Gap> {
        (self.previous > last).then_some(Gap {
            at: self.previous,
            end: None,
            cause: Cause::Damaged,
        })
    }

    /// The head and the bytes of the changes. `None` if the record is damaged, or of a later release.
    pub(super) fn of(mut body: &[u8]) -> Option<(Self, &[u8])> {
        body.try_get_u8()
            .ok()
            .filter(|version| *version == VERSION)?;
        let kinds = [Kind::Changes, Kind::Part, Kind::End, Kind::ReplacingEnd];
        let head = Self {
            kind: *kinds.get(usize::from(body.try_get_u8().ok()?))?,
            snapshot: body.try_get_i64().ok()?,
            previous: body.try_get_i64().ok()?,
        };
        Some((head, body))
    }
}

/// A whole record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) head: Head,
    pub(super) changes: Vec<Change>,
}

impl Record {
    /// `None` if it is damaged, or of a later release.
    pub(super) fn of(body: &[u8]) -> Option<Self> {
        let (head, bytes) = Head::of(body)?;
        Some(Self {
            head,
            changes: changes(bytes)?,
        })
    }
}

/// All changes of a record. `None` if one is damaged, or of a later release.
pub(super) fn changes(mut bytes: &[u8]) -> Option<Vec<Change>> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| Change::decode(&mut bytes))).collect()
}

/// The changes in the body of a record that is no part of a snapshot.
#[cfg(test)]
pub(crate) fn changes_in(body: &[u8]) -> Vec<Change> {
    changes_if(Kind::Changes, body)
}

/// The changes in the body of a record that is a part of a snapshot.
#[cfg(test)]
pub(crate) fn changes_in_snapshot(body: &[u8]) -> Vec<Change> {
    changes_if(Kind::Part, body)
}

#[cfg(test)]
fn changes_if(kind: Kind, body: &[u8]) -> Vec<Change> {
    let record = Record::of(body).filter(|record| record.head.kind == kind);
    record.map_or_else(Vec::new, |record| record.changes)
}
