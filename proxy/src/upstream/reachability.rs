//! Periodically probes whether the proxy can reach a name server and the master brokers, even while it has no clients.
//! The result decides the proxy's readiness.

use std::sync::Arc;

use futures_util::future::{join_all, select_ok};
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::PROBE_FIELD;
use minimq_remoting::{CallError, Client};
use parking_lot::Mutex;

use crate::timings::Timings;
use crate::upstream::routes::Routes;

const REMEDY: &str = "Check brokerIP1 of the brokers, the network, and the proxy's TLS keys";

/// Why the proxy cannot serve anybody.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Outage {
    #[error("the proxy has not reached its cluster yet")]
    Starting,
    #[error("{0}")]
    NoNameServer(String),
    #[error("the name servers know no master")]
    NoMaster,
    #[error("the proxy reaches no broker: {0}. {REMEDY}")]
    NoBrokerAnswers(String),
}

pub(crate) struct Reachability {
    outage: Mutex<Option<Outage>>,
    partial_outage: Mutex<Option<String>>,
}

impl Reachability {
    pub(crate) fn new() -> Self {
        Self {
            outage: Mutex::new(Some(Outage::Starting)),
            partial_outage: Mutex::default(),
        }
    }

    pub(crate) fn outage(&self) -> Option<Outage> {
        self.outage.lock().clone()
    }

    /// The outage, if it is specific to this proxy: masters exist, but none answers this proxy. A lack of name servers
    /// or masters is left out, because other servers report that too.
    pub(crate) fn local_problem(&self) -> Option<String> {
        let outage = self.outage()?;
        matches!(outage, Outage::NoBrokerAnswers(_)).then(|| outage.to_string())
    }

    /// Describes a master of the proxy's cluster that is unreachable while another master answers. All masters of the
    /// cluster are probed, because a proxy that runs inside a broker may reach only that broker.
    pub(crate) fn partial_outage(&self) -> Option<String> {
        self.partial_outage.lock().clone()
    }

    pub(crate) async fn watch(
        self: Arc<Self>,
        routes: Arc<Routes>,
        client: Client,
        timings: Timings,
    ) {
        let mut unresponsive = Vec::new();
        loop {
            let outage = probe_any_master(&routes, &client, &timings).await.err();
            let outage_before = std::mem::replace(&mut *self.outage.lock(), outage.clone());
            let unresponsive_before = std::mem::take(&mut unresponsive);
            if outage.is_none() {
                unresponsive = unresponsive_masters(&routes, &client, &timings).await;
            }
            // Require two failures in a row: a master that has just stopped fails one probe before the name servers
            // remove it.
            self.set_partial_outage(
                unresponsive
                    .iter()
                    .find(|address| unresponsive_before.contains(address)),
            );
            let pause = match outage {
                Some(outage) => {
                    if should_warn(&outage, outage_before.as_ref()) {
                        tracing::warn!("{outage}");
                    }
                    timings.name_server_timeout
                }
                None => timings.route_refresh,
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn set_partial_outage(&self, master: Option<&Arc<str>>) {
        let current = master
            .map(|address| format!("the proxy does not reach the master at {address}. {REMEDY}"));
        let before = std::mem::replace(&mut *self.partial_outage.lock(), current.clone());
        if current != before
            && let Some(problem) = current
        {
            tracing::warn!("{problem}");
        }
    }
}

/// True if the proxy was healthy before, or if the outage has just become `NoBrokerAnswers`. So missing name servers or
/// masters cause no warning at startup, because a proxy may start before its cluster.
fn should_warn(outage: &Outage, before: Option<&Outage>) -> bool {
    match before {
        None => true,
        Some(Outage::NoBrokerAnswers(_)) => false,
        Some(_) => matches!(outage, Outage::NoBrokerAnswers(_)),
    }
}

/// Probes with a real request, since a TCP connect proves nothing. A container's port mapping accepts connections with
/// no broker behind it, and a broker accepts them even if it then rejects the proxy for lack of TLS.
async fn probe_broker(
    client: &Client,
    address: &str,
    timings: &Timings,
) -> Result<Command, CallError> {
    let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext(PROBE_FIELD, "true");
    client.call(address, request, timings.probe_timeout).await
}

async fn unresponsive_masters(
    routes: &Routes,
    client: &Client,
    timings: &Timings,
) -> Vec<Arc<str>> {
    let masters = routes.local_cluster_masters().await.unwrap_or_default();
    let probes = masters.into_iter().map(|address| async move {
        probe_broker(client, &address, timings)
            .await
            .is_err()
            .then_some(address)
    });
    join_all(probes).await.into_iter().flatten().collect()
}

async fn probe_any_master(
    routes: &Routes,
    client: &Client,
    timings: &Timings,
) -> Result<(), Outage> {
    let masters = routes
        .all_masters()
        .await
        .map_err(|refusal| Outage::NoNameServer(refusal.message))?;
    if masters.is_empty() {
        return Err(Outage::NoMaster);
    }
    let calls = masters
        .iter()
        .map(|address| Box::pin(probe_broker(client, address, timings)));
    match select_ok(calls).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Outage::NoBrokerAnswers(error.to_string())),
    }
}
