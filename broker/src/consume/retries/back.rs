//! A consumer sends a message back to get it again later (`SendMessageProcessor` of RocketMQ 4.9.8).

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::code::response;
use minimq_protocol::header::with_error;
use minimq_protocol::internal::verdicts::FILTER_FAILED_AT;
use minimq_protocol::message::MessageView;
use minimq_protocol::properties::{Properties, PropertiesBuf, name as property};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{name, perm};
use minimq_store::{AppendMessage, Author};

use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::records::{
    append_one, append_refusal, copy_of, delay_place, first_topic, room_for_properties,
    shrink_to_fit, with_properties,
};
use crate::metadata::retry_topic_flag;
use crate::waiting::fits;

use super::Retries;

const READ_WRITE: i32 = perm::READ | perm::WRITE;
const NO_DELAY: i32 = 0;

/// A message that a group is to get again.
pub(crate) struct SendBack<'s> {
    pub(crate) group: &'s str,
    /// Where the message is in the log.
    pub(crate) offset: i64,
    /// The topic in whose archive to look first.
    pub(crate) likely_topic: Option<&'s str>,
    /// 0: by its attempts. Below 0: it becomes a dead letter.
    pub(crate) delay_level: i32,
    /// `None`: the group's limit.
    pub(crate) max_reconsume_times: Option<i32>,
    pub(crate) unit_mode: bool,
    /// Why it has failed.
    pub(crate) error: Option<&'s str>,
    pub(crate) attempts: Attempts,
}

/// The failed attempts of a copy.
#[derive(Clone, Copy)]
pub(crate) enum Attempts {
    AsBefore,
    OneMore,
    /// The group has received the message so often, and not acknowledged it.
    Exhausted(i32),
    /// One more, in which the group's filter has failed. No handler has had the message.
    FilterFailed,
}

impl Attempts {
    /// Whether the broker itself has given up on the message. Its dead letter then names its origin, as in 5.x.
    pub(super) fn is_given_up(self) -> bool {
        matches!(self, Self::Exhausted(_) | Self::FilterFailed)
    }

    fn count(self, message: &MessageView) -> i32 {
        match self {
            Self::AsBefore => message.reconsume_times(),
            Self::OneMore | Self::FilterFailed => message.reconsume_times().saturating_add(1),
            Self::Exhausted(attempts) => attempts,
        }
    }
}

impl Retries {
    pub(crate) fn send_back(&self, request: &SendBack<'_>) -> Result<PendingChange, Refusal> {
        let attempts = request.attempts;
        let durability = match attempts {
            // Its queue must not stop while the master takes messages.
            Attempts::Exhausted(_) | Attempts::FilterFailed => {
                self.log.begin_change().allow_without_slave()
            }
            Attempts::AsBefore | Attempts::OneMore => self.log.begin_change(),
        };
        let group = request.group;
        let settings = self
            .metadata
            .group_or_create(group)
            .ok_or_else(|| self.metadata.group_missing(group))?;
        let forbidden = |what: String| {
            Refusal::new(
                response::NO_PERMISSION,
                format!("the {what} sending message is forbidden"),
            )
        };
        // A consumer that is refused sends its copy to another broker. Replays and the broker's own letters have no such way.
        if !perm::is_writable(self.config.get().broker.broker_permission)
            && matches!(attempts, Attempts::OneMore)
        {
            return Err(forbidden(format!(
                "broker[{}]",
                self.identity.store_host.ip()
            )));
        }
        // The message waits until its letter is stored, and that needs no retry topic.
        if settings.retry_queue_nums <= 0 && !attempts.is_given_up() {
            tracing::warn!(
                group,
                offset = request.offset,
                "message dropped: the group has no retry queues"
            );
            return Ok(PendingChange::NONE);
        }
        let missing = |why: &str| {
            Refusal::error(format!(
                "look message by offset failed, {}{why}",
                request.offset
            ))
        };
        let message =
            self.archive_reads
                .message_at(&self.store, request.offset, request.likely_topic);
        let message = message
            .map_err(|error| missing(&format!(": {error}")))?
            .ok_or_else(|| missing(""))?;

        let limit = request
            .max_reconsume_times
            .unwrap_or(settings.retry_max_times);
        let is_last_attempt = message.reconsume_times() >= limit || request.delay_level < 0;
        // After any answer but 0, clients send the message to the retry topic themselves. A copy here would be a second one.
        if durability.lacks_slave(&self.log) {
            return Err(Refusal::unavailable(
                RefusalKind::TooFewInSync,
                "No slave is in sync (brokerRole=SYNC_MASTER)",
            ));
        }
        let retry_topic = name::retry_topic(group);
        let flag = retry_topic_flag(request.unit_mode);
        let topic = self.metadata.topic_or_create(
            &retry_topic,
            settings.retry_queue_nums,
            READ_WRITE,
            flag,
        )?;
        if !perm::is_writable(topic.perm) && !attempts.is_given_up() {
            return Err(forbidden(format!("topic[{retry_topic}]")));
        }
        if !is_last_attempt
            && name::group_of_retry_topic(&retry_topic) != Some(group)
            && matches!(attempts, Attempts::OneMore)
            && self.clients.subscribes(group, &retry_topic) != Some(true)
        {
            return Err(Refusal::error(format!(
                "the name of group {group} is too long for the retry topic that its members read: use a shorter one"
            )));
        }
        let destination = if is_last_attempt {
            Destination::DeadLetter
        } else {
            Destination::Retry {
                queue_id: self.metadata.any_queue(&topic),
                level: match request.delay_level {
                    0 => message.reconsume_times().saturating_add(3),
                    level => level,
                },
            }
        };
        let mut copy = Redelivery {
            request,
            message: &message,
            destination,
        };
        let properties = copy.make_fit(self);
        Ok(durability.until(self.store_copy(&copy, &properties)?))
    }

