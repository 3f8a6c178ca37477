//! Acquires, renews and releases a consumer's queue locks at the brokers (`RebalanceImpl` of RocketMQ 4.9.8).
//!
//! Each broker has its own task, which sends all lock and unlock requests to it. So an unlock never overtakes a lock,
//! and a hung broker does not delay the requests to other brokers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody, MessageQueue};
use minimq_protocol::code::request;
use minimq_protocol::header::{FIFO_TOPICS, FROM_FORMER_MEMBERS};
use minimq_remoting::Connection;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::lease::{HANDOVER_TIME, Lease, LockHolder, LockState};
use crate::consumer::membership::Membership;
use crate::error::answers::body_of;
use crate::error::{Error, Result};

const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// How often to ask for a lock that another member is probably about to release.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Kept short, because stopping the consumer waits for the unlock.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct QueueLocks {
    membership: Arc<Membership>,
    has_handler: bool,
    by_broker: Mutex<HashMap<String, Arc<BrokerLocks>>>,
}

impl QueueLocks {
    pub(super) fn new(membership: Arc<Membership>, has_handler: bool) -> Self {
        Self {
            membership,
            has_handler,
            by_broker: Mutex::default(),
        }
    }

    fn broker_locks(&self, queue: &MessageQueue) -> Arc<BrokerLocks> {
        let create = || {
            Arc::new(BrokerLocks {
                membership: self.membership.clone(),
                has_handler: self.has_handler,
                broker_name: queue.broker_name.clone(),
                table: Mutex::default(),
                changed: Notify::new(),
            })
        };
        self.by_broker
            .lock()
            .entry(queue.broker_name.clone())
            .or_insert_with(create)
            .clone()
    }

    /// Releases a lock that an earlier process with this client id may have left. The broker would otherwise consider
    /// the lock held by a live member.
    pub(super) fn release_stale(&self, queue: &MessageQueue) {
        let broker_locks = self.broker_locks(queue);
        let mut table = broker_locks.table.lock();
        if !table.claimed.contains_key(queue) {
            table.to_unlock.insert(queue.clone());
            table.unlock_due = Some(Instant::now());
            broker_locks.wake(&mut table);
        }
    }

    /// Returns a *claim*: a standing request for the queue's lock, whether or not the broker has granted it. The lock
    /// is requested and renewed until the claim is released.
    pub(super) fn claim(&self, queue: &MessageQueue) -> LockClaim {
        let broker_locks = self.broker_locks(queue);
        let (state, receiver) = watch::channel(LockState::Requested);
        let now = Instant::now();
        let mut table = broker_locks.table.lock();
        table.to_unlock.remove(queue);
        let earlier_claim = table.claimed.insert(
            queue.clone(),
            ClaimEntry {
                state,
                claimed_at: now,
                due: now,
            },
        );
        debug_assert!(earlier_claim.is_none(), "a queue has one claim at a time");
        broker_locks.wake(&mut table);
        drop(table);
        LockClaim {
            broker_locks,
            queue: queue.clone(),
            lease: Lease::new(receiver),
        }
    }
}

pub(super) struct LockClaim {
    broker_locks: Arc<BrokerLocks>,
    queue: MessageQueue,
    pub(super) lease: Lease,
}

impl LockClaim {
    /// Returns after the first attempt to unlock the queue.
    pub(super) async fn release(self) {
        {
            let mut table = self.broker_locks.table.lock();
            let entry = table
                .claimed
                .remove(&self.queue)
                .expect("only the claim removes its entry");
            table.released.push(entry);
            // Unlock even if the lock was never granted: a request may be in flight, or its answer may have been lost.
            table.to_unlock.insert(self.queue);
            // While the consumer stops and other claims are still to be released, delay the unlock, so that one request
            // covers all queues. The delay costs nothing: other members ask for these queues only after this consumer
            // has left the group.
            let has_more_to_release =
                self.broker_locks.membership.stopping.is_cancelled() && !table.claimed.is_empty();
            let delay = if has_more_to_release {
                RETRY_INTERVAL
            } else {
                Duration::ZERO
            };
            table.unlock_due = Some(Instant::now() + delay);
        }
        self.broker_locks.changed.notify_one();
        self.lease.wait_until_released().await;
    }
}

