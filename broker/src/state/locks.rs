//! The table of queue locks, which ordered consumers take. A lock expires unless its holder renews it.
//!
//! Taking or releasing a lock is written to the journal, but a renewal happens only in memory. So a lock request has
//! three steps:
//!
//! 1. `lockable_by` finds the queues that the client may newly lock.
//! 2. The caller writes those locks to the journal, which applies them with `set`.
//! 3. `renew` refreshes the requested locks that the client now holds.

use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_protocol::body::MessageQueue;

use crate::base::{HashMap, Mutex};

const LOCK_TTL_MS: i64 = 60_000;

/// A client's lock on one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueLock {
    /// The client that holds the lock.
    pub client_id: String,
    /// When the lock was last taken or renewed, ms since 1970.
    pub refreshed_ms: i64,
}

impl QueueLock {
    fn is_expired(&self, now_ms: i64) -> bool {
        now_ms - self.refreshed_ms > LOCK_TTL_MS
    }
}

/// All locks: group → queue → lock.
#[derive(Debug, Default)]
pub struct QueueLocks {
    groups: Mutex<HashMap<String, HashMap<MessageQueue, QueueLock>>>,
    count: AtomicUsize,
}

impl QueueLocks {
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether the queue has a lock, which may have expired.
    pub(crate) fn contains(&self, group: &str, queue: &MessageQueue) -> bool {
        self.groups
            .lock()
            .get(group)
            .is_some_and(|locks| locks.contains_key(queue))
    }

    /// Those of `queues` that the client could newly lock: they are unlocked, or locked by another client that has left
    /// or let its lock expire.
    pub(crate) fn lockable_by(
        &self,
        group: &str,
        client_id: &str,
        queues: &[MessageQueue],
        now_ms: i64,
        has_left: impl Fn(&str) -> bool,
    ) -> Vec<MessageQueue> {
        let groups = self.groups.lock();
        let locks = groups.get(group);
        let is_free = |queue: &&MessageQueue| {
            let lock = locks.and_then(|locks| locks.get(*queue));
            lock.is_none_or(|lock| {
                lock.client_id != client_id
                    && (lock.is_expired(now_ms) || has_left(&lock.client_id))
            })
        };
        queues.iter().filter(is_free).cloned().collect()
    }

    /// Renews the client's locks on `queues`, but takes no new lock. Returns `(queue, false)` for each renewed lock,
    /// and `(queue, true)` for each queue that is unlocked or has another client's expired lock. Omits the queues that
    /// other clients hold.
    pub(crate) fn renew(
        &self,
        group: &str,
        client_id: &str,
        queues: Vec<MessageQueue>,
        now_ms: i64,
    ) -> Vec<(MessageQueue, bool)> {
        let mut groups = self.groups.lock();
        let mut locks = groups.get_mut(group);
        let mut renew_one =
            |queue: MessageQueue| match locks.as_mut().and_then(|locks| locks.get_mut(&queue)) {
                Some(lock) if lock.client_id == client_id => {
                    lock.refreshed_ms = now_ms;
                    Some((queue, false))
                }
                Some(lock) if !lock.is_expired(now_ms) => None,
                _ => Some((queue, true)),
            };
        queues.into_iter().filter_map(&mut renew_one).collect()
    }

    /// Counts every lock as renewed at `time_ms`. The journal has no renewals, so on a new master the locks that are in
    /// use would otherwise seem expired.
    pub(crate) fn renew_all(&self, time_ms: i64) {
        let mut groups = self.groups.lock();
        groups
            .values_mut()
            .flat_map(HashMap::values_mut)
            .for_each(|lock| lock.refreshed_ms = time_ms);
    }

    pub(crate) fn is_held_by(&self, group: &str, queue: &MessageQueue, client_id: &str) -> bool {
        let groups = self.groups.lock();
        let lock = groups.get(group).and_then(|locks| locks.get(queue));
        lock.is_some_and(|lock| lock.client_id == client_id)
    }

    /// A `holder` of `None` releases the lock.
    pub(crate) fn set(
        &self,
        group: String,
        queue: MessageQueue,
        holder: Option<String>,
        refreshed_ms: i64,
    ) {
        let mut groups = self.groups.lock();
        if let Some(client_id) = holder {
            let replaced = groups.entry(group).or_default().insert(
                queue,
                QueueLock {
                    client_id,
                    refreshed_ms,
                },
            );
            self.count
                .fetch_add(usize::from(replaced.is_none()), Ordering::Relaxed);
        } else if let Some(locks) = groups.get_mut(&group) {
            let removed = locks.remove(&queue);
            self.count
                .fetch_sub(usize::from(removed.is_some()), Ordering::Relaxed);
            if locks.is_empty() {
                groups.remove(&group);
            }
        }
    }

    pub(crate) fn expired(&self, now_ms: i64) -> Vec<(String, MessageQueue)> {
        let expired = self
            .snapshot()
            .into_iter()
            .filter(|(.., lock)| lock.is_expired(now_ms));
        expired.map(|(group, queue, _)| (group, queue)).collect()
    }

    /// The swap is not atomic.
    pub(crate) fn swap(&self, other: &Self) {
        self.groups.swap(&other.groups);
        let previous_count = self.count.swap(other.count(), Ordering::Relaxed);
        other.count.store(previous_count, Ordering::Relaxed);
    }

    pub(crate) fn groups(&self) -> Vec<String> {
        self.groups.lock().keys().cloned().collect()
    }

    pub(crate) fn of_group(&self, group: &str) -> HashMap<MessageQueue, QueueLock> {
        self.groups.lock().get(group).cloned().unwrap_or_default()
    }

    /// All locks, as `(group, queue, lock)`.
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
        let try_lock = |group: &str, client: &str, now| {
            let granted = locks.renew(group, client, vec![queue.clone()], now).pop();
            if let Some((queue, is_free)) = granted.clone()
                && is_free
            {
                locks.set(group.into(), queue, Some(client.into()), now);
            }
            granted.is_some()
        };
        assert!(try_lock("G", "c1", 0));
        assert!(!try_lock("G", "c2", LOCK_TTL_MS));
        assert!(try_lock("G", "c1", LOCK_TTL_MS), "refreshed");
        assert!(!try_lock("G", "c2", LOCK_TTL_MS + 1));
        assert!(
            !locks.is_held_by("G", &queue, "c2"),
            "a refused client does not hold the lock"
        );
        assert!(try_lock("H", "c2", 0), "each group has its own lock");
        assert!(try_lock("G", "c2", 2 * LOCK_TTL_MS + 1), "expired");
        locks.set("G".into(), queue.clone(), None, 0);
        assert!(try_lock("G", "c1", 2 * LOCK_TTL_MS + 2));
        assert_eq!(
            locks.expired(3 * LOCK_TTL_MS),
            [("H".to_owned(), queue.clone())]
        );
        locks.renew_all(3 * LOCK_TTL_MS);
        assert_eq!(locks.expired(4 * LOCK_TTL_MS), []);
    }
}
