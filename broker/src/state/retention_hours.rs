//! Computes how many hours a topic's messages are kept.
//!
//! A broker's settings can differ between replicas and between restarts, so the effective retention is never shorter
//! than the recorded one. Only an admin request can shorten the recorded retention.

use minimq_protocol::body::TopicConfig;
use minimq_protocol::header::PreviewExpiryResponse;
use minimq_protocol::name;
use minimq_protocol::settings::attributes::RESERVE_TIME;

use super::requested_retention::{
    archive_retention_hours, requested_retention_hours, topic_retention_hours,
};
use super::tables::Tables;
use crate::config::BrokerConfig;

impl Tables {
    /// The topic's recorded retention; 0 if the topic is not archived.
    pub(crate) fn recorded_retention_hours(&self, topic: &str) -> i64 {
        self.archived
            .with_entry(topic, |entry| entry.hours)
            .unwrap_or(0)
    }

    /// The retention that is requested for the topic (`reserve.time` or `deadLetterReserveTime`), or else
    /// `fileReservedTime`. A retry topic without a requested retention may inherit a longer one, and archived dead
    /// letters without one keep their recorded retention.
    pub(crate) fn configured_retention_hours(
        &self,
        config: &BrokerConfig,
        topic: &TopicConfig,
    ) -> i64 {
        requested_retention_hours(config, topic).unwrap_or_else(|| {
            let inherited = if topic.topic_name.starts_with(name::DLQ_PREFIX) {
                Some(self.recorded_retention_hours(&topic.topic_name))
            } else {
                self.inherited_hours(config, &topic.topic_name)
            };
            inherited.unwrap_or(0).max(config.store.file_reserved_time)
        })
    }

    /// Whether this is a dead-letter topic for which no operator has set a time.
    pub(crate) fn keeps_until_handled(&self, config: &BrokerConfig, topic: &TopicConfig) -> bool {
        topic.topic_name.starts_with(name::DLQ_PREFIX)
            && requested_retention_hours(config, topic).is_none()
            && self.recorded_retention_hours(&topic.topic_name) == 0
    }

    /// The time for which an operator can count on a topic's messages. Lowering it is a reduction of the retention.
    pub(crate) fn promised_hours(&self, config: &BrokerConfig, topic: &TopicConfig) -> i64 {
        if self.keeps_until_handled(config, topic) {
            PreviewExpiryResponse::UNLIMITED_HOURS
        } else {
            self.configured_retention_hours(config, topic)
        }
    }

    pub(crate) fn effective_retention_hours(&self, config: &BrokerConfig, topic: &str) -> i64 {
        let configured = self
            .topics
            .get(topic)
            .map(|entry| self.configured_retention_hours(config, &entry));
        configured
            .unwrap_or(config.store.file_reserved_time)
            .max(self.recorded_retention_hours(topic))
    }

    /// Names the setting that determines the effective retention, for log messages.
    pub(crate) fn retention_source(&self, config: &BrokerConfig, topic: &str) -> &'static str {
        let hours = self.effective_retention_hours(config, topic);
        let topic_hours = self
            .topics
            .get(topic)
            .and_then(|entry| topic_retention_hours(&entry));
        if topic_hours == Some(hours) {
            RESERVE_TIME.key
        } else if hours == config.store.file_reserved_time {
            "fileReservedTime"
        } else if topic_hours.is_none() && topic.starts_with(name::DLQ_PREFIX) {
            "deadLetterReserveTime"
        } else if topic_hours.is_none() && topic.starts_with(name::RETRY_PREFIX) {
            "the time of the group's topics"
        } else {
            "an earlier reserve.time"
        }
    }

    /// The retention that a retry topic inherits: the longest among the archived topics that its group reads. `None` if
    /// `retry_topic` is not a retry topic, or is the only topic that its group reads.
    fn inherited_hours(&self, config: &BrokerConfig, retry_topic: &str) -> Option<i64> {
        let topics = self
            .offsets
            .topics_of(name::group_of_retry_topic(retry_topic)?);
        let archived_hours_of = |topic: &String| {
            let requested = archive_retention_hours(config, self.topics.get(topic)?.as_ref());
            requested.max(Some(self.recorded_retention_hours(topic)))
        };
        topics
            .iter()
            .filter(|topic| *topic != retry_topic)
            .filter_map(archived_hours_of)
            .max()
    }
}
