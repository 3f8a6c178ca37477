//! Polls the other nodes' name servers. Prints a message if a node is unreachable, if its clock is off, or if it has a
//! different `--peers` list or cluster key.
//!
//! The CA in a node's cluster key signs that node's certificate, so an invalid certificate reveals a different cluster
//! key.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_common::clock::Clock;
use minimq_common::ready;
use minimq_common::tell;
use minimq_namesrv::{GreetingError, greet};
use minimq_ops::queries::diagnosis::MAX_CLOCK_SKEW_S;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::gateway::{Topology, address_conflict};
use minimq_remoting::{CallError, Client, ClientConfig, RequestSigner, SendError};
use rustls::CertificateError;
use tokio::net::TcpStream;

use super::peers::Peer;
use super::settings::Settings;

const INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
enum PeerProblem {
    Unreachable,
    DifferentKey,
    /// The peer closes connections that do not use TLS, as a node with a cluster key does.
    OnlyPeerHasKey,
    /// The peer's certificate is expired or not yet valid by this machine's clock.
    CertificateOutOfDate,
    DifferentPeerList(Vec<String>),
    ClockAhead,
    ClockBehind,
    Refuses(String),
}

pub(super) struct PeerChecker<'s> {
    settings: &'s Settings<'s>,
    client: Client,
}

impl<'s> PeerChecker<'s> {
    pub(super) fn new(settings: &'s Settings<'s>) -> Result<Self, String> {
        let config = ClientConfig {
            connect_timeout: CONNECT_TIMEOUT,
            signer: settings
                .account()
                .map(|account| Arc::new(account) as Arc<dyn RequestSigner>),
            tls: settings.client_tls(),
            ..ClientConfig::default()
        };
        let client = Client::new(config).map_err(|error| error.to_string())?;
        Ok(Self { settings, client })
    }

    /// Warns if another set uses `--advertise`, and this node advertises no `address` or the same one. The other set's
    /// classic clients would then get no route for any topic that has queues on this node's set.
    pub(super) async fn warn_of_address_conflict(&self, address: Option<&str>) {
        let topology = &self.settings.topology;
        if topology.is_in_first_set() {
            return;
        }
        let answers = topology.name_servers().iter().map(async |peer| {
            let (peer, request) = (peer.address(), Command::request(request::GET_TOPOLOGY));
            let answer = self.client.call(&peer, request, CONNECT_TIMEOUT).await;
            Topology::from_json(&answer.ok()?.body).ok()
        });
        let topologies = join_all(answers).await.into_iter().flatten();
        let mut known_sets = topologies.flat_map(|reported| reported.sets);
        let conflict = known_sets.find_map(|(name, set)| {
            address_conflict(&topology.set, address, &name, set.advertised.as_deref())
        });
        if let Some(conflict) = conflict {
            tell!("warning: {conflict}");
        }
    }

    pub(super) async fn watch(&self) -> Infallible {
        let topology = &self.settings.topology;
        let others = topology
            .name_servers()
            .iter()
            .enumerate()
            .filter(|(_, peer)| *peer != topology.local_peer());
        join_all(others.map(|(peer_index, peer)| self.watch_peer(peer_index, peer))).await;
        std::future::pending().await
    }

