//! Per-connection caches of statistics counters (`Item`), so that counting a send or a pull takes no lock and formats
//! no key. Removing counters raises `Stats::generation`, and each cache then clears itself.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use minimq_protocol::name;

use super::{Item, Kind, MessageType, PullProgress, Puts, Sizes, Stats};

/// A cache that reaches this size is cleared.
const MAX_ENTRIES: usize = 4000;

#[derive(Debug)]
struct PutItems {
    message_count: Arc<Item>,
    byte_count: Arc<Item>,
    sizes_by_type: Arc<Puts>,
    /// The type of all messages in the topic, if it is a system topic for one type.
    fixed_type: Option<MessageType>,
}

impl PutItems {
    fn new(stats: &Stats, topic: &str) -> Self {
        Self {
            message_count: stats.item(Kind::TopicPutNums, topic),
            byte_count: stats.item(Kind::TopicPutSize, topic),
            sizes_by_type: stats.puts.of(topic),
            fixed_type: match topic {
                name::SCHEDULE_TOPIC | name::TIMER_TOPIC => Some(MessageType::Delay),
                name::TRANS_HALF_TOPIC => Some(MessageType::Transaction),
                _ => None,
            },
        }
    }

    fn record(&self, stored: &StoredMessages<'_>) {
        self.message_count.add(stored.messages(), stored.calls);
        self.byte_count.add(stored.bytes(), stored.calls);
        let sent_type = if stored.ordered {
            MessageType::Fifo
        } else {
            MessageType::Normal
        };
        self.sizes_by_type
            .add(self.fixed_type.unwrap_or(sent_type), &stored.sizes);
    }
}

/// The counters of the topics that a connection sends to.
#[derive(Debug, Default)]
pub(crate) struct PutCache {
    generation: u64,
    topics: HashMap<Box<str>, PutItems>,
}

impl PutCache {
    /// Counts messages of one topic and queue.
    pub(crate) fn count_messages(&mut self, stats: &Stats, stored: &StoredMessages<'_>) {
        let generation = stats.generation();
        if self.generation != generation {
            self.topics.clear();
            self.generation = generation;
        }
        match self.topics.get(stored.topic) {
            Some(items) => items.record(stored),
            None => {
                let items = PutItems::new(stats, stored.topic);
                items.record(stored);
                if self.topics.len() >= MAX_ENTRIES {
                    self.topics.clear();
                }
                self.topics.insert(stored.topic.into(), items);
            }
        }
        let messages = stored.messages();
        let bytes = stored.bytes();
        stats.broker_put.add(messages, stored.calls);
        stats.count_if_delayed(stored.topic, stored.queue_id, messages, bytes);
    }
}

/// Consecutive messages that were stored in one queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredMessages<'a> {
    /// The topic under which the messages are stored.
    pub topic: &'a str,
    /// The queue in which the messages are stored.
    pub queue_id: i32,
    /// The number of send requests.
    pub calls: i64,
    /// Whether the messages have a sharding key.
    pub ordered: bool,
    /// The histogram of the messages' sizes.
    pub sizes: Sizes,
}

impl StoredMessages<'_> {
    fn messages(&self) -> i64 {
        i64::try_from(self.sizes.messages()).unwrap_or(i64::MAX)
    }

    fn bytes(&self) -> i64 {
        i64::try_from(self.sizes.bytes).unwrap_or(i64::MAX)
    }
}

/// The counters for one group's pulls from one queue.
#[derive(Debug)]
pub(crate) struct GetItems {
    message_count: Arc<Item>,
    byte_count: Arc<Item>,
    latency: Arc<Item>,
    pub(crate) pulled: Arc<PullProgress>,
}

impl GetItems {
    /// Records how long a read took.
    pub(crate) fn took(&self, ms: i64) {
        self.latency.add(ms, 1);
    }
}

fn queue_key(group: &str, topic: &str, queue_id: i32) -> String {
    format!("{queue_id}@{topic}@{group}")
}

