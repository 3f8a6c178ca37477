//! Whether a running node is ready. It is ready when it can take the place of any other: it votes, has all messages and routes, and is set up.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use minimq_broker::broker::Running;
use minimq_broker::internal::{Membership, health, membership};
use minimq_common::ready;
use minimq_mqadmin::Console;
use minimq_protocol::internal::health::{Impact, ProblemKind, ProblemList};
use minimq_protocol::name::AUTO_CREATE_TOPIC;

use super::copies::Copies;
use super::roles::Roles;
use super::settings::Settings;
use super::setup::Setup;
use super::welcome;
use crate::console::start_console;

const INTERVAL_WHILE_WAITING: Duration = Duration::from_millis(50);
const INTERVAL_WHEN_READY: Duration = Duration::from_millis(500);
/// A wait is printed when it has lasted this long.
const TELL_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Progress<'s> {
    settings: &'s Settings<'s>,
    begun: Instant,
    setup: Setup<'s>,
    copies: Copies<'s>,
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
            setup: Setup::new(settings),
            copies: Copies::new(settings),
            has_been_ready: false,
            wait: None,
            console: None,
        }
    }

    /// Keeps the node's problems up to date. May be cancelled.
    pub(super) async fn follow(&mut self, roles: &Roles<'_>) -> Infallible {
        loop {
            if let Some(broker) = &roles.broker {
                self.advance(roles, broker).await;
            }
            let interval = if self.has_been_ready {
                INTERVAL_WHEN_READY
            } else {
                INTERVAL_WHILE_WAITING
            };
            tokio::time::sleep(interval).await;
        }
    }

    async fn advance(&mut self, roles: &Roles<'_>, broker: &Running) {
        let member = membership(broker);
        let mut of_membership = self.why_no_member(roles, &member);
        of_membership.extend(self.copies.adjust(roles, &member).await.err());
        let mut problems = of_membership.clone();
        if problems.is_ready() {
            problems.add(
                Impact::NotReady,
                ProblemKind::Catalog,
                self.setup.advance(roles, &member).await,
            );
        }
        // Later, a route is missing during each failover, and the nodes that are left must keep their clients then.
        if problems.is_ready() && !self.has_been_ready {
            problems.add(
                Impact::NotReady,
                ProblemKind::Registration,
                self.why_no_route(roles, broker),
            );
        }
        roles.problems.send_replace(problems);
        if !self.has_been_ready {
            // Causes come first. Health has the broker's own problems, such as a full disk, before those of the set-up.
            let mut problems = of_membership
                .problems
                .into_iter()
                .chain(health(broker).problems);
            match problems.find(|problem| problem.impact == Impact::NotReady) {
                Some(problem) => self.tell_wait(problem.reason),
                None => self.welcome(roles).await,
            }
        }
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
        let not_in_sync = if member.is_sick && !(member.has_role && member.is_in_sync) {
            Some(format!("this node is out of the in-sync set of {set}"))
        } else if !member.has_role {
            Some(format!("{set} has no master yet"))
        } else if !member.is_in_sync {
            Some(format!("this node has yet to copy all messages of {set}"))
        } else if member.in_sync < member.required {
            Some(format!(
                "{} of the {} nodes that {set} needs are in sync",
                member.in_sync, member.required
            ))
        } else {
            None
        };
        problems.add(Impact::NotReady, ProblemKind::Replication, not_in_sync);
        problems
    }

    /// A master registers with each name server on its own, which neither its election nor its slaves wait for.
    fn why_no_route(&self, roles: &Roles<'_>, running: &Running) -> Option<String> {
        let (name_server, set) = (roles.name_server.as_ref()?, &self.settings.place.set);
        let keys = running.broker.config.get();
        // The table is the master's, whose `autoCreateTopicEnable` may differ from this node's.
        let template =
            Some(AUTO_CREATE_TOPIC).filter(|topic| running.broker.topics.contains(topic));
        (!name_server.routes_to(&keys.broker.broker_cluster_name, set, template)).then(|| {
            format!("this node's name server has no route to {set} yet: if that lasts, check that the master reaches its port")
        })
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
                (Ipv4Addr::LOCALHOST, port).into(),
                settings.tls(),
                settings.key.is_some(),
            );
        }
        self.has_been_ready = true;
        welcome::announce_ready(settings, self.console.as_ref(), self.begun.elapsed());
    }
}
