//! Proxies that are away, or report trouble.

use super::{Finding, Severity, causes, finding, reported};
use crate::queries::cluster::ClusterState;
use crate::queries::health::Health;

pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let proxies = &state.proxies;
    // A proxy reports its IP address, and a node has a name, so only their numbers can be compared.
    let away = proxies
        .iter()
        .filter(|proxy| proxy.state.is_unreachable())
        .count();
    let are_of_lost_nodes = away <= causes::lost_nodes(state).count();
    let severity = if proxies.iter().all(|proxy| proxy.state.is_unreachable()) {
        Severity::Error
    } else {
        Severity::Warning
    };
    let mut found = Vec::new();
    for proxy in proxies {
        if proxy.state.is_unreachable() && are_of_lost_nodes {
            continue;
        }
        let who = format!("proxy {}", proxy.report.addr);
        found.extend(reported::of_health(&who, &proxy.state));
        if let Health::Unreachable(why) = &proxy.state {
            found.push(finding(
                severity,
                "proxy away",
                who,
                why,
                "start it or its node again, or see that it reaches the name servers; one that was replaced is forgotten after 10 minutes",
            ));
        } else if proxy.report.ignored_namespaces > 0 {
            found.push(finding(
                Severity::Warning,
                "namespaces ignored",
                format!("{who}: set by {} of its clients", proxy.report.ignored_namespaces),
                "clients of different namespaces share their topics and groups",
                "set grpcEnableNamespaces=true at all proxies, which gives those clients new topics and groups; or remove their namespace",
            ));
        }
    }
    found
}
