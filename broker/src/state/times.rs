//! For how long a topic keeps its messages.
//!
//! Settings differ between members and between starts. So they can only raise the time in the archive's list, and it takes a request to
//! lower it.

use minimq_protocol::body::FullTopic;
use minimq_protocol::internal::attributes::RESERVE_TIME;
use minimq_protocol::name;

use crate::config::BrokerConfig;

use super::{Tables, asked_hours, long_hours};

/// A topic's `reserve.time`, unless it leaves the time to the broker.
pub(crate) fn own_hours(topic: &FullTopic) -> Option<i64> {
    RESERVE_TIME
        .number_in(&topic.extras.attributes)
        .filter(|hours| *hours > 0)
}

impl Tables {
    /// The time in the archive's list; 0 if the topic is not archived.
    pub(crate) fn listed_hours(&self, topic: &str) -> i64 {
        self.archived.look(topic, |entry| entry.hours).unwrap_or(0)
    }

    /// The time that these settings give a topic.
    pub(crate) fn wanted_hours(&self, config: &BrokerConfig, topic: &FullTopic) -> i64 {
        asked_hours(config, topic).unwrap_or_else(|| {
            let inherited = self.inherited_hours(config, &topic.topic_name);
            inherited.unwrap_or(0).max(config.store.file_reserved_time)
        })
    }

    /// The time that is in force.
    pub(crate) fn kept_hours(&self, config: &BrokerConfig, topic: &str) -> i64 {
        let wanted = self
            .topics
            .entry(topic)
            .map(|entry| self.wanted_hours(config, &entry));
        wanted
            .unwrap_or(config.store.file_reserved_time)
            .max(self.listed_hours(topic))
    }

    /// What sets the time that is in force, for the log.
    pub(crate) fn source_of_hours(&self, config: &BrokerConfig, topic: &str) -> &'static str {
        let hours = self.kept_hours(config, topic);
        let own = self.topics.entry(topic).and_then(|entry| own_hours(&entry));
        if own == Some(hours) {
            RESERVE_TIME.key
        } else if hours == config.store.file_reserved_time {
            "fileReservedTime"
        } else if own.is_none() && topic.starts_with(name::DLQ_PREFIX) {
            "deadLetterReserveTime"
        } else if own.is_none() && topic.starts_with(name::RETRY_PREFIX) {
            "the time of the group's topics"
        } else {
            "an earlier reserve.time"
        }
    }

    /// For a retry topic: the longest time among the archived topics that its group reads.
    fn inherited_hours(&self, config: &BrokerConfig, retry_topic: &str) -> Option<i64> {
        let topics = self
            .offsets
            .topics_of(name::group_of_retry_topic(retry_topic)?);
        let hours = |topic: &String| {
            let asked = long_hours(config, &self.topics.entry(topic)?);
            asked.max(Some(self.listed_hours(topic)))
        };
        topics
            .iter()
            .filter(|topic| *topic != retry_topic)
            .filter_map(hours)
            .max()
    }
}
