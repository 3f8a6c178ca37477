//! `QueueSlot`: the control state of a message queue, from the rebalance that assigns it to this consumer until the
//! consumer releases it.
//!
//! The pulled messages are buffered in an `AssignedQueue`, which is created only when consuming can start, and is
//! replaced by a seek. The slot holds the state that must outlive it.

use std::sync::Arc;

use minimq_protocol::body::MessageQueue;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::queue::AssignedQueue;
use crate::consumer::health::HealthIndicator;
use crate::consumer::membership::Membership;
use crate::consumer::status::ConsumerPart;

pub(super) struct QueueSlot {
    pub(super) queue: Arc<MessageQueue>,
    /// The queue's message buffer. `None` while the consumer waits for the broker's lock on the queue, or for its start
    /// offset.
    pub(super) owned: watch::Sender<Option<Arc<AssignedQueue>>>,
    pub(super) paused: watch::Sender<bool>,
    /// Cancelled when a rebalance takes the queue away, or the consumer stops.
    pub(super) revoked: CancellationToken,
    /// Reports this queue's problems in the consumer's health status.
    pub(super) indicator: HealthIndicator,
}

impl QueueSlot {
    /// Creates the slot of a newly assigned queue. `membership` is the state that all queues of the consumer share.
    pub(super) fn new(membership: &Membership, queue: MessageQueue) -> Arc<Self> {
        Arc::new(Self {
            owned: watch::Sender::new(None),
            paused: watch::Sender::new(false),
            revoked: membership.stopping.child_token(),
            indicator: membership
                .health
                .indicator(ConsumerPart::Queue(queue.clone())),
            queue: Arc::new(queue),
        })
    }

    pub(super) fn owned(&self) -> Option<Arc<AssignedQueue>> {
        self.owned.borrow().clone()
    }
}
