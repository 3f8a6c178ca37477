//! What the sender of one request may do. Each question is put to the rules that are in force at that moment.

use std::sync::Arc;

use minimq_protocol::body::{
    BatchAckRequest, FullGroup, GroupsToSet, HeartbeatData, LockBatchBody, QueryAssignmentRequest,
    TopicsToSet,
};
use minimq_protocol::code::request;
use minimq_protocol::header::SDK_PEER;
use minimq_protocol::properties::{MAX_PROPERTIES_LEN, name as property};
use minimq_protocol::{Command, MessageView, name};

use super::AccessControl;
use super::check::{Caller, Denied};
use super::level::{Level, is_internal_topic, is_topic_of_group};
use super::needs::{Ask, asks_of, rights_in_fields};
use super::right::{Plain, Right};

/// The most bytes that the property `RETRY_TOPIC` takes, with its separators.
const ROOM_FOR_ORIGIN: usize = property::RETRY_TOPIC.len() + 2 + u8::MAX as usize;

/// The rights of a caller whose signature has been checked.
#[derive(Debug, Clone)]
pub struct Rights(Option<Arc<(Arc<AccessControl>, Caller)>>);

impl Rights {
    /// Of every caller while access control is off, and of the server itself.
    pub const UNLIMITED: Self = Self(None);

    /// The rights of this caller.
    #[must_use]
    pub fn of(control: &Arc<AccessControl>, caller: Caller) -> Self {
        Self(Some(Arc::new((control.clone(), caller))))
    }

    /// `None` without access control.
    #[must_use]
    pub fn caller(&self) -> Option<&Caller> {
        self.0.as_deref().map(|(_, caller)| caller)
    }

    /// Whether both have signed with one account.
    #[must_use]
    pub fn is_same_account(&self, other: &Self) -> bool {
        self.caller().map(Caller::name) == other.caller().map(Caller::name)
    }

    /// Checks that the account is still valid and has all these rights.
    ///
    /// # Errors
    /// The refusal, which is in the audit log.
    pub fn require<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> Result<(), Denied> {
        match self.0.as_deref() {
            Some((control, caller)) => control.require(caller, needed),
            None => Ok(()),
        }
    }

    /// Whether the caller has all these rights. A missing one is no refusal for the audit log.
    pub fn allows<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> bool {
        self.0.as_deref().is_none_or(|(control, caller)| {
            needed
                .into_iter()
                .all(|right| control.allows(caller, right))
        })
    }

