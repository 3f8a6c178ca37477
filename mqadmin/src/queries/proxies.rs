//! The proxies, as they report to the name servers.

use minimq_protocol::Command;
use minimq_protocol::body::{KnownProxy, ProxyList, ProxyReport};
use minimq_protocol::code::request;
use minimq_protocol::internal::health::ProblemList;

use super::health::Health;
use crate::connection::context::Context;

pub(crate) struct ProxyState {
    pub(crate) state: Health,
    /// The last one. A proxy that is away has no connections and no clients.
    pub(crate) report: ProxyReport,
}

impl ProxyState {
    fn new(known: KnownProxy) -> Self {
        let mut report = known.report;
        let state = if known.is_away {
            (report.connections, report.clients) = (0, 0);
            Health::Away(format!(
                "it no longer reports to the name servers; its last report is {} s old",
                known.silent_ms / 1000
            ))
        } else {
            let mut problems = ProblemList::of_trouble(report.trouble.take());
            problems.extend(report.warnings.take().into_iter().flatten());
            Health::Reported(problems)
        };
        Self { state, report }
    }

    pub(crate) fn health(&self) -> &'static str {
        if self.report.is_stopping && self.state.is_well() {
            "STOPPING"
        } else {
            self.state.word()
        }
    }
}

/// Sorted by address. A name server that is away, or does not know the request, adds none.
pub(crate) async fn proxy_states(cx: &Context) -> Vec<ProxyState> {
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
    // A proxy serves as long as it reaches one name server.
    known.sort_by_cached_key(|one| (one.report.addr.clone(), one.is_away, one.silent_ms));
    known.dedup_by(|a, b| a.report.addr == b.report.addr);
    known.into_iter().map(ProxyState::new).collect()
}
