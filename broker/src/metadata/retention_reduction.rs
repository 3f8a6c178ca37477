//! Handles requests that shorten the retention of topics, through the topic attribute `reserve.time` or through broker
//! settings. A reduction removes messages, so shortening `reserve.time` needs the right to delete the topic. Broker
//! settings need an admin anyway.
//!
//! To shorten the retention of an archived topic, a request must lower both the configured and the recorded retention.
//! The request first computes its reductions, while the old values still apply, and then writes the new values.

use minimq_common::acl::{AccessLevel, Rights};
use minimq_common::config::{Reading, Section};
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::name;
use minimq_protocol::settings::attributes::RESERVE_TIME;

use super::Metadata;
use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::log::PendingChange;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{Change, topic_retention_hours};

pub(crate) struct RetentionReduction {
    pub(crate) topic: String,
    pub(crate) old_hours: i64,
    pub(crate) new_hours: i64,
}

impl RetentionReduction {
    pub(crate) fn require_delete_right(&self, rights: &Rights) -> Result<(), Refusal> {
        let Self {
            topic,
            old_hours,
            new_hours,
        } = self;
        rights.require([AccessLevel::Delete.on_topic(topic)]).map_err(|denied| {
            let refusal = Refusal::from(denied);
            let remark = format!(
                "{} (topic {topic} would keep its messages for {new_hours} hours instead of {old_hours}, which needs \
                 the right to delete it)",
                refusal.remark
            );
            Refusal { remark: remark.into(), ..refusal }
        })
    }
}

pub(crate) fn changes_retention(changes: &Attributes) -> bool {
    changes
        .keys()
        // Each key starts with `+` (set) or `-` (remove).
        .any(|key| key.get(1..) == Some(RESERVE_TIME.key))
}

impl Metadata {
    /// The reduction, if `new_hours` is less than the time for which the topic keeps its messages now.
    fn retention_reduction(&self, topic: &str, new_hours: i64) -> Option<RetentionReduction> {
        let (config, tables) = (self.config.to_arc(), self.log.tables());
        let old_hours = tables
            .promised_hours(&config, self.topics.get(topic)?.as_ref())
            .max(tables.recorded_retention_hours(topic))
            // An earlier, higher `fileReservedTime` may still apply to the oldest messages.
            .max(self.log.former_retention_hours(topic));
        (new_hours < old_hours).then(|| RetentionReduction {
            topic: topic.to_owned(),
            old_hours,
            new_hours,
        })
    }

    /// The reduction, if any, that a change of `reserve.time` causes. `topic` already has the new attribute. The caller
    /// writes the topic and its recorded retention.
    pub(crate) fn retention_reduction_of(&self, topic: &TopicConfig) -> Option<RetentionReduction> {
        let hours = self
            .log
            .tables()
            .promised_hours(&self.config.to_arc(), topic);
        self.retention_reduction(&topic.topic_name, hours)
    }

