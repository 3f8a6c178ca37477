//! The entries of the key index, which finds messages by key. A commit log record is indexed under its
//! producer-assigned message id (`UNIQ_KEY`), and under each application key in its `KEYS` property.

use minimq_protocol::hash::index_key_hash;

use crate::dispatch_record::DispatchRecord;

/// One key of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Key {
    pub(super) position: KeyPosition,
    /// The hash of the topic and the key's text.
    pub(super) hash: i32,
    /// Store time of the record, ms.
    pub(super) timestamp: i64,
}

/// The position of a key in the log. Keys are added to the index in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyPosition {
    /// Offset of the record in the log.
    pub(super) log_offset: i64,
    /// Which of the record's keys this is, counted from 0.
    pub(super) index_in_record: u32,
}

impl Key {
    /// Appends the keys of a record to `keys`. Corrupt records and rolled-back transactional messages are not indexed.
    pub(crate) fn collect(record: &DispatchRecord<'_>, keys: &mut Vec<Self>) {
        if !record.is_indexed() {
            return;
        }
        keys.extend(
            record
                .index_keys()
                .zip(0..)
                .map(|(text, index_in_record)| Self {
                    position: KeyPosition {
                        log_offset: record.physical_offset.get(),
                        index_in_record,
                    },
                    hash: index_key_hash(record.topic, text),
                    timestamp: record.store_timestamp,
                }),
        );
    }
}
