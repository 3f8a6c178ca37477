//! Counts and sizes of messages by topic, group and queue, for the last minute, hour and day (`BrokerStatsManager` of
//! RocketMQ 4.9.8), and the store's rates and latencies ([`StoreFigures`]).
//!
//! Counters ([`Item`]) are atomics, and the messages of one socket read are counted together. Each connection caches
//! its counters ([`PutCache`], [`GetCache`]).
//!
//! As in RocketMQ, a *put* stores messages and a *get* reads them for a consumer.

mod cache;
mod item;
mod pull_progress;
mod puts;
mod sampling;
mod stages;
mod store_stats;
mod table;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use cache::{GetCache, GetItems, PutCache, StoredMessages};
pub(crate) use item::Item;
pub use item::Period;
use minimq_protocol::body::BrokerStatsData;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_protocol::name;
use minimq_store::{AppendMessage, AppendOutcome};
use pull_progress::PullProgress;
pub(crate) use puts::{MessageType, Puts, SIZE_ENDS, Sizes};
pub(crate) use stages::{ReadTimer, SendStages};
pub(crate) use store_stats::{Rate, StoreFigures};
pub(crate) use table::Table;
pub(crate) use transactions::{Ending, FINISH_ENDS_S, Transactions};

/// Group under which delayed messages are counted when they are delivered.
const SCHEDULE_GROUP: &str = "SCHEDULE_CONSUMER";
/// Maximum number of keys, such as topic names, in one table of counters.
const MAX_KEYS: usize = 500_000;

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal,)*) => {
        /// What is counted. Tools use these names in their requests.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Kind { $($(#[doc = $doc])+ $kind,)* }

        impl Kind {
            const ALL: &'static [(Kind, &'static str)] = &[$((Kind::$kind, $name),)*];
        }
    };
}

kinds! {
    /// Messages stored, by topic.
    TopicPutNums = "TOPIC_PUT_NUMS",
    /// Bytes stored, by topic.
    TopicPutSize = "TOPIC_PUT_SIZE",
    /// Messages sent to consumers, by `topic@group`.
    GroupGetNums = "GROUP_GET_NUMS",
    /// Bytes sent to consumers, by `topic@group`.
    GroupGetSize = "GROUP_GET_SIZE",
    /// Messages that consumers sent back, by `topic@group`.
    SendBackNums = "SNDBCK_PUT_NUMS",
    /// Messages that became dead letters, by `topic@group`. The name is from RocketMQ 5.x.
    DeadLetters = "SNDBCK2DLQ_TIMES",
    /// Messages stored, by cluster.
    BrokerPutNums = "BROKER_PUT_NUMS",
    /// Messages sent to consumers, by cluster.
    BrokerGetNums = "BROKER_GET_NUMS",
    /// Time of a read, ms, by `queueId@topic@group` or `topic@group`.
    GroupGetLatency = "GROUP_GET_LATENCY",
    /// Delayed messages stored, by `topic@queueId`.
    QueuePutNums = "QUEUE_PUT_NUMS",
    /// Bytes of delayed messages stored, by `topic@queueId`.
    QueuePutSize = "QUEUE_PUT_SIZE",
    /// Delayed messages delivered, by `topic@queueId@group`.
    QueueGetNums = "QUEUE_GET_NUMS",
    /// Bytes of delayed messages delivered, by `topic@queueId@group`.
    QueueGetSize = "QUEUE_GET_SIZE",
}

/// Statistics names that exist but are never updated, as in RocketMQ 4.9.8.
pub(crate) const UNUSED_STATS_NAMES: [&str; 4] = [
    "GROUP_GET_FROM_DISK_NUMS",
    "GROUP_GET_FROM_DISK_SIZE",
    "BROKER_GET_FROM_DISK_NUMS",
    "BROKER_GET_FROM_DISK_SIZE",
];

#[derive(Debug)]
struct DelayItems {
    put_nums: Arc<Item>,
    put_size: Arc<Item>,
    get_nums: Arc<Item>,
    get_size: Arc<Item>,
}

/// All statistics.
#[derive(Debug)]
pub struct Stats {
    counters_by_kind: Vec<Table<Item>>,
    /// Incremented when counters are removed, to invalidate the connections' caches.
    generation: AtomicU64,
    broker_put: Arc<Item>,
    broker_get: Arc<Item>,
    /// Indexed by the id of a delay level's queue.
    delay: Vec<DelayItems>,
    /// Size histograms of stored messages, by topic.
    pub(crate) puts: Table<Puts>,
    /// How far consumers have pulled, by `queueId@topic@group`.
    pulled: Table<PullProgress>,
    /// Ends of transactions, by topic.
    pub(crate) transactions: Table<Transactions>,
    /// Rates and times of the store.
    pub(crate) store: StoreFigures,
    /// How long the stages of sends take.
    pub(crate) send: SendStages,
}

