//! Topics that are kept for longer than the commit log. They need an archive.

use minimq_protocol::body::FullTopic;
use minimq_protocol::internal::attributes::RESERVE_TIME;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, Change, topic_retention_hours};

use super::Metadata;

impl Metadata {
    /// For a request that sets or removes a topic's `reserve.time`: the change that tells all members whether to hold their logs.
    pub(crate) fn archive_change(&self, topic: &FullTopic) -> Result<Option<Change>, String> {
        let config = self.config.to_arc();
        self.check_reserve_time(&config, topic)?;
        let hours = self.log.tables().configured_retention_hours(&config, topic);
        Ok(self.listing(&config, &topic.topic_name, hours))
    }

    /// The change that gives a topic this time in the archive's list, unless it has it.
    pub(super) fn listing(&self, config: &BrokerConfig, topic: &str, hours: i64) -> Option<Change> {
        let hours = if hours > config.store.file_reserved_time {
            hours
        } else {
            0
        };
        (hours != self.log.tables().recorded_retention_hours(topic)).then(|| Change::Archive {
            topic: topic.to_owned(),
            edit: ArchiveEdit::RetentionHours(hours),
        })
    }

    /// Gives a retry topic at least the time of a topic whose message it gets. The group may have no offset that names that topic.
    pub(crate) fn keep_retries_of(&self, origin: &str, retry_topic: &str) -> Result<(), Refusal> {
        let tables = self.log.tables();
        let change = || {
            let hours = tables.recorded_retention_hours(origin);
            let is_due = hours > tables.recorded_retention_hours(retry_topic)
                && topic_retention_hours(&self.topics.entry(retry_topic)?).is_none();
            is_due.then(|| Change::Archive {
                topic: retry_topic.to_owned(),
                edit: ArchiveEdit::RetentionHours(hours),
            })
        };
        if change().is_some() {
            let mut writer = self.log.writer()?;
            writer.write(change())?;
        }
        Ok(())
    }

    /// Refuses settings with which some topic could not be kept for its time.
    pub(crate) fn check_reserve_times(&self, config: &BrokerConfig) -> Result<(), String> {
        self.topics
            .entries()
            .1
            .values()
            .try_for_each(|topic| self.check_reserve_time(config, topic))
    }

    /// Refuses changed keys with which topics or dead letters would not be kept for their time.
    pub(crate) fn check_retention_keys(&self, changed: &BrokerConfig) -> Result<(), String> {
        if changed.store.file_reserved_time < self.config.get().store.file_reserved_time {
            self.check_reserve_times(changed)?;
        }
        changed.check_archive_keys()
    }

    pub(crate) fn check_reserve_time(
        &self,
        config: &BrokerConfig,
        topic: &FullTopic,
    ) -> Result<(), String> {
        match RESERVE_TIME.number_in(&topic.extras.attributes) {
            Some(hours) if !self.has_archive => config.check_time_without_archive(
                &format!("reserve.time of topic {}", topic.topic_name),
                hours,
            ),
            _ => Ok(()),
        }
    }
}
