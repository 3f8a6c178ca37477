//! Handles a failed message that a consumer sends back (`SendMessageProcessor` of RocketMQ 4.9.8). A copy goes to the
//! group's retry topic after a delay, or to its dead-letter topic once the retries are used up. The broker uses the
//! same path to create and replay dead letters.

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::code::response;
use minimq_protocol::filter::verdicts::FILTER_FAILED_AT;
use minimq_protocol::header::with_error;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::{Properties, PropertiesBuf, name as property};
use minimq_protocol::perm::READ_WRITE;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{name, perm};
use minimq_store::{AppendMessage, Author};

use super::{LETTER_QUEUE_ID, Retries};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::records::{
    append_one, append_refusal, copy_of, delay_target, original_topic, room_for_properties,
    shrink_to_fit, with_properties,
};
use crate::metadata::retry_topic_flag;
use crate::waiting::copy_fits;

const NO_DELAY: i32 = 0;

pub(crate) struct SendBack<'s> {
    pub(crate) group: &'s str,
    /// The message's commit log offset.
    pub(crate) offset: i64,
    /// If the message has left the commit log, the archive of this topic is searched first.
    pub(crate) likely_topic: Option<&'s str>,
    /// The delay level of the retry. 0 derives it from the number of attempts, and a negative level makes the message a
    /// dead letter.
    pub(crate) delay_level: i32,
    /// The retry limit, or `None` to use the group's.
    pub(crate) max_reconsume_times: Option<i32>,
    /// RocketMQ's `unitMode` flag, which only affects the system flag of the retry topic.
    pub(crate) unit_mode: bool,
    pub(crate) error: Option<&'s str>,
    pub(crate) attempts: Attempts,
}

/// Who requests the copy and why. This determines the copy's count of failed attempts.
#[derive(Clone, Copy)]
pub(crate) enum Attempts {
    /// An operator replays a dead letter, which gets all attempts again.
    Fresh,
    /// A consumer sends the message back, or an operator makes it a dead letter.
    OneMore,
    /// The group has received the message this many times without acknowledging it.
    Exhausted(i32),
    /// The group's filter has failed on the message, which counts as one more attempt. No handler has seen the message.
    FilterFailed,
}

impl Attempts {
    /// Whether the broker itself has given up on the message. The dead letter then gets the `DLQ_ORIGIN_*` properties,
    /// as in RocketMQ 5.x.
    pub(super) fn is_given_up(self) -> bool {
        matches!(self, Self::Exhausted(_) | Self::FilterFailed)
    }

    fn reconsume_times_for(self, message: &MessageView) -> i32 {
        match self {
            Self::Fresh => 0,
            Self::OneMore | Self::FilterFailed => message.attempts_used().saturating_add(1),
            Self::Exhausted(attempts) => attempts,
        }
    }
}

fn forbidden(what: &str) -> Refusal {
    Refusal::new(
        response::NO_PERMISSION,
        format!("the {what} sending message is forbidden"),
    )
}

impl Retries {
    pub(crate) fn send_back(&self, request: &SendBack<'_>) -> Result<PendingChange, Refusal> {
        let attempts = request.attempts;
        let durability = match attempts {
            // The group cannot get past the message until this copy is stored. So if the master accepts sends without a
            // slave, it stores the copy without one too.
            Attempts::Exhausted(_) | Attempts::FilterFailed => {
                self.log.capture_durability().allow_without_slave()
            }
            Attempts::Fresh | Attempts::OneMore => self.log.capture_durability(),
        };
        let group = request.group;
        let settings = self
            .metadata
            .group_or_create(group)
            .ok_or_else(|| self.metadata.group_missing(group))?;
        // A read-only broker refuses a consumer's request, and the consumer then sends a copy of the message to another
        // broker. Replays and the broker's own dead letters have no such fallback, so they are stored anyway.
        if !perm::is_writable(self.config.get().broker.broker_permission)
            && matches!(attempts, Attempts::OneMore)
        {
            return Err(forbidden(&format!(
                "broker[{}]",
                self.identity.store_host.ip()
            )));
        }
        // A group without retry queues discards its failed messages. But a message that the broker has given up on
        // still becomes a dead letter, which needs no retry queue.
        if settings.retry_queue_nums <= 0 && !attempts.is_given_up() {
            tracing::warn!(
                group,
                offset = request.offset,
                "message dropped: the group has no retry queues"
            );
            return Ok(PendingChange::NONE);
        }
        let message = self.original_message(request)?;
        // Without the required slave, the wait for durability would fail. After any error, clients send the message to
        // the retry topic themselves. So refuse before storing the copy, to avoid a duplicate.
        if durability.lacks_slave(&self.log) {
            return Err(Refusal::unavailable(
                RefusalKind::TooFewInSync,
                "No slave is in sync (brokerRole=SYNC_MASTER)",
            ));
        }
        let max_retries = request
            .max_reconsume_times
            .unwrap_or(settings.retry_max_times);
        let destination =
            self.choose_destination(request, &message, max_retries, settings.retry_queue_nums)?;
        let mut copy = Redelivery {
            request,
            message: &message,
            destination,
        };
        let properties = copy.fit_properties_or_reroute(self);
        Ok(durability.for_change_ending_at(self.store_copy(&copy, &properties)?))
    }

