//! What the program that hosts a broker asks it, and tells it.

use std::sync::Arc;

use minimq_common::acl::CatalogUsers;
use minimq_common::monitoring::Monitored;
use minimq_protocol::catalog::sets::CatalogMembership;
use minimq_protocol::report::health::{Deployment, ProblemList};

use crate::log::Phase;
use crate::start::Running;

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

impl Running {
    /// Includes the problems of the proxy in this process in the broker's health report.
    pub fn watch_proxy(&self, proxy: Option<Arc<dyn Monitored>>) {
        self.broker.proxy.get_or_init(|| proxy);
    }

    /// Waits until the broker no longer holds back requests, which it does while it catches up with the catalog.
    pub async fn until_caught_up(&self) {
        let catch_up = &self.broker.log.catch_up;
        catch_up
            .wait_until(|state| state.phase != Phase::Waiting)
            .await;
    }

    /// Records the kind of `minimq` deployment that hosts the broker.
    pub fn declare_deployment(&self, deployment: Deployment) {
        self.broker.role.declare_deployment(deployment);
    }

    /// All current health problems of the broker.
    pub fn health(&self) -> ProblemList {
        self.broker.check_health()
    }

    /// The broker's current [`Membership`].
    pub fn membership(&self) -> Membership {
        let broker = &self.broker;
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
}