    /// Returns the end of the copy in the log.
    fn store_copy(
        &self,
        copy: &Redelivery<'_>,
        properties: &PropertiesBuf,
    ) -> Result<i64, Refusal> {
        let config = self.config.to_arc();
        let (group, message, target) = (copy.request.group, copy.message, copy.target());
        let append = || {
            // `maxMessageSize` may have been lowered since the message was taken.
            let is_oversized = message.body().len() as i64 > config.store.max_message_size;
            let author = if is_oversized && self.log.refuse_messages().is_ok() {
                Author::Timer
            } else {
                Author::Producer
            };
            let stored = append_one(
                &self.store,
                author,
                copy.to_append(self, &target, properties),
            );
            stored.map_err(|error| {
                let Refusal { remark, kind, .. } = append_refusal(&self.store, &config, &error);
                Refusal {
                    kind,
                    ..Refusal::error(format!("the message was not stored again: {remark}"))
                }
            })
        };
        let topic = copy.first_topic();
        let end = match copy.destination {
            Destination::DeadLetter => {
                self.metadata.topic_or_create(&target, 1, READ_WRITE, 0)?;
                let append = || append().inspect(|_| self.stats.became_dead_letter(topic, group));
                self.store_letter_once(group, message, properties.properties(), append)?
            }
            Destination::Retry { .. } => {
                if properties.properties().get(property::RETRY_TOPIC).is_none() {
                    return Err(Refusal::error(format!(
                        "the dead letter at offset {} has no room in its properties to name its topic, so it cannot be replayed: read it \
                         from {}, and remove it with `mqadmin dlq discard`",
                        message.queue_offset(),
                        name::dlq_topic(group)
                    )));
                }
                self.metadata.keep_retries_of(topic, &target)?;
                append()?.end().get()
            }
        };
        self.stats.sent_back(topic, group);
        Ok(end)
    }
}

/// Where the copy of a message goes.
#[derive(Clone, Copy)]
enum Destination {
    /// To a queue of the group's retry topic, after the delay of a level.
    Retry {
        queue_id: i32,
        level: i32,
    },
    DeadLetter,
}

impl Destination {
    fn queue_id(self) -> i32 {
        match self {
            Self::Retry { queue_id, .. } => queue_id,
            Self::DeadLetter => 0,
        }
    }