impl Stats {
    /// Where a group's next pull from a queue starts; `None` if it has not pulled since the broker was started.
    pub(crate) fn pulled_to(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let pulled = self.pulled.get(&queue_key(group, topic, queue_id))?;
        Some(pulled.next())
    }

    /// Advances `offset` past the messages that the group's filters are known to have dropped.
    pub(crate) fn skip_dropped(&self, group: &str, topic: &str, queue_id: i32, offset: i64) -> i64 {
        let pulled = self.pulled.get(&queue_key(group, topic, queue_id));
        pulled.map_or(offset, |pulled| pulled.skip_dropped(offset))
    }

    /// Counts messages that were delivered to a consumer.
    pub(crate) fn got(&self, items: &GetItems, count: usize, bytes: usize) {
        items.message_count.add(count as i64, 1);
        items.byte_count.add(bytes as i64, 1);
        self.broker_get.add(count as i64, 1);
    }
}

type ItemsByTopicAndQueue = HashMap<Box<str>, BTreeMap<i32, Arc<GetItems>>>;

/// The counters of the groups and queues that a connection pulls for.
#[derive(Debug, Default)]
pub(crate) struct GetCache {
    generation: u64,
    entry_count: usize,
    groups: HashMap<Box<str>, ItemsByTopicAndQueue>,
}

impl GetCache {
    /// The counters for pulls of a group from a queue. With `by_queue`, the latency is measured for each queue.
    pub(crate) fn items(
        &mut self,
        stats: &Stats,
        group: &str,
        topic: &str,
        queue_id: i32,
        by_queue: bool,
    ) -> Arc<GetItems> {
        let generation = stats.generation();
        if self.generation != generation {
            self.clear();
            self.generation = generation;
        }
        let known = self.groups.get(group).and_then(|topics| topics.get(topic));
        if let Some(items) = known.and_then(|queues| queues.get(&queue_id)) {
            return items.clone();
        }
        let topic_key = format!("{topic}@{group}");
        let queue_key = queue_key(group, topic, queue_id);
        let latency_key = if by_queue { &queue_key } else { &topic_key };
        let items = Arc::new(GetItems {
            message_count: stats.item(Kind::GroupGetNums, &topic_key),
            byte_count: stats.item(Kind::GroupGetSize, &topic_key),
            latency: stats.item(Kind::GroupGetLatency, latency_key),
            pulled: stats.pulled.of(&queue_key),
        });
        if self.entry_count >= MAX_ENTRIES {
            self.clear();
        }
        let topics = self.groups.entry(group.into()).or_default();
        let queues = topics.entry(topic.into()).or_default();
        queues.insert(queue_id, items.clone());
        self.entry_count += 1;
        items
    }

    fn clear(&mut self) {
        self.groups.clear();
        self.entry_count = 0;
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::delay_level::DelayLevels;

    use super::*;

    #[test]
    fn a_full_cache_is_emptied_for_the_next_name() {
        let levels = DelayLevels::parse("1s").unwrap();
        let stats = Stats::new("C1", &levels, 0);
        let mut puts = PutCache::default();
        let mut gets = GetCache::default();
        let names: Vec<_> = (0..=MAX_ENTRIES).map(|n| format!("topic{n}")).collect();
        let (last, others) = names.split_last().unwrap();
        let mut use_topic = |topic: &String| {
            let stored = StoredMessages {
                topic,
                queue_id: 0,
                calls: 1,
                ordered: false,
                sizes: Sizes::default(),
            };
            puts.count_messages(&stats, &stored);
            let by_queue = false;
            gets.items(&stats, "group", topic, stored.queue_id, by_queue);
            (puts.topics.len(), gets.entry_count)
        };
        // The second pass must add no entries.
        for topic in others.iter().chain(others) {
            use_topic(topic);
        }
        assert_eq!(use_topic(&others[0]), (MAX_ENTRIES, MAX_ENTRIES));
        assert_eq!(use_topic(last), (1, 1));
    }
}
