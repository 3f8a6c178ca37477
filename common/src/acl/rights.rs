//! `Rights`: the handle with which request handlers check what an authenticated caller may do. Every check uses the
//! current rules, so a revocation also affects requests in flight.

use std::sync::Arc;

use minimq_protocol::body::{
    BatchAckRequest, GroupsToSet, HeartbeatData, LockBatchBody, QueryAssignmentRequest,
    SubscriptionGroupConfig, TopicsToSet,
};
use minimq_protocol::code::request;
use minimq_protocol::header::SDK_PEER;
use minimq_protocol::message::properties::{MAX_PROPERTIES_LEN, name as property};
use minimq_protocol::{Command, MessageView, name};

use super::AccessControl;
use super::check::{Caller, Denied};
use super::level::{AccessLevel, is_internal_topic, is_retry_or_dlq_topic};
use super::needs::{Requirement, requirements_of, rights_in_fields};
use super::right::{PlainRequirement, Right};
use crate::sqs::{ChangeKind, QueueChange};

/// The most bytes that the property `RETRY_TOPIC` takes, with its separators.
const MAX_RETRY_TOPIC_PROPERTY_LEN: usize = property::RETRY_TOPIC.len() + 2 + u8::MAX as usize;

/// The rights of a caller whose signature has been checked. An inner `None` means unlimited rights.
#[derive(Debug, Clone)]
pub struct Rights(Option<Arc<(Arc<AccessControl>, Caller)>>);

impl Rights {
    /// The rights of the server itself, and of every caller while access control is off.
    pub const UNLIMITED: Self = Self(None);

    #[must_use]
    pub fn of(control: &Arc<AccessControl>, caller: Caller) -> Self {
        Self(Some(Arc::new((control.clone(), caller))))
    }

    /// The authenticated caller, or `None` for unlimited rights.
    #[must_use]
    pub fn caller(&self) -> Option<&Caller> {
        self.0.as_deref().map(|(_, caller)| caller)
    }

    /// Whether both callers use the same account.
    #[must_use]
    pub fn is_same_account(&self, other: &Self) -> bool {
        self.caller().map(Caller::name) == other.caller().map(Caller::name)
    }

    /// Checks that the account is still valid and has all these rights.
    ///
    /// # Errors
    /// The refusal, which is also written to the audit log.
    pub fn require<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> Result<(), Denied> {
        match self.0.as_deref() {
            Some((control, caller)) => control.require(caller, needed),
            None => Ok(()),
        }
    }

    /// Whether the caller has all these rights. Unlike `require`, writes no audit line.
    pub fn allows<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> bool {
        self.0.as_deref().is_none_or(|(control, caller)| {
            needed
                .into_iter()
                .all(|right| control.allows(caller, right))
        })
    }