    fn level(self) -> i32 {
        match self {
            Self::Retry { level, .. } => level,
            Self::DeadLetter => NO_DELAY,
        }
    }
}

/// The copy of a message that is delivered again.
struct Redelivery<'c> {
    request: &'c SendBack<'c>,
    message: &'c MessageView,
    destination: Destination,
}

impl Redelivery<'_> {
    /// The topic of the destination.
    fn target(&self) -> String {
        match self.destination {
            Destination::Retry { .. } => name::retry_topic(self.request.group),
            Destination::DeadLetter => name::dlq_topic(self.request.group),
        }
    }

    /// Returns the properties to store. A delay takes further properties, so a retry without room for them gets another destination.
    fn make_fit(&mut self, retries: &Retries) -> PropertiesBuf {
        let mut properties = self.properties(retries);
        if let Destination::Retry { queue_id, .. } = self.destination
            && properties.as_str().len() > room_for_properties(&retries.store, self.message.body())
        {
            self.destination = if matches!(self.request.attempts, Attempts::AsBefore) {
                Destination::Retry {
                    queue_id,
                    level: NO_DELAY,
                }
            } else {
                tracing::warn!(
                    group = self.request.group,
                    offset = self.request.offset,
                    "a message has no room for the properties of a retry: it becomes a dead letter"
                );
                Destination::DeadLetter
            };
            properties = self.properties(retries);
        }
        let target = self.target();
        shrink_to_fit(properties.properties(), |len| {
            fits(self.message, &target, len, &retries.store)
        })
    }

    /// The topic for which the group gets the copy.
    fn first_topic(&self) -> &str {
        let topic = self.message.topic();
        match self.request.attempts {
            // It may be another group's dead letter, or a forwarded retry, and then names a topic that this group does not receive.
            Attempts::Exhausted(_) | Attempts::FilterFailed
                if !topic.starts_with(name::RETRY_PREFIX) =>
            {
                topic
            }
            _ if is_retry_or_dlq_topic(topic) => first_topic(self.message.properties(), topic),
            // The rights on the copy follow this name, so the producer must not choose it.
            _ => topic,
        }
    }

    fn properties(&self, retries: &Retries) -> PropertiesBuf {
        let old: Properties<'_> = self.message.properties();
        let level = delay_place(&retries.delay_levels, self.destination.level())
            .map_or(0, |place| place.level)
            .to_string();
        let offset_id = self.message.message_id().to_string();
        let queue_id = self.destination.queue_id().to_string();
        let attempts = self.request.attempts.count(self.message).to_string();
        let target = self.target();
        let mut added = vec![
            (property::RETRY_TOPIC, self.first_topic()),
            (
                property::ORIGIN_MESSAGE_ID,
                old.get(property::ORIGIN_MESSAGE_ID).unwrap_or(&offset_id),
            ),
            (property::DELAY, &level),
        ];
        if self.request.attempts.is_given_up() {
            added.push(("DLQ_ORIGIN_TOPIC", self.first_topic()));
            added.push((
                "DLQ_ORIGIN_MESSAGE_ID",
                self.message.unique_key().unwrap_or(&offset_id),
            ));
        }
        if matches!(self.request.attempts, Attempts::FilterFailed) {
            added.push((FILTER_FAILED_AT, &attempts));
        }
        if self.destination.level() > NO_DELAY {
            added.push((property::REAL_TOPIC, &target));
            added.push((property::REAL_QID, &queue_id));
        }
        let properties = with_properties(old, &added);
        match self.request.error {
            Some(text) => with_error(properties, text),
            None => properties,
        }
    }

    fn to_append<'m>(
        &'m self,
        retries: &Retries,
        target: &'m str,
        properties: &'m PropertiesBuf,
    ) -> AppendMessage<'m> {
        let (topic, queue_id) = match delay_place(&retries.delay_levels, self.destination.level()) {
            Some(place) => (place.topic, place.queue_id),
            None => (target, self.destination.queue_id()),
        };
        AppendMessage {
            reconsume_times: self.request.attempts.count(self.message),
            ..copy_of(
                self.message,
                topic,
                queue_id,
                properties.as_str().as_bytes(),
            )
        }
    }
}
