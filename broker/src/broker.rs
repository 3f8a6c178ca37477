//! The state of a broker: its tables and what all of them share. `start` opens and closes it, request handlers use it; the
//! tables know nothing of it.
//!
//! Each table has a lock of its own, and no table calls another. Only these locks are held together, outermost first:
//!
//! * the turn for remedies, then recent dead letters (`offset/recent_letters.rs`), then the journal, then any other;
//! * the store's dispatch, then held pulls (`pull/wake.rs`), then the store's table of queues;
//! * the store's dispatch, then registered filters (`filter/registered.rs`);
//! * client registry or registered filters, then compiled selectors (`filter/pull_filter.rs`);
//! * messages in flight (`receive/table.rs`), then offsets;
//! * a file of `config/`, then the table that is written to it.
//!
//! An append may dispatch, so only the first three are held during one. No lock is held over an `await`, except
//! the one for changes of the role (`ha/transition.rs`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{Client, Credentials};
use minimq_store::Store;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::client_registry::{ClientRegistry, Notices};
use crate::config::BrokerConfig;
use crate::delay::DelayQueue;
use crate::environment::Timings;
use crate::filter::registered::RegisteredFilters;
use crate::filter_server_registry::FilterServerRegistry;
use crate::forward::Forwarding;
use crate::ha::{Master, Role, Slaves};
use crate::journal::{Journal, StoreLog};
use crate::offset::{OffsetTable, Rewinds};
use crate::pull::{HeldPulls, OldReads};
use crate::queue_lock::QueueLocks;
use crate::refusal::Refusal;
use crate::registration::changes::Registration;
use crate::stats::Stats;
use crate::subscription_group::GroupTable;
use crate::topic::TopicTable;
use crate::transaction::{Asker, CopiesWaiting};

pub use crate::start::{Running, StartError};

/// Names and addresses of this broker.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Cluster.
    pub cluster: String,
    /// Name, shared by a master and its slaves.
    pub name: String,
    /// 0 for a master. This is the value at the start; `brokerId` of the configuration has the present one.
    pub id: i64,
    /// The address for clients and name servers: `host:port`.
    pub address: String,
    /// The address stored in messages.
    pub store_host: SocketAddr,
    /// Address that slaves copy the log from.
    pub ha_address: String,
}

