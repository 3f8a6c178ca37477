//! What a running node has yet to do, and whether it is ready. It is ready when the loss of another node would be survived as far as
//! that depends on this one: it votes, and has all messages.

use std::time::{Duration, Instant};

use minimq_broker::broker::Running;
use minimq_broker::internal::{Membership, health, membership};
use minimq_client::Client;
use minimq_common::ready;
use minimq_mqadmin::Console;
use minimq_protocol::body::UserInfo;
use minimq_protocol::internal::catalog::sets::Standing;
use minimq_protocol::internal::health::{Impact, ProblemKind, ProblemList};

use super::key::{ADMIN, ClusterKey};
use super::roles::Roles;
use super::settings::Settings;
use super::welcome;
use crate::command_line::start_console;

const INTERVAL_WHILE_WAITING: Duration = Duration::from_millis(50);
const INTERVAL_WHEN_READY: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A wait is printed when it has lasted this long.
const TELL_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Progress<'s> {
    settings: &'s Settings<'s>,
    begun: Instant,
    /// `mqadmin cluster init` has run. A set that it has not admitted needs an operator.
    has_run_init: bool,
    /// Why the last step of the set-up has failed, and when.
    failure: Option<(String, Instant)>,
    has_applied_file: bool,
    has_been_ready: bool,
    wait: Option<Wait>,
    console: Option<Console>,
}

struct Wait {
    reason: String,
    since: Instant,
    is_told: bool,
}

impl<'s> Progress<'s> {
    pub(super) fn new(settings: &'s Settings<'s>, begun: Instant) -> Self {
        Self {
            settings,
            begun,
            has_run_init: false,
            failure: None,
            has_applied_file: settings.options.apply.is_none(),
            has_been_ready: false,
            wait: None,
            console: None,
        }
    }

    /// Returns only if the node cannot go on, with the reason. May be cancelled, because each step can be repeated.
    pub(super) async fn follow(&mut self, roles: &Roles<'_>) -> String {
        loop {
            if let Some(broker) = &roles.broker
                && let Err(failure) = self.advance(roles, broker).await
            {
                return failure;
            }
            let interval = if self.has_been_ready {
                INTERVAL_WHEN_READY
            } else {
                INTERVAL_WHILE_WAITING
            };
            tokio::time::sleep(interval).await;
        }
    }

    async fn advance(&mut self, roles: &Roles<'_>, broker: &Running) -> Result<(), String> {
        let (settings, member) = (self.settings, membership(broker));
        if settings.folder.copies() < settings.place.majority()
            && member.in_sync >= settings.place.majority()
        {
            settings.folder.raise_copies(settings.place.majority())?;
            roles.apply_copies();
        }
        let mut problems = self.why_no_member(roles, &member);
        if problems.is_ready() {
            if self
                .failure
                .as_ref()
                .is_none_or(|(_, then)| then.elapsed() > RETRY_AFTER)
            {
                self.failure = self
                    .set_up(broker, &member)
                    .await
                    .err()
                    .map(|why| (why, Instant::now()));
            }
            problems.add(
                Impact::NotReady,
                ProblemKind::Catalog,
                self.why_not_set_up(&member),
            );
        }
        if problems.is_ready() && !self.has_applied_file {
            self.apply_file(roles).await?;
        }
        roles.problems.send_replace(problems.clone());
        if !self.has_been_ready {
            // The node's own problems come first, because the broker's often follow from them.
            let mut problems = problems.problems.into_iter().chain(health(broker).problems);
            match problems.find(|problem| problem.impact == Impact::NotReady) {
                Some(problem) => self.tell_wait(problem.reason),
                None => self.welcome(roles).await,
            }
        }
        Ok(())
    }

