//! Requests that shorten the time of topics. They remove messages, so a change of an attribute needs the right that a purge needs.
//! Settings need an admin anyway.

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_common::config::{Reading, Section};
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::body::{Attributes, FullTopic};
use minimq_protocol::internal::attributes::RESERVE_TIME;
use minimq_protocol::name;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::log::PendingChange;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{Change, topic_retention_hours};

use super::Metadata;

/// A topic that a request gives a shorter time.
pub(crate) struct Shortening {
    pub(crate) topic: String,
    pub(crate) old_hours: i64,
    pub(crate) new_hours: i64,
}

impl Shortening {
    pub(crate) fn require_right(&self, rights: &Rights) -> Result<(), Refusal> {
        let Self {
            topic,
            old_hours,
            new_hours,
        } = self;
        rights.require([AccessLevel::Delete.on_topic(topic)]).map_err(|denied| {
            let refusal = Refusal::from(denied);
            let remark = format!(
                "{} (topic {topic} would keep its messages for {new_hours} hours instead of {old_hours}, which needs the right to delete it)",
                refusal.remark
            );
            Refusal { remark: remark.into(), ..refusal }
        })
    }
}

/// Whether these changes of attributes set or remove `reserve.time`.
pub(crate) fn changes_time(changes: &Attributes) -> bool {
    changes
        .keys()
        .any(|signed| signed.get(1..) == Some(RESERVE_TIME.key))
}

impl Metadata {
    fn shortening(&self, topic: &str, new_hours: i64) -> Option<Shortening> {
        let old_hours = self
            .log
            .tables()
            .effective_retention_hours(&self.config.to_arc(), topic)
            .max(self.log.former_retention_hours(topic));
        (new_hours < old_hours && self.topics.contains(topic)).then(|| Shortening {
            topic: topic.to_owned(),
            old_hours,
            new_hours,
        })
    }

    /// For a topic as it is after a change of `reserve.time`.
    pub(crate) fn shortening_by_attribute(&self, topic: &FullTopic) -> Option<Shortening> {
        let hours = self
            .log
            .tables()
            .configured_retention_hours(&self.config.to_arc(), topic);
        self.shortening(&topic.topic_name, hours)
    }

    /// For a request with these settings. A value that is not valid shortens nothing, since the request is refused.
    pub(crate) fn shortenings_by_settings(&self, settings: &PropertiesFile) -> Vec<Shortening> {
        let mut config = BrokerConfig::clone(&self.config.to_arc());
        let mut set = |key: &str| {
            let entries = settings.entries().filter(|entry| entry.key.trim() == key);
            entries
                .last()
                .is_some_and(|entry| config.set(key, entry.value, Reading::RunTime).is_ok())
        };
        let sets_log = set("fileReservedTime");
        // The key may have this value already, while the list has the higher one of an earlier start or master.
        let sets_letters = set("deadLetterReserveTime")
            && config.archive.dead_letter_hours > 0
            && !config.is_slave();
        if !sets_log && !sets_letters {
            return Vec::new();
        }
        let tables = self.log.tables();
        let shortening = |(topic, entry): (String, FullTopic)| {
            self.check_name(&topic).ok()?;
            let hours = if sets_letters
                && topic.starts_with(name::DLQ_PREFIX)
                && topic_retention_hours(&entry).is_none()
            {
                tables.configured_retention_hours(&config, &entry)
            } else if sets_log {
                tables.effective_retention_hours(&config, &topic)
            } else {
                return None;
            };
            self.shortening(&topic, hours)
        };
        self.topics
            .entries()
            .1
            .into_iter()
            .filter_map(shortening)
            .collect()
    }

    /// Changes settings by `update`, and lowers the times in the archive's list with them.
    pub(crate) fn shorten_with<T>(
        &self,
        shortenings: &[Shortening],
        update: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<(T, PendingChange), Refusal> {
        if !shortenings
            .iter()
            .any(|shorter| self.lowers_listing(shorter))
        {
            return Ok((update()?, PendingChange::NONE));
        }
        let durability = self.log.begin_change().synced();
        // First, so that a master that cannot change the list does not change the settings either.
        let mut writer = self.log.writer()?;
        let updated = update()?;
        writer.write(self.lowered_listings(&self.config.to_arc(), shortenings))?;
        Ok((updated, durability.until(writer.end())))
    }

    fn lowers_listing(&self, shorter: &Shortening) -> bool {
        shorter.new_hours < self.log.tables().recorded_retention_hours(&shorter.topic)
    }

    /// The changes of the archive's list that go with the keys in `config`.
    pub(crate) fn lowered_listings(
        &self,
        config: &BrokerConfig,
        shortenings: &[Shortening],
    ) -> Vec<Change> {
        shortenings
            .iter()
            .filter(|shorter| self.lowers_listing(shorter))
            .filter_map(|shorter| self.listing(config, &shorter.topic, shorter.new_hours))
            .collect()
    }

    /// To be called when the topics have their new times.
    pub(crate) fn finish_shortenings(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        shortenings: &[Shortening],
    ) -> Result<(), Refusal> {
        for shorter in shortenings {
            tracing::info!(
                topic = shorter.topic,
                old_hours = shorter.old_hours,
                new_hours = shorter.new_hours,
                "time shortened"
            );
            writer.write(self.shorter_retries(shorter))?;
        }
        Ok(())
    }

    /// After a shortening: the changes that let the retry topics follow which had their time from that topic.
    fn shorter_retries(&self, shortening: &Shortening) -> Vec<Change> {
        let config = self.config.to_arc();
        let tables = self.log.tables();
        let groups = tables.offsets.groups_of(&shortening.topic);
        groups
            .iter()
            .filter_map(|group| self.topics.entry(&name::retry_topic(group)))
            .filter(|retries| {
                tables.recorded_retention_hours(&retries.topic_name) == shortening.old_hours
            })
            .filter_map(|retries| {
                self.listing(
                    &config,
                    &retries.topic_name,
                    tables.configured_retention_hours(&config, &retries),
                )
            })
            .collect()
    }
}