/// A running broker's state.
pub struct Broker {
    /// All keys, readable without a lock.
    #[doc(hidden)]
    pub config: Config<BrokerConfig>,
    /// Names and addresses of this broker.
    #[doc(hidden)]
    pub identity: Identity,
    /// Wall clock.
    #[doc(hidden)]
    pub clock: Clock,
    /// Waits that no key sets.
    pub(crate) timings: Timings,
    /// When it started, ms since 1970.
    #[doc(hidden)]
    pub started_ms: i64,
    /// Messages.
    #[doc(hidden)]
    pub store: Arc<Store>,
    /// Builds the tables from the log, and is the only way to change them.
    pub(crate) journal: Journal<StoreLog>,
    /// Why the journal's last tick has failed.
    pub(crate) journal_trouble: Mutex<Option<String>>,
    /// On a slave: the length of the journal's queue when a pull last had it applied.
    pub(crate) journal_applied: AtomicI64,
    /// A slave has asked for a snapshot.
    pub(crate) snapshot_wanted: AtomicBool,
    /// This broker has become master, and has not added the topics and groups of its configuration yet.
    pub(crate) lacks_system_items: AtomicBool,
    /// Keeps consumers from skipping messages after a failover.
    pub(crate) rewinds: Rewinds,
    pub(crate) new_queues: crate::offset::NewQueues,
    /// Held while dead letters are handled or one queue is moved, so that two operators do not copy the same message.
    pub(crate) remedy_turn: Mutex<()>,
    pub(crate) recent_letters: crate::offset::RecentLetters,
    pub(crate) health: crate::health::Health,
    /// Whether requests are passed on to a new master.
    pub(crate) forwarding: Forwarding,
    /// Topics.
    #[doc(hidden)]
    pub topics: Arc<TopicTable>,
    /// Consumer groups.
    #[doc(hidden)]
    pub groups: Arc<GroupTable>,
    /// How far groups have consumed.
    #[doc(hidden)]
    pub offsets: Arc<OffsetTable>,
    /// The connected clients.
    #[doc(hidden)]
    pub clients: ClientRegistry,
    /// Groups whose members must be notified of changes.
    #[doc(hidden)]
    pub notices: Notices,
    /// Pulls that wait.
    #[doc(hidden)]
    pub held: HeldPulls,
    /// The budget for pulls of old messages.
    #[doc(hidden)]
    pub old_reads: OldReads,
    pub(crate) desks: crate::receive::Desks,
    /// Locks on queues.
    #[doc(hidden)]
    pub locks: Arc<QueueLocks>,
    /// Positions of delayed messages.
    #[doc(hidden)]
    pub delay: Arc<DelayQueue>,
    pub(crate) timers: crate::timer::Timers,
    pub(crate) waits: crate::waiting::Waits,
    /// Delay levels.
    #[doc(hidden)]
    pub delay_levels: DelayLevels,
    /// SQL filters registered by heartbeats.
    #[doc(hidden)]
    pub registered_filters: Arc<RegisteredFilters>,
    pub(crate) deployed: Arc<crate::deployed::Deployed>,
    /// Chooses the producer that is asked about a transaction.
    #[doc(hidden)]
    pub asker: Asker,
    /// Holds nothing. Released programs may name it.
    #[doc(hidden)]
    pub copies_waiting: CopiesWaiting,
    /// Statistics of messages.
    #[doc(hidden)]
    pub stats: Stats,
    /// Access control; `None` when it is off.
    #[doc(hidden)]
    pub access: Option<Arc<AccessControl>>,
    /// The filter servers of this broker.
    #[doc(hidden)]
    pub filter_servers: FilterServerRegistry,
    /// The slaves that copy this broker.
    #[doc(hidden)]
    pub slaves: Slaves,
    /// Whom this broker copies, if it is a slave.
    #[doc(hidden)]
    pub master: Master,
    /// Whether it is a master or a slave.
    pub(crate) role: Role,
    /// Registration with the name servers.
    #[doc(hidden)]
    pub registration: Registration,
    /// Its account at others.
    #[doc(hidden)]
    pub account: Option<Credentials>,
    /// Calls to name servers and to a slave's master.
    #[doc(hidden)]
    pub client: Client,
    /// Limits the number of administration requests that run at the same time.
    #[doc(hidden)]
    pub admin_permits: Arc<Semaphore>,
    pub(crate) peer_turns: crate::request::PeerTurns,
    /// Notified when settings have changed, so that intervals start again.
    #[doc(hidden)]
    pub settings_changed: Notify,
    /// Cancelled when the broker starts to stop.
    #[doc(hidden)]
    pub stopping: CancellationToken,
    /// Cancelled when the broker must be restarted: because the log of a slave has to be cut, or because a change of its role
    /// has failed.
    #[doc(hidden)]
    pub start_again: CancellationToken,
    /// The proxy in this process. Its figures are served with the broker's.
    pub(crate) proxy: std::sync::OnceLock<Option<Arc<dyn minimq_common::monitoring::Monitored>>>,
    /// Background tasks.
    #[doc(hidden)]
    pub tasks: TaskTracker,
}

#[doc(hidden)]
impl Broker {
    /// A number from 0 to `limit` − 1, for spreading load; 0 when `limit` is not positive.
    pub fn random_below(&self, limit: i32) -> i32 {
        if limit > 0 {
            fastrand::i32(0..limit)
        } else {
            0
        }
    }

    /// Runs `work` on the blocking pool; it is waited for when the broker stops.
    pub fn in_background(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        let broker = self.clone();
        self.tasks.spawn_blocking(move || work(&broker));
    }

    /// The end of the commit log.
    pub(crate) fn log_end(&self) -> i64 {
        self.store.log().max_offset().get()
    }

    /// Refuses changes on a slave.
    ///
    /// # Errors
    /// On a slave.
    pub fn refuse_on_slave(&self) -> Result<(), Refusal> {
        if self.config.get().is_slave() {
            return Err(Refusal::error(
                "Can't modify topic or subscription group from slave broker, please execute it from master broker.",
            ).of_kind(RefusalKind::NotMaster));
        }
        Ok(())
    }
}
