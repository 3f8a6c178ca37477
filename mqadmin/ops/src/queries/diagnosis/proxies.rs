//! Finds proxies that have stopped reporting to the name servers, report problems, or ignore their clients' namespaces.

use super::{Finding, Severity, causes, finding, reported};
use crate::queries::cluster::ClusterState;
use crate::queries::health::Health;

pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let proxies = &state.proxies;
    // A lost node has its own finding, so a proxy that ran in it should not be reported again. But proxies are known by
    // IP address and nodes by name, so they cannot be paired. If there are at least as many lost nodes as unreachable
    // proxies, assume that those proxies ran in the lost nodes.
    let unreachable_count = proxies
        .iter()
        .filter(|proxy| proxy.state.is_unreachable())
        .count();
    let explained_by_lost_nodes = unreachable_count <= causes::lost_nodes(state).count();
    let unreachable_severity = if proxies.iter().all(|proxy| proxy.state.is_unreachable()) {
        Severity::Error
    } else {
        Severity::Warning
    };
    let mut findings = Vec::new();
    for proxy in proxies {
        if proxy.state.is_unreachable() && explained_by_lost_nodes {
            continue;
        }
        let subject = format!("proxy {}", proxy.report.addr);
        findings.extend(reported::findings_from_health(&subject, &proxy.state));
        if let Health::Unreachable(why) = &proxy.state {
            findings.push(finding(
                unreachable_severity,
                "proxy away",
                subject,
                why,
                "start it or its node again, or see that it reaches the name servers; one that was replaced is \
                 forgotten after 10 minutes",
            ));
        }
    }
    findings
}
