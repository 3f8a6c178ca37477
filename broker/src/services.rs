//! The `Broker` struct, which holds all services of a running broker and their shared state. `assembly` builds it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_remoting::{Client, Credentials};
use minimq_store::Store;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::archive_reads::ArchiveReads;
use crate::archiver::Archiver;
use crate::base::{Identity, PeerPermits, Timings};
use crate::catalog::Catalog;
use crate::clients::{ClientRegistry, FilterServerRegistry, Notices, PendingRequests};
use crate::config::BrokerConfig;
use crate::consume::Locking;
use crate::consume::filters::Filters;
use crate::consume::positions::Positions;
use crate::consume::pull::{HeldPulls, OldReads, Pulls};
use crate::consume::receive::ReceiveService;
use crate::consume::retries::Retries;
use crate::ha::{Forwarding, Master, Replication, Role};
use crate::log::Log;
use crate::log::scrub::Scrub;
use crate::log::slaves::Slaves;
use crate::metadata::{Metadata, Registration};
use crate::produce::Sends;
use crate::quota::Quotas;
use crate::registration::Registrar;
use crate::retention::Retention;
use crate::selector::registered::RegisteredFilters;
use crate::state::{
    DelayQueue, DeployedFilterTable, GroupTable, OffsetTable, QueueLocks, TopicTable,
};
use crate::statistics::Stats;
use crate::transaction::Transactions;
use crate::waiting::Waiting;

/// A running broker's state.
pub struct Broker {
    /// The configuration, readable without a lock.
    pub config: Arc<Config<BrokerConfig>>,
    /// Names and addresses of this broker.
    pub identity: Identity,
    /// Wall clock.
    pub clock: Clock,
    pub(crate) timings: Timings,
    /// When the broker started, ms since 1970.
    pub(crate) started_ms: i64,
    /// The message store.
    pub store: Arc<Store>,
    /// Whether this broker has been able to store messages at any time since it started.
    pub(crate) has_worked: AtomicBool,
    /// The background check of the store for damage.
    pub(crate) scrub: Scrub,
    /// Tracks how long a former master forwards requests to its successor.
    pub(crate) forwarding: Arc<Forwarding>,
    /// Topics.
    pub topics: Arc<TopicTable>,
    /// Consumer groups.
    pub groups: Arc<GroupTable>,
    /// How far groups have consumed.
    pub offsets: Arc<OffsetTable>,
    /// The connected clients.
    pub clients: Arc<ClientRegistry>,
    /// Groups whose members must be notified of changes.
    pub(crate) notices: Arc<Notices>,
    /// The waiting long polls.
    pub held: Arc<HeldPulls>,
    /// Throttles pulls of old messages.
    pub old_reads: Arc<OldReads>,
    /// Locks on queues.
    pub locks: Arc<QueueLocks>,
    /// How far each delay level's queue has been delivered.
    pub delay: Arc<DelayQueue>,
    /// Delay levels.
    pub(crate) delay_levels: DelayLevels,
    /// SQL filters registered by heartbeats.
    pub registered_filters: Arc<RegisteredFilters>,
    pub(crate) deployed: Arc<DeployedFilterTable>,
    /// Statistics of messages.
    pub stats: Arc<Stats>,
    /// Access control; `None` when it is off.
    pub access: Option<Arc<AccessControl>>,
    /// The filter servers of this broker.
    pub filter_servers: Arc<FilterServerRegistry>,
    /// The slaves that copy this broker.
    pub slaves: Arc<Slaves>,
    /// The master that this broker replicates, if it is a slave.
    pub master: Arc<Master>,
    pub(crate) role: Arc<Role>,
    /// Tracks which topic changes the name servers know. `registrar` makes the calls to them.
    pub registration: Arc<Registration>,
    /// The credentials with which this broker signs its requests to other servers.
    pub(crate) account: Option<Credentials>,
    /// Calls to name servers and to a slave's master.
    pub client: Client,
    /// Limits the number of administration requests that run at the same time.
    pub(crate) admin_permits: Arc<Semaphore>,
    /// Limits the number of requests that wait for other processes.
    pub(crate) peer_permits: PeerPermits,
    /// Limits the memory that waiting requests hold.
    pub(crate) pending_requests: Arc<PendingRequests>,
    /// Notified when settings have changed, so that periodic tasks pick up their new intervals.
    pub(crate) settings_changed: Arc<Notify>,
    /// Cancelled when the broker starts to stop.
    pub stopping: CancellationToken,
    /// Cancelled when the broker must be restarted, for example because a slave's log has to be truncated, or because a
    /// role change has failed.
    pub start_again: CancellationToken,
    /// Health problems of the `minimq node` process that hosts this broker, if any.
    pub(crate) node_problems: std::sync::OnceLock<
        tokio::sync::watch::Receiver<minimq_protocol::report::health::ProblemList>,
    >,
    /// The proxy in this process, if there is one. Its metrics are served with the broker's.
    pub(crate) proxy: std::sync::OnceLock<Option<Arc<dyn minimq_common::monitoring::Monitored>>>,
    pub(crate) log: Arc<Log>,
    pub(crate) metadata: Arc<Metadata>,
    /// Delivers timers and messages with a delay level.
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) sends: Arc<Sends>,
    pub(crate) quotas: Arc<Quotas>,
    /// The service that changes `locks`.
    pub(crate) locking: Arc<Locking>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) archiver: Arc<Archiver>,
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) retention: Arc<Retention>,
    pub(crate) retries: Arc<Retries>,
    /// The service that manages and applies the filters in `deployed`.
    pub(crate) filters: Arc<Filters>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) receives: Arc<ReceiveService>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) registrar: Arc<Registrar>,
    pub(crate) catalog: Arc<Catalog>,
    /// Background tasks.
    pub(crate) tasks: TaskTracker,
}
