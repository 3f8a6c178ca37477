//! The metrics and health of a proxy.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::{Monitored, Series, Trouble};
use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};

use crate::transport::port::ProxyState;

impl Monitored for ProxyState {
    fn ready(&self) -> Result<(), String> {
        self.unready_reason().map_or(Ok(()), Err)
    }

    fn problems(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        for reason in self.unready_reasons() {
            problems.add(Impact::NotReady, ProblemKind::Proxy, Some(reason));
        }
        problems.extend(self.warnings());
        problems
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let limits = &self.context.config.grpc;
        for (name, help, value) in [
            (
                "minimq_proxy_connections",
                "Open connections of SDKs and classic clients",
                self.connection_count(),
            ),
            (
                "minimq_proxy_clients",
                "Producers and consumers of SDKs",
                self.context.sessions.members().len(),
            ),
            (
                "minimq_proxy_waiting_receives",
                "Calls that wait for messages",
                limits.max_waiting - self.context.receive_permits.available_permits(),
            ),
            (
                "minimq_proxy_pending_bytes",
                "Size of the requests that are not answered yet",
                self.context.memory.requests.get(),
            ),
            (
                "minimq_proxy_unread_bytes",
                "Size of the responses that clients have not read yet",
                self.context.memory.responses.get(),
            ),
            (
                "minimq_proxy_subscription_bytes",
                "Size of the topics and filters that the proxy keeps for its clients",
                self.context.memory.subscriptions.get(),
            ),
            (
                "minimq_proxy_gateway_connections",
                "Open connections of classic clients",
                self.gateway.stats.connection_count(),
            ),
            (
                "minimq_proxy_gateway_buffered_bytes",
                "Size of the frames that wait in the gateway",
                self.gateway.budget.used(),
            ),
        ] {
            series.one(name, help, value as i64)?;
        }
        for (name, help, count) in [
            (
                "minimq_proxy_gateway_requests",
                "Requests of classic clients",
                &self.gateway.stats.requests,
            ),
            (
                "minimq_proxy_gateway_refusals",
                "Requests of classic clients that the gateway itself has refused or given up",
                &self.gateway.stats.refusals,
            ),
        ] {
            series.one(name, help, count.load(Ordering::Relaxed))?;
        }
        let counts = self.counts.snapshot();
        let mut family = series.family(
            "minimq_proxy_calls",
            "Calls of SDKs and HTTP requests, by method and result",
        )?;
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

/// The metrics and health that a proxy in a broker's process adds to those of the broker.
pub(super) struct EmbeddedProxy(pub(super) Arc<ProxyState>);

impl Monitored for EmbeddedProxy {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    /// While the proxy drains, the broker counts as unready too. Any other problem is marked with `waiting()`, which
    /// reports it but leaves the broker ready, because the broker still serves the clients that do not use the proxy.
    fn trouble(&self) -> Option<Trouble> {
        if self.0.draining.is_cancelled() {
            return self.0.trouble();
        }
        Some(Trouble::new(self.0.local_problem()?).waiting())
    }

    fn problems(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        problems.extend(self.trouble().map(Trouble::into_problem));
        problems.extend(self.0.refused_balancer_warning());
        problems
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        self.0.figures(series)
    }
}
