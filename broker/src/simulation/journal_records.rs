//! Reads the changes in the records of a simulated broker's journal.

use minimq_journal::{Change, Record, RecordKind};

/// The changes in the body of a record that is not part of a snapshot.
pub(super) fn changes_in(body: &[u8]) -> Vec<Change> {
    changes_of_kind(RecordKind::Changes, body)
}

/// The changes in the body of a record that is part of a snapshot.
pub(super) fn changes_in_snapshot(body: &[u8]) -> Vec<Change> {
    changes_of_kind(RecordKind::SnapshotPart, body)
}

fn changes_of_kind(kind: RecordKind, body: &[u8]) -> Vec<Change> {
    let record = Record::decode(body).filter(|record| record.header.kind == kind);
    record.map_or_else(Vec::new, |record| record.changes)
}
