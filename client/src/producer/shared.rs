//! The state that the clones of a `Producer` and its tasks share. The sibling modules implement the different kinds of
//! send as methods on it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dashmap::{DashMap, DashSet};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::caches::{DedupTopics, HungBrokers, KeyedQueues, LargeBatchLimit};
use super::destinations::Destinations;
use super::open_batches::Batcher;
use super::pending_queues::PendingQueues;
use super::queue_choice::QueueSelector;
use super::quota_waiters::QuotaWaitQueues;
use super::settings::Settings;
use crate::connection::core::Core;
use crate::message::transaction_state::TransactionChecker;
use crate::observing::hooks::SendHook;
use crate::observing::stats::SendCounters;
use crate::observing::trace::Tracer;
use crate::system::shutdown::Shutdown;

pub(crate) struct ProducerState {
    pub(crate) core: Arc<Core>,
    pub(crate) group: String,
    pub(crate) settings: Settings,
    pub(super) queue_selector: QueueSelector,
    pub(super) hung_brokers: Arc<HungBrokers>,
    /// Limits the sends that await an answer to `max_in_flight`.
    pub(super) in_flight: Arc<Semaphore>,
    /// Topics to which messages were sent. Their routes are refreshed regularly.
    pub(super) topics: DashMap<String, ()>,
    /// Topics that are ready for `Producer::request`: the client has sent a heartbeat to the brokers that deliver their
    /// replies.
    pub(super) request_topics: DashSet<String>,
    /// By topic: the queues and connections that `fast_path` uses.
    pub(super) destinations: DashMap<String, Arc<Destinations>>,
    /// By broker address: the highest delay level that the broker supports.
    pub(super) delay_levels: DashMap<String, i32>,
    /// By topic: the queues among which keyed sends choose. Locked while the list is renewed.
    pub(super) keyed_queues: DashMap<String, Arc<tokio::sync::Mutex<Option<Arc<KeyedQueues>>>>>,
    pub(super) dedup_topics: DedupTopics,
    /// By topic and broker set.
    pub(super) large_batch_limits: DashMap<(String, String), LargeBatchLimit>,
    /// Limits the bodies that blocking threads compress at a time.
    pub(super) compression_permits: Arc<Semaphore>,
    pub(super) transaction_checker: Option<TransactionChecker>,
    pub(super) transaction_check_permits: Arc<Semaphore>,
    pub(super) has_left_group: AtomicBool,
    pub(super) shutdown: Shutdown,
    /// The buffers of `send_batched`. `None` if automatic batching is off.
    pub(super) batcher: Option<Batcher>,
    pub(super) pending_queues: PendingQueues,
    pub(super) quota_wait_queues: QuotaWaitQueues,
    pub(super) send_counters: SendCounters,
    /// Cancelled when the producer shuts down, which flushes incomplete batches at once.
    pub(super) stopping: CancellationToken,
    /// The tasks that send batches, and the timer task that flushes a batch after its linger time.
    pub(super) batch_tasks: TaskTracker,
    pub(crate) hooks: Vec<Arc<dyn SendHook>>,
    pub(super) tracer: Option<Arc<Tracer>>,
}
