//! Proxies that are away, or report trouble.

use super::{Finding, Severity, finding, unwell};
use crate::context::Context;
use crate::queries::health::Health;
use crate::queries::proxies::proxy_states;

pub(super) async fn examine(cx: &Context) -> Vec<Finding> {
    let proxies = proxy_states(cx).await;
    let severity = if proxies.iter().all(|proxy| proxy.state.is_away()) {
        Severity::Error
    } else {
        Severity::Warning
    };
    let findings = proxies.iter().filter_map(|proxy| {
        let who = format!("proxy {}", proxy.addr);
        match &proxy.state {
            Health::Away(why) => Some(finding(
                severity,
                "proxy away",
                who,
                why,
                "start it again, or see that it reaches the name servers; one that was replaced is forgotten after 10 minutes",
            )),
            Health::Well if proxy.ignored_namespaces > 0 => Some(finding(
                Severity::Warning,
                "namespaces ignored",
                format!("{who}: set by {} of its clients", proxy.ignored_namespaces),
                "clients of different namespaces share their topics and groups",
                "set grpcEnableNamespaces=true at all proxies, which gives those clients new topics and groups; or remove their namespace",
            )),
            state => unwell(who, state),
        }
    });
    findings.collect()
}
