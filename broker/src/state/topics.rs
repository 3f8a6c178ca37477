//! The broker's table of topics, and the system topics that every master has.

use std::collections::BTreeMap;

use minimq_protocol::body::{BodyError, DataVersion, TopicConfig, TopicConfigWrapper};
use minimq_protocol::perm::READ_WRITE;
use minimq_protocol::settings::attributes::{AttributeError, Owner};
use minimq_protocol::{name, perm};

use super::table::{Entries, Item, Table};
use crate::base::decode_table;
use crate::config::BrokerConfig;

impl Item for TopicConfig {
    fn name(&self) -> &str {
        &self.topic_name
    }

    fn read(json: &[u8]) -> Result<(DataVersion, Entries<Self>), BodyError> {
        let mut table: TopicConfigWrapper = decode_table(json)?;
        // The map key overrides the name inside the entry.
        for (name, topic) in &mut table.topic_config_table {
            topic.topic_name.clone_from(name);
        }
        Ok((table.data_version, table.topic_config_table))
    }

    fn remove_unsupported(&mut self) -> Vec<AttributeError> {
        Owner::Topic.remove_unsupported(&mut self.attributes)
    }
}

/// All topics of the broker.
pub(crate) type TopicTable = Table<TopicConfig>;

impl TopicTable {
    /// The larger of a topic's read and write queue counts. 0 if there is no such topic.
    pub(crate) fn queue_count(&self, topic: &str) -> i32 {
        let count = self.with_entry(topic, |entry| {
            entry.read_queue_nums.max(entry.write_queue_nums)
        });
        count.unwrap_or(0)
    }

    /// The table as the body of `GET_ALL_TOPIC_CONFIG`.
    pub fn to_body(&self) -> TopicConfigWrapper {
        let (data_version, topic_config_table) = self.entries();
        TopicConfigWrapper {
            data_version,
            topic_config_table,
        }
    }

    /// Like `to_body`, with only this topic.
    pub(crate) fn single_topic_body(&self, topic: &TopicConfig) -> TopicConfigWrapper {
        TopicConfigWrapper {
            data_version: self.version(),
            topic_config_table: BTreeMap::from([(topic.topic_name.clone(), topic.clone())]),
        }
    }
}

pub(crate) fn system_topics(config: &BrokerConfig) -> Vec<TopicConfig> {
    let topic = |name: &str, queues: i32, perm: i32| TopicConfig {
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm,
        ..TopicConfig::new(name)
    };
    let broker = &config.broker;
    // The topics named after the cluster and the broker always exist. Disabling one only removes its read and write
    // permissions.
    let perm_if_enabled = |enabled| {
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
            &broker.broker_cluster_name,
            16,
            perm_if_enabled(broker.cluster_topic_enable),
        ),
        topic(
            &broker.broker_name,
            1,
            perm_if_enabled(broker.broker_topic_enable),
        ),
        topic(name::OFFSET_MOVED_TOPIC, 1, READ_WRITE),
        topic(name::SCHEDULE_TOPIC, 18, READ_WRITE),
        topic(
            &name::reply_topic(&broker.broker_cluster_name),
            1,
            READ_WRITE,
        ),
        // The internal transaction topics must be in the table, or the cleanup of unused topics would delete their
        // queues.
        topic(name::TRANS_HALF_TOPIC, 1, READ_WRITE),
        topic(name::TRANS_CHECK_MAX_TIME_TOPIC, 1, READ_WRITE),
    ];
    if broker.auto_create_topic_enable {
        let queues = i32::try_from(broker.default_topic_queue_nums).unwrap_or(8);
        topics.push(topic(
            name::AUTO_CREATE_TOPIC,
            queues,
            READ_WRITE | perm::INHERIT,
        ));
    }
    if broker.trace_topic_enable {
        topics.push(topic(&broker.msg_trace_topic_name, 1, READ_WRITE));
    }
    topics
}
