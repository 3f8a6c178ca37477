//! The SQL filters that consumer groups register by heartbeat (`ConsumerFilterManager` of RocketMQ 4.9.8). They are
//! saved in `consumerFilter.json`, and replicated through the journal.
//!
//! A filter's bit positions depend only on group and topic, not on the expression. In a message that was dispatched
//! before the filter was registered, those bits are unset or belong to the group's previous filter, so a pull could
//! wrongly skip the message. Pulls therefore ignore the bits of messages stored up to the filter's
//! `bits_valid_after_ms`.
//!
//! A filter that no consumer uses is *dead*. Its bits are still computed, so that a heartbeat can revive it. After a
//! while, `save` removes it.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use minimq_common::atomic_file::AtomicFileError;
use minimq_common::byte_count::{ByteCount, Charge};
use minimq_protocol::body::{
    BloomFilterData, ConsumerFilterData, ConsumerFilterTable, FilterDataByGroup, SubscriptionData,
};
use minimq_protocol::filter::subscription::is_tag_type;
use minimq_protocol::json::Flavour;
use minimq_protocol::message::properties::Properties;
use minimq_sql::{Selector, compiled_bytes};
use minimq_store::{DispatchRecord, FilterBits};

use super::bloom::{BloomParameters, set_bits};
use super::pull_filter::selector_of;
use super::stored_bits::StoredBits;
use crate::base::{Mutex, RwLock, SavedFile, rank};
use crate::config::BrokerConfig;

/// At startup, the filters that were in use are marked as having died this long ago, as in RocketMQ.
const DEAD_BEFORE_START_MS: i64 = 30_000;
/// Filters need a memory limit because they outlive their consumers, and are written out with each snapshot. A filter
/// beyond the limit still works, but without stored bits.
const MAX_TOTAL_BYTES: usize = 128 << 20;
/// Approximate memory of a filter, excluding its selector.
const ENTRY_BYTES: usize = 1 << 10;

#[derive(Debug)]
struct Registered {
    data: ConsumerFilterData,
    selector: Arc<Selector>,
    bit_positions: Arc<[u32]>,
    /// Only messages stored after this time have valid bits for this filter. Normally the filter's `born_time`.
    bits_valid_after_ms: i64,
    /// Distinguishes this filter from earlier filters of the same group.
    generation: i64,
    /// Counts this filter's memory in `RegisteredFilters::bytes` until it is dropped.
    _charge: Charge,
}

/// Topic → group → filter.
type Topics = HashMap<String, HashMap<String, Registered>>;

/// All registered filters.
#[derive(Debug)]
pub struct RegisteredFilters {
    topics: RwLock<Topics, { rank::TABLE }>,
    /// Group → a superset of the topics on which its filter is alive. Changed only while `topics` is locked.
    in_use: Mutex<HashMap<String, HashSet<String>>>,
    bytes: ByteCount,
    bloom: Option<BloomParameters>,
    file: SavedFile,
    /// The store time of the newest message whose bits have been computed. At startup, that of the newest message in
    /// the store.
    newest_ms: AtomicI64,
    next_generation: AtomicI64,
}

