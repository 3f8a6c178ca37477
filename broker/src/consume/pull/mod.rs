//! Serves pull requests, which read a queue from a given offset (`PullMessageProcessor` of RocketMQ 4.9.8).
//!
//! - `check` and `plan` validate a pull and choose its filter.
//! - `read` reads the messages and answers.
//! - `held` keeps the long polls, and `wake` answers them when messages arrive.
//! - `old_reads` throttles consumers that are far behind.
//! - `archived` loads messages from the archive (tiered storage).
//! - `limited` enforces rate quotas.
//! - `deployed` applies the filter that an operator has attached to the group, using a separate filter server.
//! - `withheld` answers without messages, to redirect the consumer to the master or to the target of a seek.

mod archived;
mod check;
mod deployed;
mod held;
mod limited;
mod old_reads;
mod plan;
mod read;
mod wake;
mod withheld;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize};

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_store::Store;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::archive_reads::ArchiveReads;
use crate::base::Identity;
use crate::clients::{ClientRegistry, PendingRequests};
use crate::config::BrokerConfig;
use crate::consume::filters::Filters;
use crate::consume::positions::Positions;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::quota::Quotas;
use crate::selector::registered::RegisteredFilters;
use crate::state::OffsetTable;
use crate::statistics::Stats;

pub(crate) use check::PullRequest;
pub(crate) use held::{HeldPulls, LongPoll, SqlArrival};
pub(crate) use old_reads::OldReads;
pub(crate) use plan::PullPlan;
pub(crate) use read::{PullRead, read_refusal, status_name};

/// The service that answers pull requests, with the parts of the broker that it uses.
pub(crate) struct Pulls {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) offsets: Arc<OffsetTable>,
    /// The SQL filters that consumers register in their heartbeats.
    pub(crate) registered_filters: Arc<RegisteredFilters>,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    /// The service that commits and looks up consumer offsets. `offsets` is the underlying table.
    pub(crate) positions: Arc<Positions>,
    /// The filters that operators have attached to groups.
    pub(crate) filters: Arc<Filters>,
    /// The long polls that wait for messages.
    pub(crate) held: Arc<HeldPulls>,
    pub(crate) quotas: Arc<Quotas>,
    /// How many pulls wait for the archive.
    pub(crate) waiting_for_archive: AtomicUsize,
    /// How many pulls wait for a quota.
    pub(crate) waiting_for_quota: AtomicUsize,
    /// Limits the total memory of waiting requests.
    pub(crate) pending_requests: Arc<PendingRequests>,
    pub(crate) old_reads: Arc<OldReads>,
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// On a slave: the length of the journal (the metadata changes replicated from the master) when a pull last applied
    /// it. If the length has changed, a pull applies the new records before it filters messages.
    pub(crate) journal_applied: AtomicI64,
}
