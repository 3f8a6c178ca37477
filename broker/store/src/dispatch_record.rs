//! The fields of a commit-log record that dispatch needs.

use minimq_protocol::message::RecordRef;
use minimq_protocol::message::hash::tags_code;
use minimq_protocol::message::properties::{Properties, name};
use minimq_protocol::message::sys_flag::message::{
    TRANSACTION_COMMIT, TRANSACTION_NONE, TRANSACTION_ROLLBACK, transaction,
};
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC};

use crate::delay_level::DelayLevels;
use crate::offset::{PhysicalOffset, QueueOffset};

const TAGS: &[u8] = name::TAGS.as_bytes();
const KEYS: &[u8] = name::KEYS.as_bytes();
const UNIQ_KEY: &[u8] = name::UNIQ_KEY.as_bytes();

#[derive(Debug, Default)]
pub(crate) struct DispatchProperties<'a> {
    pub(crate) tags: Option<&'a [u8]>,
    pub(crate) keys: Option<&'a [u8]>,
    pub(crate) uniq_key: Option<&'a [u8]>,
}

impl<'a> DispatchProperties<'a> {
    /// If a property occurs twice, the last value counts.
    pub(crate) fn extract_from(&mut self, properties: &'a [u8]) {
        for (name, value) in Properties::from_bytes(properties).iter_bytes() {
            match name {
                TAGS => self.tags = Some(value),
                KEYS => self.keys = Some(value),
                UNIQ_KEY => self.uniq_key = Some(value),
                _ => {}
            }
        }
    }
}

/// A record of the commit log, as consume queues, index and long polls need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DispatchRecord<'a> {
    /// Topic as stored. For a delayed message this is the schedule topic.
    pub topic: &'a str,
    pub queue_id: i32,
    pub physical_offset: PhysicalOffset,
    pub size: i32,
    /// Tag hash, or the delivery time in ms of a delayed message.
    pub tags_code: i64,
    /// When the broker stored it, ms.
    pub store_timestamp: i64,
    /// The record's offset in its consume queue; 0 for half and rolled-back messages, which have no entry.
    pub queue_offset: QueueOffset,
    /// Value of `KEYS`: index keys separated by single spaces; empty if there is none.
    pub keys: &'a str,
    pub uniq_key: Option<&'a str>,
    /// `sysFlag`. Its transaction bits decide whether the record gets queue and index entries.
    pub sys_flag: i32,
    /// Commit log offset of the half message that this record commits or rolls back, else 0.
    pub prepared_transaction_offset: i64,
    pub properties: &'a [u8],
    /// Whether the body or the properties are damaged. Such a record gets a filler in its queue, so that later queue
    /// offsets do not change. It is never served or indexed. `tags_code`, `keys`, `uniq_key` and `properties` are
    /// empty.
    pub damaged: bool,
}

impl<'a> DispatchRecord<'a> {
    /// Extracts the fields of an intact record.
    #[must_use]
    pub fn of(record: &'a RecordRef<'_>, delay_levels: &DelayLevels) -> Self {
        let properties = record.properties();
        let mut extracted = DispatchProperties::default();
        extracted.extract_from(properties.as_bytes());
        let text =
            |value: Option<&'a [u8]>| value.and_then(|value| std::str::from_utf8(value).ok());
        let (topic, store_timestamp) = (record.topic(), record.store_timestamp());
        let due = delay_levels.due_time(topic, properties, store_timestamp);
        Self {
            tags_code: due.unwrap_or_else(|| tags_code(text(extracted.tags))),
            keys: text(extracted.keys).unwrap_or_default(),
            uniq_key: text(extracted.uniq_key),
            properties: properties.as_bytes(),
            damaged: false,
            // The header fields are the same as for a damaged record.
            ..Self::damaged(record)
        }
    }

    /// Extracts only the header fields, for a record whose body or properties are damaged.
    #[must_use]
    pub fn damaged(record: &'a RecordRef<'_>) -> Self {
        Self {
            topic: record.topic(),
            queue_id: record.queue_id(),
            physical_offset: PhysicalOffset(record.physical_offset()),
            size: i32::try_from(record.size()).unwrap_or(i32::MAX),
            tags_code: 0,
            store_timestamp: record.store_timestamp(),
            queue_offset: QueueOffset(record.queue_offset()),
            keys: "",
            uniq_key: None,
            sys_flag: record.sys_flag(),
            prepared_transaction_offset: record.prepared_transaction_offset(),
            properties: &[],
            damaged: true,
        }
    }

    /// First byte after the record.
    #[must_use]
    pub fn end(&self) -> PhysicalOffset {
        self.physical_offset.plus(i64::from(self.size))
    }

    /// Whether the record has an entry in its consume queue. Half and rolled-back messages have none.
    #[must_use]
    pub fn is_consumable(&self) -> bool {
        matches!(
            transaction(self.sys_flag),
            TRANSACTION_NONE | TRANSACTION_COMMIT
        )
    }

    /// Whether `tags_code`, read from an existing queue entry, is valid for this record. Besides an exact match, two
    /// cases are accepted:
    ///
    /// - In the timer topic, any 32-bit value, because RocketMQ writes a tag hash there.
    /// - In the schedule topic (delay levels), any delivery time that lies a whole number of seconds after the store
    ///   time, because `messageDelayLevel` may have changed since the entry was written.
    pub(crate) fn accepts_tags_code(&self, tags_code: i64) -> bool {
        let delay = tags_code.checked_sub(self.store_timestamp);
        tags_code == self.tags_code
            || (self.topic == TIMER_TOPIC && i32::try_from(tags_code).is_ok())
            || (self.topic == SCHEDULE_TOPIC && delay.is_some_and(|ms| ms >= 0 && ms % 1_000 == 0))
    }

    pub(crate) fn is_indexed(&self) -> bool {
        !self.damaged && transaction(self.sys_flag) != TRANSACTION_ROLLBACK
    }

    /// The keys of the record in the order of the index: the unique key first.
    pub(crate) fn index_keys(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let pieces = self.keys.split(' ').filter(|key| !key.is_empty());
        self.uniq_key.into_iter().chain(pieces)
    }
}
