//! Serves pull requests, which read a queue from a given offset (`PullMessageProcessor` of RocketMQ 4.9.8).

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

pub(crate) struct Pulls {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) registered_filters: Arc<RegisteredFilters>,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) filters: Arc<Filters>,
    /// The long polls that wait for messages.
    pub(crate) held: Arc<HeldPulls>,
    pub(crate) quotas: Arc<Quotas>,
    /// The number of pulls that wait for a read from the archive.
    pub(crate) waiting_for_archive: AtomicUsize,
    pub(crate) waiting_for_quota: AtomicUsize,
    pub(crate) pending_requests: Arc<PendingRequests>,
    pub(crate) old_reads: Arc<OldReads>,
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// On a slave: the number of journal records at the time when a pull last brought the tables up to date.
    pub(crate) journal_applied: AtomicI64,
}
