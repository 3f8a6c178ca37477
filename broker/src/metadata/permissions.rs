//! Validates a consumer's request against the settings of broker, group and topic: read permission, paused groups,
//! queue ids and name lengths. Account-based access control is separate.

use std::net::SocketAddr;
use std::sync::Arc;

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::response;
use minimq_protocol::remark::FAQ_LINK;
use minimq_protocol::{name, perm};

use crate::base::{Refusal, check_length};
use crate::config::BrokerConfig;

use super::Metadata;

impl Metadata {
    /// Checks that the group may consume from this queue now, and returns the group's settings. May auto-create the
    /// group.
    pub(crate) fn check_consume_allowed(
        &self,
        config: &BrokerConfig,
        (group, topic, queue_id): (&str, &str, i32),
        peer: SocketAddr,
    ) -> Result<Arc<SubscriptionGroupConfig>, Refusal> {
        let forbidden = |remark: String| Refusal::new(response::NO_PERMISSION, remark);
        if !perm::is_readable(config.broker.broker_permission) {
            return Err(forbidden(format!(
                "the broker[{}] pulling message is forbidden",
                self.identity.store_host.ip()
            )));
        }
        self.log.refuse_while_damaged()?;
        let settings = self.group_or_create(group).ok_or_else(|| {
            let remark = format!("subscription group [{group}] does not exist, {FAQ_LINK}");
            self.missing_group_refusal(group, remark)
        })?;
        if !settings.consume_enable {
            // The text starts like RocketMQ's, because operators search their logs for that wording.
            return Err(forbidden(format!(
                "subscription group no permission, {group}: the group is paused until `mqadmin group resume {group}`"
            )));
        }
        let topic_config = self.topics.get(topic).ok_or_else(|| {
            Refusal::new(
                response::TOPIC_NOT_EXIST,
                format!("topic[{topic}] not exist, apply first please! {FAQ_LINK}"),
            )
        })?;
        if !perm::is_readable(topic_config.perm) {
            return Err(forbidden(format!(
                "the topic[{topic}] pulling message is forbidden"
            )));
        }
        if queue_id < 0 || queue_id >= topic_config.read_queue_nums {
            return Err(Refusal::error(format!(
                "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}] consumer:[{peer}]",
                topic_config.read_queue_nums
            )));
        }
        Ok(settings)
    }

    /// Refuses a group name that is too long, unless the group already exists.
    pub(crate) fn check_group_length(&self, group: &str) -> Result<(), Refusal> {
        if group.len() <= name::MAX_GROUP_LEN || self.groups.contains(group) {
            return Ok(());
        }
        // No default text is needed: for an invalid name, the refusal explains what is wrong with the name.
        Err(self.missing_group_refusal(group, String::new()))
    }

    /// Refuses a topic name that is too long. For a retry topic, only the group's name is checked, because RocketMQ's
    /// consumers subscribe to their retry topic even if the prefix makes its name too long.
    pub(crate) fn check_topic_length(&self, topic: &str) -> Result<(), Refusal> {
        match topic.strip_prefix(name::RETRY_PREFIX) {
            Some(group) => self.check_group_length(group),
            None => check_length("the name of a topic", topic),
        }
    }

    pub(crate) fn group_missing(&self, group: &str) -> Refusal {
        let remark = format!("subscription group not exist, {group} {FAQ_LINK}");
        self.missing_group_refusal(group, remark)
    }
}
