//! Caches the metadata of the records most recently appended to the commit log, so that dispatch need not parse them
//! again.
//!
//! Older records and those of the schedule topic are parsed from the log, with the same result.

use std::collections::VecDeque;
use std::ops::Range;

use minimq_protocol::message::hash::tags_code;
use minimq_protocol::message::properties::{Properties, joined_len};
use minimq_protocol::message::timer::stored_due_ms;
use minimq_protocol::message::{RecordFields, RecordRef};
use minimq_protocol::name::TIMER_TOPIC;
use parking_lot::Mutex;

use crate::delay_level::SCHEDULE_TOPIC;
use crate::dispatch_record::{DispatchProperties, DispatchRecord};
use crate::offset::{PhysicalOffset, QueueOffset};

/// Even under load, the dispatch threads are rarely more than this many records behind the log's end. A cached record
/// takes 80 bytes.
const MAX_RECORDS: usize = 16 * 1024;
const COPY_BATCH: usize = 256;
const PREFETCH_BATCH: usize = 16;

/// Where a property's value lies in the record's properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ValuePosition {
    at: u16,
    len: u16,
}

impl ValuePosition {
    fn value_in(self, text: &[u8]) -> Option<&str> {
        let at = usize::from(self.at);
        let value = text.get(at..at + usize::from(self.len))?;
        std::str::from_utf8(value).ok()
    }
}

/// What queues and index need from the properties of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PropertiesDigest {
    /// The tags code of the consume queue entry: the tag's hash, or the due time of a timer message.
    tags_code: i64,
    keys: Option<ValuePosition>,
    uniq_key: Option<ValuePosition>,
}

