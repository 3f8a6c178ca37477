//! Sets up the catalog of an embedded cluster. The masters that apply the catalog are its *members*.

use std::time::Duration;

use minimq_broker::{Running, StoreAccess};
use minimq_common::config::Invalid;
use minimq_ops::setup::Setup;
use minimq_protocol::catalog::sets::CatalogMembership;

use super::ClusterBuilder;
use super::broker_keys::BrokerPlan;
use crate::data::{DataError, DataFolder};
use crate::defaults::broker_name;
use crate::error::ClusterError;
use crate::roles::name_servers;
use crate::security::Security;

/// Marks a data folder that has a catalog. Every later start then enables catalog storage in the name servers.
const MARKER_FILE: &str = "has-catalog";
/// How long a start waits for the brokers to apply the catalog. The limit is needed because the user can make a
/// broker's own wait (`catalogWaitMillis`) infinite.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether a start gives the cluster a catalog. A data folder that has one always keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatalogMode {
    /// The start creates no catalog.
    IfPresent,
    /// A new data folder gets a catalog. If that is impossible, the start warns and goes on.
    InNewFolder,
    /// The start creates a catalog if there is none, and fails if that is impossible.
    Required,
    /// The start fails if the data folder has a catalog.
    Forbidden,
}

fn failure(reason: impl Into<String>) -> ClusterError {
    ClusterError::NameServer(Invalid::new("catalog", reason).into())
}

/// Waits until newly started brokers have applied the catalog, and so serve clients. Returns at once without a catalog.
pub(super) async fn wait_for_catch_up(brokers: impl IntoIterator<Item = &Running>) {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    for broker in brokers {
        if tokio::time::timeout_at(deadline, broker.until_caught_up())
            .await
            .is_err()
        {
            tracing::warn!(
                "the broker at {} still waits for the catalog; `mqadmin cluster status` tells why",
                broker.advertised()
            );
        }
    }
}

impl ClusterBuilder {
    /// Runs before any role starts. Decides whether the name servers keep a catalog, and if so, configures them for it
    /// and marks the data folder.
    pub(super) fn prepare_catalog(
        &mut self,
        data: &DataFolder,
        security: &mut Security,
    ) -> Result<(), ClusterError> {
        let folder = data.path();
        let path = folder.join(MARKER_FILE);
        let has_catalog = path.exists();
        if has_catalog && self.catalog == CatalogMode::Forbidden {
            return Err(failure(format!(
                "{} has a catalog, and keeps it: leave out --no-catalog, or choose a new folder with --data",
                folder.display()
            )));
        }
        let is_required = has_catalog || self.catalog == CatalogMode::Required;
        let is_wanted_for_new_folder = self.catalog == CatalogMode::InNewFolder && data.is_new();
        if !is_required && !is_wanted_for_new_folder {
            return Ok(());
        }
        let earlier_name_servers = name_servers::count_raft_members(folder);
        if self.name_servers < earlier_name_servers {
            return Err(failure(format!(
                "{} has had {earlier_name_servers} name servers, and a catalog needs them all: start with \
                 --name-servers {earlier_name_servers}",
                folder.display()
            )));
        }
        // Brokers are named in sequence, so a store under the next name shows that an earlier start had more brokers.
        let left_out = broker_name(self.brokers);
        if has_catalog && folder.join(&left_out).exists() {
            tracing::warn!(
                "this start leaves out {left_out}, so commands that need all sets fail. Raise --brokers, or run \
                 `mqadmin broker retire {left_out}` and then remove its store from {}",
                folder.display()
            );
        }
        // The catalog holds passwords, so the name servers need access control if the brokers have it.
        let first_broker = self.broker_config(&BrokerPlan::first(folder), StoreAccess::Read)?;
        self.name_server_setup.users = match security.protect_name_servers(&first_broker.get()) {
            Ok(users) => users,
            Err(reason) if is_required => return Err(failure(reason)),
            Err(reason) => {
                tracing::warn!(
                    "this cluster gets no catalog, because {reason}. Then add --catalog"
                );
                return Ok(());
            }
        };
        self.name_server_setup.keeps_catalog = true;
        let marked =
            std::fs::write(&path, "").and_then(|()| std::fs::File::open(folder)?.sync_all());
        marked.map_err(|source| DataError::Io { path, source }.into())
    }

    /// Runs after the brokers start. Makes the masters members of a catalog, if the [`CatalogMode`] asks for that.
    pub(super) async fn set_up_catalog(
        &self,
        name_servers: &str,
        masters: &[&Running],
    ) -> Result<(), ClusterError> {
        let is_requested =
            self.name_server_setup.keeps_catalog && self.catalog != CatalogMode::IfPresent;
        let memberships = Vec::from_iter(
            masters
                .iter()
                .map(|master| master.membership().catalog_membership),
        );
        let are_all_members = memberships == vec![CatalogMembership::Member; self.brokers];
        if !is_requested || are_all_members {
            return Ok(());
        }
        let Security { tls, account, .. } = self.security()?;
        // A master is `Outside` if its settings do not come from the existing catalog, as after its store is restored
        // from a backup. A cluster's only master may join with the restored settings, because no other master depends
        // on the catalog.
        let is_restored = self.catalog == CatalogMode::InNewFolder
            && self.brokers == 1
            && memberships == [CatalogMembership::Outside];
        let setup = Setup {
            name_servers: name_servers.to_owned(),
            tls,
            account,
        };
        let outcome = if is_restored {
            let set = masters[0].broker.config.get().broker.broker_name.clone();
            setup.join_catalog(&set).await
        } else {
            setup.init_catalog().await
        };
        match outcome.map_err(|failure| failure.describe()) {
            Ok(warnings) => warnings
                .iter()
                .for_each(|warning| tracing::warn!("{warning}")),
            Err(reason) if self.catalog == CatalogMode::Required => {
                return Err(failure(format!(
                    "{reason}\nTo give `mqadmin cluster init` options, start without --catalog and run it yourself"
                )));
            }
            Err(reason) => tracing::warn!(
                "the catalog is not set up, and the next start tries again; see `mqadmin cluster status`: {reason}"
            ),
        }
        Ok(())
    }
}