    /// Whether the caller is an admin or a Super user.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.allows([Right::ADMIN])
    }

    /// Whether an answer may have an entry that needs these rights. Admins get whole tables even if they have lists of topics,
    /// because slaves and exports copy them.
    pub fn shows<'a>(&self, needed: impl IntoIterator<Item = Right<'a>>) -> bool {
        self.is_admin() || self.allows(needed)
    }

    /// Whether an answer may have figures of a topic.
    #[must_use]
    pub fn sees_topic(&self, topic: &str) -> bool {
        self.shows([Level::See.on_topic(topic)])
    }

    /// Whether an answer may have figures of a group.
    #[must_use]
    pub fn sees_group(&self, group: &str) -> bool {
        self.shows([Level::See.on_group(group)])
    }

    /// Whether an answer may have figures of a group in a topic.
    #[must_use]
    pub fn sees(&self, group: &str, topic: &str) -> bool {
        self.shows(Level::See.on_both(group, topic))
    }

    /// The rights that a stored message needs: on the topic that it is in or waits for, and for a retry or dead letter also on the
    /// topic that it came from. A sender can set any property, so each counts only in the topics where brokers and consumers set it.
    pub fn on_message<'m>(
        &self,
        level: Level,
        message: &'m MessageView,
    ) -> impl Iterator<Item = Right<'m>> + use<'m> {
        let properties = message.properties();
        let mut topic = message.topic();
        if is_internal_topic(topic) {
            topic = properties.get(property::REAL_TOPIC).unwrap_or(topic);
        }
        // An orderly Java consumer sends its retries itself, and names their topic without its namespace.
        let is_allowed_in_namespace = |origin: &str| {
            let full = name::with_namespace(origin, name::namespace_of(topic));
            properties.get(property::RECONSUME_TIME).is_some()
                && self.allows([level.on_topic(&full)])
        };
        let origin = is_topic_of_group(topic)
            .then(|| properties.get(property::RETRY_TOPIC))
            .flatten()
            .filter(|origin| !is_allowed_in_namespace(origin));
        // A letter whose properties had no room for its origin may come from any topic.
        let is_origin_unknown = topic.starts_with(name::DLQ_PREFIX)
            && properties.as_bytes().len() > MAX_PROPERTIES_LEN - ROOM_FOR_ORIGIN
            && properties.get(property::RETRY_TOPIC).is_none();
        [topic]
            .into_iter()
            .chain(origin)
            .map(move |topic| level.on_topic(topic))
            .chain(is_origin_unknown.then_some(Right::ADMIN))
    }

    /// How many of these messages a consumer may get, from the first one on. None is skipped, because its group would lose it.
    ///
    /// # Errors
    /// It may not get the first one.
    pub fn consumable(&self, messages: &[MessageView]) -> Result<usize, Denied> {
        let Some((first, others)) = messages.split_first() else {
            return Ok(0);
        };
        self.require(self.on_message(Level::Consume, first))?;
        let is_allowed =
            |message: &&MessageView| self.allows(self.on_message(Level::Consume, message));
        Ok(1 + others.iter().take_while(is_allowed).count())
    }

    /// Whether the right on this topic is not enough for its messages.
    #[must_use]
    pub fn checks_each_message_of(&self, topic: &str) -> bool {
        self.0.is_some() && is_topic_of_group(topic)
    }

    /// Runs `check` now and after each change of the rules, and returns its first refusal.
    pub async fn withdrawn(&self, check: impl Fn(&Self) -> Result<(), Denied>) -> Denied {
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
        std::future::pending().await
    }

    /// Checks the rights on all that a request names, in its fields and in its body.
    ///
    /// # Errors
    /// As [`Rights::require`].
    pub fn require_named(&self, command: &Command) -> Result<(), Denied> {
        self.require(rights_in_fields(command.code, |name| command.ext.get(name)))?;
        for ask in asks_of(command.code).unwrap_or_default() {
            if let Ask::Body(level) = *ask {
                let names = BodyNames::of(command).unwrap_or_default();
                // The handler refuses a body that it cannot read.
                if level.plain() == Plain::Admin
                    && names.groups.is_empty()
                    && names.topics.is_empty()
                {
                    self.require([Right::ADMIN])?;
                }
                self.require(names.groups.iter().map(|group| level.on_group(group)))?;
                self.require(names.topics.iter().map(|topic| level.on_topic(topic)))?;
                self.require(
                    names
                        .sent_to
                        .iter()
                        .map(|topic| Level::Send.on_topic(topic)),
                )?;
            }
        }
        Ok(())
    }
}

/// What the body of a request names.
#[derive(Default)]
struct BodyNames {
    groups: Vec<String>,
    topics: Vec<String>,
    /// The producer groups of an SDK client, which are its topics.
    sent_to: Vec<String>,
}

impl BodyNames {
    fn of(command: &Command) -> Option<Self> {
        let body = &command.body;
        let mut names = Self::default();
        match command.code {
            request::HEART_BEAT => {
                let heartbeat = HeartbeatData::from_json(body).ok()?;
                for consumer in heartbeat.consumer_data_set {
                    names.groups.push(consumer.group_name);
                    let subscriptions = consumer.subscription_data_set.into_iter();
                    names.topics.extend(subscriptions.map(|one| one.topic));
                }
                if command.ext.contains(SDK_PEER) {
                    let producers = heartbeat.producer_data_set.into_iter();
                    names.sent_to.extend(producers.map(|one| one.group_name));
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
                    .extend(topics.iter().map(|one| one.topic_name.clone()));
            }
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
                names
                    .groups
                    .push(FullGroup::from_json(body).ok()?.group_name.clone());
            }
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
                let groups = GroupsToSet::from_json(body).ok()?.groups;
                names
                    .groups
                    .extend(groups.iter().map(|one| one.group_name.clone()));
            }
            _ => return None,
        }
        Some(names)
    }
}