impl Stats {
    /// `cluster` is the key under which the broker's totals are counted.
    pub(crate) fn new(cluster: &str, levels: &DelayLevels, now_ms: i64) -> Self {
        let mut stats = Self {
            counters_by_kind: Kind::ALL.iter().map(|_| Table::default()).collect(),
            generation: AtomicU64::new(0),
            broker_put: Arc::default(),
            broker_get: Arc::default(),
            delay: Vec::new(),
            puts: Table::default(),
            pulled: Table::default(),
            transactions: Table::default(),
            store: StoreFigures::new(now_ms),
            send: SendStages::default(),
        };
        stats.broker_put = stats.item(Kind::BrokerPutNums, cluster);
        stats.broker_get = stats.item(Kind::BrokerGetNums, cluster);
        for queue_id in 0..levels.max_level().max(0) {
            let put_key = format!("{}@{queue_id}", name::SCHEDULE_TOPIC);
            let get_key = format!("{put_key}@{SCHEDULE_GROUP}");
            let items = DelayItems {
                put_nums: stats.item(Kind::QueuePutNums, &put_key),
                put_size: stats.item(Kind::QueuePutSize, &put_key),
                get_nums: stats.item(Kind::QueueGetNums, &get_key),
                get_size: stats.item(Kind::QueueGetSize, &get_key),
            };
            stats.delay.push(items);
        }
        stats
    }

    fn table(&self, kind: Kind) -> &Table<Item> {
        &self.counters_by_kind[kind as usize]
    }

    /// Finds or creates the counter of a key.
    pub(crate) fn item(&self, kind: Kind, key: &str) -> Arc<Item> {
        self.table(kind).of(key)
    }

    /// Each key of this kind with its counter's total.
    pub(crate) fn sums(&self, kind: Kind) -> Vec<(Box<str>, u64)> {
        let items = self.table(kind).all().into_iter();
        let sum = |item: &Item| u64::try_from(item.sum()).unwrap_or(0);
        items.map(|(key, item)| (key, sum(&item))).collect()
    }

    /// The minute, hour and day statistics of a key; `None` if nothing was counted under it.
    pub(crate) fn view(&self, stats_name: &str, key: &str) -> Option<BrokerStatsData> {
        let (kind, _) = Kind::ALL.iter().find(|(_, name)| *name == stats_name)?;
        let item = self.table(*kind).get(key)?;
        Some(BrokerStatsData {
            stats_minute: item.figures(Period::Minute),
            stats_hour: item.figures(Period::Hour),
            stats_day: item.figures(Period::Day),
        })
    }

    /// Messages that a group has pulled from a topic per second, during the last minute.
    pub(crate) fn group_tps(&self, topic: &str, group: &str) -> f64 {
        let key = format!("{topic}@{group}");
        let item = self.table(Kind::GroupGetNums).get(&key);
        item.map_or(0.0, |item| item.figures(Period::Minute).tps)
    }

    /// Messages that a topic has received per second, during the last minute.
    pub(crate) fn topic_tps(&self, topic: &str) -> f64 {
        let item = self.table(Kind::TopicPutNums).get(topic);
        item.map_or(0.0, |item| item.figures(Period::Minute).tps)
    }

    /// Bytes that all topics have received per second, during the last minute.
    pub(crate) fn put_bytes_per_second(&self) -> f64 {
        let items = self.table(Kind::TopicPutSize).values();
        items
            .iter()
            .map(|item| item.figures(Period::Minute).tps)
            .sum()
    }

    /// Counts a message that a consumer sent back.
    pub(crate) fn sent_back(&self, topic: &str, group: &str) {
        self.item(Kind::SendBackNums, &format!("{topic}@{group}"))
            .add(1, 1);
    }

    /// Counts a message that became a dead letter of `group`.
    pub(crate) fn became_dead_letter(&self, topic: &str, group: &str) {
        self.item(Kind::DeadLetters, &format!("{topic}@{group}"))
            .add(1, 1);
    }

    /// Counts normal messages that the broker itself stored.
    pub(crate) fn stored_by_broker(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &[AppendOutcome],
    ) {
        self.stored_by_broker_as(MessageType::Normal, messages, outcomes);
    }

