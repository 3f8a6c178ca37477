//! The setup, which runs once the node's broker is in sync. The master of the first set creates the catalog and the
//! first user. Then each node applies the file that `--apply` names.

use std::time::{Duration, Instant};

use minimq_broker::Membership;
use minimq_client::{Client, ClientBuilder};
use minimq_common::tell;
use minimq_protocol::body::UserInfo;
use minimq_protocol::catalog::sets::CatalogMembership;

use super::key::{ADMIN, ClusterKey};
use super::roles::Roles;
use super::settings::Settings;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Minimum time between calls of `init_catalog`. A call succeeds even if the broker cannot apply the catalog, as on a
/// full disk. Without this pause, the node would repeat the call constantly and fill the audit log.
const REPEAT_INIT_AFTER: Duration = Duration::from_secs(15);

pub(super) struct Setup<'s> {
    settings: &'s Settings<'s>,
    /// When `init_catalog` last succeeded.
    last_init: Option<Instant>,
    failure: Option<Failure>,
    is_done: bool,
}

/// A step that has failed, for example because there is no master or the `--apply` file is invalid. The node keeps
/// serving, and retries.
struct Failure {
    reason: String,
    at: Instant,
}

impl<'s> Setup<'s> {
    pub(super) fn new(settings: &'s Settings<'s>) -> Self {
        Self {
            settings,
            last_init: None,
            failure: None,
            is_done: false,
        }
    }

    /// Runs the steps that are due. Returns why the setup is not complete yet, or `None` once it is. Cancel safe,
    /// because each step is idempotent.
    pub(super) async fn advance(
        &mut self,
        roles: &Roles<'_>,
        member: &Membership,
    ) -> Option<String> {
        if self.is_done {
            return None;
        }
        if let Some(failure) = self
            .failure
            .as_ref()
            .filter(|failure| failure.at.elapsed() < RETRY_AFTER)
        {
            return Some(failure.reason.clone());
        }
        self.failure = None;
        match self.take_steps(roles, member).await {
            Ok(reason_to_wait) => {
                self.is_done = reason_to_wait.is_none();
                reason_to_wait
            }
            Err(reason) => {
                self.failure = Some(Failure {
                    reason: reason.clone(),
                    at: Instant::now(),
                });
                Some(reason)
            }
        }
    }

    /// Returns `Ok(None)` if the setup is complete, `Ok(Some(reason))` if it has to wait, and an error if a step has
    /// failed.
    async fn take_steps(
        &mut self,
        roles: &Roles<'_>,
        member: &Membership,
    ) -> Result<Option<String>, String> {
        let settings = self.settings;
        if member.is_master && settings.topology.is_in_first_set() {
            self.create_catalog_if_missing(member)
                .await
                .map_err(|why| format!("the catalog cannot be created: {why}"))?;
            // Create the administrator only if the catalog has never had a user. Otherwise a node that restarts with an
            // empty disk could bring back the initial password from the cluster key.
            if let Some(key) = settings
                .key
                .as_ref()
                .filter(|_| member.catalog_has_had_no_user)
            {
                self.create_admin(key)
                    .await
                    .map_err(|why| format!("the user {ADMIN} cannot be created: {why}"))?;
            }
        }
        let set = &settings.topology.set;
        match member.catalog_membership {
            CatalogMembership::Member => {}
            CatalogMembership::Outside => {
                return Ok(Some(format!(
                    "{set} is outside of the cluster's catalog: see `mqadmin cluster join {set} --dry-run`"
                )));
            }
            _ => {
                return Ok(Some(
                    "this node does not have the cluster's catalog yet".to_owned(),
                ));
            }
        }
        if settings.key.is_some() && !member.has_users_of_catalog {
            return Ok(Some(
                "this node does not have the cluster's users yet".to_owned(),
            ));
        }
        if let Some(file) = &settings.options.apply {
            // The file may deploy filters, which need the filter server.
            roles.wait_for_filter_server().await;
            let applied = settings
                .connection()
                .apply_file(file)
                .await
                .map_err(|failure| failure.describe());
            for warning in
                applied.map_err(|why| format!("--apply fails, and is tried again: {why}"))?
            {
                tell!("warning: {warning}");
            }
        }
        Ok(None)
    }

    async fn create_catalog_if_missing(&mut self, member: &Membership) -> Result<(), String> {
        let settings = self.settings;
        let lacks_catalog = matches!(
            member.catalog_membership,
            CatalogMembership::NoCatalog | CatalogMembership::Lost | CatalogMembership::Outside
        );
        if lacks_catalog
            && self
                .last_init
                .is_none_or(|then| then.elapsed() > REPEAT_INIT_AFTER)
        {
            let created = settings.connection().init_catalog().await;
            for warning in created.map_err(|failure| failure.describe())? {
                // The warnings name sets that have not joined the catalog. Info level suffices, because the nodes of
                // such a set report that themselves.
                tracing::info!("{warning}");
            }
            self.last_init = Some(Instant::now());
        }
        Ok(())
    }

    async fn create_admin(&self, key: &ClusterKey) -> minimq_client::Result<()> {
        let settings = self.settings;
        let mut admin = UserInfo::default();
        admin.username = ADMIN.to_owned();
        admin.password = Some(key.admin_password.clone());
        admin.user_type = Some("Super".to_owned());
        connect(settings)
            .await?
            .admin()
            .create_user(&settings.local_broker_address().to_string(), &admin)
            .await
    }
}

pub(super) async fn connect(settings: &Settings<'_>) -> minimq_client::Result<Client> {
    let mut builder = ClientBuilder::inside_server()
        .name_servers(settings.topology.name_server_list())
        .tls(settings.client_tls());
    if let Some(account) = settings.account() {
        builder = builder.credentials(account);
    }
    builder.build().await
}
