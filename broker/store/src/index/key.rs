//! The keys under which the key index stores a commit-log record: its unique key and each of its `KEYS`, hashed
//! together with the topic.

use minimq_protocol::hash::index_key_hash;

use crate::dispatch_record::DispatchRecord;

/// One key of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Key {
    pub(super) position: KeyPosition,
    pub(super) hash: i32,
    /// Store time of the record, ms.
    pub(super) timestamp: i64,
}

/// The position of a key in the log. Keys are added to the index in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyPosition {
    /// Offset of the record in the log.
    pub(super) physical: i64,
    /// Number of the key in its record, from 0.
    pub(super) number: u32,
}

impl Key {
    /// Appends the keys of a record to `keys`, unless the record is not indexed (corrupt or rolled back).
    pub(crate) fn collect(record: &DispatchRecord<'_>, keys: &mut Vec<Self>) {
        if !record.is_indexed() {
            return;
        }
        keys.extend(record.index_keys().zip(0..).map(|(text, number)| Self {
            position: KeyPosition {
                physical: record.physical_offset.get(),
                number,
            },
            hash: index_key_hash(record.topic, text),
            timestamp: record.store_timestamp,
        }));
    }
}
