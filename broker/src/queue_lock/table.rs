//! The table of locks.

use std::collections::HashMap;

use minimq_protocol::body::MessageQueue;
use parking_lot::Mutex;

/// Life of a lock that is not refreshed, ms.
const LIFE_MS: i64 = 60_000;

/// One lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueLock {
    /// The client that holds the lock.
    pub client_id: String,
    /// When it was last taken or refreshed, ms since 1970.
    pub refreshed_ms: i64,
}

impl QueueLock {
    fn is_expired(&self, now_ms: i64) -> bool {
        now_ms - self.refreshed_ms > LIFE_MS
    }
}

/// All locks: group → queue → lock.
#[derive(Debug, Default)]
pub struct QueueLocks {
    groups: Mutex<HashMap<String, HashMap<MessageQueue, QueueLock>>>,
}

impl QueueLocks {
    /// Locks the queues that are free, expired or already locked by the client. Returns the queues that it holds now.
    pub fn lock(
        &self,
        group: &str,
        client_id: &str,
        queues: Vec<MessageQueue>,
        now_ms: i64,
    ) -> Vec<MessageQueue> {
        let mut groups = self.groups.lock();
        let locks = groups.entry(group.to_owned()).or_default();
        let mut granted = Vec::new();
        for queue in queues {
            let held = locks
                .get(&queue)
                .is_some_and(|lock| lock.client_id != client_id && !lock.is_expired(now_ms));
            if !held {
                let lock = QueueLock {
                    client_id: client_id.to_owned(),
                    refreshed_ms: now_ms,
                };
                locks.insert(queue.clone(), lock);
                granted.push(queue);
            }
        }
        granted
    }

    /// Releases the queues that the client holds.
    pub fn unlock(&self, group: &str, client_id: &str, queues: &[MessageQueue]) {
        let mut groups = self.groups.lock();
        let Some(locks) = groups.get_mut(group) else {
            return;
        };
        for queue in queues {
            if locks
                .get(queue)
                .is_some_and(|lock| lock.client_id == client_id)
            {
                locks.remove(queue);
            }
        }
        if locks.is_empty() {
            groups.remove(group);
        }
    }

    /// Drops expired locks.
    pub fn expire(&self, now_ms: i64) {
        self.groups.lock().retain(|_, locks| {
            locks.retain(|_, lock| !lock.is_expired(now_ms));
            !locks.is_empty()
        });
    }

    /// All locks.
    pub fn snapshot(&self) -> Vec<(String, MessageQueue, QueueLock)> {
        let groups = self.groups.lock();
        groups
            .iter()
            .flat_map(|(group, locks)| {
                locks
                    .iter()
                    .map(|(queue, lock)| (group.clone(), queue.clone(), lock.clone()))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_has_one_holder_until_it_expires_or_is_given_back() {
        let locks = QueueLocks::default();
        let queue = MessageQueue::new("T", "b", 0);
        let try_lock =
            |client: &str, now| !locks.lock("G", client, vec![queue.clone()], now).is_empty();
        assert!(try_lock("c1", 0));
        assert!(!try_lock("c2", LIFE_MS));
        assert!(try_lock("c1", LIFE_MS), "refreshed");
        assert!(!try_lock("c2", LIFE_MS + 1));
        locks.unlock("G", "c2", std::slice::from_ref(&queue));
        assert!(!try_lock("c2", LIFE_MS + 1), "a stranger cannot release it");
        assert!(
            !locks.lock("H", "c2", vec![queue.clone()], 0).is_empty(),
            "groups are apart"
        );
        assert!(try_lock("c2", 2 * LIFE_MS + 1), "expired");
        locks.unlock("G", "c2", std::slice::from_ref(&queue));
        assert!(try_lock("c1", 2 * LIFE_MS + 2));
        locks.expire(4 * LIFE_MS);
        assert!(locks.snapshot().is_empty());
    }
}
