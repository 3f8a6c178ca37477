//! Removes a broker's write permission from the name server's routes, and restores it. Operators use this to steer
//! producers away from a broker before they stop it. The change is only in memory, and is overwritten when the broker
//! next registers changed topics.

use minimq_protocol::perm;

use super::{Change, Registry, TopicQueue};

impl Registry {
    /// Clears the write bit of all queues of a broker name, and remembers which topics were writable. Returns the
    /// number of topics with queues on that broker, writable or not, and the `Change` to log.
    pub fn wipe_write_permission(&mut self, broker: &str) -> (usize, Vec<Change>) {
        for entry in &self.view.topics {
            let queue = entry.value().queue_of(broker);
            if queue.is_some_and(|queue| queue.perm & perm::WRITE != 0) {
                let wiped = self.write_wiped_topics.entry(broker.into()).or_default();
                wiped.insert(entry.key().clone());
            }
        }
        let is_restored = false;
        self.set_permissions(broker, is_restored, |_, perm| perm & !perm::WRITE)
    }

    /// Restores the write bits that `wipe_write_permission` cleared, and returns the same kind of result. RocketMQ
    /// instead makes all queues readable and writable, which also opens read-only topics and brokers that are being
    /// drained.
    pub fn add_write_permission(&mut self, broker: &str) -> (usize, Vec<Change>) {
        let wiped = self.write_wiped_topics.remove(broker).unwrap_or_default();
        let is_restored = true;
        self.set_permissions(broker, is_restored, |topic, perm| {
            if wiped.contains(topic) {
                perm | perm::WRITE
            } else {
                perm
            }
        })
    }

    /// `new_perm` gets the topic and its old permission. `is_restored` only labels the returned `Change`.
    fn set_permissions(
        &mut self,
        broker: &str,
        is_restored: bool,
        new_perm: impl Fn(&str, i32) -> i32,
    ) -> (usize, Vec<Change>) {
        let topic_count = self.change_queues(
            |_, route| route.queue_of(broker).is_some(),
            |topic, queue| {
                let perm = if &**queue.broker.name() == broker {
                    new_perm(topic, queue.perm)
                } else {
                    queue.perm
                };
                Some(TopicQueue {
                    perm,
                    ..queue.clone()
                })
            },
        );
        if topic_count == 0 {
            return (0, Vec::new());
        }
        let broker = broker.into();
        (
            topic_count,
            vec![Change::Permission {
                broker,
                write: is_restored,
                topics: topic_count,
            }],
        )
    }
}