struct BrokerLocks {
    membership: Arc<Membership>,
    has_handler: bool,
    broker_name: String,
    table: Mutex<LockTable>,
    changed: Notify,
}

#[derive(Default)]
struct LockTable {
    claimed: BTreeMap<MessageQueue, ClaimEntry>,
    /// Released claims whose unlock request has not been sent yet. Dropping an entry lets `LockClaim::release` return.
    released: Vec<ClaimEntry>,
    to_unlock: BTreeSet<MessageQueue>,
    unlock_due: Option<Instant>,
    /// The connection on which the locks were last granted. When it closes, other members may take them.
    connection: Option<Connection>,
    has_task: bool,
}

impl LockTable {
    fn make_all_due(&mut self) {
        let now = Instant::now();
        self.claimed.values_mut().for_each(|entry| entry.due = now);
    }
}

struct ClaimEntry {
    state: watch::Sender<LockState>,
    claimed_at: Instant,
    /// When to send the next lock request.
    due: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LockMode {
    OnlyIfFree,
    /// Also takes over the locks of clients that have left the group, since a crashed member never unlocks. Ordered
    /// consumers wait for the lock to expire instead, because the holder may still be running.
    AlsoFromFormerMembers,
}

struct LockAnswer {
    granted: BTreeSet<MessageQueue>,
    holder_of_refused: LockHolder,
    connection: Connection,
}

impl BrokerLocks {
    fn wake(self: &Arc<Self>, table: &mut LockTable) {
        if !std::mem::replace(&mut table.has_task, true) {
            tokio::spawn(self.clone().run());
        }
        self.changed.notify_one();
    }

    /// Ends when nothing is claimed or left to unlock.
    async fn run(self: Arc<Self>) {
        loop {
            self.send_due_unlocks().await;
            self.send_due_locks(LockMode::OnlyIfFree).await;
            self.send_due_locks(LockMode::AlsoFromFormerMembers).await;
            let (due, connection) = {
                let mut table = self.table.lock();
                let Some(due) = table
                    .claimed
                    .values()
                    .map(|entry| entry.due)
                    .chain(table.unlock_due)
                    .min()
                else {
                    table.has_task = false;
                    table.connection = None;
                    return;
                };
                (due, table.connection.clone())
            };
            let closed = OptionFuture::from(connection.as_ref().map(Connection::closed));
            tokio::select! {
                () = sleep_until(due) => {}
                () = self.changed.notified() => {}
                Some(()) = closed => {
                    let mut table = self.table.lock();
                    table.connection = None;
                    table.make_all_due();
                }
            }
        }
    }

    /// A renewal never takes a lock from another client.
    fn lock_mode_of(&self, queue: &MessageQueue, entry: &ClaimEntry) -> LockMode {
        let is_held = matches!(*entry.state.borrow(), LockState::Held { .. });
        if is_held
            || self.membership.is_ordered(&queue.topic)
            || entry.claimed_at.elapsed() < HANDOVER_TIME
        {
            LockMode::OnlyIfFree
        } else {
            LockMode::AlsoFromFormerMembers
        }
    }

    async fn send_due_locks(&self, mode: LockMode) {
        let requested_at = Instant::now();
        let queues: Vec<MessageQueue> = {
            let table = self.table.lock();
            let due = table.claimed.iter().filter(|(queue, entry)| {
                entry.due <= requested_at && self.lock_mode_of(queue, entry) == mode
            });
            due.map(|(queue, _)| queue.clone()).collect()
        };
        if queues.is_empty() {
            return;
        }
        let answer = self.request_locks(&queues, mode).await;
        let mut table = self.table.lock();
        if let Ok(answer) = &answer {
            // After a reconnect, the locks granted on the old connection are uncertain, so renew them all.
            let old_connection = table.connection.replace(answer.connection.clone());
            if old_connection.is_some_and(|old| old.id() != answer.connection.id()) {
                table.make_all_due();
            }
        }
        let now = Instant::now();
        for queue in &queues {
            let Some(entry) = table.claimed.get_mut(queue) else {
                continue;
            };
            let was_held = matches!(*entry.state.borrow(), LockState::Held { .. });
            let is_lost = matches!(*entry.state.borrow(), LockState::Lost);
            entry.due = now + RETRY_INTERVAL;
            let state = match &answer {
                // A lost lock stays lost until the queue is claimed anew.
                _ if is_lost => continue,
                Ok(answer) if answer.granted.contains(queue) => {
                    entry.due = requested_at + RENEW_INTERVAL;
                    LockState::Held {
                        since: requested_at,
                        connection: answer.connection.clone(),
                    }
                }
                Ok(_) if was_held => LockState::Lost,
                Ok(answer) => {
                    if entry.claimed_at.elapsed() < HANDOVER_TIME {
                        entry.due = now + HANDOVER_RETRY_INTERVAL;
                    }
                    LockState::Refused(answer.holder_of_refused)
                }
                // A failed renewal changes nothing: the lease ages, and the request is retried.
                Err(_) if was_held => continue,
                Err(error) => LockState::Unavailable(error.clone()),
            };
            entry.state.send_replace(state);
        }
    }