impl PropertiesDigest {
    /// The properties must be UTF-8. `batch_properties` are those of the enclosing batch request, which the record
    /// stores after `message_properties`. Returns `None` for the schedule topic, whose queue entries also need the
    /// store time.
    pub(crate) fn of(
        topic: &str,
        message_properties: &[u8],
        batch_properties: &[u8],
    ) -> Option<Self> {
        if topic == SCHEDULE_TOPIC {
            return None;
        }
        let mut extracted = DispatchProperties::default();
        extracted.extract_from(message_properties);
        extracted.extract_from(batch_properties);
        let batch_properties_at =
            joined_len(message_properties, batch_properties) - batch_properties.len();
        // Each value is a subslice of one of the two inputs, so its address gives its position in the joined text.
        let position_of = |value: &[u8]| {
            let offset_in = |text: &[u8]| {
                let at = value.as_ptr().addr().checked_sub(text.as_ptr().addr())?;
                (at + value.len() <= text.len()).then_some(at)
            };
            let at = offset_in(message_properties)
                .or_else(|| Some(batch_properties_at + offset_in(batch_properties)?))?;
            Some(ValuePosition {
                at: u16::try_from(at).ok()?,
                len: u16::try_from(value.len()).ok()?,
            })
        };
        // `Some(None)`: the property is absent. `None`: its position does not fit 16 bits, so there is no digest.
        let optional_position_of = |value: Option<&[u8]>| match value {
            None => Some(None),
            Some(value) => position_of(value).map(Some),
        };
        let tags = extracted
            .tags
            .and_then(|tags| std::str::from_utf8(tags).ok());
        let due = (topic == TIMER_TOPIC)
            .then(|| stored_due_ms(Properties::from_bytes(message_properties)));
        Some(Self {
            tags_code: due.flatten().unwrap_or_else(|| tags_code(tags)),
            keys: optional_position_of(extracted.keys)?,
            uniq_key: optional_position_of(extracted.uniq_key)?,
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RecentRecord {
    physical_offset: i64,
    store_timestamp: i64,
    queue_offset: i64,
    prepared_transaction_offset: i64,
    digest: PropertiesDigest,
    size: i32,
    queue_id: i32,
    sys_flag: i32,
    topic_len: u16,
    properties_len: u16,
    /// The seal follows the other properties.
    seal_len: u16,
}

impl RecentRecord {
    /// `None` if a length overflows its field.
    pub(crate) fn of(
        fields: &RecordFields<'_>,
        digest: PropertiesDigest,
        size: usize,
    ) -> Option<Self> {
        let properties_len = joined_len(fields.properties, fields.appended_properties);
        Some(Self {
            physical_offset: fields.physical_offset,
            store_timestamp: fields.store_timestamp,
            queue_offset: fields.queue_offset,
            prepared_transaction_offset: fields.prepared_transaction_offset,
            digest,
            size: i32::try_from(size).ok()?,
            queue_id: fields.queue_id,
            sys_flag: fields.written_sys_flag(),
            topic_len: u16::try_from(fields.topic.len()).ok()?,
            properties_len: u16::try_from(properties_len).ok()?,
            seal_len: u16::try_from(size.saturating_sub(fields.encoded_len())).ok()?,
        })
    }

    pub(crate) fn of_replicated(record: &RecordRef<'_>) -> Option<Self> {
        let (topic, properties) = (record.topic(), record.properties().as_bytes());
        Some(Self {
            physical_offset: record.physical_offset(),
            store_timestamp: record.store_timestamp(),
            queue_offset: record.queue_offset(),
            prepared_transaction_offset: record.prepared_transaction_offset(),
            digest: PropertiesDigest::of(topic, properties, &[])?,
            size: i32::try_from(record.size()).ok()?,
            queue_id: record.queue_id(),
            sys_flag: record.sys_flag(),
            topic_len: u16::try_from(topic.len()).ok()?,
            properties_len: u16::try_from(properties.len()).ok()?,
            seal_len: u16::try_from(record.stored_properties().len() - properties.len()).ok()?,
        })
    }

    /// Where topic and properties are in the log: the only bytes that [`RecentRecord::read`] needs.
    pub(crate) fn topic_and_properties_range(&self) -> Range<i64> {
        // The 2 bytes between topic and properties hold the length of the properties.
        let len = i64::from(self.topic_len) + 2 + i64::from(self.properties_len);
        let end = self.end() - i64::from(self.seal_len);
        end - len..end
    }

    pub(crate) fn size(&self) -> usize {
        usize::try_from(self.size).unwrap_or(0)
    }

    pub(crate) fn end(&self) -> i64 {
        self.physical_offset + i64::from(self.size)
    }

    /// Returns `None` unless `bytes` is the whole record.
    pub(crate) fn read<'a>(&self, bytes: &'a [u8]) -> Option<DispatchRecord<'a>> {
        if bytes.len() != self.size() {
            return None;
        }
        // A record ends with: topic, length of the properties (2 bytes), properties, seal.
        let properties_end = bytes.len().checked_sub(usize::from(self.seal_len))?;
        let properties_at = properties_end.checked_sub(usize::from(self.properties_len))?;
        let topic_end = properties_at.checked_sub(2)?;
        let topic_at = topic_end.checked_sub(usize::from(self.topic_len))?;
        let properties = bytes.get(properties_at..properties_end)?;
        let value = |at: Option<ValuePosition>| at.and_then(|at| at.value_in(properties));
        Some(DispatchRecord {
            topic: std::str::from_utf8(bytes.get(topic_at..topic_end)?).ok()?,
            queue_id: self.queue_id,
            physical_offset: PhysicalOffset(self.physical_offset),
            size: self.size,
            tags_code: self.digest.tags_code,
            store_timestamp: self.store_timestamp,
            queue_offset: QueueOffset(self.queue_offset),
            keys: value(self.digest.keys).unwrap_or_default(),
            uniq_key: value(self.digest.uniq_key),
            sys_flag: self.sys_flag,
            prepared_transaction_offset: self.prepared_transaction_offset,
            properties,
            damaged: false,
        })
    }
}

/// The records that were appended last, in log order. Some may be missing.
#[derive(Debug)]
pub(crate) struct RecentRecords {
    records: Mutex<VecDeque<RecentRecord>>,
}

impl Default for RecentRecords {
    /// Allocates address space for all records at once. Physical memory is used only as records are added.
    fn default() -> Self {
        Self {
            records: Mutex::new(VecDeque::with_capacity(MAX_RECORDS)),
        }
    }
}

impl RecentRecords {
    /// Moves the records out of `written`; they must be newer than all cached ones. Call this before the records become
    /// visible in the log, so that a reader that sees a record also finds it here.
    pub(crate) fn add(&self, written: &mut Vec<RecentRecord>) {
        let mut records = self.records.lock();
        let excess = (records.len() + written.len()).saturating_sub(MAX_RECORDS);
        let drained = excess.min(records.len());
        records.drain(..drained);
        records.extend(written.drain(..));
    }

    /// Copies a batch of the records at or after `at` to `into`. Returns the offset of the oldest cached record.
    fn copy_batch(&self, at: i64, into: &mut Vec<RecentRecord>) -> i64 {
        let records = self.records.lock();
        let is_before = |record: &RecentRecord| record.physical_offset < at;
        // Search linearly from the end first, where readers usually are. A binary search would miss the processor's
        // cache at most of its steps.
        let from = match records.iter().rev().take(COPY_BATCH).position(is_before) {
            Some(newer_count) => records.len() - newer_count,
            None => records.partition_point(is_before),
        };
        into.extend(records.range(from..records.len().min(from + COPY_BATCH)));
        records.front().map_or(at, |first| first.physical_offset)
    }
}

/// One reader's position in [`RecentRecords`]. It copies records in batches, so that it rarely takes the lock.
#[derive(Debug, Default)]
pub(crate) struct RecentCursor {
    batch: Vec<RecentRecord>,
    next: usize,
    /// The offset of the oldest cached record, as of the last copy. Lookups below it fail without locking the cache.
    oldest_cached_offset: i64,
}

impl RecentCursor {
    pub(crate) fn seek(&mut self, at: i64) {
        self.next = self
            .batch
            .partition_point(|record| record.physical_offset < at);
        if self
            .batch
            .first()
            .is_some_and(|first| first.physical_offset > at)
        {
            self.batch.clear();
        }
    }

    /// The records whose bytes the caller should prefetch into the CPU cache. Call it after each lookup. Every
    /// `PREFETCH_BATCH`th call returns that many upcoming records, and the other calls return none.
    pub(crate) fn records_to_prefetch(&self) -> impl Iterator<Item = &RecentRecord> {
        let count = if self.next % PREFETCH_BATCH == 1 {
            PREFETCH_BATCH
        } else {
            0
        };
        self.batch.iter().skip(self.next).take(count)
    }

    /// Returns the record at `at`, if it is known. Offsets must be passed in ascending order.
    pub(crate) fn at(&mut self, records: &RecentRecords, at: i64) -> Option<RecentRecord> {
        let passed = |record: &RecentRecord| record.physical_offset < at;
        while self.batch.get(self.next).is_some_and(passed) {
            self.next += 1;
        }
        if self.next == self.batch.len() {
            if at < self.oldest_cached_offset {
                return None;
            }
            self.next = 0;
            self.batch.clear();
            self.oldest_cached_offset = records.copy_batch(at, &mut self.batch);
        }
        let found = self.batch.get(self.next).copied()?;
        (found.physical_offset == at).then(|| {
            self.next += 1;
            found
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::delay_level::DelayLevels;

    fn message<'a>(topic: &'a str, properties: &'a str, appended: &'a str) -> RecordFields<'a> {
        RecordFields {
            topic,
            queue_id: 3,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 1,
            born_host: "[::1]:5000".parse().unwrap(),
            store_host: "127.0.0.1:10911".parse().unwrap(),
            reconsume_times: 0,
            prepared_transaction_offset: 77,
            body: b"body",
            properties: properties.as_bytes(),
            appended_properties: appended.as_bytes(),
            body_crc: 0,
            physical_offset: 0,
            queue_offset: 9,
            store_timestamp: 1234,
        }
    }

    fn written(message: &RecordFields<'_>, at: i64) -> (Vec<u8>, Option<RecentRecord>) {
        let fields = RecordFields {
            physical_offset: at,
            ..*message
        };
        let bytes = fields.encode().unwrap();
        let recent =
            PropertiesDigest::of(fields.topic, fields.properties, fields.appended_properties)
                .and_then(|digest| RecentRecord::of(&fields, digest, bytes.len()));
        (bytes.into(), recent)
    }

    fn records(offsets: impl IntoIterator<Item = i64>) -> Vec<RecentRecord> {
        let message = message("T", "", "");
        let digest = PropertiesDigest::of(message.topic, b"", b"").unwrap();
        let record = |physical_offset| {
            let fields = RecordFields {
                physical_offset,
                ..message
            };
            RecentRecord::of(&fields, digest, 100).unwrap()
        };
        offsets.into_iter().map(record).collect()
    }

    fn properties_text() -> impl Strategy<Value = String> {
        let name = prop_oneof!["KEYS", "TAGS", "UNIQ_KEY", "[a-zé]{0,3}"];
        let pair = (name, prop_oneof!["", "\u{1}"], "[a-c é]{0,6}")
            .prop_map(|(name, between, value)| format!("{name}{between}{value}"));
        let end = prop_oneof!["", "\u{2}"];
        (proptest::collection::vec(pair, 0..6), end)
            .prop_map(|(pairs, end)| pairs.join("\u{2}") + &end)
    }

    proptest! {
        #[test]
        fn a_recent_record_equals_the_parsed_record(properties in properties_text(), appended in properties_text()) {
            let message = message("Töpic", &properties, &appended);
            let (bytes, recent) = written(&message, 4096);
            let levels = DelayLevels::default();
            let record = RecordRef::parse_slice(&bytes).unwrap();
            let parsed = Some(DispatchRecord::of(&record, &levels));
            prop_assert_eq!(recent.unwrap().read(&bytes), parsed);
            prop_assert_eq!(RecentRecord::of_replicated(&record).unwrap().read(&bytes), parsed);
        }
    }

    #[test]
    fn a_delayed_message_is_not_remembered() {
        let message = message(SCHEDULE_TOPIC, "DELAY\u{1}3", "");
        assert!(written(&message, 0).1.is_none());
    }

    #[test]
    fn an_incomplete_record_is_not_read() {
        let (mut bytes, recent) = written(&message("T", "KEYS\u{1}a", ""), 0);
        bytes.pop();
        assert_eq!(recent.unwrap().read(&bytes), None);
    }

    #[test]
    fn a_cursor_passes_gaps_and_can_go_back() {
        let cache = RecentRecords::default();
        let mut cursor = RecentCursor::default();
        let mut is_cached = |cache: &RecentRecords, offset| {
            let found = cursor.at(cache, offset);
            assert!(found.is_none_or(|found| found.physical_offset == offset));
            found.is_some()
        };
        assert!(!is_cached(&cache, 0));
        cache.add(&mut records([0, 100, 300]));
        assert!(
            is_cached(&cache, 0)
                && is_cached(&cache, 100)
                && !is_cached(&cache, 200)
                && is_cached(&cache, 300)
        );
        assert!(!is_cached(&cache, 400));
        cache.add(&mut records((4..1_000).map(|number| number * 100)));
        assert!((4..1_000).all(|number| is_cached(&cache, number * 100)));
        cursor.seek(500);
        assert!(cursor.at(&cache, 500).is_some() && cursor.at(&cache, 600).is_some());
    }

    #[test]
    fn the_oldest_records_are_dropped_and_a_slow_cursor_finds_the_newer_ones() {
        let cache = RecentRecords::default();
        let (capacity, excess) = (MAX_RECORDS as i64, 1_000);
        cache.add(&mut records((0..capacity).map(|number| number * 100)));
        cache.add(&mut records(
            (capacity..capacity + excess).map(|number| number * 100),
        ));
        assert_eq!(cache.records.lock().len(), MAX_RECORDS);
        let mut cursor = RecentCursor::default();
        let found: Vec<bool> = (0..capacity + excess)
            .map(|number| cursor.at(&cache, number * 100).is_some())
            .collect();
        let known_from = found.iter().position(|found| *found);
        assert_eq!(known_from, Some(excess as usize));
        assert!(found.iter().skip(excess as usize).all(|found| *found));
    }
}
