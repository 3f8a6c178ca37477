//! `QueueSlot`: the part of an assigned queue's state that must outlive a seek.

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
    /// The part of the state that a seek replaces. `None` while this consumer does not own the queue.
    pub(super) owned: watch::Sender<Option<Arc<AssignedQueue>>>,
    /// Set by `PullConsumer::pause`.
    pub(super) paused: watch::Sender<bool>,
    /// Cancelled when a rebalance takes the queue away, or the consumer stops.
    pub(super) revoked: CancellationToken,
    pub(super) indicator: HealthIndicator,
}

impl QueueSlot {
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