impl RegisteredFilters {
    /// Loads the filters of `consumerFilter.json`, or none if the file was written with other bloom parameters.
    /// `newest_ms` is the store time of the newest message.
    pub fn load(
        root: &Path,
        config: &BrokerConfig,
        now_ms: i64,
        newest_ms: i64,
    ) -> Result<Self, AtomicFileError> {
        let broker_config = &config.broker;
        let expected_consumers =
            i32::try_from(broker_config.expect_consumer_num_use_filter).unwrap_or(i32::MAX);
        let bloom = BloomParameters::new(
            broker_config.max_error_rate_of_bloom_filter,
            expected_consumers,
        );
        let file = SavedFile::new(root, "consumerFilter.json");
        let saved = file
            .read(ConsumerFilterTable::from_json)?
            .unwrap_or_default();
        let this = Self {
            topics: RwLock::default(),
            in_use: Mutex::default(),
            bytes: ByteCount::default(),
            bloom,
            file,
            newest_ms: AtomicI64::new(newest_ms),
            next_generation: AtomicI64::new(0),
        };
        let mut topics = Topics::new();
        for (topic, groups) in saved.filter_data_by_topic {
            for (group, mut data) in groups.group_filter_data {
                data.topic.clone_from(&topic);
                data.consumer_group.clone_from(&group);
                let positions = this.bit_positions(&group, &topic);
                if data.bloom_filter_data.as_ref() != this.bloom_data(&positions).as_ref() {
                    tracing::warn!(
                        topic,
                        group,
                        "consumerFilter.json was written with other bloom parameters, its content is dropped"
                    );
                    return Ok(this);
                }
                // No consumer is connected yet, so every filter is dead until a heartbeat names it.
                if !data.is_dead() {
                    data.dead_time = data.born_time.max(now_ms - DEAD_BEFORE_START_MS);
                }
                let mut registered = match this.compile(data) {
                    Ok(registered) => registered,
                    Err(why) => {
                        tracing::warn!(
                            topic,
                            group,
                            why,
                            "a filter of consumerFilter.json does not compile and is left out: pulls by it are \
                             refused, no message is passed over"
                        );
                        continue;
                    }
                };
                // The bits of existing messages may belong to another filter after a crash. Or their writer compared
                // numbers as RocketMQ does, and so ruled out messages that match.
                registered.bits_valid_after_ms = registered.data.born_time.max(newest_ms);
                topics
                    .entry(topic.clone())
                    .or_default()
                    .insert(group, registered);
            }
        }
        *this.topics.write() = topics;
        Ok(this)
    }

    /// A table whose file is never read.
    #[cfg(test)]
    pub(crate) fn unsaved() -> Self {
        Self {
            topics: RwLock::default(),
            in_use: Mutex::default(),
            bytes: ByteCount::default(),
            bloom: None,
            file: SavedFile::new(Path::new(""), "unsaved"),
            newest_ms: AtomicI64::new(0),
            next_generation: AtomicI64::new(0),
        }
    }

    fn bit_positions(&self, group: &str, topic: &str) -> Vec<u32> {
        self.bloom
            .map(|bloom| bloom.positions(&format!("{group}#{topic}")))
            .unwrap_or_default()
    }

    fn bloom_data(&self, positions: &[u32]) -> Option<BloomFilterData> {
        Some(BloomFilterData {
            bit_num: i32::try_from(self.bloom?.m()).ok()?,
            bit_pos: positions.iter().map(|position| *position as i32).collect(),
        })
    }

    fn compile(&self, mut data: ConsumerFilterData) -> Result<Registered, String> {
        let expression = data.expression.as_deref().unwrap_or_default();
        let selector = selector_of(expression).map_err(|why| format!("\"{expression}\": {why}"))?;
        let positions = self.bit_positions(&data.consumer_group, &data.topic);
        data.bloom_filter_data = self.bloom_data(&positions);
        Ok(Registered {
            _charge: self.bytes.charge(ENTRY_BYTES + selector.bytes),
            bits_valid_after_ms: data.born_time,
            data,
            selector,
            bit_positions: positions.into(),
            generation: self.next_generation.fetch_add(1, Ordering::Relaxed),
        })
    }

    /// What a pull needs to test stored bits. `None` unless `selector` is the one that the group has registered for the
    /// topic.
    pub fn stored_bits(
        &self,
        topic: &str,
        group: &str,
        selector: &Arc<Selector>,
    ) -> Option<StoredBits> {
        let bloom = self.bloom?;
        let topics = self.topics.read();
        let registered = topics.get(topic)?.get(group)?;
        let same = Arc::ptr_eq(&registered.selector, selector) || registered.selector == *selector;
        same.then(|| StoredBits {
            positions: registered.bit_positions.clone(),
            bitmap_len: (bloom.m() / 8) as usize,
            valid_after_ms: registered.bits_valid_after_ms,
            generation: registered.generation,
        })
    }

