//! Metrics and health of a proxy.

use std::collections::BTreeMap;
use std::fmt;

use minimq_common::monitoring::{Monitored, Series};
use parking_lot::Mutex;

use crate::server::State;

/// The calls so far, by method and result code.
#[derive(Default)]
pub(crate) struct Counts(Mutex<BTreeMap<(&'static str, i32), u64>>);

impl Counts {
    pub(crate) fn add(&self, method: &'static str, code: i32) {
        *self.0.lock().entry((method, code)).or_default() += 1;
    }
}

impl Monitored for State {
    fn ready(&self) -> Result<(), String> {
        if self.draining.is_cancelled() {
            return Err("the proxy is stopping".to_owned());
        }
        let unready_reason =
            minimq_common::tls::trouble(&*self.config).or_else(|| self.routes.unready_reason());
        unready_reason.map_or(Ok(()), Err)
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let keys = &self.config.grpc;
        for (name, help, value) in [
            (
                "minimq_proxy_connections",
                "Open connections of SDKs",
                keys.max_connections - self.connections.available_permits(),
            ),
            (
                "minimq_proxy_clients",
                "Producers and consumers of SDKs",
                self.sessions.members().len(),
            ),
            (
                "minimq_proxy_waiting_receives",
                "Calls that wait for messages",
                keys.max_waiting - self.receives.available_permits(),
            ),
            (
                "minimq_proxy_pending_bytes",
                "Size of the requests that are not answered yet",
                self.memory.requests.get(),
            ),
            (
                "minimq_proxy_unread_bytes",
                "Size of the responses that clients have not read yet",
                self.memory.responses.get(),
            ),
            (
                "minimq_proxy_subscription_bytes",
                "Size of the topics and filters that the proxy keeps for its clients",
                self.memory.subscriptions.get(),
            ),
            (
                "minimq_proxy_ignored_namespace_clients",
                "Clients that set a namespace while grpcEnableNamespaces is off",
                self.sessions.with_ignored_namespace(),
            ),
        ] {
            series.one(name, help, value as i64)?;
        }
        let counts = self.counts.0.lock().clone();
        let mut family =
            series.family("minimq_proxy_calls", "Calls of SDKs, by method and result")?;
        counts.into_iter().try_for_each(|((method, code), count)| {
            family.add(
                [
                    ("request_code", method),
                    ("response_code", &code.to_string()),
                ],
                count,
            )
        })
    }
}
