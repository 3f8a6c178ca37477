//! Creates topics on first use: by a send, for a group's retries, or for dead letters (`TopicConfigManager` of RocketMQ
//! 4.9.8). RocketMQ's client option *unit mode* only sets a flag on the new topic.

use std::sync::Arc;

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::catalog::entries::TopicEntry;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;
use minimq_protocol::remark::FAQ_LINK;
use minimq_protocol::{name, perm};

use super::Metadata;
use crate::base::Refusal;
use crate::state::{Change, MAX_QUEUES};

/// Bit of `topicSysFlag`: the topic was created by a producer in unit mode.
const UNIT: i32 = 1;
/// Bit of `topicSysFlag`: the retry topic of a consumer in unit mode.
const UNIT_SUBSCRIPTION: i32 = 2;

/// The fields of a send request from which its topic is created if it does not exist.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted<'a> {
    /// The topic to create.
    pub topic: &'a str,
    /// The template, whose settings the new topic inherits. Normally `TBW102`.
    pub default_topic: &'a str,
    /// The requested number of queues.
    pub queues: i32,
    /// Whether the client is in unit mode.
    pub unit_mode: bool,
}

impl Metadata {
    /// Returns the topic of a send, creating it if it is missing.
    ///
    /// # Errors
    /// The topic may not be created, or the limit of topics is reached.
    pub(crate) fn topic_for_send(
        &self,
        requested: Wanted<'_>,
    ) -> Result<Arc<TopicConfig>, Refusal> {
        if let Some(topic) = self.topics.get(requested.topic) {
            return Ok(topic);
        }
        if let Some(topic) = self.topic_from_template(requested) {
            return self.add_topic(topic);
        }
        if requested.topic.starts_with(name::RETRY_PREFIX) {
            let queues = 1;
            let flag = retry_topic_flag(requested.unit_mode);
            return self.topic_or_create(requested.topic, queues, perm::READ | perm::WRITE, flag);
        }
        let remark = format!(
            "topic[{}] not exist, apply first please!{FAQ_LINK}",
            requested.topic
        );
        Err(Refusal::new(response::TOPIC_NOT_EXIST, remark))
    }

    /// The settings that a new topic inherits from the request's template topic. `None` if the template is missing or
    /// does not allow inheriting.
    fn topic_from_template(&self, requested: Wanted<'_>) -> Option<TopicConfig> {
        let config = self.config.get();
        let template = self.topics.get(requested.default_topic)?;
        let is_auto_create_disabled = requested.default_topic == name::AUTO_CREATE_TOPIC
            && !config.broker.auto_create_topic_enable;
        if is_auto_create_disabled || !perm::is_inherited(template.perm) {
            return None;
        }
        let queues = requested.queues.min(template.write_queue_nums).max(0);
        Some(TopicConfig {
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm: template.perm & !perm::INHERIT,
            topic_filter_type: template.topic_filter_type,
            topic_sys_flag: match requested.unit_mode {
                true if !requested.topic.starts_with(name::RETRY_PREFIX) => UNIT,
                unit_mode => retry_topic_flag(unit_mode),
            },
            ..TopicConfig::new(requested.topic)
        })
    }

    /// Returns the topic, creating it with these settings if it does not exist. The record of the creation precedes the
    /// topic's first message in the log, so a crash cannot keep a message and lose its topic.
    ///
    /// # Errors
    /// The limit of topics is reached.
    pub(crate) fn topic_or_create(
        &self,
        topic: &str,
        queues: i32,
        perm: i32,
        sys_flag: i32,
    ) -> Result<Arc<TopicConfig>, Refusal> {
        if let Some(topic) = self.topics.get(topic) {
            return Ok(topic);
        }
        let queues = queues.min(MAX_QUEUES);
        self.add_topic(TopicConfig {
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm,
            topic_sys_flag: sys_flag,
            ..TopicConfig::new(topic)
        })
    }

    pub(super) fn add_topic(&self, topic: TopicConfig) -> Result<Arc<TopicConfig>, Refusal> {
        self.log.refuse_on_slave()?;
        let mut writer = self.log.writer()?;
        // Another request may have created the topic while this one waited for the writer.
        if let Some(existing) = self.topics.get(&topic.topic_name) {
            return Ok(existing);
        }
        let topic = Arc::new(self.apply_catalog_entry(topic)?);
        self.check_room_for_topics(1)?;
        let version = self.topics.version().next(self.clock.now_ms());
        writer.write([Change::Topic(version, topic.clone())])?;
        self.registration.topic_changed(&topic);
        tracing::info!(topic = %topic.topic_name, queues = topic.write_queue_nums, "topic created");
        Ok(topic)
    }

    /// Refuses to auto-create a topic that the catalog lists, because the catalog decides which brokers have it. The
    /// exception is a retry or dead-letter topic, which is created with the catalog's attributes.
    fn apply_catalog_entry(&self, mut topic: TopicConfig) -> Result<TopicConfig, Refusal> {
        let name = &topic.topic_name;
        let Some(entry) = self.log.tables().catalog.entry(&Kind::Topic.key(name)) else {
            return Ok(topic);
        };
        if !is_retry_or_dlq_topic(name) {
            let remark = format!(
                "topic[{name}] not exist at {}, and first use does not spread a topic of the catalog: see `mqadmin \
                 cluster status`",
                self.identity.name
            );
            return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
        }
        let entry: TopicEntry = entry.decode().unwrap_or_default();
        // Ignore the error about unsupported attributes, because the broker already reports the catalog entry as
        // pending.
        let _ = self.set_supported_attributes(&mut topic, entry.attributes);
        Ok(topic)
    }

    /// Increases the version of the topic table, so that name servers take all topics from the next registration
    /// although no topic has changed.
    pub(crate) fn force_topic_registration(&self) -> Result<(), Refusal> {
        let written = self.log.journal.writer().and_then(|mut writer| {
            writer.write([Change::TopicsVersion(
                self.topics.version().next(self.clock.now_ms()),
            )])
        });
        self.registration.changed();
        written
    }
}

pub(crate) fn retry_topic_flag(unit_mode: bool) -> i32 {
    if unit_mode { UNIT_SUBSCRIPTION } else { 0 }
}