    fn original_message(&self, request: &SendBack<'_>) -> Result<MessageView, Refusal> {
        let missing = |why: &str| {
            Refusal::error(format!(
                "look message by offset failed, {}{why}",
                request.offset
            ))
        };
        let message =
            self.archive_reads
                .message_at(&self.store, request.offset, request.likely_topic);
        message
            .map_err(|error| missing(&format!(": {error}")))?
            .ok_or_else(|| missing(""))
    }

    /// Creates the group's retry topic if it is missing.
    fn choose_destination(
        &self,
        request: &SendBack<'_>,
        message: &MessageView,
        max_retries: i32,
        retry_queues: i32,
    ) -> Result<Destination, Refusal> {
        let (group, attempts) = (request.group, request.attempts);
        let is_dead_letter = message.attempts_used() >= max_retries || request.delay_level < 0;
        let retry_topic = name::retry_topic(group);
        let flag = retry_topic_flag(request.unit_mode);
        let topic = self
            .metadata
            .topic_or_create(&retry_topic, retry_queues, READ_WRITE, flag)?;
        if !perm::is_writable(topic.perm) && !attempts.is_given_up() {
            return Err(forbidden(&format!("topic[{retry_topic}]")));
        }
        // The retry topic of a very long group name has a shortened name. Refuse a consumer's retry unless the members
        // subscribe to that name, since they would never get it.
        if !is_dead_letter
            && name::group_of_retry_topic(&retry_topic) != Some(group)
            && matches!(attempts, Attempts::OneMore)
            && self.clients.subscribes(group, &retry_topic) != Some(true)
        {
            return Err(Refusal::error(format!(
                "the name of group {group} is too long for the retry topic that its members read: use a shorter one"
            )));
        }
        Ok(if is_dead_letter {
            Destination::DeadLetter
        } else {
            Destination::Retry {
                queue_id: self.metadata.random_queue(&topic),
                level: match request.delay_level {
                    // As in RocketMQ, the first retry has level 3, and each further one the next level.
                    0 => message.attempts_used().saturating_add(3),
                    level => level,
                },
            }
        })
    }

    /// Returns the copy's end offset in the commit log.
    fn store_copy(
        &self,
        copy: &Redelivery<'_>,
        properties: &PropertiesBuf,
    ) -> Result<i64, Refusal> {
        let config = self.config.to_arc();
        let (group, message, target) = (copy.request.group, copy.message, copy.target_topic());
        let append = || {
            // `maxMessageSize` may have been lowered since the message was accepted, so an oversized copy is appended
            // as `Author::Timer`, which is exempt from that limit. `Author::Timer` is exempt from the disk limit too,
            // so first check that the store accepts producers' messages.
            let is_oversized = message.body().len() as i64 > config.store.max_message_size;
            let author = if is_oversized && self.log.check_accepts_messages().is_ok() {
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
        let topic = copy.original_topic();
        let end = match copy.destination {
            Destination::DeadLetter => {
                let (queue_count, sys_flag) = (1, 0);
                self.metadata
                    .topic_or_create(&target, queue_count, READ_WRITE, sys_flag)?;
                let append = || append().inspect(|_| self.stats.became_dead_letter(topic, group));
                self.store_letter_once(group, message, properties.properties(), append)?
            }
            Destination::Retry { .. } => {
                if properties.properties().get(property::RETRY_TOPIC).is_none() {
                    return Err(Refusal::error(format!(
                        "the dead letter at offset {} has no room in its properties to name its topic, so it cannot be \
                         replayed: read it from {}, and remove it with `mqadmin dlq discard`",
                        message.queue_offset(),
                        name::dlq_topic(group)
                    )));
                }
                // Make the archive keep the retry topic for as long as the original topic.
                self.metadata.extend_retry_retention(topic, &target)?;
                append()?.end().get()
            }
        };
        self.stats.sent_back(topic, group);
        Ok(end)
    }
}

#[derive(Clone, Copy)]
enum Destination {
    Retry { queue_id: i32, level: i32 },
    DeadLetter,
}

impl Destination {
    fn queue_id(self) -> i32 {
        match self {
            Self::Retry { queue_id, .. } => queue_id,
            Self::DeadLetter => LETTER_QUEUE_ID,
        }
    }

    fn level(self) -> i32 {
        match self {
            Self::Retry { level, .. } => level,
            Self::DeadLetter => NO_DELAY,
        }
    }
}

struct Redelivery<'c> {
    request: &'c SendBack<'c>,
    message: &'c MessageView,
    destination: Destination,
}

impl Redelivery<'_> {
    fn target_topic(&self) -> String {
        match self.destination {
            Destination::Retry { .. } => name::retry_topic(self.request.group),
            Destination::DeadLetter => name::dlq_topic(self.request.group),
        }
    }

