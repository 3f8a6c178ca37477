//! Locks on queues for ordered consumption (`RebalanceLockManager` of RocketMQ 4.9.8). The journal has who holds a lock, but not its
//! renewals. A lock that is not renewed for 60 s may be taken over.

use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::{LockBatchBody, MessageQueue};

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::log::{Log, PendingChange};
use crate::state::{Change, QueueLocks};

/// Grants and frees locks on queues.
pub(crate) struct Locking {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) log: Arc<Log>,
    pub(crate) locks: Arc<QueueLocks>,
}

impl Locking {
    /// Also returns the queues that the client holds now.
    pub(crate) fn lock(
        &self,
        body: LockBatchBody,
    ) -> Result<(PendingChange, Vec<MessageQueue>), Refusal> {
        let durability = self.log.begin_change().allow_without_slave();
        let group = &body.consumer_group;
        let client = &body.client_id;
        let mut writer = self.log.journal.writer()?;
        let at_ms = self.clock.now_ms();
        let new = self.locks.free_for(group, client, &body.mq_set, at_ms);
        // An elected master that has lost its slaves must not even renew: another one may be granting the same queues.
        if !new.is_empty() || self.config.get().store.enable_controller_mode {
            self.log.refuse_changes()?;
        }
        writer.write(new.into_iter().map(|queue| Change::Lock {
            group: group.clone(),
            queue,
            holder: Some(client.clone()),
            at_ms,
        }))?;
        let granted = self.locks.renew(group, client, body.mq_set, at_ms);
        let granted = granted.into_iter().map(|(queue, _)| queue).collect();
        // What is renewed may have been granted a moment ago, by a request that was not confirmed.
        Ok((durability.until(writer.locks_end()), granted))
    }

    pub(crate) fn unlock(&self, mut body: LockBatchBody) -> Result<PendingChange, Refusal> {
        let durability = self.log.begin_change().allow_without_slave();
        let group = &body.consumer_group;
        let mut writer = self.log.writer()?;
        body.mq_set
            .retain(|queue| self.locks.is_held_by(group, queue, &body.client_id));
        let free = |queue| Change::Lock {
            group: group.clone(),
            queue,
            holder: None,
            at_ms: 0,
        };
        writer.write(body.mq_set.into_iter().map(free))?;
        Ok(durability.until(writer.locks_end()))
    }

    /// On a master: frees the queues whose locks have expired. If that fails, they can be taken over all the same.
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