    /// Counts messages of one type that the broker itself stored.
    pub(crate) fn stored_by_broker_as(
        &self,
        message_type: MessageType,
        messages: &[AppendMessage<'_>],
        outcomes: &[AppendOutcome],
    ) {
        for (message, outcome) in messages.iter().zip(outcomes) {
            let Ok(result) = outcome else { continue };
            let bytes = i64::from(result.size);
            self.item(Kind::TopicPutNums, message.topic).add(1, 1);
            self.item(Kind::TopicPutSize, message.topic).add(bytes, 1);
            let mut sizes = Sizes::default();
            sizes.add(result.size);
            self.puts.of(message.topic).add(message_type, &sizes);
            self.broker_put.add(1, 1);
            self.count_if_delayed(message.topic, message.queue_id, 1, bytes);
        }
    }

    fn count_if_delayed(&self, topic: &str, queue_id: i32, count: i64, bytes: i64) {
        if topic != name::SCHEDULE_TOPIC {
            return;
        }
        let items = usize::try_from(queue_id)
            .ok()
            .and_then(|index| self.delay.get(index));
        if let Some(items) = items {
            items.put_nums.add(count, 1);
            items.put_size.add(bytes, 1);
        }
    }

    /// Counts delayed messages that were delivered from a delay level's queue.
    pub(crate) fn delivered(&self, queue_id: i32, count: usize, bytes: usize) {
        let items = usize::try_from(queue_id)
            .ok()
            .and_then(|index| self.delay.get(index));
        if let Some(items) = items.filter(|_| count > 0) {
            items.get_nums.add(count as i64, 1);
            items.get_size.add(bytes as i64, 1);
        }
    }

    /// Removes the statistics of a topic.
    pub(crate) fn topic_deleted(&self, topic: &str) {
        self.remove_keys_where(|key| key.split('@').any(|part| part == topic));
    }

    pub(crate) fn forget_topics_unless(&self, exists: impl Fn(&str) -> bool) {
        for (topic, _) in self.puts.all() {
            if !exists(&topic) {
                self.topic_deleted(&topic);
            }
        }
    }

    /// Removes the statistics of a group.
    pub(crate) fn group_deleted(&self, group: &str) {
        self.remove_keys_where(|key| key.rsplit_once('@').is_some_and(|(_, last)| last == group));
    }

    fn remove_keys_where(&self, should_remove: impl Fn(&str) -> bool) {
        let cluster_wide = [Kind::BrokerPutNums as usize, Kind::BrokerGetNums as usize];
        for (index, table) in self.counters_by_kind.iter().enumerate() {
            if !cluster_wide.contains(&index) {
                table.forget(&should_remove);
            }
        }
        self.puts.forget(&should_remove);
        self.pulled.forget(&should_remove);
        self.transactions.forget(&should_remove);
        self.generation.fetch_add(1, Ordering::Release);
    }

    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Takes a sample of every counter.
    pub fn sample(&self, period: Period, now_ms: i64) {
        for item in self.counters_by_kind.iter().flat_map(Table::values) {
            item.sample(period, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn kinds_are_listed_in_the_order_of_their_numbers() {
        for (index, (kind, _)) in Kind::ALL.iter().enumerate() {
            assert_eq!(*kind as usize, index);
        }
    }

    #[test]
    fn statistics_of_deleted_topics_and_groups_are_dropped() {
        let stats = Stats::new("C1", &DelayLevels::parse("1s").unwrap(), 0);
        for (kind, key) in [
            (Kind::TopicPutNums, "T"),
            (Kind::GroupGetNums, "T@G"),
            (Kind::GroupGetLatency, "0@T@G"),
            (Kind::GroupGetNums, "T2@G"),
        ] {
            stats.item(kind, key).add(1, 1);
        }
        stats.topic_deleted("T");
        assert!(stats.view("TOPIC_PUT_NUMS", "T").is_none());
        assert!(stats.view("GROUP_GET_LATENCY", "0@T@G").is_none());
        assert!(stats.view("GROUP_GET_NUMS", "T2@G").is_some());
        stats.group_deleted("G");
        assert!(stats.view("GROUP_GET_NUMS", "T2@G").is_none());
        assert!(stats.view("BROKER_PUT_NUMS", "C1").is_some());
    }

    #[test]
    fn counting_for_a_known_name_allocates_nothing() {
        let stats = Stats::new("C1", &DelayLevels::parse("1s").unwrap(), 0);
        let mut puts = PutCache::default();
        let mut gets = GetCache::default();
        let mut count = || {
            for topic in ["T", name::SCHEDULE_TOPIC] {
                let mut sizes = Sizes::default();
                sizes.add(100);
                sizes.add(200);
                let stored = StoredMessages {
                    topic,
                    queue_id: 0,
                    calls: 1,
                    ordered: false,
                    sizes,
                };
                puts.count_messages(&stats, &stored);
            }
            stats.store.put_took(2, Duration::from_micros(3));
            let (queue_id, by_queue) = (0, true);
            let items = gets.items(&stats, "G", "T", queue_id, by_queue);
            items.took(1);
            stats.got(&items, 2, 300);
            stats.store.get_took(2, Duration::from_micros(3));
            stats.delivered(0, 1, 100);
        };
        count();
        let allocated = allocation_counter::measure(&mut count);
        assert_eq!(allocated.count_total, 0);
        assert_eq!(stats.group_tps("T", "G"), 0.0, "not sampled yet");
    }
}