    async fn request_locks(&self, queues: &[MessageQueue], mode: LockMode) -> Result<LockAnswer> {
        let core = &self.membership.core;
        let addr = core.master(&queues[0].topic, &self.broker_name).await?;
        let mut request = self.build_request(request::LOCK_BATCH_MQ, queues.to_vec());
        if mode == LockMode::AlsoFromFormerMembers {
            request = request.with_ext(FROM_FORMER_MEMBERS, "true");
        }
        let connection = core.remoting.connect(&addr).await?;
        let answer = core
            .call(&addr, request, core.settings.request_timeout)
            .await?;
        let body = body_of(&addr, &answer, LockBatchResponseBody::from_json)?;
        // An application that polls decides the order of its work itself.
        if let Some(topics) = answer.ext.get(FIFO_TOPICS).filter(|_| self.has_handler) {
            self.membership.record_fifo_topics(topics.split(','));
        }
        Ok(LockAnswer {
            granted: body.lock_ok_mq_set.into_iter().collect(),
            // If the broker echoes `FROM_FORMER_MEMBERS`, it supports that field, so any lock that it still refused
            // belongs to a live member.
            holder_of_refused: if answer.ext.contains(FROM_FORMER_MEMBERS) {
                LockHolder::Member
            } else {
                LockHolder::Unknown
            },
            connection,
        })
    }

    /// While the consumer runs, an unlock is repeated after a retryable error. A broker keeps its locks across a
    /// restart, so the queue's next owner would otherwise have to wait for the lock.
    async fn send_due_unlocks(&self) {
        let Membership { core, stopping, .. } = &*self.membership;
        // Holding `_released` until the end makes `LockClaim::release` return only after the attempt.
        let (queues, _released) = {
            let mut table = self.table.lock();
            if table
                .unlock_due
                .take_if(|due| *due <= Instant::now())
                .is_none()
            {
                return;
            }
            (
                Vec::from_iter(table.to_unlock.iter().cloned()),
                std::mem::take(&mut table.released),
            )
        };
        if queues.is_empty() {
            return;
        }
        let unlocked = match core.routes.master(&self.broker_name) {
            Some(addr) => {
                core.call(
                    &addr,
                    self.build_request(request::UNLOCK_BATCH_MQ, queues.clone()),
                    UNLOCK_TIMEOUT,
                )
                .await
            }
            None => Err(Error::broker_not_found(&self.broker_name)),
        };
        let mut table = self.table.lock();
        match unlocked {
            Err(error) if error.is_retryable() && !stopping.is_cancelled() => {
                tracing::debug!(broker = self.broker_name, %error, "queues are not unlocked yet");
                table
                    .unlock_due
                    .get_or_insert(Instant::now() + RETRY_INTERVAL);
            }
            // The unlock has succeeded, or will not be repeated. Keep only the queues that were added during the
            // request. `queues` comes from a `BTreeSet`, so it is sorted.
            _ => table
                .to_unlock
                .retain(|queue| queues.binary_search(queue).is_err()),
        }
    }

    fn build_request(&self, code: i32, queues: Vec<MessageQueue>) -> Command {
        let body = LockBatchBody {
            client_id: self.membership.core.client_id.clone(),
            consumer_group: self.membership.group.clone(),
            mq_set: queues,
        };
        Command::request(code).with_body(body.to_wire())
    }
}
