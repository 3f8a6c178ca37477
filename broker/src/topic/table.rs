//! The table of topics and its file, `topics.json`.

use std::collections::BTreeMap;
use std::path::Path;

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::{BodyError, DataVersion, TopicConfig, TopicConfigWrapper};
use minimq_protocol::json::Flavour;
use minimq_protocol::{name, perm};

use crate::config::BrokerConfig;
use crate::saved::{Item, SavedTable};

impl Item for TopicConfig {
    const FILE: &'static str = "topics.json";

    fn name(&self) -> &str {
        &self.topic_name
    }

    fn read(json: &[u8]) -> Result<(DataVersion, BTreeMap<String, Self>), BodyError> {
        let mut all = TopicConfigWrapper::from_json(json)?;
        for (name, topic) in &mut all.topic_config_table {
            topic.topic_name.clone_from(name);
        }
        Ok((all.data_version, all.topic_config_table))
    }

    fn write(
        data_version: DataVersion,
        topic_config_table: BTreeMap<String, Self>,
        is_file: bool,
    ) -> Vec<u8> {
        let all = TopicConfigWrapper {
            data_version,
            topic_config_table,
        };
        if is_file {
            all.to_json_pretty(Flavour::Fastjson)
        } else {
            all.to_json(Flavour::Fastjson)
        }
    }
}

/// All topics of the broker.
pub type TopicTable = SavedTable<TopicConfig>;

const READ_WRITE: i32 = perm::READ | perm::WRITE;

impl TopicTable {
    /// The system's topics, then those of `topics.json`.
    pub fn load(root: &Path, config: &BrokerConfig, now_ms: i64) -> Result<Self, AtomicFileError> {
        Self::open(root, system_topics(config), now_ms)
    }

    /// Adds those of the system's topics that are missing: another broker's table was copied, or a slave becomes master.
    pub(crate) fn add_system_topics(&self, config: &BrokerConfig, now_ms: i64) {
        for topic in system_topics(config) {
            // However many there are, it does not work without them.
            let _ = self.add(topic, usize::MAX, now_ms);
        }
    }

    /// The table as body of 21.
    pub fn to_wrapper(&self) -> TopicConfigWrapper {
        let (data_version, topic_config_table) = self.to_map();
        TopicConfigWrapper {
            data_version,
            topic_config_table,
        }
    }

    /// Applies the name servers' table of ordered topics. Returns whether anything has changed.
    pub fn set_ordered(&self, ordered: impl Fn(&str) -> bool, now_ms: i64) -> bool {
        self.change(with_order(ordered), now_ms)
    }

    /// As [`TopicTable::set_ordered`], for one topic.
    pub fn set_order_of(&self, topic: &str, ordered: impl Fn(&str) -> bool, now_ms: i64) -> bool {
        self.change_these([topic].into_iter(), with_order(ordered), now_ms)
    }

    /// One topic alone, with the version of the table.
    pub fn part(&self, topic: &TopicConfig) -> TopicConfigWrapper {
        TopicConfigWrapper {
            data_version: self.version(),
            topic_config_table: BTreeMap::from([(topic.topic_name.clone(), topic.clone())]),
        }
    }
}

/// A topic as it should be, unless it is.
fn with_order(ordered: impl Fn(&str) -> bool) -> impl Fn(&TopicConfig) -> Option<TopicConfig> {
    move |topic| {
        let order = ordered(&topic.topic_name);
        (topic.order != order).then(|| TopicConfig {
            order,
            ..topic.clone()
        })
    }
}

fn system_topics(config: &BrokerConfig) -> Vec<TopicConfig> {
    let topic = |name: &str, queues: i32, perm: i32| TopicConfig {
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm,
        ..TopicConfig::new(name)
    };
    let keys = &config.broker;
    let inherited = |enabled| {
        if enabled {
            READ_WRITE | perm::INHERIT
        } else {
            perm::INHERIT
        }
    };
    let mut topics = vec![
        topic(name::SELF_TEST_TOPIC, 1, READ_WRITE),
        topic(name::BENCHMARK_TOPIC, 1024, READ_WRITE),
        topic(
            &keys.broker_cluster_name,
            16,
            inherited(keys.cluster_topic_enable),
        ),
        topic(&keys.broker_name, 1, inherited(keys.broker_topic_enable)),
        topic(name::OFFSET_MOVED_TOPIC, 1, READ_WRITE),
        topic(name::SCHEDULE_TOPIC, 18, READ_WRITE),
        topic(&name::reply_topic(&keys.broker_cluster_name), 1, READ_WRITE),
    ];
    if !config.is_slave() {
        // Their queues would pass for unused ones if the topics were not in the table.
        topics.push(topic(name::TRANS_HALF_TOPIC, 1, READ_WRITE));
        topics.push(topic(name::TRANS_CHECK_MAX_TIME_TOPIC, 1, READ_WRITE));
    }
    if keys.auto_create_topic_enable {
        let queues = i32::try_from(keys.default_topic_queue_nums).unwrap_or(8);
        topics.push(topic(
            name::AUTO_CREATE_TOPIC,
            queues,
            READ_WRITE | perm::INHERIT,
        ));
    }
    if keys.trace_topic_enable {
        topics.push(topic(&keys.msg_trace_topic_name, 1, READ_WRITE));
    }
    topics
}