    /// Returns the properties to store, shortened to fit. A delayed copy needs extra properties, which name its
    /// destination. If they do not fit, a replay is stored without a delay, and any other retry becomes a dead letter.
    fn fit_properties_or_reroute(&mut self, retries: &Retries) -> PropertiesBuf {
        let mut properties = self.build_properties(retries);
        if let Destination::Retry { queue_id, .. } = self.destination
            && properties.as_str().len() > room_for_properties(&retries.store, self.message.body())
        {
            self.destination = if matches!(self.request.attempts, Attempts::Fresh) {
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
            properties = self.build_properties(retries);
        }
        let target = self.target_topic();
        shrink_to_fit(properties.properties(), |len| {
            copy_fits(self.message, &target, len, &retries.store)
        })
    }

    /// The original topic, under which the group gets the copy.
    fn original_topic(&self) -> &str {
        let topic = self.message.topic();
        match self.request.attempts {
            // Ignore the `RETRY_TOPIC` property: the message may be another group's dead letter or a forwarded retry,
            // and then names a topic that this group does not consume.
            Attempts::Exhausted(_) | Attempts::FilterFailed
                if !topic.starts_with(name::RETRY_PREFIX) =>
            {
                topic
            }
            _ if is_retry_or_dlq_topic(topic) => original_topic(self.message.properties(), topic),
            // In an ordinary topic, a producer could have set `RETRY_TOPIC` itself. Ignore it, because the original
            // topic determines who may read the copy.
            _ => topic,
        }
    }

    fn build_properties(&self, retries: &Retries) -> PropertiesBuf {
        let old_properties: Properties<'_> = self.message.properties();
        let level = delay_target(&retries.delay_levels, self.destination.level())
            .map_or(0, |delay_queue| delay_queue.level)
            .to_string();
        let offset_id = self.message.message_id().to_string();
        let queue_id = self.destination.queue_id().to_string();
        let attempts = self
            .request
            .attempts
            .reconsume_times_for(self.message)
            .to_string();
        let target = self.target_topic();
        let mut added = vec![
            (property::RETRY_TOPIC, self.original_topic()),
            (
                property::ORIGIN_MESSAGE_ID,
                old_properties
                    .get(property::ORIGIN_MESSAGE_ID)
                    .unwrap_or(&offset_id),
            ),
            (property::DELAY, &level),
        ];
        if self.request.attempts.is_given_up() {
            added.push(("DLQ_ORIGIN_TOPIC", self.original_topic()));
            added.push((
                "DLQ_ORIGIN_MESSAGE_ID",
                self.message.unique_key().unwrap_or(&offset_id),
            ));
        }
        match (self.request.attempts, old_properties.get(FILTER_FAILED_AT)) {
            (Attempts::FilterFailed, _) => added.push((FILTER_FAILED_AT, &attempts)),
            // A replayed message is filtered again only if no handler has seen it, that is, if `FILTER_FAILED_AT`
            // equals its count of attempts. A replay resets that count. So the property gets the new count if the two
            // were equal, and otherwise -1, which equals no count.
            (Attempts::Fresh, Some(failed_at)) => {
                let is_unseen = failed_at.parse() == Ok(self.message.reconsume_times());
                added.push((FILTER_FAILED_AT, if is_unseen { &attempts } else { "-1" }));
            }
            _ => {}
        }
        // A delayed copy waits in an internal queue, so it must name its real destination.
        if self.destination.level() > NO_DELAY {
            added.push((property::REAL_TOPIC, &target));
            added.push((property::REAL_QID, &queue_id));
        }
        let properties = with_properties(old_properties, &added);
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
        let (topic, queue_id) = match delay_target(&retries.delay_levels, self.destination.level())
        {
            Some(delay_queue) => (delay_queue.topic, delay_queue.queue_id),
            None => (target, self.destination.queue_id()),
        };
        AppendMessage {
            reconsume_times: self.request.attempts.reconsume_times_for(self.message),
            ..copy_of(
                self.message,
                topic,
                queue_id,
                properties.as_str().as_bytes(),
            )
        }
    }
}