    /// The compiled filter of a group on a topic.
    pub fn selector(&self, topic: &str, group: &str) -> Option<Arc<Selector>> {
        let topics = self.topics.read();
        Some(topics.get(topic)?.get(group)?.selector.clone())
    }

    /// The filter of a group on a topic.
    pub fn get(&self, topic: &str, group: &str) -> Option<ConsumerFilterData> {
        let topics = self.topics.read();
        topics
            .get(topic)?
            .get(group)
            .map(|found| found.data.clone())
    }

    /// The number of registered filters.
    pub fn len(&self) -> usize {
        self.topics.read().values().map(HashMap::len).sum()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Each filter as its group's name and a subscription, for a snapshot.
    pub(crate) fn subscriptions(&self) -> Vec<(String, SubscriptionData)> {
        let topics = self.topics.read();
        let all = topics
            .values()
            .flat_map(HashMap::values)
            .map(|Registered { data, .. }| {
                let subscription = SubscriptionData {
                    topic: data.topic.clone(),
                    expression_type: data.expression_type.clone().unwrap_or_default(),
                    sub_string: data.expression.clone().unwrap_or_default(),
                    sub_version: data.client_version,
                    ..SubscriptionData::default()
                };
                (data.consumer_group.clone(), subscription)
            });
        all.collect()
    }

    /// Registers a filter read from the journal, unless the same or a newer version is known. It counts as dead until a
    /// heartbeat names it.
    pub(crate) fn register_from_journal(&self, group: &str, subscription: &SubscriptionData) {
        let mut topics = self.topics.write();
        if version_of(&topics, group, subscription) < Some(subscription.sub_version) {
            // The bits computed so far do not include this filter, so its `born_time` is the newest message's store
            // time. That time is also its `dead_time`, and must be at least 1, because a `dead_time` of 0 means alive.
            let newest_ms = self.newest_ms.load(Ordering::SeqCst).max(1);
            self.register(&mut topics, group, subscription, newest_ms);
            if let Some(registered) = topics
                .get_mut(&subscription.topic)
                .and_then(|groups| groups.get_mut(group))
            {
                registered.mark_dead(newest_ms);
            }
        }
    }

    /// Handles the subscriptions in a heartbeat of a group. Returns those that have changed a filter.
    pub fn heartbeat<'s>(
        &self,
        group: &str,
        subscriptions: impl Iterator<Item = &'s SubscriptionData> + Clone,
        now_ms: i64,
    ) -> Vec<&'s SubscriptionData> {
        let sql_subscriptions = subscriptions.clone().filter(|subscription| {
            !is_tag_type(Some(&subscription.expression_type)) && !subscription.sub_string.is_empty()
        });
        // The usual case: the heartbeat names no SQL filter, and the group has none that is alive.
        if sql_subscriptions.clone().next().is_none() && !self.in_use.lock().contains_key(group) {
            return Vec::new();
        }
        let mut topics = self.topics.write();
        let mut changed = Vec::new();
        let mut in_use = self.in_use.lock().remove(group).unwrap_or_default();
        for subscription in sql_subscriptions {
            if !self.has_room(&topics, group, subscription) {
                tracing::warn!(
                    group,
                    "an SQL filter gets no stored bits: the registered ones take {MAX_TOTAL_BYTES} bytes, until unused \
                     ones expire (filterDataCleanTimeSpan)"
                );
                continue;
            }
            in_use.insert(subscription.topic.clone());
            let old_version = version_of(&topics, group, subscription);
            self.register(&mut topics, group, subscription, now_ms);
            if version_of(&topics, group, subscription) != old_version {
                changed.push(subscription);
            }
        }
        // The group's filters on topics that this heartbeat no longer names become dead.
        let subscribed: HashSet<&String> = subscriptions
            .map(|subscription| &subscription.topic)
            .collect();
        let unsubscribed = in_use.extract_if(|topic| !subscribed.contains(topic));
        mark_all_dead(&mut topics, group, unsubscribed, now_ms);
        if !in_use.is_empty() {
            self.in_use.lock().insert(group.to_owned(), in_use);
        }
        changed
    }

    fn has_room(&self, topics: &Topics, group: &str, subscription: &SubscriptionData) -> bool {
        let existing = topics
            .get(&subscription.topic)
            .and_then(|groups| groups.get(group));
        let old_bytes = existing.map_or(0, |existing| ENTRY_BYTES + existing.selector.bytes);
        let new_bytes = ENTRY_BYTES + compiled_bytes(&subscription.sub_string);
        new_bytes <= old_bytes || self.bytes.get() + new_bytes - old_bytes <= MAX_TOTAL_BYTES
    }

    /// Adds a group's filter, or updates it from a newer subscription version. The same version only revives a dead
    /// filter, and an older one is ignored. A new expression that does not compile leaves the group without a filter.
    fn register(
        &self,
        topics: &mut Topics,
        group: &str,
        subscription: &SubscriptionData,
        now_ms: i64,
    ) {
        let groups = topics.entry(subscription.topic.clone()).or_default();
        let new_filter = || {
            self.compile(ConsumerFilterData {
                // Pulls trust the bits of messages stored after `born_time`, so it must not precede the store time of
                // any dispatched message, even if the clock was set back.
                born_time: now_ms.max(self.newest_ms.load(Ordering::SeqCst)),
                client_version: subscription.sub_version,
                consumer_group: group.to_owned(),
                expression: Some(subscription.sub_string.clone()),
                expression_type: Some(subscription.expression_type.clone()),
                topic: subscription.topic.clone(),
                ..Default::default()
            })
        };
        let Some(existing) = groups.get_mut(group) else {
            groups.extend(new_filter().map(|filter| (group.to_owned(), filter)));
            return;
        };
        let version = subscription.sub_version;
        if version <= existing.data.client_version {
            if version == existing.data.client_version && existing.data.is_dead() {
                existing.mark_alive();
            }
            return;
        }
        let is_same_expression = existing.data.expression.as_deref()
            == Some(&subscription.sub_string)
            && existing.data.expression_type.as_deref() == Some(&subscription.expression_type);
        if is_same_expression {
            existing.data.client_version = version;
            existing.mark_alive();
        } else if let Ok(filter) = new_filter() {
            *existing = filter;
        } else {
            groups.remove(group);
        }
    }

    /// Called when the last consumer of a group has left.
    pub fn group_gone(&self, group: &str, now_ms: i64) {
        if !self.in_use.lock().contains_key(group) {
            return;
        }
        let mut topics = self.topics.write();
        let unsubscribed = self.in_use.lock().remove(group).unwrap_or_default();
        mark_all_dead(&mut topics, group, unsubscribed.into_iter(), now_ms);
    }

    /// Removes the filters that have been dead for `clean_after_ms`, and writes the file if its content has changed.
    pub fn save(&self, now_ms: i64, clean_after_ms: i64) {
        self.topics.write().retain(|_, groups| {
            groups.retain(|_, registered| {
                let data = &registered.data;
                !data.is_dead() || now_ms - data.dead_time < clean_after_ms
            });
            !groups.is_empty()
        });
        self.file
            .write_or_log(|| self.to_table().to_json_pretty(Flavour::Fastjson));
    }

    fn to_table(&self) -> ConsumerFilterTable {
        let topics = self.topics.read();
        let by_group = |topic: &String, groups: &HashMap<String, Registered>| FilterDataByGroup {
            group_filter_data: groups
                .iter()
                .map(|(group, registered)| {
                    let dead = registered.data.is_dead();
                    (
                        group.clone(),
                        ConsumerFilterData {
                            dead,
                            ..registered.data.clone()
                        },
                    )
                })
                .collect(),
            topic: topic.clone(),
        };
        ConsumerFilterTable {
            filter_data_by_topic: topics
                .iter()
                .map(|(topic, groups)| (topic.clone(), by_group(topic, groups)))
                .collect(),
        }
    }
}

