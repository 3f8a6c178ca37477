//! Makes sure that a message lands where consumers will read it, even if its queue or topic has disappeared while the
//! message waited.

use std::sync::atomic::Ordering;

use minimq_protocol::body::TopicConfig;
use minimq_protocol::message::MessageView;

use crate::state::MAX_QUEUES;

use super::Metadata;

impl Metadata {
    pub(crate) fn random_queue(&self, topic: &TopicConfig) -> i32 {
        readable_queue(topic, fastrand::i32(0..topic.write_queue_nums.max(1)))
    }

    /// The queue to which a waiting message is delivered: the one chosen when it was sent, or another if the topic no
    /// longer has that queue.
    pub(crate) fn delivery_queue(&self, topic: &str, requested_queue: i32) -> i32 {
        let config = self.topics.get(topic);
        config.map_or(requested_queue, |topic| {
            readable_queue(&topic, requested_queue)
        })
    }

    /// Recreates the destination topic of a delayed or transactional message, if a failover may have lost the topic.
    ///
    /// The slaves of some masters, such as Apache RocketMQ's, copy the topics only periodically, and not through the
    /// commit log. A promoted slave may thus have a message but not its topic, and consumers would never find the
    /// message. This affects only messages below `inherited_end`, the end of the log when this broker took over.
    pub(crate) fn recreate_topic_lost_in_failover(
        &self,
        message: &MessageView,
        topic: &str,
        queue_id: i32,
    ) {
        if message.physical_offset() >= self.inherited_end.load(Ordering::Relaxed)
            || self.topics.contains(topic)
        {
            return;
        }
        let default_queues = self.config.get().broker.default_topic_queue_nums;
        let default_queues = i32::try_from(default_queues).unwrap_or(MAX_QUEUES);
        let queues = queue_id
            .saturating_add(1)
            .max(default_queues)
            .clamp(1, MAX_QUEUES);
        let topic = TopicConfig {
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..TopicConfig::new(topic)
        };
        // Creating the topic fails if the broker has too many. The caller stores the message regardless.
        let _ = self.add_topic(topic);
    }
}

/// Returns `requested_queue` if consumers read that queue, and otherwise maps it to a queue that they read.
fn readable_queue(topic: &TopicConfig, requested_queue: i32) -> i32 {
    let read_queues = topic.read_queue_nums;
    let write_queues = topic.write_queue_nums;
    if read_queues <= 0 || (0..read_queues).contains(&requested_queue) {
        return requested_queue;
    }
    // Avoid queues that are readable but not writable: they are being drained for removal.
    let usable_queues = if write_queues > 0 {
        read_queues.min(write_queues)
    } else {
        read_queues
    };
    requested_queue.rem_euclid(usable_queues)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_consumers_do_not_read_is_replaced() {
        let queue = |read, write, requested_queue| {
            let topic = TopicConfig {
                read_queue_nums: read,
                write_queue_nums: write,
                ..TopicConfig::new("T")
            };
            readable_queue(&topic, requested_queue)
        };
        assert_eq!(
            [0, 3, 4, 7].map(|requested_queue| queue(4, 8, requested_queue)),
            [0, 3, 0, 3]
        );
        // The topic is shrinking from four queues to two, so queue 3 is still read.
        assert_eq!(
            [1, 3, 5].map(|requested_queue| queue(4, 2, requested_queue)),
            [1, 3, 1]
        );
        assert_eq!(
            [1, 9].map(|requested_queue| queue(4, 0, requested_queue)),
            [1, 1]
        );
        assert_eq!(
            queue(0, 4, 2),
            2,
            "without read queues, the requested queue stays"
        );
    }
}
