//! Removes the write permission of a broker before it is stopped, and restores it. The change is only in memory, and
//! the next changed registration replaces it.

use minimq_protocol::perm;

use super::{Change, Registry, TopicQueue};

impl Registry {
    /// Clears the write bit of all queues at a broker name. Returns the number of topics with queues there, including
    /// those that had no write bit.
    pub fn wipe_write_permission(&mut self, broker: &str) -> (usize, Vec<Change>) {
        for entry in &self.view.topics {
            let queue = entry.value().queue_of(broker);
            if queue.is_some_and(|queue| queue.perm & perm::WRITE != 0) {
                let wiped = self.write_wiped_topics.entry(broker.into()).or_default();
                wiped.insert(entry.key().clone());
            }
        }
        self.set_permissions(broker, false, |_, perm| perm & !perm::WRITE)
    }

    /// Gives all queues at a broker name the permission that was registered. RocketMQ sets read and write instead, which
    /// opens read-only topics and sets that are being drained.
    pub fn add_write_permission(&mut self, broker: &str) -> (usize, Vec<Change>) {
        let wiped = self.write_wiped_topics.remove(broker).unwrap_or_default();
        self.set_permissions(broker, true, |topic, perm| {
            if wiped.contains(topic) {
                perm | perm::WRITE
            } else {
                perm
            }
        })
    }

    fn set_permissions(
        &mut self,
        broker: &str,
        write: bool,
        change: impl Fn(&str, i32) -> i32,
    ) -> (usize, Vec<Change>) {
        let topics = self.change_queues(
            |_, route| route.queue_of(broker).is_some(),
            |topic, queue| {
                let perm = if &**queue.broker.name() == broker {
                    change(topic, queue.perm)
                } else {
                    queue.perm
                };
                Some(TopicQueue {
                    perm,
                    ..queue.clone()
                })
            },
        );
        if topics == 0 {
            return (0, Vec::new());
        }
        let broker = broker.into();
        (
            topics,
            vec![Change::Permission {
                broker,
                write,
                topics,
            }],
        )
    }
}
