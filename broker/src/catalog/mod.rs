//! This set's part in the catalog of its cluster: the settings that all sets share, and that the name servers keep.
//!
//! A master reads the catalog into memory, and makes its tables agree with it. The journal carries the result, and a copy of the
//! entries, to the slaves. Applying an entry twice changes nothing, so a new master simply applies all of them.
//!
//! | module | what |
//! |---|---|
//! | `follow` | the task that polls the catalog, and the wait after a start or a failover |
//! | `standing` | whether this set may obey what it has read |
//! | `apply` | writes entries and their effects to the journal |
//! | `change` | proposes changes |
//! | `join` | a set hands in its settings, and becomes a member |
//! | `report` | what operators are told |
//! | `kinds` | leads from each kind of entry to its module |
//! | `topics`, `topic_changes`, `marks`, `groups`, `users`, `quotas`, `filters`, `broker_keys` | the effects of these kinds, and their requests |
//! | `key_overlay` | each member takes the cluster's broker keys from the copy |
//! | `modules` | fetches the modules of filters from other sets |

mod apply;
mod broker_keys;
mod change;
mod filters;
mod follow;
mod groups;
mod join;
mod key_overlay;
mod kinds;
mod marks;
mod modules;
mod quotas;
mod report;
mod standing;
mod topic_changes;
mod topics;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::sets::Standing;
use minimq_remoting::internal::CatalogClient;
use minimq_store::Store;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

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

pub(crate) use change::Sender;
pub(crate) use key_overlay::KeyOverlay;

/// Follows and changes the catalog.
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
    pub(crate) turn: tokio::sync::Mutex<Work>,
    pub(crate) view: Mutex<View>,
    pub(crate) rounds: watch::Sender<()>,
}

/// What a master has yet to do about the catalog.
#[derive(Default)]
pub(crate) struct Work {
    /// The term of [`crate::log::CatchUp`] that this belongs to.
    term: u64,
    /// Counts the answers, so that a long poll notices when another read has overtaken it.
    answers: u64,
    /// Whether the next read may ask for changes only.
    has_content: bool,
    /// The keys whose entries are to be applied.
    unapplied: BTreeSet<String>,
    /// The topics that this set has, although their entries do not place them here.
    unplaced: BTreeSet<String>,
    /// `mqadmin` has asked for the settings of this store, so an entry of the set may be one that it has just made.
    is_joining: bool,
    /// A new value for `wiped` in the entry of the set, until the catalog has it.
    wiped: Option<bool>,
}

/// What this broker has last learnt of the catalog.
#[derive(Default)]
pub(crate) struct View {
    /// The leader's catalog, whether or not this set obeys it.
    content: Arc<Content>,
    /// `None`: neither the leader nor its master has told this broker yet.
    verdict: Option<Verdict>,
    /// Why entries are not fully applied, by key.
    pending: BTreeMap<String, String>,
    failure: Option<Failure>,
    /// Why what this master has to tell about its users is not in the catalog.
    unproposed_users: Option<String>,
    /// Why this master lacks the module of a filter.
    missing_module: Option<String>,
}

#[derive(Clone, PartialEq)]
struct Verdict {
    standing: Standing,
    /// Why the set is no member, and what helps.
    reason: Option<String>,
}

/// The catalog cannot be read or applied.
#[derive(Clone)]
struct Failure {
    since: Instant,
    cause: String,
}

impl Catalog {
    /// Whether changes of settings have to go through the catalog.
    pub(crate) fn governs(&self) -> bool {
        self.log.catch_up.has_catalog()
    }

    /// The catalog, if this is the master of a set that follows it. Whoever keeps it makes the next change copy it.
    pub(crate) fn latest(&self) -> Option<Arc<Content>> {
        let is_master = !self.config.get().is_slave();
        let view = self.view.lock();
        (is_master && view.verdict == Some(Verdict::of(Standing::Member)))
            .then(|| view.content.clone())
    }

    /// Tells of the end of each round of applying.
    pub(crate) fn watch_rounds(&self) -> watch::Receiver<()> {
        self.rounds.subscribe()
    }

    fn content(&self) -> Arc<Content> {
        self.view.lock().content.clone()
    }

    fn copy(&self) -> &CatalogCopy {
        &self.log.tables().catalog
    }
}
