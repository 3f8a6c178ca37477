//! Locks on queues for ordered consumption (`RebalanceLockManager` of RocketMQ 4.9.8). The journal records who holds a
//! lock; renewals are kept only in memory. A lock that is not renewed for 60 s may be taken over.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::{LockBatchBody, MessageQueue};

use crate::base::{Identity, Refusal, check_length};
use crate::config::BrokerConfig;
use crate::log::{Log, PendingChange};
use crate::metadata::Metadata;
use crate::state::{Change, QueueLocks};

/// Clients may lock queues that this broker does not have, but only while there are fewer than
/// `maxQueueLocks / UNKNOWN_QUEUE_DIVISOR` locks in all.
const UNKNOWN_QUEUE_DIVISOR: usize = 100;

/// When a client may take over a lock that another client holds.
pub(crate) enum Takeover {
    AfterExpiry,
    /// After expiry, or as soon as the holder's client id is not in `members`. Ordered consumers do not ask for this,
    /// because a holder that has only lost its connection may still run a handler.
    FromFormerMembers {
        members: HashSet<String>,
    },
}

pub(crate) struct Locking {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) identity: Arc<Identity>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) log: Arc<Log>,
    pub(crate) locks: Arc<QueueLocks>,
}

impl Locking {
    /// Acquires or renews locks. Returns the pending change, and the requested queues that the client now holds.
    pub(crate) fn lock(
        &self,
        mut body: LockBatchBody,
        takeover: &Takeover,
    ) -> Result<(PendingChange, Vec<MessageQueue>), Refusal> {
        self.check_names(&body)?;
        remove_duplicates(&mut body.mq_set);
        let durability = self.log.capture_durability().allow_without_slave();
        let group = &body.consumer_group;
        let client = &body.client_id;
        let mut writer = self.log.journal.writer()?;
        let at_ms = self.clock.now_ms();
        let has_left = |holder: &str| match takeover {
            Takeover::AfterExpiry => false,
            Takeover::FromFormerMembers { members } => !members.contains(holder),
        };
        let mut newly_locked = self
            .locks
            .lockable_by(group, client, &body.mq_set, at_ms, has_left);
        // With elected masters even a renewal needs this check, because a master that has lost its slaves may have been
        // replaced by one that grants the same queues.
        if !newly_locked.is_empty() || self.config.get().store.enable_controller_mode {
            self.log.check_changes_allowed()?;
        }
        let refusal = self.truncate_to_limit(group, &mut newly_locked);
        writer.write(newly_locked.into_iter().map(|queue| Change::Lock {
            group: group.clone(),
            queue,
            holder: Some(client.clone()),
            at_ms,
        }))?;
        let granted = self.locks.renew(group, client, body.mq_set, at_ms);
        // A queue that is still free was left out above because of the limit, and is not granted.
        let granted = granted.into_iter().filter(|(_, is_free)| !is_free);
        let granted: Vec<_> = granted.map(|(queue, _)| queue).collect();
        if let Some(refusal) = refusal {
            tracing::warn!(group, "a queue is not locked: {}", refusal.remark);
            // Refuse only if nothing is granted, because a refusal makes the client give up even the queues that it
            // holds.
            if granted.is_empty() {
                return Err(refusal);
            }
        }
        // The response waits for all lock records, not only this request's. A renewed lock may have been granted a
        // moment ago, and its record may not be durable yet.
        Ok((durability.for_change_ending_at(writer.locks_end()), granted))
    }

    /// Limits the length of the names, because the journal repeats them for each queue.
    fn check_names(&self, body: &LockBatchBody) -> Result<(), Refusal> {
        check_length("a client id", &body.client_id)?;
        self.metadata.check_group_length(&body.consumer_group)?;
        body.mq_set.iter().try_for_each(|queue| {
            self.metadata.check_topic_length(&queue.topic)?;
            check_length("the name of a broker", &queue.broker_name)
        })
    }

    fn has_queue(&self, queue: &MessageQueue) -> bool {
        let topic = self.log.tables().topics.get(&queue.topic);
        let queues = topic.map_or(0, |topic| topic.read_queue_nums);
        queue.broker_name == self.identity.name && (0..queues).contains(&queue.queue_id)
    }

    /// Removes the queues whose locks would exceed the limit, and returns a refusal if there were any.
    fn truncate_to_limit(&self, group: &str, queues: &mut Vec<MessageQueue>) -> Option<Refusal> {
        let limit = self.config.get().max_queue_locks;
        let limit_for_unknown = limit.div_ceil(UNKNOWN_QUEUE_DIVISOR);
        let mut count = self.locks.count();
        let requested = queues.len();
        queues.retain(|queue| {
            // Taking over an existing lock adds no entry.
            if self.locks.contains(group, queue) {
                return true;
            }
            let has_room = count < limit_for_unknown || count < limit && self.has_queue(queue);
            count += usize::from(has_room);
            has_room
        });
        (queues.len() < requested).then(|| {
            Refusal::error(format!(
                "the broker keeps {limit} locks (maxQueueLocks), and above {limit_for_unknown} it locks only queues \
                 that it has"
            ))
        })
    }

    pub(crate) fn unlock(&self, mut body: LockBatchBody) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().allow_without_slave();
        let group = &body.consumer_group;
        let mut writer = self.log.writer()?;
        body.mq_set
            .retain(|queue| self.locks.is_held_by(group, queue, &body.client_id));
        remove_duplicates(&mut body.mq_set);
        let free = |queue| Change::Lock {
            group: group.clone(),
            queue,
            holder: None,
            at_ms: 0,
        };
        writer.write(body.mq_set.into_iter().map(free))?;
        Ok(durability.for_change_ending_at(writer.locks_end()))
    }

    /// On a master: frees the queues whose locks have expired. If the write fails, the expired locks can still be taken
    /// over.
    pub(crate) fn free_expired_locks(&self) {
        if let Ok(mut writer) = self.log.writer() {
            let expired = self.locks.expired(self.clock.now_ms()).into_iter();
            let _ = writer.write(expired.map(|(group, queue)| Change::Lock {
                group,
                queue,
                holder: None,
                at_ms: 0,
            }));
        }
    }
}

fn remove_duplicates(queues: &mut Vec<MessageQueue>) {
    let mut seen = HashSet::new();
    queues.retain(|queue| seen.insert(queue.clone()));
}
