//! What the clones of a producer and its tasks share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dashmap::DashMap;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::destinations::Destinations;
use super::known::{AllQueues, DedupTopics, HungBrokers};
use super::lane_table::Lanes;
use super::open_batches::Batcher;
use super::queue_choice::QueueChoice;
use super::quota_lines::Lines;
use super::settings::Settings;
use super::transaction_state::Checker;
use crate::core::Core;
use crate::figures::Sends;
use crate::hooks::SendHook;
use crate::shutdown::Shutdown;
use crate::trace::Tracer;

/// The state that the clones of a producer and its tasks share.
pub(crate) struct Shared {
    pub(crate) core: Arc<Core>,
    pub(crate) group: String,
    pub(crate) settings: Settings,
    pub(super) choice: QueueChoice,
    pub(super) hung: Arc<HungBrokers>,
    pub(super) in_flight: Arc<Semaphore>,
    /// Topics to which messages were sent. Their routes are refreshed regularly.
    pub(super) topics: DashMap<String, ()>,
    /// The queues and connections of these topics, for the fast path.
    pub(super) destinations: DashMap<String, Arc<Destinations>>,
    /// The highest delay levels of brokers, by address, as far as they were asked.
    pub(super) delay_levels: DashMap<String, i32>,
    pub(super) all_queues: DashMap<String, AllQueues>,
    pub(super) dedup_topics: DedupTopics,
    pub(super) checker: Option<Checker>,
    pub(super) checks: Arc<Semaphore>,
    pub(super) left: AtomicBool,
    pub(super) shutdown: Shutdown,
    pub(super) batcher: Option<Batcher>,
    pub(super) lanes: Lanes,
    pub(super) quota_lines: Lines,
    pub(super) sends: Sends,
    /// Cancelled when the producer ends, to send open batches at once.
    pub(super) ending: CancellationToken,
    /// The tasks that send batches, and the one that waits until batches are due.
    pub(super) batching: TaskTracker,
    pub(crate) hooks: Vec<Arc<dyn SendHook>>,
    pub(super) tracer: Option<Arc<Tracer>>,
}
