//! The in-memory network of the simulation, with its partitions. Each broker and each name server is a numbered
//! *endpoint*, and all clients share one more. A broker's endpoint is its host's node. Brokers reach the network
//! through `SimulatedPeers`.

mod peers;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_namesrv::InMemory;
use minimq_remoting::{Client, ClientConfig, Credentials, client_in_memory, serve_in_memory};
pub(super) use peers::SimulatedPeers;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
pub(super) use wire::MAX_DELAY_MS;
use wire::Wire;

use super::scenario::{INNER_ACCOUNT, PASSWORD};
use super::{Shared, now_ms};
use crate::requests::BrokerService;
use crate::services::Broker;

pub(super) const BROKERS: Range<usize> = 0..4;
pub(super) const NAME_SERVERS: Range<usize> = BROKERS.end..BROKERS.end + 3;
pub(super) const CLIENTS: usize = NAME_SERVERS.end;

/// A running broker with the connections that it serves.
pub(super) struct Node {
    broker: Arc<Broker>,
    runtime: Handle,
    /// The future that serves each connection, or `None` once it has completed. The node owns them so that `close`
    /// drops them in a fixed order; a runtime's order would make runs irreproducible.
    connections: Vec<Shared<Option<BoxFuture<'static, ()>>>>,
    /// The futures that replicate the log to slaves. They are polled together in a fixed order. As separate tasks, a
    /// `watch` channel would wake them in random order.
    replication_feeds: Shared<Vec<BoxFuture<'static, ()>>>,
}

impl Node {
    pub(super) fn new(broker: Arc<Broker>) -> Self {
        Self {
            broker,
            runtime: Handle::current(),
            connections: Vec::new(),
            replication_feeds: Shared::new(Vec::new()),
        }
    }

    /// Opens a connection to this broker, serves it on the broker's runtime, and returns the client's end.
    fn accept(&mut self) -> DuplexStream {
        let (client_end, server_end) = tokio::io::duplex(64 << 10);
        let service = Arc::new(BrokerService::new(self.broker.clone()));
        let id = self.connections.len() as u64 + 1;
        let serving = Shared::new(Some(serve_in_memory(service, id, server_end).boxed()));
        self.connections.push(serving.clone());
        self.runtime.spawn(std::future::poll_fn(move |cx| {
            let mut serving = serving.get();
            serving.take_if(|task| task.poll_unpin(cx).is_ready());
            if serving.is_some() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        }));
        client_end
    }

    fn add_feed(&self, feed: BoxFuture<'static, ()>) {
        let feeds = self.replication_feeds.clone();
        feeds.get().push(feed);
        self.runtime.spawn(std::future::poll_fn(move |cx| {
            feeds
                .get()
                .retain_mut(|feed| feed.poll_unpin(cx).is_pending());
            Poll::<()>::Pending
        }));
    }

    pub(super) fn close(self) {
        let _entered = self.runtime.enter();
        self.replication_feeds.get().clear();
        for serving in &self.connections {
            serving.get().take();
        }
    }
}

/// The connections of the actors, which sign each request themselves.
pub(super) fn actors_client(network: &Shared<Network>) -> Client {
    new_client(CLIENTS, network, None)
}

/// A client that connects from the endpoint `local`, and signs with the servers' account.
pub(super) fn client_at(local: usize, network: &Shared<Network>) -> Client {
    new_client(
        local,
        network,
        Some(Credentials::new(INNER_ACCOUNT, PASSWORD)),
    )
}

fn new_client(local: usize, network: &Shared<Network>, account: Option<Credentials>) -> Client {
    let network = network.clone();
    let dial = move |address: &str| {
        let pipe = network.get().connect(local, endpoint_of(address));
        pipe.ok_or(io::ErrorKind::ConnectionRefused.into())
    };
    let config = ClientConfig {
        backoff_max: Duration::ZERO,
        signer: account.map(|account| Arc::new(account) as _),
        ..ClientConfig::default()
    };
    client_in_memory(config, Box::new(dial)).unwrap()
}

pub(super) struct RunningNameServer {
    pub(super) server: InMemory,
    pub(super) runtime: Handle,
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) nodes: [Option<Node>; BROKERS.end],
    /// By endpoint.
    pub(super) name_servers: BTreeMap<usize, RunningNameServer>,
    /// Whether each name server shares its machine with a broker, as in `minimq node`.
    pub(super) has_whole_nodes: bool,
    /// The connections to name servers.
    wires: Vec<Wire>,
    /// (caller, callee) endpoints whose connections carry no data. Connections opened by the callee still work.
    blocked: BTreeSet<(usize, usize)>,
    /// (from, to) machines between which no bytes flow in that direction, on any connection.
    muted: BTreeSet<(usize, usize)>,
    /// The machines without power. Name servers do not see their connections close.
    unplugged: BTreeSet<usize>,
    /// For brokers and clients, the time until which they reach no name server.
    pub(super) cut_off_until_ms: BTreeMap<usize, i64>,
    /// Until this time, the connections of brokers and clients to name servers are held up or reset at random.
    pub(super) unreliable_until_ms: i64,
    /// Readers that wait for the end of a partition.
    stalled_readers: Vec<Waker>,
    /// Gives each connection its own number.
    connection_count: u16,
}

