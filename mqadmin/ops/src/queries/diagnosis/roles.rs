//! Finds problems of name servers and filter servers. A problem that is already reported for their node is skipped.

use super::{Finding, Severity, causes, disks, finding, reported};
use crate::queries::cluster::{ClusterState, Elections, Layout, NameServer};
use crate::queries::health::Health;
use crate::queries::overview::FilterServerState;

pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let mut findings = disagreements(state);
    // Name servers are matched to nodes by address, which fails if `-n` and the nodes' `--peers` spell a host
    // differently.
    let mut unmatched_lost_nodes = causes::lost_nodes(state)
        .filter(|node| node.name_server_addr().is_some() && node.name_server.is_none());
    for server in &state.name_servers {
        let node = state.nodes().find(|node| {
            node.name_server
                .as_ref()
                .is_some_and(|name_server| name_server.addr == server.addr)
        });
        let is_reported_with_node = match node {
            // The node's findings cover its name server if the name server answers, or if the whole node is down.
            Some(node) => server.brokers.is_ok() || !node.is_running(),
            // Assume that each unmatched lost node accounts for one unreachable name server.
            None => server.state.is_unreachable() && unmatched_lost_nodes.next().is_some(),
        };
        if !is_reported_with_node {
            findings.extend(name_server_findings(state.layout, server));
        }
    }
    findings.extend(
        state
            .filter_servers
            .iter()
            .flat_map(|server| filter_server_findings(state, server)),
    );
    findings
}

fn name_server_findings(layout: Layout, server: &NameServer) -> Vec<Finding> {
    if let Err(why) = &server.brokers {
        let remedy = match layout {
            Layout::SeparateRoles => {
                "start it; if it runs, check its address in -n, and that its port is open"
            }
            Layout::Nodes | Layout::OneProcess => {
                "check this address in -n or in the context, and that its port is open"
            }
        };
        let why = match &server.state {
            Health::Unreachable(status_error) => status_error,
            _ => why,
        };
        return vec![finding(
            Severity::Error,
            "name server away",
            &server.addr,
            why,
            remedy,
        )];
    }
    // If the server's disk is failing, report the disk instead: starting other servers would not help.
    if server.elections == Elections::NoLeader && server.state.disk_failure().is_none() {
        return vec![finding(
            Severity::Error,
            "name server without leader",
            &server.addr,
            "it takes no part in elections; a lost master is replaced only while more than half of the name servers do",
            "start the other name servers; if they run, this one's log names the cause, such as a lost disk",
        )];
    }
    reported::findings_from_health(&format!("name server {}", server.addr), &server.state)
}

/// Finds the name servers whose list of brokers differs from that of the first name server that answered.
fn disagreements(state: &ClusterState) -> Vec<Finding> {
    let mut broker_lists = state
        .name_servers
        .iter()
        .filter_map(|server| Some((&server.addr, server.brokers.as_ref().ok()?)));
    let Some((first, expected)) = broker_lists.next() else {
        return Vec::new();
    };
    let remedy = match state.layout {
        Layout::OneProcess => "give -n only the addresses of one cluster",
        Layout::Nodes => {
            "check that the nodes reach each other, and that they agree on --peers and --join"
        }
        Layout::SeparateRoles => "see that namesrvAddr of those brokers lists every name server",
    };
    // Ignore failed nodes: the name servers drop them at different times.
    let has_failed = |addr: &str| {
        state.nodes().any(|node| {
            node.addr() == addr && (causes::is_lost(state, node) || disks::has_failed(node))
        })
    };
    let mut findings = Vec::new();
    for (server, actual) in broker_lists {
        let differing = expected.symmetric_difference(actual).map(String::as_str);
        let differing = Vec::from_iter(differing.filter(|addr| !has_failed(addr)));
        if !differing.is_empty() {
            let subject = format!("{server} and {first} differ on {}", differing.join(", "));
            let reason = "clients of one of them do not see all brokers";
            findings.push(finding(
                Severity::Error,
                "name servers disagree",
                subject,
                reason,
                remedy,
            ));
        }
    }
    findings
}

fn filter_server_findings(state: &ClusterState, server: &FilterServerState) -> Vec<Finding> {
    let subject = format!("filter server {}", server.addr);
    let is_broker_unreachable = state
        .nodes()
        .any(|node| node.addr() == server.broker_addr && !node.is_broker_reachable());
    let remedy = match state.layout {
        Layout::SeparateRoles => {
            "see that it runs, and that clients reach the address that it advertises"
        }
        // The filter server runs as part of its broker's node, whose finding covers it.
        _ if is_broker_unreachable => return Vec::new(),
        Layout::Nodes | Layout::OneProcess => "open this port",
    };
    let Health::Unreachable(why) = &server.state else {
        return reported::findings_from_health(&subject, &server.state);
    };
    let remedy =
        format!("{remedy}; behind mapped ports, give clients and -n the gateway (port 8081)");
    vec![finding(
        Severity::Error,
        "address not reached",
        subject,
        why,
        remedy,
    )]
}
