//! Broker internals that `minimq` uses. They are not part of the stable API.

use std::sync::Arc;

use minimq_common::acl::internal::CatalogUsers;
use minimq_common::config::Config;
use minimq_common::monitoring::Monitored;
use minimq_protocol::internal::catalog::sets::CatalogMembership;
use minimq_protocol::internal::health::{Deployment, ProblemList};
use tokio::sync::watch;

use crate::base::{Environment, StartError};
use crate::config::BrokerConfig;
use crate::log::Phase;
use crate::services::Broker;
use crate::start::Running;

pub use crate::archive_restore::restore_archive;
pub use crate::config::sources::{BrokerSources, Program, StoreAccess};
pub use crate::config::{USERS_REVISION_FILE, own_account, users_folder};
pub use crate::local_brokers::LocalBrokers;
pub use crate::opening::repair_journal;

/// Waits until the broker no longer holds back requests, which it does while it catches up with the catalog.
pub async fn until_caught_up(running: &Running) {
    let catch_up = &running.broker.log.catch_up;
    catch_up
        .wait_until(|state| state.phase != Phase::Waiting)
        .await;
}

/// Starts the broker inside `minimq node`. The broker's health report then includes the node's `problems` and those of
/// its `proxy`.
///
/// # Errors
/// As [`Broker::start`].
pub async fn start_in_node(
    config: Config<BrokerConfig>,
    problems: watch::Receiver<ProblemList>,
    proxy: Option<Arc<dyn Monitored>>,
) -> Result<Running, StartError> {
    let environment = Environment {
        node_problems: Some(problems),
        ..Environment::default()
    };
    let running = Broker::start_in(config, environment).await?;
    running.broker.proxy.get_or_init(|| proxy);
    Ok(running)
}

/// Records the kind of `minimq` deployment that hosts the broker.
pub fn declare_deployment(running: &Running, deployment: Deployment) {
    running.broker.role.declare_deployment(deployment);
}

/// All current health problems of the broker.
pub fn health(running: &Running) -> ProblemList {
    running.broker.check_health()
}

/// The status of a broker in its cluster and in its elected set.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    /// The broker is the master, or knows the master.
    pub has_role: bool,
    /// The broker is the master.
    pub is_master: bool,
    /// The name servers count the broker as in sync.
    pub is_in_sync: bool,
    /// The broker hears from its master, or from the slaves that it needs.
    pub is_in_touch: bool,
    /// A fence has closed the site to producers and consumers.
    pub is_fenced: bool,
    /// The broker has detected a problem with its disk or its network.
    pub has_machine_fault: bool,
    /// The number of members that the name servers count as in sync.
    pub in_sync_count: usize,
    /// `minInSyncReplicas`.
    pub min_in_sync: usize,
    /// Whether the broker takes its metadata from the catalog.
    pub catalog_membership: CatalogMembership,
    /// The broker is the master, and follows a catalog that has never had a user.
    pub catalog_has_had_no_user: bool,
    /// The broker's users come from a catalog.
    pub has_users_of_catalog: bool,
}

/// The value of `remotingAccessAddr`.
pub fn access_address(config: &BrokerConfig) -> Option<String> {
    Some(config.server.access_address.as_ref()?.as_str().to_owned())
}

/// The broker's current [`Membership`].
pub fn membership(running: &Running) -> Membership {
    let broker = &running.broker;
    let (config, in_sync) = (broker.config.get(), broker.role.in_sync());
    let users = broker
        .access
        .as_ref()
        .and_then(|access| access.users().ok());
    Membership {
        has_role: broker.role.is_known() && broker.role.epoch() > 0,
        is_master: !config.is_slave(),
        is_in_sync: in_sync.contains(&broker.identity.id),
        is_fenced: broker.log.catch_up.is_fenced(),
        is_in_touch: broker.replication.is_in_touch(),
        has_machine_fault: broker.replication.machine_fault().is_some(),
        in_sync_count: in_sync.len(),
        min_in_sync: config.store.min_in_sync_replicas,
        catalog_membership: broker.catalog.membership(),
        catalog_has_had_no_user: broker
            .catalog
            .latest()
            .is_some_and(|catalog| CatalogUsers::last_change(&catalog).is_none()),
        has_users_of_catalog: users.is_some_and(|users| users.catalog_version().is_some()),
    }
}
