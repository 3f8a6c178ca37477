//! Delivers a group's retry topic to POP consumers. That topic holds replayed dead letters, and messages that members
//! sent back while they were in pull mode. A worker delivers the retries that were originally sent to its topic, as if
//! they were in extra queues of that topic.
//!
//! All workers of a group share one record of their progress in the retry topic, so the group has an ordinary offset
//! there and can switch back to pull mode.

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::{name, perm};

use super::due::TopicHash;
use super::queue_ref::QueueRef;
use super::service::ReceiveService;
use super::worker_state::GroupWorker;
use crate::base::{Refusal, may_block};
use crate::config::RequestMode;
use crate::log::records::message_in_queue;
use crate::state::{MAX_QUEUES, QueueOffsets, Step, step_changes};

/// The original topic of a message in a retry topic. `None` if the message names no topic, or only the group's own
/// retry or dead-letter topic. Any request of the group may get such a message.
pub(super) fn origin_of(message: &MessageView) -> Option<&str> {
    original_topic_of_retry(message.topic(), message.properties())
}

pub(crate) fn original_topic_of_retry<'p>(
    topic: &str,
    properties: Properties<'p>,
) -> Option<&'p str> {
    let group = name::group_of_retry_topic(topic)?;
    let origin = properties.get(property::RETRY_TOPIC)?;
    let is_groups_retry_or_dlq = origin == topic || name::group_of_dlq_topic(origin) == Some(group);
    (!is_groups_retry_or_dlq).then_some(origin)
}

impl ReceiveService {
    /// Checks that a consumer may consume the retries or dead letters that its receipt handles name. Each is checked
    /// separately, because they may come from different topics.
    pub(crate) fn authorize_handles(
        &self,
        rights: &Rights,
        (group, topic): (&str, &str),
        wire_queue_id: i32,
        offsets: impl IntoIterator<Item = i64>,
    ) -> Result<(), Refusal> {
        let (topic, queue_id) = match QueueRef::from_wire(wire_queue_id) {
            QueueRef::Retry(id) => (name::retry_topic(group), id),
            QueueRef::Topic(id) if rights.checks_each_message_of(topic) => (topic.to_owned(), id),
            QueueRef::Topic(_) => return Ok(()),
        };
        may_block(|| {
            for offset in offsets {
                if let Some(message) = message_in_queue(&self.store, &topic, queue_id, offset)? {
                    rights.require(rights.on_message(AccessLevel::Consume, &message))?;
                }
            }
            Ok(())
        })
    }

    /// Moves a POP group to `targets` by writing `steps`, each with its queue id. Returns the log offset at which the
    /// changes end.
    pub(crate) fn move_pop_position(
        &self,
        group: &str,
        topic: &str,
        targets: &QueueOffsets,
        steps: Vec<(i32, Step)>,
    ) -> Result<i64, Refusal> {
        let mut writer = self.log.writer()?;
        self.positions
            .jump(&mut writer, (group, topic), targets, |writer| {
                writer.write(step_changes(
                    (&group.into(), &topic.into()),
                    steps.into_iter(),
                    writer.max_queues_per_change(),
                ))
            })?;
        self.workers.notify_new_messages(topic, None);
        Ok(writer.end())
    }

    /// The mode that the broker assigns to Apache RocketMQ's consumers. `None` means pull. `Some(n)` means POP, with
    /// each member sharing its queues with `n` others.
    pub(crate) fn receive_mode(&self, group: &str, topic: &str) -> Option<i32> {
        let by_default =
            || (self.config.get().default_message_request_mode == RequestMode::Pop).then_some(0);
        let mode = self
            .log
            .tables()
            .in_flight
            .mode(group, topic)
            .unwrap_or_else(by_default);
        mode.filter(|_| !topic.starts_with(name::RETRY_PREFIX))
    }

    /// The ids of the retry topic's queues in which the group's offset is not at the end.
    pub(super) fn unfinished_retry_queues(&self, group: &str, retry_topic: &str) -> Vec<i32> {
        let topic = self.topics.get(retry_topic);
        let count = topic.map_or(0, |topic| topic.read_queue_nums.min(MAX_QUEUES));
        let is_unfinished = |id: &i32| {
            let end = self.store.reader().max_offset(retry_topic, *id).get();
            self.offsets.get(group, retry_topic, *id).unwrap_or(0) != end.max(0)
        };
        (0..count).filter(is_unfinished).collect()
    }

    pub(crate) fn unfinished_retry_topic(&self, group: &str) -> Option<String> {
        Some(name::retry_topic(group))
            .filter(|topic| !self.unfinished_retry_queues(group, topic).is_empty())
    }

    /// Whether the group's POP requests should also return the messages of its retry topic. False while the members
    /// subscribe to the retry topic themselves: Apache RocketMQ's push consumers pull it even in POP mode, and would
    /// get each message twice.
    pub(super) fn delivers_retries(&self, group: &str, retry_topic: &str) -> bool {
        let topic = self.topics.get(retry_topic);
        topic.is_some_and(|topic| perm::is_readable(topic.perm))
            && self.clients.subscribes(group, retry_topic) != Some(true)
    }
}

impl GroupWorker {
    /// The other topic for which a message must be parked, or `None` if this worker delivers it.
    pub(super) fn park_target(&self, id: QueueRef, message: &MessageView) -> Option<TopicHash> {
        let origin = id.is_retry().then(|| origin_of(message))??;
        (*origin != *self.topic).then(|| TopicHash::of(origin))
    }
}
