//! The buffers of `Producer::send_in_group_batched` and `send_keyed_batched`.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::batching::Batching;
use super::stopped_keys::StoppedKeys;
use crate::error::Result;
use crate::message::Message;
use crate::receipt::SendReceipt;

pub(super) struct PendingQueues {
    pub(super) batching: Batching,
    /// By topic: a fair lock that keeps sends in arrival order while they wait for a route or for capacity.
    pub(super) admission_locks: DashMap<String, Arc<tokio::sync::Mutex<()>>>,
    /// Limits the total number of pending messages.
    pub(super) capacity: Arc<Semaphore>,
    /// The pending messages of each queue. An entry exists only while the task that sends its batches is running.
    pub(super) by_queue: Mutex<HashMap<MessageQueue, PendingQueue>>,
    /// Checked and stopped while `by_queue` is locked, so that no message joins a queue behind a failed one.
    pub(super) stopped_keys: StoppedKeys,
}

#[derive(Default)]
pub(super) struct PendingQueue {
    pub(super) waiting: VecDeque<(Message, SendWaiter)>,
    pub(super) bytes: usize,
    pub(super) batch_ready: Arc<Notify>,
}

/// The caller that waits for a pending message's receipt.
pub(super) struct SendWaiter {
    pub(super) key: String,
    /// By this, a repeat of the message is recognised if it fails.
    pub(super) body: Bytes,
    pub(super) enqueued_at: Instant,
    pub(super) deadline: Instant,
    pub(super) result_sender: oneshot::Sender<Result<SendReceipt>>,
    /// The message's share of `PendingQueues::capacity`, released on drop.
    pub(super) _permit: OwnedSemaphorePermit,
}
