//! Tracks whether a running `minimq node` is *ready*, which means that it could take over from any other node. For
//! that, its name server must be able to vote and have routes, its broker must be in sync, and the setup must be done.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use minimq_broker::{Membership, Running};
use minimq_common::ready;
use minimq_protocol::name::AUTO_CREATE_TOPIC;
use minimq_protocol::replication::standby::FENCED;
use minimq_protocol::report::health::{DismissalCause, Impact, ProblemKind, ProblemList};

use super::copies::CopiesAdjuster;
use super::roles::Roles;
use super::settings::Settings;
use super::setup::Setup;
use super::welcome;
use crate::roles::console::{Console, start_console};

const INTERVAL_WHILE_WAITING: Duration = Duration::from_millis(50);
const INTERVAL_WHEN_READY: Duration = Duration::from_millis(500);
/// A reason for not being ready is printed once it has lasted this long.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(5);
/// A node counts as cut off once its broker has not heard from the rest of its set for this long. A failover takes less
/// time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);

pub(super) struct ReadinessMonitor<'s> {
    settings: &'s Settings<'s>,
    started: Instant,
    setup: Setup<'s>,
    copies_adjuster: CopiesAdjuster<'s>,
    has_been_ready: bool,
    not_ready: Option<NotReadyState>,
    console: Option<Console>,
}

struct NotReadyState {
    reason: String,
    since: Instant,
    is_announced: bool,
}

impl<'s> ReadinessMonitor<'s> {
    pub(super) fn new(settings: &'s Settings<'s>, started: Instant) -> Self {
        Self {
            settings,
            started,
            setup: Setup::new(settings),
            copies_adjuster: CopiesAdjuster::new(settings),
            has_been_ready: false,
            not_ready: None,
            console: None,
        }
    }

    /// Keeps the node's health problems up to date. Cancel safe.
    pub(super) async fn run(&mut self, roles: &Roles<'_>) -> Infallible {
        // Run both concurrently, because a readiness check can wait for peers that do not answer.
        tokio::select! {
            never = self.check_forever(roles) => never,
            never = watch_isolation(roles) => never,
        }
    }

    async fn check_forever(&mut self, roles: &Roles<'_>) -> Infallible {
        loop {
            if let Some(broker) = &roles.broker {
                self.check_once(roles, broker).await;
            }
            let interval = if self.has_been_ready {
                INTERVAL_WHEN_READY
            } else {
                INTERVAL_WHILE_WAITING
            };
            tokio::time::sleep(interval).await;
        }
    }

    async fn check_once(&mut self, roles: &Roles<'_>, broker: &Running) {
        let member = broker.membership();
        let mut member_problems = self.membership_problems(roles, &member);
        member_problems.extend(self.copies_adjuster.adjust(roles, &member).await.err());
        let mut problems = member_problems.clone();
        if problems.is_ready() {
            problems.add(
                Impact::NotReady,
                ProblemKind::Catalog,
                self.setup.advance(roles, &member).await,
            );
        }
        // Check the route only until the node is first ready. Later the route is missing during each failover, and the
        // surviving nodes must stay ready then.
        if problems.is_ready() && !self.has_been_ready {
            problems.add(
                Impact::NotReady,
                ProblemKind::Registration,
                self.why_no_route(roles, broker),
            );
        }
        roles.problems.send_replace(problems);
        if !self.has_been_ready {
            // Report root causes first: the problems of set membership, then the broker's own (such as a full disk),
            // then those of the setup. `health` lists the broker's own, followed by those just put in `roles.problems`.
            let mut by_priority = member_problems
                .problems
                .into_iter()
                .chain(broker.health().problems);
            match by_priority.find(|problem| problem.impact == Impact::NotReady) {
                Some(problem) => self.announce_if_persistent(problem.reason),
                None => self.on_first_ready(roles, &member).await,
            }
        }
    }

