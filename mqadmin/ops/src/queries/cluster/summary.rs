//! Summarizes a cluster's state in a few sentences: how many nodes run, whether sends work, and how many more nodes may
//! fail before sends stop.

use minimq_protocol::report::health::{Impact, ProblemKind};

use super::{BrokerSet, ClusterState, Layout, Node};
use crate::output::text;
use crate::queries::health::Health;

/// Whether a set accepts sends, and how safely. Ordered from worst to best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SendAvailability {
    Refused(String),
    MayFail(&'static str),
    /// Unknown, because reading the master's state needs an admin account.
    NeedsAccount,
    /// Sends work, but no slave is in sync. This and the later variants count as working.
    OneCopy,
    /// Sends are replicated, but no new master would be elected.
    NoFailover,
    /// Sends would go on after `losses` more node failures.
    Survives {
        losses: usize,
    },
}

impl ClusterState {
    /// For example: "2 of 3 nodes run. Sends work, but would not survive another loss."
    pub fn summary(&self) -> String {
        let mut sets = Vec::from_iter(
            self.sets
                .iter()
                .map(|set| (self.send_availability(set), &set.name)),
        );
        sets.sort();
        sets.retain(|(_, name)| !self.topology.is_retired(name));
        let Some((worst, _)) = sets.first() else {
            return "No broker runs. Sends are refused.".to_owned();
        };
        let sets_where = |test: &dyn Fn(&SendAvailability) -> bool| {
            Vec::from_iter(
                sets.iter()
                    .filter(|(availability, _)| test(availability))
                    .map(|(_, name)| name.as_str()),
            )
        };
        let (affected, working) = (
            sets_where(&|availability| availability == worst),
            sets_where(&|availability| *availability >= SendAvailability::OneCopy),
        );
        let scope = if affected.len() < sets.len() {
            format!(" to {}", affected.join(", "))
        } else {
            String::new()
        };
        let mut summary = format!(
            "{}. {}.",
            self.running_count_text(),
            self.describe(worst, &scope)
        );
        if *worst < SendAvailability::OneCopy && !working.is_empty() {
            summary += &format!(" Sends to {} work.", working.join(", "));
        }
        summary
    }

    pub fn noun(&self) -> &'static str {
        if self.layout == Layout::Nodes {
            "node"
        } else {
            "broker"
        }
    }

    fn running_count_text(&self) -> String {
        let noun = self.noun();
        let running: usize = self.sets.iter().map(BrokerSet::running_count).sum();
        // A set whose members are unknown counts as one member.
        let total: usize = self.sets.iter().map(|set| set.nodes.len().max(1)).sum();
        let verb = if running == 1 { "runs" } else { "run" };
        let is_total_unknown = self.sets.iter().any(|set| set.nodes.is_empty())
            || self
                .nodes()
                .any(|node| node.broker.state == Health::NeedsAccount);
        match (running, total) {
            (0, _) => format!("No {noun} answers"),
            _ if is_total_unknown => format!("{} {verb}", text::count(running, noun)),
            (1, 1) => format!("The {noun} runs"),
            _ => format!("{running} of {total} {noun}s {verb}"),
        }
    }

    /// The sentence for one state. `scope` is empty if it applies to all sets, and otherwise like " to broker-a".
    fn describe(&self, availability: &SendAvailability, scope: &str) -> String {
        let noun = if self.layout == Layout::Nodes {
            "node"
        } else {
            "server"
        };
        let prefix = if scope.is_empty() {
            "Sends work, but".to_owned()
        } else {
            format!("Sends work, but those{scope}")
        };
        match availability {
            SendAvailability::Refused(cause) => format!("Sends{scope} are refused: {cause}"),
            SendAvailability::MayFail(cause) => format!("Sends{scope} may fail: {cause}"),
            SendAvailability::NeedsAccount => {
                format!("Only an admin account can see whether sends{scope} work")
            }
            SendAvailability::OneCopy => format!("{prefix} are stored on one disk only"),
            SendAvailability::NoFailover => {
                format!("{prefix} would not survive the loss of a master")
            }
            SendAvailability::Survives { losses: 0 } if self.nodes().all(Node::is_running) => {
                format!("{prefix} may not survive the loss of a {noun}")
            }
            SendAvailability::Survives { losses: 0 } => {
                format!("{prefix} would not survive another loss")
            }
            SendAvailability::Survives { losses } => format!(
                "Sends work, and would survive the loss of {}",
                text::count(losses, noun)
            ),
        }
    }

    fn send_availability(&self, set: &BrokerSet) -> SendAvailability {
        let required = set.required_copies();
        if required > 1 && set.lacks_members() {
            return SendAvailability::Refused(format!(
                "they need {}",
                text::count(required, self.noun())
            ));
        }
        let Some(master) = set.master() else {
            return SendAvailability::Refused("no master answers".to_owned());
        };
        if set.has_closed_routes {
            return SendAvailability::Refused("the routes are closed".to_owned());
        }
        // Without a replication report, assume that all running slaves are in sync.
        let in_sync_slaves = master
            .replication
            .as_ref()
            .map_or(set.running_count() - 1, |info| {
                info.in_sync_slave_nums.max(0) as usize
            });
        let needs_slave = master.needs_slave();
        match master_send_problem(master) {
            Some(obstacle) => obstacle,
            None if in_sync_slaves == 0 && needs_slave => {
                SendAvailability::MayFail("no slave confirms them")
            }
            None if in_sync_slaves == 0 => SendAvailability::OneCopy,
            None if !master.uses_elections() => SendAvailability::NoFailover,
            None => {
                // The set must keep as many healthy members as a send needs, and the name servers must keep their
                // majority to elect a master.
                let healthy_members = set.nodes.iter().filter(|node| node.is_dependable()).count();
                let needed_members = required.max(1 + usize::from(needs_slave));
                let spare_members = healthy_members.saturating_sub(needed_members);
                SendAvailability::Survives {
                    losses: spare_members.min(self.tolerable_voter_failures().unwrap_or(0)),
                }
            }
        }
    }
}

/// The problem of the master itself that blocks or endangers sends, if any.
fn master_send_problem(master: &Node) -> Option<SendAvailability> {
    let (name, broker) = (master.name(), &master.broker);
    let is_unready = broker.state.problems().iter().any(|problem| {
        // A master keeps serving even if it cannot take part in elections.
        problem.impact == Impact::NotReady && problem.kind != ProblemKind::Elections
    });
    Some(if broker.state == Health::NeedsAccount {
        SendAvailability::NeedsAccount
    } else if master.disk_hangs() {
        SendAvailability::Refused(format!("the disk of {name} hangs"))
    } else if master.is_disk_full() {
        SendAvailability::Refused(format!(
            "the disk of {name} is {} full",
            master.disk_text()?
        ))
    } else if master.failure(ProblemKind::Sends).is_some() {
        SendAvailability::Refused(format!("the master {name} reports a problem"))
    } else if broker.is_disk_full() {
        // Unlike `master.is_disk_full()` above, this also guesses from the disk's usage, which is all that an Apache
        // RocketMQ broker reports.
        SendAvailability::MayFail("the master's disk is nearly full")
    } else if is_unready || master.failure(ProblemKind::Server).is_some() {
        SendAvailability::MayFail("the master reports a problem")
    } else {
        return None;
    })
}