    /// Whether the caller is an admin account or a Super user.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.allows([Right::ADMIN])
    }

    /// Whether a listing may include an entry that needs these rights. Admins see everything, even if their account has
    /// per-topic permissions, because slaves and exports copy whole tables.
    pub fn may_list<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> bool {
        self.is_admin() || self.allows(needed)
    }

    /// Whether an answer may include stats of a topic.
    #[must_use]
    pub fn sees_topic(&self, topic: &str) -> bool {
        self.may_list([AccessLevel::Describe.on_topic(topic)])
    }

    /// Whether an answer may include stats of a group.
    #[must_use]
    pub fn sees_group(&self, group: &str) -> bool {
        self.may_list([AccessLevel::Describe.on_group(group)])
    }

    /// Whether an answer may include stats of a group in a topic.
    #[must_use]
    pub fn sees_group_in_topic(&self, group: &str, topic: &str) -> bool {
        self.may_list(AccessLevel::Describe.on_both(group, topic))
    }

    /// The rights needed to access a stored message. The caller needs a right on the message's topic, or on its
    /// destination topic if the message waits in an internal topic. For a retry or dead letter, it also needs a right
    /// on the original topic.
    ///
    /// Properties of the message name the destination and the original topic. A sender can set any property, so they
    /// are trusted only in internal, retry and dead-letter topics, where brokers and consumers set them.
    pub fn on_message<'m>(
        &self,
        level: AccessLevel,
        message: &'m MessageView,
    ) -> impl Iterator<Item = Right<'m>> + use<'m> {
        let properties = message.properties();
        let mut topic = message.topic();
        if is_internal_topic(topic) {
            topic = properties.get(property::REAL_TOPIC).unwrap_or(topic);
        }
        // `RETRY_TOPIC` names the original topic. An orderly Java consumer sends its retries itself, marks them with
        // `RECONSUME_TIME`, and leaves the namespace out of `RETRY_TOPIC`. That consumer has its rights on the name
        // with the namespace, so for such a retry a right on that name is enough.
        let is_allowed_in_namespace = |original: &str| {
            let full_name = name::with_namespace(original, name::namespace_of(topic));
            properties.get(property::RECONSUME_TIME).is_some()
                && self.allows([level.on_topic(&full_name)])
        };
        let original_topic = is_retry_or_dlq_topic(topic)
            .then(|| properties.get(property::RETRY_TOPIC))
            .flatten()
            .filter(|original| !is_allowed_in_namespace(original));
        // A dead letter whose properties had no room for `RETRY_TOPIC` may come from any topic, so it needs an admin.
        let is_original_unknown = topic.starts_with(name::DLQ_PREFIX)
            && properties.as_bytes().len() > MAX_PROPERTIES_LEN - MAX_RETRY_TOPIC_PROPERTY_LEN
            && properties.get(property::RETRY_TOPIC).is_none();
        [topic]
            .into_iter()
            .chain(original_topic)
            .map(move |topic| level.on_topic(topic))
            .chain(is_original_unknown.then_some(Right::ADMIN))
    }

    /// How many of `messages`, counted from the first, the caller may consume. Counting stops at a forbidden message,
    /// because the group would lose that message if it were skipped.
    ///
    /// # Errors
    /// The caller may not consume the first message.
    pub fn consumable_prefix_len(&self, messages: &[MessageView]) -> Result<usize, Denied> {
        let Some((first, others)) = messages.split_first() else {
            return Ok(0);
        };
        self.require(self.on_message(AccessLevel::Consume, first))?;
        let is_allowed =
            |message: &&MessageView| self.allows(self.on_message(AccessLevel::Consume, message));
        Ok(1 + others.iter().take_while(is_allowed).count())
    }

    /// Whether each message of this topic needs its own check, because the messages come from other topics.
    #[must_use]
    pub fn checks_each_message_of(&self, topic: &str) -> bool {
        self.0.is_some() && is_retry_or_dlq_topic(topic)
    }

    /// Runs `check` now and after each change of the rules, and returns its first refusal.
    pub async fn wait_until_denied(&self, check: impl Fn(&Self) -> Result<(), Denied>) -> Denied {
        if let Some((control, _)) = self.0.as_deref() {
            let mut changes = control.changes();
            loop {
                if let Err(denied) = check(self) {
                    return denied;
                }
                if changes.changed().await.is_err() {
                    break;
                }
            }
        }
        // Unlimited rights, or rules that can no longer change, never lead to a refusal.
        std::future::pending().await
    }

    /// Checks the rights that a request needs on the cluster, and on the topics and groups in its fields and its body.
    ///
    /// # Errors
    /// As [`Rights::require`].
    pub fn require_named(&self, command: &Command) -> Result<(), Denied> {
        self.require(rights_in_fields(command.code, |name| command.ext.get(name)))?;
        for requirement in requirements_of(command.code).unwrap_or_default() {
            if let Requirement::Body(level) = *requirement {
                let names = BodyResources::of(command).unwrap_or_default();
                // An administrative request whose body names no resources would pass all checks below, so require an
                // admin. Other requests may pass with an unreadable body, because their handlers refuse it.
                if level.plain() == PlainRequirement::Admin
                    && names.groups.is_empty()
                    && names.topics.is_empty()
                {
                    self.require([Right::ADMIN])?;
                }
                self.require(names.groups.iter().map(|group| level.on_group(group)))?;
                self.require(names.topics.iter().map(|topic| level.on_topic(topic)))?;
                self.require(
                    names
                        .producer_topics
                        .iter()
                        .map(|topic| AccessLevel::Send.on_topic(topic)),
                )?;
            }
        }
        Ok(())
    }
}

#[derive(Default)]
struct BodyResources {
    groups: Vec<String>,
    topics: Vec<String>,
    /// The topics that a gRPC SDK client sends to. Its heartbeat lists them as producer groups.
    producer_topics: Vec<String>,
}

impl BodyResources {
    fn of(command: &Command) -> Option<Self> {
        let body = &command.body;
        let mut names = Self::default();
        match command.code {
            request::HEART_BEAT => {
                let heartbeat = HeartbeatData::from_json(body).ok()?;
                for consumer in heartbeat.consumer_data_set {
                    names.groups.push(consumer.group_name);
                    let subscriptions = consumer.subscription_data_set.into_iter();
                    names
                        .topics
                        .extend(subscriptions.map(|subscription| subscription.topic));
                }
                // A proxy sets this field when it acts for a gRPC SDK client.
                if command.ext.contains(SDK_PEER) {
                    let producers = heartbeat.producer_data_set.into_iter();
                    names
                        .producer_topics
                        .extend(producers.map(|producer| producer.group_name));
                }
            }
            request::BATCH_ACK_MESSAGE => {
                for ack in BatchAckRequest::from_json(body).ok()?.acks {
                    names.groups.push(ack.group);
                    names.topics.push(ack.topic);
                }
            }
            request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => {
                let locks = LockBatchBody::from_json(body).ok()?;
                names.groups.push(locks.consumer_group);
                names
                    .topics
                    .extend(locks.mq_set.into_iter().map(|queue| queue.topic));
            }
            request::QUERY_ASSIGNMENT => {
                let query = QueryAssignmentRequest::from_json(body).ok()?;
                names.groups.push(query.consumer_group);
                names.topics.push(query.topic);
            }
            request::UPDATE_AND_CREATE_TOPIC_LIST => {
                let topics = TopicsToSet::from_json(body).ok()?.topics;
                names
                    .topics
                    .extend(topics.iter().map(|topic| topic.topic_name.clone()));
            }
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
                names
                    .groups
                    .push(SubscriptionGroupConfig::from_json(body).ok()?.group_name);
            }
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
                let groups = GroupsToSet::from_json(body).ok()?.groups;
                names
                    .groups
                    .extend(groups.iter().map(|group| group.group_name.clone()));
            }
            code => {
                let change = QueueChange::parse(ChangeKind::of_code(code)?, body).ok()?;
                names.topics.push(change.queue.topic().to_owned());
            }
        }
        Some(names)
    }
}
