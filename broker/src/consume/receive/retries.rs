//! A group's retry topic has the dead letters that were sent again, and what its members gave back while they pulled. The worker of each
//! topic hands out those that were first sent to that topic, as if they were in further queues of it.
//!
//! All workers of a group share one lane for the retry topic. So the group has an ordinary offset there, from which it can pull again.
//! A worker that meets a message of another topic *parks* it: the message is pending, and its due time stands for its topic.

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::message::MessageView;
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::{name, perm};

use crate::base::{Refusal, may_block};
use crate::config::RequestMode;
use crate::log::records::message_in_queue;
use crate::state::{MAX_QUEUES, Step, step_changes};

use super::due::TopicHash;
use super::queue_ref::QueueRef;
use super::service::Receives;
use super::worker_state::GroupWorker;

/// The topic to which a message of a retry topic was first sent. `None`: it does not say, and any request of the group gets it.
pub(super) fn origin_of(message: &MessageView) -> Option<&str> {
    origin_in(message.topic(), message.properties())
}

/// As [`origin_of`], by the topic and the properties of the message.
pub(crate) fn origin_in<'p>(topic: &str, properties: Properties<'p>) -> Option<&'p str> {
    let group = name::group_of_retry_topic(topic)?;
    let origin = properties.get(property::RETRY_TOPIC)?;
    let is_of_group = origin == topic || name::group_of_dlq_topic(origin) == Some(group);
    (!is_of_group).then_some(origin)
}

impl Receives {
    /// Checks the rights on retries and dead letters that a consumer names by their handles. They may be of any topic of the group.
    pub(crate) fn require_handles(
        &self,
        rights: &Rights,
        (group, topic): (&str, &str),
        id: i32,
        offsets: impl IntoIterator<Item = i64>,
    ) -> Result<(), Refusal> {
        let (topic, queue_id) = match QueueRef::from_wire(id) {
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

    /// Moves a group that receives, with these steps by queue id. Returns the end of the journal.
    pub(crate) fn move_received(
        &self,
        group: &str,
        topic: &str,
        steps: Vec<(i32, Step)>,
    ) -> Result<i64, Refusal> {
        let mut writer = self.log.writer()?;
        writer.write(step_changes(
            (&group.into(), &topic.into()),
            steps.into_iter(),
            writer.most_queues(),
        ))?;
        self.workers.arrived(topic, None);
        Ok(writer.end())
    }

    /// `None` if stock consumers pull. Otherwise with how many other members each shares its queues.
    pub(crate) fn receive_mode(&self, group: &str, topic: &str) -> Option<i32> {
        let by_default =
            || (self.config.get().default_message_request_mode == RequestMode::Pop).then_some(0);
        let mode = self
            .log
            .tables()
            .received
            .mode(group, topic)
            .unwrap_or_else(by_default);
        mode.filter(|_| !topic.starts_with(name::RETRY_PREFIX))
    }

    /// The queues of a group's retry topic whose end is not the group's offset.
    pub(super) fn unfinished_retry_queues(&self, group: &str, retry_topic: &str) -> Vec<i32> {
        let topic = self.topics.get(retry_topic);
        let count = topic.map_or(0, |topic| topic.read_queue_nums.min(MAX_QUEUES));
        let is_unfinished = |id: &i32| {
            let end = self.store.reader().max_offset(retry_topic, *id).get();
            self.offsets.get(group, retry_topic, *id).unwrap_or(0) != end.max(0)
        };
        (0..count).filter(is_unfinished).collect()
    }

    /// A group's retry topic, if it has such a queue.
    pub(crate) fn unfinished_retry_topic(&self, group: &str) -> Option<String> {
        Some(name::retry_topic(group))
            .filter(|topic| !self.unfinished_retry_queues(group, topic).is_empty())
    }

    /// Whether requests for other topics get the messages of the retry topic. They do not while the members ask for it themselves.
    /// Stock push consumers pull it even if they receive, and would get each message twice.
    pub(super) fn hands_out_retries(&self, group: &str, retry_topic: &str) -> bool {
        let topic = self.topics.get(retry_topic);
        topic.is_some_and(|topic| perm::is_readable(topic.perm))
            && self.clients.subscribes(group, retry_topic) != Some(true)
    }
}

impl GroupWorker {
    /// The topic for which a message of this queue is parked. `None`: it is for this worker.
    pub(super) fn parking(&self, id: QueueRef, message: &MessageView) -> Option<TopicHash> {
        let origin = id.is_retry().then(|| origin_of(message))??;
        (*origin != *self.topic).then(|| TopicHash::of(origin))
    }
}