    /// Prints the peer's problems and its recovery. A problem must be seen twice in a row, because a single failure may
    /// only mean that the peer is starting or stopping.
    async fn watch_peer(&self, peer_index: usize, peer: &Peer) {
        let (mut previous, mut printed) = (None, None);
        loop {
            let current = self.check_peer(peer_index, peer).await.err();
            let is_change = current != printed;
            let is_confirmed = current == previous || current.is_none();
            if is_change && is_confirmed {
                match &current {
                    Some(problem) => ready::announce(self.describe(peer, problem)),
                    None => ready::announce(format_args!("{} answers", peer.name())),
                }
                printed.clone_from(&current);
            }
            previous = current;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn check_peer(&self, peer_index: usize, peer: &Peer) -> Result<(), PeerProblem> {
        let asked_ms = Clock::system().now_ms();
        let greeting = match greet(&self.client, &peer.address(), peer_index as u64).await {
            Ok(greeting) => greeting,
            Err(GreetingError::Refused(remark)) => return Err(PeerProblem::Refuses(remark)),
            Err(GreetingError::Call(error)) => return Err(self.diagnose_call_error(&error).await),
        };
        if self
            .settings
            .topology
            .name_servers()
            .iter()
            .map(Peer::address)
            .ne(greeting.peers.iter().cloned())
        {
            return Err(PeerProblem::DifferentPeerList(greeting.peers));
        }
        // The peer read its clock between `asked_ms` and now. Only the distance from that interval counts as skew, so
        // that a slow answer causes no false alarm.
        match greeting.time_ms {
            Some(peer_ms) if peer_ms - Clock::system().now_ms() > MAX_CLOCK_SKEW_S * 1000 => {
                Err(PeerProblem::ClockAhead)
            }
            Some(peer_ms) if asked_ms - peer_ms > MAX_CLOCK_SKEW_S * 1000 => {
                Err(PeerProblem::ClockBehind)
            }
            _ => Ok(()),
        }
    }

    async fn diagnose_call_error(&self, error: &CallError) -> PeerProblem {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        match error {
            CallError::Connect { addr, .. } | CallError::BackingOff { addr, .. }
                if self.settings.key.is_some() =>
            {
                match self.certificate_error(addr).await {
                    Some(
                        Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
                    ) => PeerProblem::CertificateOutOfDate,
                    Some(_) => PeerProblem::DifferentKey,
                    None => PeerProblem::Unreachable,
                }
            }
            CallError::Send(SendError::Closed { .. }) if self.settings.key.is_none() => {
                PeerProblem::OnlyPeerHasKey
            }
            _ => PeerProblem::Unreachable,
        }
    }

    /// Repeats the handshake, because a [`CallError`] keeps only the text of its cause.
    async fn certificate_error(&self, addr: &str) -> Option<CertificateError> {
        let handshake = async {
            self.client
                .secure(addr, TcpStream::connect(addr).await?)
                .await
        };
        let outcome = tokio::time::timeout(CONNECT_TIMEOUT, handshake)
            .await
            .ok()?;
        match outcome.err()?.get_ref()?.source()?.downcast_ref() {
            Some(rustls::Error::InvalidCertificate(error)) => Some(error.clone()),
            _ => None,
        }
    }

    fn describe(&self, peer: &Peer, problem: &PeerProblem) -> String {
        const CLOCKS: &str = "synchronise the clocks, by NTP for instance";
        let name = peer.name();
        match problem {
            PeerProblem::Unreachable => format!(
                "waiting for {name}, which does not answer on port {}: start its node, or check its name, --port and \
                 the firewall",
                peer.port
            ),
            PeerProblem::DifferentKey => {
                format!("{name} has another key, or none: give all nodes the same file with --key")
            }
            PeerProblem::OnlyPeerHasKey => format!(
                "{name} closes plain connections, as a node with a key does: start this node with the same --key"
            ),
            PeerProblem::CertificateOutOfDate => format!(
                "the clock of {name} is more than a day apart from this one, so its certificate is refused: {CLOCKS}"
            ),
            PeerProblem::DifferentPeerList(theirs) => {
                let option = if self.settings.topology.is_in_first_set() {
                    "all nodes the same --peers"
                } else {
                    "this node that list as --join"
                };
                format!(
                    "{name} has another list, --peers {}: give {option}",
                    theirs.join(",")
                )
            }
            PeerProblem::ClockAhead => format!(
                "the clock of {name} is more than {MAX_CLOCK_SKEW_S} s ahead of this one: {CLOCKS}"
            ),
            PeerProblem::ClockBehind => format!(
                "the clock of {name} is more than {MAX_CLOCK_SKEW_S} s behind this one: {CLOCKS}"
            ),
            PeerProblem::Refuses(remark) => format!(
                "{name} refuses this node: give all nodes the same --key, and the same --peers in the same order. It \
                 says: {remark}"
            ),
        }
    }
}
