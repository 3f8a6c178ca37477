//! The broker's side of the catalog. The architecture page traces a change through these modules.
//!
//! A master proposes edits to the leading name server, and applies the entries that it reads by making its tables match
//! them. `Content` is the catalog as read, `Edits` are changes to propose, and `Batch` collects changes of the tables.
//! A tombstone is an entry of `Kind::Mark`.

mod apply;
mod broker_keys;
mod change;
mod filters;
mod follow;
mod groups;
mod join;
mod key_overlay;
mod kinds;
mod membership;
mod modules;
mod quotas;
mod report;
mod tombstones;
mod topic_changes;
mod topics;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use change::Requester;
pub(crate) use key_overlay::KeyOverlay;
use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::sets::CatalogMembership;
use minimq_remoting::CatalogClient;
use minimq_store::Store;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
pub(crate) use topic_changes::Spread;

use crate::base::{Identity, Mutex, Peers};
use crate::config::BrokerConfig;
use crate::consume::filters::Filters;
use crate::consume::positions::Positions;
use crate::consume::pull::Pulls;
use crate::ha::Replication;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::quota::Quotas;
use crate::state::CatalogCopy;

pub(crate) struct Catalog {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) keys: KeyOverlay,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) filters: Arc<Filters>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) access: Option<Arc<AccessControl>>,
    pub(crate) stopping: CancellationToken,
    pub(crate) name_servers: CatalogClient,
    /// Held while the catalog is applied or changed, but not during a long poll.
    pub(crate) sync: tokio::sync::Mutex<SyncState>,
    pub(crate) view: Mutex<View>,
    /// Signalled after each round of applying entries.
    pub(crate) rounds: watch::Sender<()>,
}

/// A master's progress in synchronizing with the catalog.
#[derive(Default)]
pub(crate) struct SyncState {
    /// The term in which this state was built. A new term starts the synchronization over.
    term: u64,
    /// Counts the name servers' answers that were handled, and the changes of term. If it changes during a long poll,
    /// that poll's answer may be outdated, and is discarded.
    update_count: u64,
    /// Whether the next read of the catalog may ask for only the changes, instead of all entries.
    can_read_incrementally: bool,
    /// The keys whose entries are to be applied.
    unapplied: BTreeSet<String>,
    /// Topics that exist at this set although their catalog entries do not list the set. The master will propose adding
    /// the set to those entries.
    unplaced: BTreeSet<String>,
    /// Whether `mqadmin` has fetched this broker's settings to create a catalog, which will list this set. An empty
    /// store is then not taken as a sign that the set has lost an earlier store.
    is_joining: bool,
    /// A new value, not proposed yet, for the `wiped` flag in this set's catalog entry. The flag says that the set's
    /// store was replaced by an empty one.
    wiped: Option<bool>,
}

/// What this broker has last learnt about the catalog, and the problems that it reports.
#[derive(Default)]
pub(crate) struct View {
    /// The leading name server's catalog, whether or not this set applies it.
    content: Arc<Content>,
    /// `None` until the leading name server or this broker's master has answered.
    verdict: Option<MembershipVerdict>,
    /// For each pending key, why its entry is not fully applied.
    pending: BTreeMap<String, String>,
    sync_failure: Option<Failure>,
    /// Why this master's local changes to users could not be proposed.
    unproposed_users: Option<String>,
    /// Why this master lacks the module of a filter.
    missing_module: Option<String>,
}

#[derive(Clone, PartialEq)]
struct MembershipVerdict {
    membership: CatalogMembership,
    /// Why the set is not a member, and how to fix that.
    reason: Option<String>,
}

/// An ongoing failure to read or apply the catalog.
#[derive(Clone)]
struct Failure {
    since: Instant,
    cause: String,
}

impl Catalog {
    /// Whether changes of settings have to go through the catalog.
    pub(crate) fn is_enabled(&self) -> bool {
        self.log.catch_up.has_catalog()
    }

    /// The latest catalog, if this broker is the master of a member set. Drop the `Arc` soon: while it is held, an
    /// update has to clone the whole catalog.
    pub(crate) fn latest(&self) -> Option<Arc<Content>> {
        let is_master = !self.config.get().is_slave();
        let view = self.view.lock();
        (is_master && view.verdict == Some(MembershipVerdict::of(CatalogMembership::Member)))
            .then(|| view.content.clone())
    }

    pub(crate) fn watch_rounds(&self) -> watch::Receiver<()> {
        self.rounds.subscribe()
    }

    fn content(&self) -> Arc<Content> {
        self.view.lock().content.clone()
    }

    fn local_copy(&self) -> &CatalogCopy {
        &self.log.tables().catalog
    }
}
