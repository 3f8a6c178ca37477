//! The keys under which the index stores a record.

use minimq_protocol::hash::index_key_hash;

use crate::dispatch_record::DispatchRecord;

/// One key of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Key {
    pub(super) place: Place,
    pub(super) hash: i32,
    /// Store time of the record, ms.
    pub(super) timestamp: i64,
}

/// Keys are added in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// Offset of the record in the log.
    pub(super) physical: i64,
    /// Number of the key in its record, from 0.
    pub(super) number: u32,
}

impl Key {
    /// Appends the keys of a record to `keys`, if the index holds them.
    pub(crate) fn collect(record: &DispatchRecord<'_>, keys: &mut Vec<Self>) {
        if !record.is_indexed() {
            return;
        }
        keys.extend(record.index_keys().zip(0..).map(|(text, number)| Self {
            place: Place {
                physical: record.physical_offset.get(),
                number,
            },
            hash: index_key_hash(record.topic, text),
            timestamp: record.store_timestamp,
        }));
    }
}
