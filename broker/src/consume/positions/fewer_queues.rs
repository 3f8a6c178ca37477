//! Keeps a topic from losing a queue in which messages wait. No consumer would get them, and no lag would show them.

use minimq_protocol::name;

use crate::base::Refusal;
use crate::state::MAX_QUEUES;

use super::Positions;

impl Positions {
    /// Refuses to lower `readQueueNums` to `queues` while a message waits for a group in one of the other queues.
    pub(crate) fn keep_unread_queues(&self, topic: &str, queues: i32) -> Result<(), Refusal> {
        let before = self
            .topics
            .get(topic)
            .map_or(0, |known| known.read_queue_nums);
        if queues >= before {
            return Ok(());
        }
        let groups = self.consumers_of(topic);
        for queue_id in queues..before.min(MAX_QUEUES) {
            let start = self.first_offset(topic, queue_id);
            // The log also knows the messages that are not in their queue yet.
            let end = self
                .store
                .log_store()
                .next_queue_offset(topic, queue_id)
                .get();
            let slowest = groups
                .iter()
                .map(|group| (self.position(group, topic, queue_id), group))
                .min();
            let Some((position, group)) = slowest else {
                break;
            };
            let position = position.max(start);
            if position < end {
                return Err(Refusal::error(format!(
                    "readQueueNums is {queues}, but messages that {group} has not consumed wait in queue {queue_id} of {topic} \
                     ({} of them): lower writeQueueNums first, and readQueueNums when they are consumed. \
                     `mqadmin group seek GROUP --to end` lets a group give them up",
                    end - position
                )));
            }
        }
        Ok(())
    }

    /// The groups whose progress in a topic this broker keeps. It does not keep that of a group that broadcasts.
    pub(crate) fn consumers_of(&self, topic: &str) -> Vec<String> {
        if let Some(owner) = name::group_of_retry_topic(topic) {
            return vec![owner.to_owned()];
        }
        let mut groups = self.clients.groups_subscribing(topic);
        groups.retain(|group| {
            self.clients
                .topics_of(group)
                .iter()
                .any(|shared| shared == topic)
        });
        groups.extend(self.offsets.groups_of(topic));
        groups
    }
}
