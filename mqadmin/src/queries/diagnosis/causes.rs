//! Part of the cluster diagnosis: separates root causes from their symptoms, so that each cause is reported once. A
//! node is a `minimq node` process, which runs a broker and possibly a name server.

use minimq_protocol::internal::health::{Impact, Problem, ProblemKind};

use super::{Finding, KIND_UNHEALTHY};
use crate::queries::cluster::{BrokerSet, ClusterState, Layout, Node};

/// The kinds of findings for which all servers affected by one cause give the same reason.
const MERGEABLE_KINDS: [&str; 5] = [
    KIND_UNHEALTHY,
    "at risk",
    "not examined",
    "archive failing",
    "name server without leader",
];

/// Joins the findings that differ only in the server that reports them.
pub(super) fn merge_shared(findings: Vec<Finding>) -> Vec<Finding> {
    let (shared, others): (Vec<_>, Vec<_>) = findings
        .into_iter()
        .partition(|finding| MERGEABLE_KINDS.contains(&finding.kind));
    let mut merged: Vec<Finding> = Vec::new();
    for finding in shared {
        match merged
            .iter_mut()
            .find(|first| first.kind == finding.kind && first.reason == finding.reason)
        {
            Some(first) if first.subject.ends_with(&finding.subject) => {}
            Some(first) => first.subject += &format!(", {}", finding.subject),
            None => merged.push(finding),
        }
    }
    merged.extend(others);
    merged
}

/// Whether a whole node is down. A single finding then covers all of its roles.
pub(super) fn is_lost(state: &ClusterState, node: &Node) -> bool {
    state.layout == Layout::Nodes
        && !node.is_running()
        && (node.peer.is_some() || node.membership.is_some())
}

pub(super) fn lost_nodes(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| is_lost(state, node))
}

/// Whether so many nodes are down that the name servers have no majority, and so can neither elect masters nor serve
/// the catalog of settings.
pub(super) fn lacks_quorum(state: &ClusterState) -> bool {
    lost_nodes(state).next().is_some() && state.tolerable_voter_failures().is_none()
}

/// Whether lost nodes explain why a broker set has no master, or too few replicas.
pub(super) fn is_halted(state: &ClusterState, set: &BrokerSet) -> bool {
    set.nodes.iter().any(|node| is_lost(state, node))
        && (set.lacks_members() || set.master().is_none())
}

/// Whether a problem of a running node follows from the loss of others.
pub(super) fn is_symptom(state: &ClusterState, set: &BrokerSet, problem: &Problem) -> bool {
    match problem.kind {
        _ if problem.impact == Impact::Warning => false,
        ProblemKind::Elections | ProblemKind::Catalog => {
            lacks_quorum(state) || is_halted(state, set)
        }
        ProblemKind::Sends | ProblemKind::Replication | ProblemKind::Registration => {
            is_halted(state, set)
        }
        _ => false,
    }
}