    fn why_no_member(&self, roles: &Roles<'_>, member: &Membership) -> ProblemList {
        let mut problems = ProblemList::default();
        let no_vote = roles
            .name_server
            .as_ref()
            .and_then(minimq_namesrv::Running::why_no_vote);
        problems.add(
            Impact::NotReady,
            ProblemKind::Elections,
            no_vote.map(|why| format!("this node has no vote: {why}")),
        );
        let set = &self.settings.place.set;
        let not_in_sync = match member {
            Membership {
                has_role: false, ..
            } => Some(format!("{set} has no master yet")),
            Membership {
                is_in_sync: false, ..
            } => Some(format!("this node has yet to copy all messages of {set}")),
            Membership {
                in_sync, required, ..
            } if in_sync < required => Some(format!(
                "{in_sync} of the {required} nodes that {set} needs are in sync"
            )),
            _ => None,
        };
        problems.add(Impact::NotReady, ProblemKind::Replication, not_in_sync);
        problems
    }

    /// The master of the first set gives the cluster its catalog, and then its first user. So no empty disk revives the first password.
    async fn set_up(&mut self, broker: &Running, member: &Membership) -> Result<(), String> {
        let settings = self.settings;
        if !member.is_master || !settings.place.is_in_first_set() {
            return Ok(());
        }
        let lacks_catalog = matches!(
            member.standing,
            Standing::NoCatalog | Standing::Lost | Standing::Outside
        );
        if lacks_catalog && !self.has_run_init {
            let warnings = minimq_mqadmin::init_catalog(
                &settings.place.name_server_list(),
                settings.tls(),
                settings.account(),
            )
            .await?;
            warnings
                .iter()
                .for_each(|warning| tracing::warn!("{warning}"));
            self.has_run_init = true;
        }
        match &settings.key {
            Some(key) if member.catalog_has_had_no_user => self
                .create_admin(broker, key)
                .await
                .map_err(|error| error.to_string()),
            _ => Ok(()),
        }
    }

    async fn create_admin(&self, broker: &Running, key: &ClusterKey) -> minimq_client::Result<()> {
        let mut admin = UserInfo::default();
        admin.username = ADMIN.to_owned();
        admin.password = Some(key.admin_password.clone());
        admin.user_type = Some("Super".to_owned());
        let mut client = Client::builder()
            .name_servers(self.settings.place.name_server_list())
            .tls(self.settings.client_tls());
        if let Some(account) = self.settings.account() {
            client = client.credentials(account);
        }
        client
            .build()
            .await?
            .admin()
            .create_user(broker.advertised(), &admin)
            .await
    }

    fn why_not_set_up(&self, member: &Membership) -> Option<String> {
        let lacks = if member.standing != Standing::Member && !self.has_been_ready {
            "the cluster's catalog"
        } else if self.settings.key.is_some() && !member.has_users_of_catalog {
            "the cluster's users"
        } else {
            return None;
        };
        let cause = self
            .failure
            .as_ref()
            .map(|(why, _)| format!(": {why}"))
            .unwrap_or_default();
        Some(format!("this node does not have {lacks} yet{cause}"))
    }

    async fn apply_file(&mut self, roles: &Roles<'_>) -> Result<(), String> {
        let settings = self.settings;
        if let Some(file) = &settings.options.apply {
            // The file may deploy filters.
            roles.until_filters_run().await;
            let warnings = minimq_mqadmin::apply_file(
                file,
                &settings.place.name_server_list(),
                settings.tls(),
                settings.account(),
            )
            .await?;
            warnings
                .iter()
                .for_each(|warning| eprintln!("warning: {warning}"));
        }
        self.has_applied_file = true;
        Ok(())
    }

    fn tell_wait(&mut self, reason: String) {
        match &mut self.wait {
            Some(wait) if wait.reason == reason => {
                if !wait.is_told && wait.since.elapsed() > TELL_AFTER {
                    ready::announce(format_args!("not ready: {reason}"));
                    wait.is_told = true;
                }
            }
            wait => {
                *wait = Some(Wait {
                    reason,
                    since: Instant::now(),
                    is_told: false,
                })
            }
        }
    }

    async fn welcome(&mut self, roles: &Roles<'_>) {
        let settings = self.settings;
        roles.until_filters_run().await;
        if !settings.options.no_console {
            let port = settings.place.own().port + 1;
            self.console = start_console(
                &settings.place.name_server_list(),
                port,
                settings.tls(),
                settings.key.is_some(),
            );
        }
        self.has_been_ready = true;
        welcome::announce_ready(settings, self.console.as_ref(), self.begun.elapsed());
    }
}
