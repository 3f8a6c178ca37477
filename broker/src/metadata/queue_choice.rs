//! Chooses a readable queue for a message whose sender chose none, or whose queue was removed while the message was
//! delayed.

use std::sync::atomic::Ordering;

use minimq_protocol::body::TopicConfig;
use minimq_protocol::message::MessageView;

use crate::state::MAX_QUEUES;

use super::Metadata;

impl Metadata {
    /// Chooses a queue for a message without a queue id.
    pub(crate) fn any_queue(&self, topic: &TopicConfig) -> i32 {
        readable_queue(topic, fastrand::i32(0..topic.write_queue_nums.max(1)))
    }

    /// The queue of a message that was delayed or part of a transaction: the one chosen when it was sent or, if the topic
    /// no longer has that queue, another.
    pub(crate) fn delivery_queue(&self, topic: &str, chosen: i32) -> i32 {
        let known = self.topics.get(topic);
        known.map_or(chosen, |topic| readable_queue(&topic, chosen))
    }

    /// Recreates the missing destination topic of a delayed or half message that was stored by a former master without
    /// a metadata journal. Slaves copy such a master's topics only periodically, so the topic may have been lost in the
    /// failover. Consumers would then not find the message.
    pub(crate) fn recreate_topic_lost_in_failover(
        &self,
        waiting: &MessageView,
        topic: &str,
        queue_id: i32,
    ) {
        if waiting.physical_offset() >= self.inherited_end.load(Ordering::Relaxed)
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
        // If there are too many topics, the message is stored all the same.
        let _ = self.add_topic(topic);
    }
}

/// Returns `chosen` if consumers read that queue, and otherwise maps it to a queue that they read.
fn readable_queue(topic: &TopicConfig, chosen: i32) -> i32 {
    let read = topic.read_queue_nums;
    let written = topic.write_queue_nums;
    if read <= 0 || (0..read).contains(&chosen) {
        return chosen;
    }
    // Queues that are read but no longer written will be removed.
    let open = if written > 0 { read.min(written) } else { read };
    chosen.rem_euclid(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_consumers_do_not_read_is_replaced() {
        let queue = |read, write, chosen| {
            let topic = TopicConfig {
                read_queue_nums: read,
                write_queue_nums: write,
                ..TopicConfig::new("T")
            };
            readable_queue(&topic, chosen)
        };
        assert_eq!([0, 3, 4, 7].map(|chosen| queue(4, 8, chosen)), [0, 3, 0, 3]);
        // Half way to two queues.
        assert_eq!([1, 3, 5].map(|chosen| queue(4, 2, chosen)), [1, 3, 1]);
        assert_eq!([1, 9].map(|chosen| queue(4, 0, chosen)), [1, 1]);
        assert_eq!(queue(0, 4, 2), 2, "none is read");
    }
}