fn mark_all_dead(
    topics: &mut Topics,
    group: &str,
    unsubscribed: impl Iterator<Item = String>,
    now_ms: i64,
) {
    for topic in unsubscribed {
        if let Some(registered) = topics
            .get_mut(&topic)
            .and_then(|groups| groups.get_mut(group))
        {
            registered.mark_dead(now_ms);
        }
    }
}

fn version_of(topics: &Topics, group: &str, subscription: &SubscriptionData) -> Option<i64> {
    Some(
        topics
            .get(&subscription.topic)?
            .get(group)?
            .data
            .client_version,
    )
}

impl Registered {
    fn mark_dead(&mut self, now_ms: i64) {
        if !self.data.is_dead() {
            self.data.dead_time = now_ms.max(self.data.born_time);
        }
    }

    fn mark_alive(&mut self) {
        self.data.dead_time = 0;
    }
}

impl FilterBits for RegisteredFilters {
    fn bits_of(&self, record: &DispatchRecord<'_>, out: &mut Vec<u8>) {
        let Some(bloom) = self.bloom else { return };
        let topics = self.topics.read();
        // Update `newest_ms` under the lock, so that a filter that is registered afterwards sees this time, and does
        // not trust this message's bits.
        self.newest_ms
            .fetch_max(record.store_timestamp, Ordering::SeqCst);
        let Some(groups) = topics.get(record.topic).filter(|groups| !groups.is_empty()) else {
            return;
        };
        let begin = out.len();
        out.extend_from_slice(&bloom.empty_bits());
        let properties = Properties::from_bytes(record.properties);
        for registered in groups.values() {
            if registered.selector.matches_properties(properties)
                && let Some(bits) = out.get_mut(begin..)
            {
                set_bits(bits, &registered.bit_positions);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscription(topic: &str, expression: &str, sub_version: i64) -> SubscriptionData {
        SubscriptionData {
            topic: topic.into(),
            sub_string: expression.into(),
            sub_version,
            expression_type: "SQL92".into(),
            ..Default::default()
        }
    }

    fn filters(root: &Path, now_ms: i64) -> RegisteredFilters {
        RegisteredFilters::load(root, &BrokerConfig::default(), now_ms, 0).unwrap()
    }

    fn heartbeat(filters: &RegisteredFilters, all: &[SubscriptionData], now_ms: i64) {
        filters.heartbeat("G", all.iter(), now_ms);
    }

    #[test]
    fn a_newer_subscription_replaces_the_filter_and_a_missing_one_disables_it() {
        let folder = tempfile::tempdir().unwrap();
        let filters = filters(folder.path(), 0);
        heartbeat(&filters, &[subscription("T", "a > 1", 5)], 10);
        heartbeat(&filters, &[subscription("T", "a > 2", 5)], 20);
        let data = filters.get("T", "G").unwrap();
        assert_eq!(
            (data.expression.as_deref(), data.born_time),
            (Some("a > 1"), 10)
        );
        heartbeat(&filters, &[subscription("T", "a > 2", 6)], 30);
        let data = filters.get("T", "G").unwrap();
        assert_eq!(
            (data.expression.as_deref(), data.born_time),
            (Some("a > 2"), 30)
        );
        heartbeat(&filters, &[subscription("T2", "b = 1", 7)], 40);
        assert!(filters.get("T", "G").unwrap().is_dead());
        heartbeat(&filters, &[subscription("T", "a > 2", 6)], 50);
        assert!(!filters.get("T", "G").unwrap().is_dead());
        heartbeat(&filters, &[subscription("T", "a >", 8)], 60);
        assert!(
            filters.get("T", "G").is_none(),
            "an expression that does not compile leaves the group without a filter"
        );
    }

    #[test]
    fn filters_read_from_the_file_are_disabled_and_the_oldest_are_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let first = filters(folder.path(), 0);
        heartbeat(&first, &[subscription("T", "a > 1", 5)], 10);
        first.save(20, 1000);
        let second = filters(folder.path(), 100_000);
        // The filter counts as dead since `DEAD_BEFORE_START_MS` before the start, and is removed 1000 ms after that.
        assert_eq!(second.get("T", "G").unwrap().dead_time, 70_000);
        second.save(71_001, 1000);
        assert!(second.is_empty());

        first.save(30, 1000);
        let mut other = BrokerConfig::default();
        other.broker.expect_consumer_num_use_filter = 64;
        let third = RegisteredFilters::load(folder.path(), &other, 0, 0).unwrap();
        assert!(
            third.is_empty(),
            "a file with other bloom parameters is ignored"
        );
    }

    #[test]
    fn a_stored_filter_that_does_not_compile_is_left_out_alone() {
        let folder = tempfile::tempdir().unwrap();
        let first = filters(folder.path(), 0);
        heartbeat(
            &first,
            &[
                subscription("T", "a > 1", 5),
                subscription("T2", "b = 1", 5),
            ],
            10,
        );
        first.save(20, 1000);
        // Write a misspelt `and`. RocketMQ, and older releases, read that expression as `a > 1`.
        let path = folder.path().join("config/consumerFilter.json");
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("a > 1", "a > 1 adn a > 100")).unwrap();
        let second = filters(folder.path(), 100);
        assert!(second.get("T", "G").is_none());
        assert!(second.get("T2", "G").is_some());
    }

    fn dispatch_message(filters: &RegisteredFilters, store_timestamp: i64) {
        let record = DispatchRecord {
            topic: "T",
            queue_id: 0,
            physical_offset: minimq_store::PhysicalOffset(0),
            size: 100,
            tags_code: 0,
            store_timestamp,
            queue_offset: minimq_store::QueueOffset(0),
            keys: "",
            uniq_key: None,
            sys_flag: 0,
            prepared_transaction_offset: 0,
            properties: b"",
            damaged: false,
        };
        filters.bits_of(&record, &mut Vec::new());
    }

    fn valid_after_ms(filters: &RegisteredFilters, expression: &str) -> Option<i64> {
        let selector = selector_of(expression).unwrap();
        let bits = filters.stored_bits("T", "G", &selector);
        bits.map(|bits| bits.valid_after_ms)
    }

    #[test]
    fn stored_bits_are_used_only_for_messages_newer_than_the_filter() {
        let folder = tempfile::tempdir().unwrap();
        let first = filters(folder.path(), 0);
        dispatch_message(&first, 5_000);
        // The clock was set back since that message.
        heartbeat(&first, &[subscription("T", "a > 1", 5)], 1_000);
        assert_eq!(valid_after_ms(&first, "a > 1"), Some(5_000));
        assert_eq!(
            valid_after_ms(&first, "a > 2"),
            None,
            "not what is registered"
        );
        heartbeat(&first, &[subscription("T", "a > 1", 6)], 9_000);
        assert_eq!(
            valid_after_ms(&first, "a > 1"),
            Some(5_000),
            "still the same filter"
        );
        first.save(9_000, 1_000_000);

        let config = BrokerConfig::default();
        let again = RegisteredFilters::load(folder.path(), &config, 9_500, 8_000).unwrap();
        assert_eq!(valid_after_ms(&again, "a > 1"), Some(8_000));
    }
}
