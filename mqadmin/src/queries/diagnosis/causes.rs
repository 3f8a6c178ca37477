//! Tells causes from their symptoms, so that each cause is one finding.

use minimq_protocol::internal::health::{Impact, Problem, ProblemKind};

use super::{Finding, UNWELL};
use crate::queries::cluster::{BrokerSet, ClusterState, Layout, Node};

/// The kinds of findings in which each server that meets the cause gives the same reason.
const SHARED: [&str; 5] = [
    UNWELL,
    "at risk",
    "not examined",
    "archive failing",
    "name server without leader",
];

/// Joins the findings that differ only in the server that reports them.
pub(super) fn merge_shared(found: Vec<Finding>) -> Vec<Finding> {
    let (shared, others): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|finding| SHARED.contains(&finding.kind));
    let mut merged: Vec<Finding> = Vec::new();
    for finding in shared {
        match merged
            .iter_mut()
            .find(|first| first.kind == finding.kind && first.reason == finding.reason)
        {
            Some(first) if first.what.ends_with(&finding.what) => {}
            Some(first) => first.what += &format!(", {}", finding.what),
            None => merged.push(finding),
        }
    }
    merged.extend(others);
    merged
}

/// Whether this is a whole `minimq node` that is down. Its finding stands for all its roles.
pub(super) fn is_lost(state: &ClusterState, node: &Node) -> bool {
    state.layout == Layout::Nodes
        && !node.is_running()
        && (node.peer.is_some() || node.membership.is_some())
}

pub(super) fn lost_nodes(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| is_lost(state, node))
}

/// Whether so many nodes have failed that there is no leader, and so no election and no catalog.
pub(super) fn lacks_voters(state: &ClusterState) -> bool {
    lost_nodes(state).next().is_some() && state.spare_voters().is_none()
}

/// Whether lost nodes explain why a set has no master, or too few copies.
pub(super) fn is_halted(state: &ClusterState, set: &BrokerSet) -> bool {
    set.nodes.iter().any(|node| is_lost(state, node))
        && (set.lacks_members() || set.master().is_none())
}

/// Whether a problem of a running node follows from the loss of others.
pub(super) fn is_symptom(state: &ClusterState, set: &BrokerSet, problem: &Problem) -> bool {
    match problem.kind {
        _ if problem.impact == Impact::Warning => false,
        ProblemKind::Elections | ProblemKind::Catalog => {
            lacks_voters(state) || is_halted(state, set)
        }
        ProblemKind::Sends | ProblemKind::Replication | ProblemKind::Registration => {
            is_halted(state, set)
        }
        _ => false,
    }
}