    /// The reductions that these broker settings would cause. An invalid value causes none, since its request is
    /// refused.
    pub(crate) fn reductions_by_settings(
        &self,
        settings: &PropertiesFile,
    ) -> Vec<RetentionReduction> {
        let mut config = BrokerConfig::clone(&self.config.to_arc());
        // Applies the request's value of `key` to `config`. Returns whether the request has a valid value for it.
        let mut apply_setting = |key: &str| {
            let entries = settings.entries().filter(|entry| entry.key.trim() == key);
            entries
                .last()
                .is_some_and(|entry| config.set(key, entry.value, Reading::RunTime).is_ok())
        };
        let sets_log_retention = apply_setting("fileReservedTime");
        // Only a master lowers the recorded retention of dead letters. The value 0 means "not set". A request that
        // repeats the current value counts too, because an earlier run or master may have recorded a longer retention.
        let sets_dlq_retention = apply_setting("deadLetterReserveTime")
            && config.archive.dead_letter_hours > 0
            && !config.is_slave();
        if !sets_log_retention && !sets_dlq_retention {
            return Vec::new();
        }
        let tables = self.log.tables();
        let reduction_of = |(topic, entry): (String, TopicConfig)| {
            // Skip system topics.
            self.check_name(&topic).ok()?;
            // `deadLetterReserveTime` overrides the recorded retention, so the configured retention applies.
            // `fileReservedTime` does not override it, so the effective retention applies.
            let hours = if sets_dlq_retention
                && topic.starts_with(name::DLQ_PREFIX)
                && topic_retention_hours(&entry).is_none()
            {
                tables.configured_retention_hours(&config, &entry)
            } else if sets_log_retention && !tables.keeps_until_handled(&config, &entry) {
                tables.effective_retention_hours(&config, &topic)
            } else {
                return None;
            };
            self.retention_reduction(&topic, hours)
        };
        let (_version, topics) = self.topics.entries();
        topics.into_iter().filter_map(reduction_of).collect()
    }

    /// Runs `update`, which changes broker settings, and writes the resulting reductions to the archive table.
    pub(crate) fn update_with_reductions<T>(
        &self,
        reductions: &[RetentionReduction],
        update: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<(T, PendingChange), Refusal> {
        if !reductions
            .iter()
            .any(|reduction| self.lowers_recorded_retention(reduction))
        {
            return Ok((update()?, PendingChange::NONE));
        }
        let durability = self.log.capture_durability().with_forced_fsync();
        // Take the journal's writer before `update` runs, so that the settings stay unchanged if no writer is
        // available.
        let mut writer = self.log.writer()?;
        let updated = update()?;
        writer.write(self.archive_table_changes(&self.config.to_arc(), reductions))?;
        Ok((updated, durability.for_change_ending_at(writer.end())))
    }

    fn lowers_recorded_retention(&self, reduction: &RetentionReduction) -> bool {
        reduction.new_hours < self.log.tables().recorded_retention_hours(&reduction.topic)
    }

    pub(crate) fn archive_table_changes(
        &self,
        config: &BrokerConfig,
        reductions: &[RetentionReduction],
    ) -> Vec<Change> {
        reductions
            .iter()
            .filter(|reduction| self.lowers_recorded_retention(reduction))
            .filter_map(|reduction| {
                self.archive_retention_change(config, &reduction.topic, reduction.new_hours)
            })
            .collect()
    }

    /// Logs the reductions, and applies them to the related retry topics too. Call it after the topics have their new
    /// retention.
    pub(crate) fn log_and_reduce_retry_topics(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        reductions: &[RetentionReduction],
    ) -> Result<(), Refusal> {
        for reduction in reductions {
            tracing::info!(
                topic = reduction.topic,
                old_hours = reduction.old_hours,
                new_hours = reduction.new_hours,
                "time shortened"
            );
            writer.write(self.retry_topic_reductions(reduction))?;
        }
        Ok(())
    }

    /// Returns the changes that lower the recorded retention of retry topics, for the groups that read the reduced
    /// topic. A retry topic inherits its retention from its group's topics. A retention that equals `old_hours` may
    /// have come from the reduced topic, so it is recomputed.
    fn retry_topic_reductions(&self, reduction: &RetentionReduction) -> Vec<Change> {
        let config = self.config.to_arc();
        let tables = self.log.tables();
        let groups = tables.offsets.groups_of(&reduction.topic);
        groups
            .iter()
            .filter_map(|group| self.topics.get(&name::retry_topic(group)))
            .filter(|retry_topic| {
                tables.recorded_retention_hours(&retry_topic.topic_name) == reduction.old_hours
            })
            .filter_map(|retry_topic| {
                self.archive_retention_change(
                    &config,
                    &retry_topic.topic_name,
                    tables.configured_retention_hours(&config, &retry_topic),
                )
            })
            .collect()
    }
}
