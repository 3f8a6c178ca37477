//! A topic's *requested* retention: the time that `reserve.time` or `deadLetterReserveTime` sets for it, if any.

use minimq_protocol::body::TopicConfig;
use minimq_protocol::name;
use minimq_protocol::settings::attributes::RESERVE_TIME;

use crate::config::BrokerConfig;

/// A topic's `reserve.time`; `None` if the topic uses the broker's retention.
pub(crate) fn topic_retention_hours(topic: &TopicConfig) -> Option<i64> {
    RESERVE_TIME
        .number_in(&topic.attributes)
        .filter(|hours| *hours > 0)
}

/// The topic's `reserve.time`. A dead-letter topic without one gets `deadLetterReserveTime`, if that is set, but at
/// least `fileReservedTime`.
pub(crate) fn requested_retention_hours(config: &BrokerConfig, topic: &TopicConfig) -> Option<i64> {
    let dead_letter_retention = || {
        let hours = config.archive.dead_letter_hours;
        (hours > 0 && topic.topic_name.starts_with(name::DLQ_PREFIX))
            .then(|| hours.max(config.store.file_reserved_time))
    };
    topic_retention_hours(topic).or_else(dead_letter_retention)
}

/// The requested retention, if it exceeds `fileReservedTime`, so that only the archive can provide it. A broker without
/// an archive provides it for dead letters by moving them.
pub(crate) fn archive_retention_hours(config: &BrokerConfig, topic: &TopicConfig) -> Option<i64> {
    if topic.topic_name.starts_with(name::DLQ_PREFIX)
        && config.archive.configured_location().is_none()
    {
        return None;
    }
    requested_retention_hours(config, topic)
        .filter(|hours| *hours > config.store.file_reserved_time)
}
