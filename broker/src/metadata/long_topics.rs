//! Handles topics whose retention is longer than the commit log's, and which therefore need the archive. A topic's
//! retention is its attribute `reserve.time`, and the log's is `fileReservedTime`, both in hours.
//!
//! The archive table records the retention of these topics, so that master and slaves keep their log files until the
//! messages are archived.

use minimq_protocol::body::TopicConfig;
use minimq_protocol::name;
use minimq_protocol::settings::attributes::RESERVE_TIME;

use super::Metadata;
use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, Change, topic_retention_hours};

impl Metadata {
    /// Validates a topic whose `reserve.time` a request has set or removed. Returns the update of the archive table, if
    /// one is needed.
    pub(crate) fn plan_archive_table_change(
        &self,
        topic: &TopicConfig,
    ) -> Result<Option<Change>, String> {
        let config = self.config.to_arc();
        self.check_reserve_time(&config, topic)?;
        let hours = self.log.tables().configured_retention_hours(&config, topic);
        Ok(self.archive_retention_change(&config, &topic.topic_name, hours))
    }

    /// The change that sets a topic's retention in the archive table: to `hours`, or to 0 if the commit log alone keeps
    /// messages that long. `None` if the table already has that value.
    pub(super) fn archive_retention_change(
        &self,
        config: &BrokerConfig,
        topic: &str,
        hours: i64,
    ) -> Option<Change> {
        let is_kept_by_moves = !self.has_archive && topic.starts_with(name::DLQ_PREFIX);
        let hours = if hours > config.store.file_reserved_time && !is_kept_by_moves {
            hours
        } else {
            0
        };
        (hours != self.log.tables().recorded_retention_hours(topic)).then(|| Change::Archive {
            topic: topic.to_owned(),
            edit: ArchiveEdit::RetentionHours(hours),
        })
    }

    /// Raises the recorded retention of a retry topic to that of `original_topic`, so that a retry does not expire
    /// before its original would. This is called for each retry, because a retry topic otherwise inherits only from the
    /// topics in which its group has offsets, and the group may have none in `original_topic`.
    pub(crate) fn extend_retry_retention(
        &self,
        original_topic: &str,
        retry_topic: &str,
    ) -> Result<(), Refusal> {
        let tables = self.log.tables();
        let needed_change = || {
            let hours = tables.recorded_retention_hours(original_topic);
            // A retry topic with a `reserve.time` of its own keeps that time.
            let must_raise = hours > tables.recorded_retention_hours(retry_topic)
                && topic_retention_hours(self.topics.get(retry_topic)?.as_ref()).is_none();
            must_raise.then(|| Change::Archive {
                topic: retry_topic.to_owned(),
                edit: ArchiveEdit::RetentionHours(hours),
            })
        };
        // Usually nothing changes, so check before taking the journal's lock. Under the lock, compute the change again.
        if needed_change().is_some() {
            let mut writer = self.log.writer()?;
            writer.write(needed_change())?;
        }
        Ok(())
    }

    /// Refuses a configuration under which some topic's retention could not be met.
    pub(crate) fn check_reserve_times(&self, config: &BrokerConfig) -> Result<(), String> {
        let (_version, topics) = self.topics.entries();
        topics
            .values()
            .try_for_each(|topic| self.check_reserve_time(config, topic))
    }

    /// Refuses a configuration change under which the retention of topics could not be met.
    pub(crate) fn check_retention_keys(&self, changed: &BrokerConfig) -> Result<(), String> {
        if changed.store.file_reserved_time < self.config.get().store.file_reserved_time {
            self.check_reserve_times(changed)?;
        }
        changed.check_archive_keys()
    }

    /// Refuses a `reserve.time` longer than the commit log's retention if this broker has no archive.
    pub(crate) fn check_reserve_time(
        &self,
        config: &BrokerConfig,
        topic: &TopicConfig,
    ) -> Result<(), String> {
        match RESERVE_TIME.number_in(&topic.attributes) {
            Some(hours) if !self.has_archive => config.check_retention_without_archive(
                &format!("reserve.time of topic {}", topic.topic_name),
                hours,
            ),
            _ => Ok(()),
        }
    }
}
