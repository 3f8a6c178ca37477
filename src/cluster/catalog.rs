//! Gives a cluster a catalog, and remembers that in its data folder.

use std::path::Path;
use std::time::Duration;

use minimq_broker::broker::Running;
use minimq_broker::internal::until_caught_up;
use minimq_common::config::Invalid;

use super::security::Security;
use super::{ClusterBuilder, ClusterError, name_servers};
use crate::data::DataError;

/// With this file in the data folder, the name servers always start so that they can keep a catalog.
const MARK: &str = "has-catalog";
/// Longer than the default of `catalogWaitMillis`, which may also be endless.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

fn failure(reason: impl Into<String>) -> ClusterError {
    ClusterError::NameServer(Invalid::new("catalog", reason).into())
}

/// Waits until brokers that have just started serve clients. Without a catalog they do so at once.
pub(super) async fn wait_for_catch_up(brokers: impl IntoIterator<Item = &Running>) {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    for broker in brokers {
        if tokio::time::timeout_at(deadline, until_caught_up(broker))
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
    /// Sets the name servers up for a catalog, if this start or an earlier one has asked for it.
    pub(super) fn prepare_catalog(
        &mut self,
        folder: &Path,
        security: &mut Security,
    ) -> Result<(), ClusterError> {
        let path = folder.join(MARK);
        if !self.wants_catalog && !path.exists() {
            return Ok(());
        }
        let members = name_servers::raft_members(folder);
        if self.name_servers < members {
            return Err(failure(format!(
                "{} has had {members} name servers, and a catalog needs them all: start with --name-servers {members}",
                folder.display()
            )));
        }
        let first_store = folder
            .join(super::roles::broker_name(0))
            .display()
            .to_string();
        let first_broker = self.load(&[("storePathRootDir", first_store)], &[])?;
        self.name_server_setup.users = security
            .close_name_servers(&first_broker.get())
            .map_err(failure)?;
        self.name_server_setup.keeps_catalog = true;
        let marked =
            std::fs::write(&path, "").and_then(|()| std::fs::File::open(folder)?.sync_all());
        marked.map_err(|source| DataError::Io { path, source }.into())
    }

    /// Does what `mqadmin cluster init` does. That leaves an existing catalog as it is.
    pub(super) async fn init_catalog(&self, name_servers: &str) -> Result<(), ClusterError> {
        let Security { tls, account, .. } = self.security()?;
        let warnings = minimq_mqadmin::init_catalog(name_servers, tls, account).await.map_err(|reason| {
            failure(format!("{reason}\nTo give `mqadmin cluster init` options, start without --catalog and run it yourself"))
        })?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        Ok(())
    }
}
