//! The ordered sends that wait for each queue.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::batching::Batching;
use super::receipt::SendReceipt;
use crate::error::Result;
use crate::message::Message;

/// The lanes of a producer.
pub(super) struct Lanes {
    pub(super) batching: Batching,
    /// By topic. Sends pass it in the order in which they came, also while they wait for a route or for room.
    pub(super) entrances: DashMap<String, Arc<tokio::sync::Mutex<()>>>,
    /// Limits the messages in all lanes.
    pub(super) room: Arc<Semaphore>,
    /// A lane exists while its task runs.
    pub(super) lanes: Mutex<HashMap<MessageQueue, Lane>>,
}

#[derive(Default)]
pub(super) struct Lane {
    pub(super) waiting: VecDeque<(Message, Ticket)>,
    pub(super) bytes: usize,
    /// It has enough for a batch.
    pub(super) filled: Arc<Notify>,
}

pub(super) struct Ticket {
    pub(super) key: String,
    pub(super) since: Instant,
    pub(super) answer: oneshot::Sender<Result<SendReceipt>>,
    pub(super) _room: OwnedSemaphorePermit,
}
