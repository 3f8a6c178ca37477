//! Part of the cluster diagnosis: finds proxies that have stopped reporting to the name servers, report problems, or
//! ignore their clients' namespaces.

use super::{Finding, Severity, causes, finding, reported};
use crate::queries::cluster::ClusterState;
use crate::queries::health::Health;

pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let proxies = &state.proxies;
    // A proxy that ran in a lost node is covered by that node's finding. Proxies are known by IP address and nodes by
    // name, so only their counts can be matched.
    let unreachable = proxies
        .iter()
        .filter(|proxy| proxy.state.is_unreachable())
        .count();
    let explained_by_lost_nodes = unreachable <= causes::lost_nodes(state).count();
    let severity = if proxies.iter().all(|proxy| proxy.state.is_unreachable()) {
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
        findings.extend(reported::of_health(&subject, &proxy.state));
        if let Health::Unreachable(why) = &proxy.state {
            findings.push(finding(
                severity,
                "proxy away",
                subject,
                why,
                "start it or its node again, or see that it reaches the name servers; one that was replaced is forgotten after 10 minutes",
            ));
        } else if proxy.report.ignored_namespaces > 0 {
            findings.push(finding(
                Severity::Warning,
                "namespaces ignored",
                format!("{subject}: set by {} of its clients", proxy.report.ignored_namespaces),
                "clients of different namespaces share their topics and groups",
                "set grpcEnableNamespaces=true at all proxies, which gives those clients new topics and groups; or remove their namespace",
            ));
        }
    }
    findings
}
