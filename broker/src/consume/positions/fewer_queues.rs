//! Refuses to reduce a topic's queue count while a queue that would be removed has unconsumed messages. No consumer
//! would get those messages, and no lag metric would show them.

use minimq_protocol::name;

use crate::base::Refusal;
use crate::state::MAX_QUEUES;

use super::Positions;

impl Positions {
    pub(crate) fn check_queue_reduction(&self, topic: &str, new_count: i32) -> Result<(), Refusal> {
        let current_count = self
            .topics
            .get(topic)
            .map_or(0, |config| config.read_queue_nums);
        if new_count >= current_count {
            return Ok(());
        }
        let groups = self.consumers_of(topic);
        for queue_id in new_count..current_count.min(MAX_QUEUES) {
            let start = self.first_offset(topic, queue_id);
            // Ask the commit log, which also counts the messages that are not dispatched yet.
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
                    "readQueueNums is {new_count}, but messages that {group} has not consumed wait in queue {queue_id} \
                     of {topic} ({} of them): lower writeQueueNums first, and readQueueNums when they are consumed. \
                     `mqadmin group seek GROUP --to end` lets a group give them up",
                    end - position
                )));
            }
        }
        Ok(())
    }

    /// The consumer groups whose progress in a topic this broker tracks, possibly with duplicates. Members of
    /// broadcasting groups track their own progress.
    pub(crate) fn consumers_of(&self, topic: &str) -> Vec<String> {
        if let Some(retry_group) = name::group_of_retry_topic(topic) {
            return vec![retry_group.to_owned()];
        }
        let mut groups = self.clients.groups_subscribing(topic);
        // Leave out broadcasting groups, for which `topics_of` is empty.
        groups.retain(|group| {
            self.clients
                .topics_of(group)
                .iter()
                .any(|subscribed| subscribed == topic)
        });
        groups.extend(self.offsets.groups_of(topic));
        groups
    }
}