    fn membership_problems(&self, roles: &Roles<'_>, member: &Membership) -> ProblemList {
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
        let lacks_vote = !problems.is_ready();
        let set = &self.settings.topology.set;
        let not_in_sync = if member.has_machine_fault && !(member.has_role && member.is_in_sync) {
            Some(format!("this node is out of the in-sync set of {set}"))
        } else if !member.has_role {
            Some(format!("{set} has no master yet"))
        } else if !member.is_in_sync {
            Some(format!("this node has yet to copy all messages of {set}"))
        } else if member.in_sync_count < member.min_in_sync {
            Some(format!(
                "{} of the {} nodes that {set} needs are in sync",
                member.in_sync_count, member.min_in_sync
            ))
        } else if roles.is_cut_off.get() && !lacks_vote {
            Some(format!("this node is cut off from the rest of {set}"))
        } else {
            None
        };
        problems.add(Impact::NotReady, ProblemKind::Replication, not_in_sync);
        problems
    }

    /// Returns a reason if the local name server has no route to this node's set. That can happen after a successful
    /// election, because a master registers with each name server separately, and no other readiness check waits for
    /// those registrations.
    fn why_no_route(&self, roles: &Roles<'_>, running: &Running) -> Option<String> {
        let (name_server, set) = (roles.name_server.as_ref()?, &self.settings.topology.set);
        let config = running.broker.config.get();
        // If topics can be auto-created, their template topic needs a route too. Ask the replicated topic table instead
        // of `autoCreateTopicEnable`, because the master's setting may differ from this node's.
        let auto_create_topic =
            Some(AUTO_CREATE_TOPIC).filter(|topic| running.broker.topics.contains(topic));
        (!name_server.routes_to(&config.broker.broker_cluster_name, set, auto_create_topic)).then(|| {
            format!("this node's name server has no route to {set} yet: if that lasts, check that the master reaches \
                     its port")
        })
    }

    fn announce_if_persistent(&mut self, reason: String) {
        match &mut self.not_ready {
            Some(state) if state.reason == reason => {
                if !state.is_announced && state.since.elapsed() > ANNOUNCE_AFTER {
                    ready::announce(format_args!("not ready: {reason}"));
                    state.is_announced = true;
                }
            }
            state => {
                *state = Some(NotReadyState {
                    reason,
                    since: Instant::now(),
                    is_announced: false,
                })
            }
        }
    }

    async fn on_first_ready(&mut self, roles: &Roles<'_>, member: &Membership) {
        let settings = self.settings;
        roles.wait_for_filter_server().await;
        if !settings.options.no_console {
            let console_port = settings.topology.local_peer().port + 1;
            let has_access_control = settings.key.is_some();
            self.console = start_console(
                &settings.topology.name_server_list(),
                (Ipv4Addr::LOCALHOST, console_port).into(),
                settings.tls_settings(),
                has_access_control,
            );
        }
        self.has_been_ready = true;
        welcome::announce_ready(settings, self.console.as_ref(), self.started.elapsed());
        if member.is_fenced {
            ready::announce(format_args!("warning: {FENCED}"));
        }
    }
}

/// Makes the proxy disconnect its clients while this node is cut off, or while the cluster is fenced (closed to
/// clients, because a second site is taking over).
async fn watch_isolation(roles: &Roles<'_>) -> Infallible {
    let mut last_in_touch = Instant::now();
    loop {
        let member = roles.broker.as_ref().map(Running::membership);
        if member.is_some_and(|member| member.is_in_touch) {
            last_in_touch = Instant::now();
        }
        let is_cut_off = last_in_touch.elapsed() >= CUT_OFF_AFTER;
        roles.is_cut_off.set(is_cut_off);
        roles.dismiss_clients(match member {
            _ if is_cut_off => Some(DismissalCause::CutOff),
            Some(member) if member.is_fenced => Some(DismissalCause::Fenced),
            _ => None,
        });
        tokio::time::sleep(INTERVAL_WHEN_READY).await;
    }
}
