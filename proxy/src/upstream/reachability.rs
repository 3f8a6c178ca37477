//! Watches whether the proxy reaches a name server and a master, even while it has no client.

use std::sync::Arc;

use futures_util::future::select_ok;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::internal::PROBE_FIELD;
use minimq_remoting::Client;
use parking_lot::Mutex;

use crate::timings::Timings;
use crate::upstream::routes::Routes;

/// Why the proxy cannot serve anybody.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Outage {
    #[error("the proxy has not reached its cluster yet")]
    Starting,
    #[error("{0}")]
    NoNameServer(String),
    #[error("the name servers know no master")]
    NoMaster,
    #[error(
        "the proxy reaches no broker: {0}. Check brokerIP1 of the brokers, the network, and the proxy's TLS keys"
    )]
    NoBrokerAnswers(String),
}

pub(crate) struct Reachability(Mutex<Option<Outage>>);

impl Reachability {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(Outage::Starting)))
    }

    pub(crate) fn outage(&self) -> Option<Outage> {
        self.0.lock().clone()
    }

    /// The outage that only this proxy can see. Others notice themselves that name servers or masters are missing.
    pub(crate) fn own_trouble(&self) -> Option<String> {
        let outage = self.outage()?;
        matches!(outage, Outage::NoBrokerAnswers(_)).then(|| outage.to_string())
    }

    pub(crate) async fn watch(
        self: Arc<Self>,
        routes: Arc<Routes>,
        client: Client,
        timings: Timings,
    ) {
        loop {
            let outage = probe(&routes, &client, &timings).await.err();
            let before = std::mem::replace(&mut *self.0.lock(), outage.clone());
            let pause = match outage {
                Some(outage) => {
                    if is_worth_a_warning(&outage, before.as_ref()) {
                        tracing::warn!("{outage}");
                    }
                    timings.name_server_answer
                }
                None => timings.route_refresh,
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// A proxy may well start before the rest of its cluster.
fn is_worth_a_warning(outage: &Outage, before: Option<&Outage>) -> bool {
    match before {
        None => true,
        Some(Outage::NoBrokerAnswers(_)) => false,
        Some(_) => matches!(outage, Outage::NoBrokerAnswers(_)),
    }
}

/// Only an answer counts: a port mapping accepts connections without a broker behind it, and so does a broker that demands TLS.
async fn probe(routes: &Routes, client: &Client, timings: &Timings) -> Result<(), Outage> {
    let masters = routes
        .all_masters()
        .await
        .map_err(|refusal| Outage::NoNameServer(refusal.message))?;
    if masters.is_empty() {
        return Err(Outage::NoMaster);
    }
    let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext(PROBE_FIELD, "true");
    let calls = masters
        .iter()
        .map(|address| Box::pin(client.call(address, request.clone(), timings.probe_answer)));
    match select_ok(calls).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Outage::NoBrokerAnswers(error.to_string())),
    }
}
