//! Topics that are kept for longer than the commit log. They need an archive.

use minimq_protocol::body::FullTopic;

use crate::config::BrokerConfig;
use crate::state::attributes::RESERVE_TIME;
use crate::state::{ArchiveEdit, Change, long_hours};

use super::Catalog;

impl Catalog {
    /// For a request that sets or removes a topic's `reserve.time`: the change that tells all members whether to hold their logs.
    pub(super) fn archive_change(&self, topic: &FullTopic) -> Result<Option<Change>, String> {
        let config = self.config.to_arc();
        self.check_reserve_time(&config, topic)?;
        let hours = long_hours(&config, topic).unwrap_or(0);
        let listed = self
            .log
            .tables()
            .archived
            .look(&topic.topic_name, |entry| entry.hours);
        Ok((hours != listed.unwrap_or(0)).then(|| Change::Archive {
            topic: topic.topic_name.clone(),
            edit: ArchiveEdit::Hours(hours),
        }))
    }

    /// Refuses settings with which some topic could not be kept for its time.
    pub(crate) fn check_reserve_times(&self, config: &BrokerConfig) -> Result<(), String> {
        self.topics
            .entries()
            .1
            .values()
            .try_for_each(|topic| self.check_reserve_time(config, topic))
    }

    fn check_reserve_time(&self, config: &BrokerConfig, topic: &FullTopic) -> Result<(), String> {
        match RESERVE_TIME.number_in(&topic.extras.attributes) {
            Some(hours) if !self.has_archive => config.check_time_without_archive(
                &format!("reserve.time of topic {}", topic.topic_name),
                hours,
            ),
            _ => Ok(()),
        }
    }
}
