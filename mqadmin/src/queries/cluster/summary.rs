//! Says how many nodes run, whether sends work, and how many losses they would survive.

use minimq_protocol::internal::health::{Impact, ProblemKind};

use super::{BrokerSet, ClusterState, Layout, Node};
use crate::output::text;
use crate::queries::health::Health;

/// What a set does with sends. The worst comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Sends {
    Refused(String),
    Doubtful(&'static str),
    NeedsAccount,
    OneCopy,
    NoFailover,
    Survive { losses: usize },
}

impl ClusterState {
    /// "2 of 3 nodes run. Sends work, but would not survive another loss."
    pub(crate) fn summary(&self) -> String {
        let mut sets = Vec::from_iter(self.sets.iter().map(|set| (self.sends_of(set), &set.name)));
        sets.sort();
        // A retired set gets no sends.
        sets.retain(|(_, name)| !self.topology.is_retired(name));
        let Some((worst, _)) = sets.first() else {
            return "No broker runs. Sends are refused.".to_owned();
        };
        let names_with = |test: &dyn Fn(&Sends) -> bool| {
            Vec::from_iter(
                sets.iter()
                    .filter(|(sends, _)| test(sends))
                    .map(|(_, name)| name.as_str()),
            )
        };
        let (affected, working) = (
            names_with(&|sends| sends == worst),
            names_with(&|sends| *sends >= Sends::OneCopy),
        );
        let scope = if affected.len() < sets.len() {
            format!(" to {}", affected.join(", "))
        } else {
            String::new()
        };
        let mut summary = format!("{}. {}.", self.head_count(), self.describe(worst, &scope));
        if *worst < Sends::OneCopy && !working.is_empty() {
            summary += &format!(" Sends to {} work.", working.join(", "));
        }
        summary
    }

    pub(crate) fn noun(&self) -> &'static str {
        if self.layout == Layout::Nodes {
            "node"
        } else {
            "broker"
        }
    }

    fn head_count(&self) -> String {
        let noun = self.noun();
        let running: usize = self.sets.iter().map(BrokerSet::running).sum();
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

    fn describe(&self, sends: &Sends, scope: &str) -> String {
        let noun = if self.layout == Layout::Nodes {
            "node"
        } else {
            "server"
        };
        let but = if scope.is_empty() {
            "Sends work, but".to_owned()
        } else {
            format!("Sends work, but those{scope}")
        };
        match sends {
            Sends::Refused(cause) => format!("Sends{scope} are refused: {cause}"),
            Sends::Doubtful(cause) => format!("Sends{scope} may fail: {cause}"),
            Sends::NeedsAccount => {
                format!("Only an admin account can see whether sends{scope} work")
            }
            Sends::OneCopy => format!("{but} are stored on one disk only"),
            Sends::NoFailover => format!("{but} would not survive the loss of a master"),
            Sends::Survive { losses: 0 } if self.nodes().all(Node::is_running) => {
                format!("{but} may not survive the loss of a {noun}")
            }
            Sends::Survive { losses: 0 } => format!("{but} would not survive another loss"),
            Sends::Survive { losses } => format!(
                "Sends work, and would survive the loss of {}",
                text::count(losses, noun)
            ),
        }
    }

    fn sends_of(&self, set: &BrokerSet) -> Sends {
        let required = set.required_copies();
        if required > 1 && set.lacks_members() {
            return Sends::Refused(format!("they need {}", text::count(required, self.noun())));
        }
        let Some(master) = set.master() else {
            return Sends::Refused("no master answers".to_owned());
        };
        let slaves = master
            .replication
            .as_ref()
            .map_or(set.running() - 1, |info| {
                info.in_sync_slave_nums.max(0) as usize
            });
        let needs_slave = master.needs_slave();
        match obstacle(master) {
            Some(obstacle) => obstacle,
            None if slaves == 0 && needs_slave => Sends::Doubtful("no slave confirms them"),
            None if slaves == 0 => Sends::OneCopy,
            None if !master.is_elected() => Sends::NoFailover,
            None => {
                let members = set.nodes.iter().filter(|node| node.is_dependable()).count();
                let spare = members.saturating_sub(required.max(1 + usize::from(needs_slave)));
                Sends::Survive {
                    losses: spare.min(self.spare_voters().unwrap_or(0)),
                }
            }
        }
    }
}

/// What a master itself has against sends.
fn obstacle(master: &Node) -> Option<Sends> {
    let (name, broker) = (master.name(), &master.broker);
    let is_unready = broker.state.problems().iter().any(|problem| {
        // A master needs no vote to serve.
        problem.impact == Impact::NotReady && problem.kind != ProblemKind::Elections
    });
    Some(if broker.state == Health::NeedsAccount {
        Sends::NeedsAccount
    } else if master.disk_hangs() {
        Sends::Refused(format!("the disk of {name} hangs"))
    } else if master.is_disk_full() {
        Sends::Refused(format!(
            "the disk of {name} is {} full",
            master.disk_text()?
        ))
    } else if master.failure(ProblemKind::Sends).is_some() {
        Sends::Refused(format!("the master {name} reports a problem"))
    } else if broker.is_disk_full() {
        Sends::Doubtful("the master's disk is nearly full")
    } else if is_unready || master.failure(ProblemKind::Server).is_some() {
        Sends::Doubtful("the master reports a problem")
    } else {
        return None;
    })
}
