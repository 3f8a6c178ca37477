//! Finds brokers and nodes that are down or report problems.

use minimq_protocol::report::health::ProblemKind;

use super::{Finding, Severity, causes, disks, finding, reported};
use crate::queries::cluster::{BrokerSet, ClusterState, Layout, Node};
use crate::queries::health::Health;

pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    if state.layout != Layout::Nodes && state.registered().is_empty() {
        findings.push(finding(
            Severity::Error,
            "no broker",
            "no broker is registered at the name servers",
            "nothing can be sent or consumed",
            "start a broker; if one runs, its log says why it is not registered, such as a wrong address or account",
        ));
    }
    for set in &state.sets {
        for node in &set.nodes {
            match &node.broker.state {
                _ if causes::is_lost(state, node) => {
                    findings.push(node_down_finding(state, set, node))
                }
                Health::Unreachable(why) if node.is_registered || node.is_running() => {
                    findings.push(
                        disks::examine(node)
                            .unwrap_or_else(|| unreachable_finding(state, node, why)),
                    );
                }
                // `replicas.rs` reports a set without any running broker, as a single finding.
                Health::Unreachable(_) if set.running_count() == 0 => {}
                Health::Unreachable(_) => findings.push(unregistered_finding(node)),
                health @ Health::NeedsAccount => {
                    findings.extend(reported::findings_from_health(&node.title(), health))
                }
                Health::Reported(_) => findings.extend(reported_problem_findings(state, set, node)),
            }
        }
    }
    findings
}

const IF_DISKS_ARE_LOST: &str = "If half of the nodes or more have lost their data, follow \"If two disks are lost\" \
    in docs/reference/nodes.md";

fn node_down_finding(state: &ClusterState, set: &BrokerSet, node: &Node) -> Finding {
    let is_halted = causes::is_halted_by_lost_nodes(state, set);
    let effect = if set.running_count() == 0 {
        "can neither take nor deliver messages"
    } else if set.lacks_members() {
        "has too few nodes to take messages"
    } else if is_halted {
        "takes no messages until a node that has all of them is elected master"
    } else {
        "has one copy less"
    };
    let usual_remedy = "start `minimq node` on that machine, or on a new one with the same name and options. If it runs, \
         check its log and its network";
    let remedy = match causes::forced_election(set) {
        // Neither a new name server nor an election is possible without a majority.
        _ if node.name_server_addr().is_some() && causes::cannot_elect(state) => format!(
            "start `minimq node` on that machine, with its data; if it runs, check its log and its network. \
             {IF_DISKS_ARE_LOST}"
        ),
        // An empty node has nobody to copy from.
        _ if set.running_count() == 0 => {
            "start `minimq node` on that machine, with its data; if it runs, check its log and its network. If all \
             nodes of the set have lost their data, restore its backup, as in docs/operate/back-up.md"
                .to_owned()
        }
        // Do not suggest a new machine: the lost one may have the only complete log.
        Some(election_advice) => {
            format!("start `minimq node` on that machine, with its data. {election_advice}")
        }
        None => usual_remedy.to_owned(),
    };
    // Losing a node that runs a name server is an error, because the whole cluster depends on the name servers.
    let is_error = is_halted || node.is_registered || node.name_server_addr().is_some();
    finding(
        if is_error {
            Severity::Error
        } else {
            Severity::Warning
        },
        "replica away",
        node.title(),
        format!("the node does not answer, so {} {effect}", set.name),
        remedy,
    )
}

fn unreachable_finding(state: &ClusterState, node: &Node, why: &str) -> Finding {
    let unregistered;
    let remedy = match state.layout {
        // The port is not to blame: the gateway passes requests only to registered brokers.
        Layout::Nodes if !node.is_registered => {
            unregistered = format!(
                "the node runs, but its broker has not registered: its log says why. {IF_DISKS_ARE_LOST}. After a \
                 restore or a promotion, follow \"If old folders have stayed\" in docs/operate/back-up.md instead"
            );
            &unregistered
        }
        Layout::OneProcess => {
            "start `minimq` with a --host that clients reach; behind mapped ports, give -n the gateway (port 8081)"
        }
        Layout::Nodes => {
            "check the node's log and disk, and open this port; behind mapped ports, give -n the gateway (port 8081)"
        }
        Layout::SeparateRoles => {
            "see that the broker runs; if it does, set brokerIP1 to an address that clients reach and open the port, \
             or give -n the gateway (port 8081)"
        }
    };
    finding(
        Severity::Error,
        "address not reached",
        node.title(),
        why,
        remedy,
    )
}

fn unregistered_finding(node: &Node) -> Finding {
    finding(
        Severity::Warning,
        "replica away",
        node.title(),
        "its set has one copy less, and the next loss may stop all sends",
        "start it; if it runs, its log says why it does not register",
    )
}

/// The findings for the problems that a node reports about itself. One disk finding replaces the problems that the disk
/// causes, and the symptoms of lost nodes are omitted.
fn reported_problem_findings(state: &ClusterState, set: &BrokerSet, node: &Node) -> Vec<Finding> {
    // Skip the node's replication error, because `replicas.rs` reports it with a better remedy. On a slave, all other
    // replication problems follow from that error, so skip them too.
    let replication_error = node
        .replication
        .as_ref()
        .and_then(|info| info.trouble.as_ref());
    let is_not_copying = replication_error.is_some() && !node.is_master();
    let unexplained = node.problems().filter(|problem| {
        let is_explained = disks::explains(node, problem)
            || causes::is_symptom(state, set, problem)
            || replication_error == Some(&problem.reason)
            || (is_not_copying && problem.kind == ProblemKind::Replication);
        !is_explained
    });
    let mut findings = Vec::from_iter(disks::examine(node));
    findings
        .extend(unexplained.map(|problem| reported::finding_from_problem(&node.title(), problem)));
    if !node.is_registered && node.broker.state.is_healthy() {
        findings.push(unregistered_finding(node));
    }
    findings
}
