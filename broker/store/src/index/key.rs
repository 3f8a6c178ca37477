//! The keys under which a record is indexed: the message id that its producer assigned (`UNIQ_KEY`), and each key in
//! its property `KEYS`.

use minimq_protocol::message::hash::index_key_hash;

use crate::dispatch_record::DispatchRecord;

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
    pub(super) log_offset: i64,
    /// Which of the record's keys this is, counted from 0.
    pub(super) index_in_record: u32,
}

impl Key {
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
