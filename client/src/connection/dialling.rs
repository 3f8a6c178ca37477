//! Opens the client's connections, directly or through a gateway. A direct connection to a broker is checked against
//! the broker's registered fingerprint, because an address behind a port mapping may lead to another cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::Command;
use minimq_protocol::body::ClusterInfo;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::SERVER_FIELD;
use minimq_protocol::header::fingerprint::{FINGERPRINT_FIELD, fingerprints_in};
use minimq_remoting::{
    Attempt, CallError, Client as Remoting, ConnectCause, ConnectFailure, NewConnection,
    OpenResult, Opener,
};

use crate::routes::name_servers::{NameServers, with_lookup_fields};

/// Timeout for rechecking a fingerprint at the name servers. Shorter than request timeouts, so that the caller sees the
/// wrong-broker error even if a name server hangs.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Dialler {
    pub(crate) name_servers: Arc<NameServers>,
    /// Whether a server in this process is dialled at its local address instead of its advertised one.
    pub(crate) uses_local_addresses: bool,
}

impl Opener for Dialler {
    fn open<'a>(&'a self, addr: &'a str, mut attempt: Attempt<'a>) -> BoxFuture<'a, OpenResult> {
        Box::pin(async move {
            // A configured address (a name server or the gateway itself) needs neither a relay nor a fingerprint check.
            if self.name_servers.list().contains(&addr.into()) {
                attempt.dial(addr).await
            } else if self.name_servers.behind_gateway().is_some() {
                self.dial_through_gateway(addr, attempt).await
            } else {
                self.dial_directly(addr, attempt).await
            }
        })
    }

    fn uses_local_addresses(&self) -> bool {
        self.uses_local_addresses
    }
}

impl Dialler {
    async fn dial_through_gateway(&self, addr: &str, mut attempt: Attempt<'_>) -> OpenResult {
        let (mut cause, mut failures) = (ConnectCause::Unreachable, Vec::new());
        for gateway in self.name_servers.preferred_first() {
            match open_relayed_connection(&gateway, addr, &mut attempt).await {
                Ok(connection) => return Ok(connection),
                Err(reason) => {
                    cause = reason.cause;
                    failures.push(format!("through the gateway {gateway}: {reason}"));
                }
            }
        }
        Err(ConnectFailure::new(cause, failures.join("; ")))
    }

    async fn dial_directly(&self, addr: &str, mut attempt: Attempt<'_>) -> OpenResult {
        let (connection, remoting) = (attempt.dial(addr).await?, attempt.client);
        let fingerprints = &self.name_servers.fingerprints;
        if fingerprints.expected_at(addr).is_some() {
            let is_expected_broker = self.is_expected_broker(addr, &connection, remoting).await;
            if !is_expected_broker.map_err(ConnectFailure::unreachable)? {
                return Err(self.wrong_broker_error(addr));
            }
        } else if let Some(broker) = fingerprints.broker_of(addr)
            // `addr` is a filter server. It has no fingerprint, but runs beside its broker, so the broker is probed
            // instead, unless this client already has a verified connection to the broker. If the broker does not
            // answer the probe, the filter server is accepted.
            && remoting.connection(&broker).is_none()
            && let Ok(probe) = attempt.dial(&broker).await
            && let Ok(false) = self.is_expected_broker(&broker, &probe, remoting).await
        {
            return Err(self.wrong_broker_error(&broker));
        }
        Ok(connection)
    }

    async fn is_expected_broker(
        &self,
        addr: &str,
        connection: &NewConnection,
        remoting: &Remoting,
    ) -> Result<bool, CallError> {
        let query = Command::request(request::GET_BROKER_FINGERPRINT);
        let answer = connection.call(query).await?;
        let fingerprint = answer.ext.get(FINGERPRINT_FIELD);
        let expected = self.name_servers.fingerprints.expected_at(addr);
        Ok(fingerprint == expected.as_deref()
            || self.recheck_fingerprint(addr, fingerprint, remoting).await)
    }

    /// Asks all name servers again after a mismatch, because the cached fingerprint may be stale: the broker may have
    /// been restored, moved or downgraded. If any of them confirms `fingerprint` for `addr`, updates the cache and
    /// returns true.
    async fn recheck_fingerprint(
        &self,
        addr: &str,
        fingerprint: Option<&str>,
        remoting: &Remoting,
    ) -> bool {
        let servers = self.name_servers.list();
        let lookup = with_lookup_fields(Command::request(request::GET_BROKER_CLUSTER_INFO));
        let mut answers = FuturesUnordered::new();
        for server in &servers {
            answers.push(remoting.call(server, lookup.clone(), CONFIRMATION_TIMEOUT));
        }
        while let Some(answer) = answers.next().await {
            if let Ok(answer) = answer
                && listing_confirms_broker(&answer, addr, fingerprint)
            {
                self.name_servers.fingerprints.forget(addr);
                self.name_servers.fingerprints.record(&answer);
                return true;
            }
        }
        false
    }

    fn wrong_broker_error(&self, addr: &str) -> ConnectFailure {
        let servers = self.name_servers.list().join(";");
        let text = format!(
            "another broker than the registered one answers at {addr}, so nothing was sent to it. Behind mapped ports \
             or a tunnel, give the address of the cluster's gateway (its port 8081) instead of {servers}, or set \
             brokerIP1 and listenPort to what clients dial"
        );
        ConnectFailure::new(ConnectCause::WrongBroker, text)
    }
}

async fn open_relayed_connection(
    gateway: &str,
    addr: &str,
    attempt: &mut Attempt<'_>,
) -> OpenResult {
    let connection = attempt.dial(gateway).await?;
    let selection = Command::request(request::SELECT_SERVER).with_ext(SERVER_FIELD, addr);
    match connection.call(selection).await {
        Ok(answer) if answer.code == response::SUCCESS => Ok(connection),
        Ok(refusal) => Err(ConnectFailure::unreachable(refusal.remark())),
        Err(error) => Err(ConnectFailure::unreachable(error)),
    }
}

/// Whether a name server's cluster listing has a broker at `addr`, and that broker has registered either this
/// fingerprint or none.
fn listing_confirms_broker(listing: &Command, addr: &str, fingerprint: Option<&str>) -> bool {
    match fingerprints_in(listing).find(|(listed, _)| *listed == addr) {
        Some((_, registered)) => fingerprint == Some(registered),
        None => ClusterInfo::from_json(&listing.body).is_ok_and(|info| has_broker_at(&info, addr)),
    }
}

pub(crate) fn has_broker_at(info: &ClusterInfo, addr: &str) -> bool {
    let sets = info.broker_addr_table.values();
    sets.flat_map(|set| set.broker_addrs.values())
        .any(|member| member == addr)
}