/// The endpoint in an address such as `broker:1`.
fn endpoint_of(address: &str) -> usize {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

impl Network {
    /// The number of the endpoint's machine. A name server that shares a broker's machine has that broker's number.
    fn machine_of(&self, endpoint: usize) -> usize {
        if self.has_whole_nodes && NAME_SERVERS.contains(&endpoint) {
            endpoint - NAME_SERVERS.start
        } else {
            endpoint
        }
    }

    /// The machines of all servers, except that of `endpoint`.
    pub(super) fn other_machines(&self, endpoint: usize) -> BTreeSet<usize> {
        let machines = (0..CLIENTS).map(|other| self.machine_of(other));
        machines
            .filter(|other| *other != self.machine_of(endpoint))
            .collect()
    }

    pub(super) fn partition(&mut self, first: usize, second: usize) {
        self.mute(first, second);
        self.mute(second, first);
    }

    pub(super) fn block(&mut self, caller: usize, callee: usize) {
        self.blocked.insert((caller, callee));
    }

    pub(super) fn mute(&mut self, from: usize, to: usize) {
        self.muted.insert((from, to));
    }

    pub(super) fn unplug(&mut self, endpoint: usize) {
        self.unplugged.insert(self.machine_of(endpoint));
    }

    pub(super) fn plug_in(&mut self, endpoint: usize) {
        self.unplugged.remove(&self.machine_of(endpoint));
    }

    pub(super) fn reset_wires_of(&mut self, caller: usize) {
        self.wires.retain(|wire| wire.caller != caller);
    }

    pub(super) fn heal(&mut self) {
        self.blocked.clear();
        self.muted.clear();
        self.stalled_readers.drain(..).for_each(Waker::wake);
    }

    pub(super) fn is_fully_connected(&self) -> bool {
        self.blocked.is_empty() && self.muted.is_empty()
    }

    /// Whether a request and its answer arrive.
    pub(super) fn reaches(&self, caller: usize, callee: usize) -> bool {
        let connection = (caller, callee);
        let has_power = |endpoint| !self.unplugged.contains(&self.machine_of(endpoint));
        let is_cut_off =
            NAME_SERVERS.contains(&callee) && self.cut_off_until_ms.get(&caller) > Some(&now_ms());
        self.carries(connection, (caller, callee))
            && self.carries(connection, (callee, caller))
            && has_power(caller)
            && has_power(callee)
            && !is_cut_off
    }

    /// Whether bytes flow between the endpoints (from, to) on `connection` (caller, callee).
    fn carries(&self, connection: (usize, usize), (from, to): (usize, usize)) -> bool {
        let machines = (self.machine_of(from), self.machine_of(to));
        !self.blocked.contains(&connection) && !self.muted.contains(&machines)
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let mut servers = self.name_servers.iter();
        servers.find_map(|(endpoint, running)| running.server.leads().then_some(*endpoint))
    }

    pub(super) fn all_name_servers_vote(&self) -> bool {
        let voters = self
            .name_servers
            .values()
            .filter(|running| running.server.votes());
        voters.count() == NAME_SERVERS.len()
    }

    /// A name server that has just been restored still believes that it votes, but it is behind the others.
    pub(super) fn all_name_servers_caught_up(&self) -> bool {
        let servers = self.name_servers.values();
        BTreeSet::from_iter(servers.map(|running| running.server.applied_index())).len() == 1
    }

    /// Opens a connection, and returns the caller's end.
    fn connect(&mut self, caller: usize, callee: usize) -> Option<DuplexStream> {
        if !self.reaches(caller, callee) {
            return None;
        }
        if BROKERS.contains(&callee) {
            return Some(self.nodes[callee].as_mut()?.accept());
        }
        let id = self.next_connection_number();
        let RunningNameServer { server, runtime } = self.name_servers.get(&callee)?;
        let (wire, caller_end, callee_end) = Wire::open(caller, callee);
        runtime.spawn(server.serve(id.into(), callee_end));
        self.wires.push(wire);
        Some(caller_end)
    }

    fn next_connection_number(&mut self) -> u16 {
        self.connection_count = self.connection_count.wrapping_add(1);
        self.connection_count
    }

    /// Moves the bytes that wait in the connections to name servers. Returns the endpoints of the connections
    /// that have carried bytes or have closed.
    pub(super) fn deliver(&mut self) -> BTreeSet<usize> {
        let mut wires = std::mem::take(&mut self.wires);
        let mut active = BTreeSet::new();
        for wire in &mut wires {
            if wire.carry(self.reaches(wire.caller, wire.callee)) {
                active.extend([wire.caller, wire.callee]);
            }
        }
        wires.retain(Wire::is_open);
        self.wires = wires;
        active
    }

    /// Called once per tick.
    pub(super) fn disturb_if_unreliable(&mut self) {
        if now_ms() < self.unreliable_until_ms {
            let wires = self.wires.iter_mut();
            wires
                .filter(|wire| !NAME_SERVERS.contains(&wire.caller))
                .for_each(Wire::disturb);
        }
    }
}
