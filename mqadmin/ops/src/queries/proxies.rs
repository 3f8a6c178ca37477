//! Reads the state of the gRPC proxies from the name servers, to which each proxy reports periodically.

use minimq_protocol::Command;
use minimq_protocol::body::{KnownProxy, ProxyList, ProxyReport};
use minimq_protocol::code::request;
use minimq_protocol::report::health::ProblemList;

use super::health::Health;
use crate::connection::context::Context;

pub struct ProxyState {
    pub state: Health,
    /// The proxy's last report. The counts of connections and clients are zeroed if it has stopped reporting.
    pub report: ProxyReport,
}

impl ProxyState {
    fn new(known: KnownProxy) -> Self {
        let mut report = known.report;
        let state = if known.is_away {
            // The proxy stopped reporting without a graceful shutdown, so its counts are stale.
            (report.connections, report.clients) = (0, 0);
            Health::Unreachable(format!(
                "it no longer reports to the name servers; its last report is {} s old",
                known.silent_ms / 1000
            ))
        } else {
            // `trouble` is the problem, if any, that keeps the proxy from serving new clients.
            let mut problems = ProblemList::from_reason(report.trouble.take());
            problems.extend(report.warnings.take().into_iter().flatten());
            Health::Reported(problems)
        };
        Self { state, report }
    }

    pub fn health_label(&self) -> &'static str {
        if self.report.is_stopping && self.state.is_healthy() {
            "STOPPING"
        } else {
            self.state.label()
        }
    }
}

/// All known proxies, sorted by address. Name servers that are unreachable or do not support the request are skipped.
pub async fn proxy_states(cx: &Context) -> Vec<ProxyState> {
    let servers = cx.admin.name_servers();
    let answers = cx
        .map_concurrently(&servers, |server| {
            cx.admin.raw(server, Command::request(request::GET_PROXIES))
        })
        .await;
    let mut known: Vec<KnownProxy> = answers
        .into_iter()
        .filter_map(|answer| ProxyList::from_json(&answer.ok()?.body).ok())
        .flat_map(|list| list.proxies)
        .collect();
    // A proxy is alive as long as it reaches any name server, so keep only its freshest report.
    known.sort_by_cached_key(|proxy| (proxy.report.addr.clone(), proxy.is_away, proxy.silent_ms));
    known.dedup_by(|a, b| a.report.addr == b.report.addr);
    known.into_iter().map(ProxyState::new).collect()
}
