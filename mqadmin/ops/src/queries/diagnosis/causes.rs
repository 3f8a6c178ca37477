//! Separates root causes from their symptoms, so that each cause is reported once.

use minimq_protocol::report::health::{Impact, LOG_IN_DOUBT, Problem, ProblemKind};

use super::{Finding, KIND_AT_RISK, KIND_NOT_EXAMINED, KIND_UNHEALTHY};
use crate::queries::cluster::{BrokerSet, ClusterState, Elections, Layout, Node};

/// The kinds of findings in which one cause produces the same `reason` text at every affected server.
const MERGEABLE_KINDS: [&str; 6] = [
    KIND_UNHEALTHY,
    KIND_AT_RISK,
    KIND_NOT_EXAMINED,
    "archive failing",
    "archive not adopted",
    "name server without leader",
];

/// Merges the findings that have the same mergeable kind and the same reason. The merged finding's `subject` lists the
/// affected servers.
pub(super) fn merge_shared(findings: Vec<Finding>) -> Vec<Finding> {
    let (mergeable, others): (Vec<_>, Vec<_>) = findings
        .into_iter()
        .partition(|finding| MERGEABLE_KINDS.contains(&finding.kind));
    let mut merged: Vec<Finding> = Vec::new();
    for finding in mergeable {
        match merged
            .iter_mut()
            .find(|existing| existing.kind == finding.kind && existing.reason == finding.reason)
        {
            // A server's findings are adjacent, so this check keeps it from being listed twice.
            Some(existing) if is_listed_last(&finding.subject, &existing.subject) => {}
            Some(existing) => existing.subject += &format!(", {}", finding.subject),
            None => merged.push(finding),
        }
    }
    merged.extend(others);
    merged
}

fn is_listed_last(subject: &str, list: &str) -> bool {
    list.strip_suffix(subject)
        .is_some_and(|before| before.is_empty() || before.ends_with(", "))
}

/// Whether the node is down, although `--peers` or its set lists it. One finding covers both its broker and its name
/// server.
pub(super) fn is_lost(state: &ClusterState, node: &Node) -> bool {
    state.layout == Layout::Nodes
        && !node.is_running()
        && (node.peer.is_some() || node.membership.is_some())
}

pub(super) fn lost_nodes(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| is_lost(state, node))
}

/// Whether lost nodes have left the name servers without a majority, so that they can neither elect masters nor serve
/// the catalog.
pub(super) fn lacks_quorum(state: &ClusterState) -> bool {
    lost_nodes(state).next().is_some() && state.tolerable_voter_failures().is_none()
}

/// Also true if a majority runs without a leader, as it does if one of those name servers has an empty disk, and so no
/// vote.
pub(super) fn cannot_elect(state: &ClusterState) -> bool {
    let any = |elections| {
        state
            .name_servers
            .iter()
            .any(|server| server.elections == elections)
    };
    lacks_quorum(state) || any(Elections::NoLeader) && !any(Elections::HasLeader)
}

pub(super) fn is_halted_by_lost_nodes(state: &ClusterState, set: &BrokerSet) -> bool {
    set.nodes.iter().any(|node| is_lost(state, node))
        && (set.lacks_members() || set.master().is_none())
}

/// The advice to force an election, for a set that would otherwise have no master until a member returns. That happens
/// if no running member is known to have all acknowledged messages: each is out of sync, or may have lost part of its
/// log (`LOG_IN_DOUBT`).
pub(super) fn forced_election(set: &BrokerSet) -> Option<String> {
    let running = || set.nodes.iter().filter(|node| node.is_running());
    let is_unelectable = |node: &Node| {
        node.is_in_sync() == Some(false) && node.is_broker_reachable()
            || node.has_stat(LOG_IN_DOUBT)
    };
    let needs_forcing = set.master().is_none()
        && !set.lacks_members()
        && set.running_count() < set.nodes.len()
        && running().all(is_unelectable);
    let epoch = |node: &Node| node.broker.stat("commitLogEpoch")?.parse::<i64>().ok();
    // Choose the member with the newest log. Skip members without stats: a member with an empty disk has no users yet,
    // and so refuses the stats request.
    let best = running()
        .filter(|node| node.broker.stats.is_ok())
        .max_by_key(|node| (epoch(node), node.broker.log_end()));
    let node_to_elect = best.filter(|_| needs_forcing)?;
    Some(format!(
        "No running member is known to have all acknowledged messages. If the other is gone for good, `mqadmin broker \
         elect {} --force` goes on with the newest log, and loses what that lacks",
        node_to_elect.addr()
    ))
}

/// Whether a running node's problem is caused by lost nodes.
pub(super) fn is_symptom(state: &ClusterState, set: &BrokerSet, problem: &Problem) -> bool {
    match problem.kind {
        _ if problem.impact == Impact::Warning => false,
        ProblemKind::Elections | ProblemKind::Catalog => {
            lacks_quorum(state) || is_halted_by_lost_nodes(state, set)
        }
        ProblemKind::Sends | ProblemKind::Replication | ProblemKind::Registration => {
            is_halted_by_lost_nodes(state, set)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Severity, finding};
    use super::*;

    #[test]
    fn a_merged_finding_names_a_server_whose_name_ends_that_of_another() {
        let servers = [
            "110.0.0.1:9876",
            "110.0.0.1:9876",
            "10.0.0.1:9876",
            "10.0.0.1:9876",
        ];
        let finding_at =
            |server| finding(Severity::Error, KIND_UNHEALTHY, server, "full", "make room");
        let merged = merge_shared(servers.map(finding_at).into());
        let subjects = Vec::from_iter(merged.iter().map(|finding| &finding.subject));
        assert_eq!(subjects, ["110.0.0.1:9876, 10.0.0.1:9876"]);
    }
}
