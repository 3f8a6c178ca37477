//! The in-memory network of the broker simulation, with its partitions. Brokers, name servers and clients are numbered
//! nodes. It also stands in for the name servers, using their real master election code with simulated consensus.
//!
//! A broker *set* is a master and its slaves; a `Scenario` describes one. Brokers reach the network through
//! `SimulatedPeers`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_common::internal::UnidentifiedConnections;
use minimq_namesrv::consensus::Brokers;
use minimq_namesrv::consensus::state::{BrokerSet, Change, Command as Decision, Sets};
use minimq_protocol::body::{BrokerData, ConsumeStats, DataVersion};
use minimq_protocol::code::response;
use minimq_protocol::header::{
    FilterVersionRequest, HandOverRequest, QueryDataVersionRequest, RegisterBrokerRequest,
    ReportMemberRequest, ReportMemberResponse, UnRegisterBrokerRequest,
};
use minimq_protocol::internal::catalog::sets::MembershipReport;
use minimq_remoting::internal::{NameServers, client_in_memory, serve_in_memory};
use minimq_remoting::{Client, ClientConfig, Credentials};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::runtime::Handle;

use crate::base::{
    Call, HeartbeatAnswer, HeartbeatExtras, LogHistory, LogStream, MasterTable, PeerError, Peers,
    RegistrationAnswer, RegistrationExtras, Target, TopicReader, TopicReaders,
};
use crate::config::BrokerConfig;
use crate::ha::epochs_of;
use crate::log::records::read_bytes;
use crate::requests::BrokerService;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;

use super::catalog_server::{CLUSTER, CatalogServer, LeaderTransport};
use super::scenario::{INNER_ACCOUNT, PASSWORD, Scenario, Topology};
use super::{Shared, now_ms};

const MAX_BROKERS: usize = 4;
/// The single node that represents all name servers.
pub(super) const NAME_SERVERS: usize = MAX_BROKERS;
/// The node of all clients, which reaches every broker.
pub(super) const CLIENTS: usize = NAME_SERVERS + 1;

/// A running broker.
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

/// Creates a client that connects from `local_node` to the brokers' client ports.
pub(super) fn client_at(local_node: usize, network: &Shared<Network>) -> Client {
    let network = network.clone();
    let dial = move |address: &str| {
        let other = node_of_address(address);
        let mut network = network.get();
        let is_reached = network.reaches(local_node, other);
        let node = network
            .nodes
            .get_mut(other)
            .and_then(Option::as_mut)
            .filter(|_| is_reached);
        Ok(node.ok_or(io::ErrorKind::ConnectionRefused)?.accept())
    };
    let config = ClientConfig {
        backoff_max: Duration::ZERO,
        // Brokers always sign their requests, since they may call a broker of another set that requires authentication.
        signer: (local_node != CLIENTS)
            .then(|| Arc::new(Credentials::new(INNER_ACCOUNT, PASSWORD)) as _),
        ..ClientConfig::default()
    };
    client_in_memory(config, Box::new(dial)).unwrap()
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) nodes: [Option<Node>; MAX_BROKERS],
    /// The broker sets that have started. The name servers keep listing a broker that is down, as they do after a power
    /// cut.
    pub(super) scenarios: Vec<Scenario>,
    /// (caller, callee) pairs whose connections carry no data. Connections opened by the callee still work.
    blocked: BTreeSet<(usize, usize)>,
    /// (from, to) pairs between which no bytes flow in that direction, on any connection.
    muted: BTreeSet<(usize, usize)>,
    /// Readers that wait for the end of a partition.
    stalled_readers: Vec<Waker>,
    /// The name servers' leader, as the server of the catalog (the cluster-wide metadata).
    pub(super) leader: CatalogServer,
    /// What the name servers know from the brokers' heartbeats.
    heartbeats: Brokers,
    /// The committed election state of each broker set: its master, epoch and in-sync members.
    sets: Sets,
    /// Decisions of the name servers' leader that are not committed yet.
    uncommitted_decisions: Vec<Decision>,
    /// The epoch whose master is asked to hand over its role.
    pub(super) handover_epoch: Option<i64>,
    /// Counts the replication connections, to give each a distinct source port.
    pub(super) replication_connection_count: u16,
}

/// The node number in an address such as `broker:1`.
fn node_of_address(address: &str) -> usize {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

impl Network {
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

    /// Lets the name servers see this node's heartbeat connection close.
    pub(super) fn close_heartbeat_connection(&mut self, node: usize) {
        self.heartbeats.connection_closed(node as u64, now_ms());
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
        let (there, back) = ((caller, callee), (callee, caller));
        self.carries(there, there) && self.carries(there, back)
    }

    /// Whether bytes flow in `direction` (from, to) on `connection` (caller, callee).
    fn carries(&self, connection: (usize, usize), direction: (usize, usize)) -> bool {
        !self.blocked.contains(&connection) && !self.muted.contains(&direction)
    }

    /// The name of the set whose master is elected, or "". There is at most one such set.
    fn elected_name(&self) -> &'static str {
        let elected = self
            .scenarios
            .iter()
            .find(|set| set.topology == Topology::Elected);
        elected.map_or("", |set| set.name)
    }

    pub(super) fn elected_set(&self) -> BrokerSet {
        self.sets
            .get(self.elected_name())
            .cloned()
            .unwrap_or_default()
    }

    fn route_of(&self, set: &Scenario) -> BrokerData {
        let master = if set.topology == Topology::Elected {
            self.elected_set().master
        } else {
            Some(0)
        };
        let member = |id: usize| {
            // In a route, id 0 marks the master.
            let id_in_route = if master == Some(id as i64) {
                0
            } else {
                id as i64 + 1
            };
            (id_in_route, format!("broker:{}", set.first_node + id))
        };
        BrokerData {
            broker_addrs: (0..set.topology.members()).map(member).collect(),
            cluster: Some(CLUSTER.to_owned()),
            ..BrokerData::default()
        }
    }

    /// Runs one step of the name servers: computes new election decisions, or perhaps commits a pending one.
    pub(super) fn step_elections(&mut self, rng: &mut Rng) {
        if self.uncommitted_decisions.is_empty() {
            // Compute the decisions. The last two arguments say that heartbeats have been collected since time 0, and
            // that unclean elections are off.
            self.uncommitted_decisions = self.heartbeats.news(&self.sets, now_ms(), 0, false);
        } else if rng.bool() {
            // A decision that has become stale is rejected.
            let _ = self.sets.apply(self.uncommitted_decisions.remove(0));
        }
    }

    /// Does the work of `mqadmin electMaster --force`.
    pub(super) fn force_election(&mut self, master: i64) {
        let set = self.elected_set();
        let change = Change::Elect {
            epoch: minimq_protocol::internal::epoch::next_generation(set.epoch),
            master,
            in_sync: [master].into(),
        };
        self.sets
            .apply(Decision {
                set: self.elected_name().to_owned(),
                epoch: set.epoch,
                version: set.version,
                change,
            })
            .unwrap();
    }

    /// Records a broker's heartbeat, and answers with the committed roles of its set.
    fn handle_heartbeat(
        &mut self,
        report: &ReportMemberRequest<'_>,
    ) -> Result<ReportMemberResponse<'static>, PeerError> {
        let set = self.elected_set();
        let registered_store_id = set
            .members
            .get(&report.broker_id)
            .map(|member| member.store.as_str());
        self.heartbeats
            .hear(report, registered_store_id, now_ms())
            .map_err(|refused| PeerError::Refused {
                code: response::SYSTEM_ERROR,
                remark: refused.to_string(),
            })?;
        // A broker that may not take its committed role yet gets an empty set, without a master.
        let may_act = minimq_namesrv::internal::may_take_role(&self.heartbeats, report, &set);
        let set = if may_act { set } else { BrokerSet::default() };
        let in_sync: Vec<String> = set.in_sync.iter().map(i64::to_string).collect();
        let master = set.master_member();
        Ok(ReportMemberResponse {
            epoch: set.epoch,
            master_broker_id: set.master,
            master_addr: master.map(|master| Cow::Owned(master.addr.clone())),
            ha_server_addr: master.map(|master| Cow::Owned(master.ha_addr.clone())),
            in_sync: in_sync.join(",").into(),
            version: set.version,
            step_down: self.handover_epoch == Some(set.epoch)
                && set.master == Some(report.broker_id),
            time: None,
        })
    }
}

/// The network as one broker sees it.
pub(super) struct SimulatedPeers {
    pub(super) local_node: usize,
    pub(super) scenario: Scenario,
    pub(super) remote: RemotePeers,
    pub(super) network: Shared<Network>,
}

fn ready_call<T: Send + 'static>(outcome: Result<T, PeerError>) -> Call<T> {
    Box::pin(std::future::ready(outcome))
}

fn no_answer() -> PeerError {
    PeerError::Refused {
        code: response::SYSTEM_ERROR,
        remark: "no answer".to_owned(),
    }
}

impl SimulatedPeers {
    fn broker_at(&self, address: &str) -> Option<Arc<Broker>> {
        let network = self.network.get();
        let other = node_of_address(address);
        let node = network.nodes[other]
            .as_ref()
            .filter(|_| network.reaches(self.local_node, other))?;
        Some(node.broker.clone())
    }

    fn if_reachable<T: Send + 'static>(&self, broker: Target<'_>, call: Call<T>) -> Call<T> {
        match self.broker_at(broker.address) {
            Some(_) => call,
            None => ready_call(Err(no_answer())),
        }
    }

    fn ask_name_servers<T: Send + 'static>(&self, answer: impl FnOnce(&Network) -> T) -> Call<T> {
        let network = self.network.get();
        ready_call(
            network
                .reaches(self.local_node, NAME_SERVERS)
                .then(|| answer(&network))
                .ok_or_else(no_answer),
        )
    }
}

fn log_range_of(broker: &Broker) -> Range<i64> {
    broker.store.log().min_offset().get().max(0)..broker.log.end()
}

impl Peers for SimulatedPeers {
    fn has_catalog(&self, _: Target<'_>, _: &str) -> Call<bool> {
        self.ask_name_servers(|network| network.leader.has_catalog())
    }

    fn name_servers(&self, _: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers> {
        Arc::new(LeaderTransport {
            network: self.network.clone(),
            node: self.local_node,
        })
    }

    fn catalog_membership(&self, broker: Target<'_>) -> Call<MembershipReport> {
        self.if_reachable(broker, self.remote.catalog_membership(broker))
    }

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes> {
        self.if_reachable(broker, self.remote.filter_module(broker, version))
    }

    fn register(
        &self,
        _: Target<'_>,
        _: &RegisterBrokerRequest<'_>,
        _: RegistrationExtras<'_>,
        _: Bytes,
    ) -> Call<RegistrationAnswer> {
        let master = self.scenario.first_node;
        let is_configured_slave =
            self.scenario.topology != Topology::Elected && self.local_node != master;
        self.ask_name_servers(|network| RegistrationAnswer {
            has_catalog: network.leader.has_catalog(),
            accepts_incremental: true,
            master_addr: is_configured_slave.then(|| format!("broker:{master}")),
            ha_server_addr: is_configured_slave.then(|| format!("log:{master}")),
            ..RegistrationAnswer::default()
        })
    }

    fn unregister(&self, _: Target<'_>, _: &UnRegisterBrokerRequest<'_>) -> Call<()> {
        self.ask_name_servers(|_| ())
    }

    fn version_differs(
        &self,
        _: Target<'_>,
        _: &QueryDataVersionRequest<'_>,
        _: DataVersion,
    ) -> Call<bool> {
        self.ask_name_servers(|_| false)
    }

    fn runtime_info(&self, broker: Target<'_>) -> Call<BTreeMap<String, String>> {
        self.if_reachable(broker, self.remote.runtime_info(broker))
    }

    fn table(&self, _: Target<'_>, _: MasterTable) -> Call<Bytes> {
        ready_call(Err(no_answer()))
    }

    fn broker_sets(&self, _: Target<'_>) -> Call<BTreeMap<String, BrokerData>> {
        self.ask_name_servers(|network| {
            let sets = network.scenarios.iter();
            sets.map(|set| (set.name.to_owned(), network.route_of(set)))
                .collect()
        })
    }

    fn elected_members(&self, _: Target<'_>, _: &str) -> Call<Vec<String>> {
        self.ask_name_servers(|network| {
            let members = network.elected_set().members.into_values();
            members.map(|member| member.addr).collect()
        })
    }

    fn sets_with_topic(&self, _: Target<'_>, _: &str) -> Call<Vec<String>> {
        self.ask_name_servers(|network| {
            network
                .scenarios
                .iter()
                .map(|set| set.name.to_owned())
                .collect()
        })
    }

    fn readers(&self, broker: Target<'_>, topics: &[&str], greets: bool) -> Call<TopicReaders> {
        self.if_reachable(broker, self.remote.readers(broker, topics, greets))
    }

    fn announce_start(&self, master: Target<'_>, reader: &TopicReader, age_ms: i64) -> Call<()> {
        self.if_reachable(master, self.remote.announce_start(master, reader, age_ms))
    }

    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats> {
        self.if_reachable(broker, self.remote.progress(broker, reader))
    }

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool> {
        self.if_reachable(broker, self.remote.has_topic(broker, topic))
    }

    /// Sends a heartbeat to the name servers. Yields `None` if they are unreachable.
    fn send_heartbeat(
        &self,
        _: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: HeartbeatExtras,
    ) -> Call<Option<HeartbeatAnswer>> {
        let mut network = self.network.get();
        if !network.reaches(self.local_node, NAME_SERVERS) {
            return ready_call(Ok(None));
        }
        let answer = network.handle_heartbeat(report);
        // The broker asks for quick failover, for which the name servers watch its heartbeat connection. The node
        // number serves as that connection's id.
        if let Some(ms) = extras.allowed_silence_ms.filter(|_| answer.is_ok()) {
            network.heartbeats.watch(report, ms, self.local_node as u64);
        }
        ready_call(answer.map(|mut header| {
            let set = network.elected_set();
            // Evaluate the health data in the heartbeat, which may require a master to step down.
            header.step_down |= minimq_namesrv::internal::update_member_health(
                &mut network.heartbeats,
                report,
                extras.health,
                &set,
                now_ms(),
            );
            let unhealthy_members = Some(minimq_namesrv::internal::unhealthy_members(
                &network.heartbeats,
                report.broker_name,
                now_ms(),
            ));
            Some(HeartbeatAnswer {
                header,
                unhealthy_members,
            })
        }))
    }

    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64> {
        self.if_reachable(master, self.remote.hand_over(master, step))
    }

    /// Opens a replication connection to the master at `address`, starts the master's side of it, and returns the
    /// slave's end.
    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>> {
        let Some(master) = self.broker_at(address) else {
            return Box::pin(std::future::ready(Err(
                io::ErrorKind::ConnectionRefused.into()
            )));
        };
        let (client_end, server_end) = tokio::io::duplex(8 << 10);
        let (slave, master_node) = (self.local_node, node_of_address(address));
        let link = |pipe, incoming| -> LogStream {
            Box::new(Link {
                pipe,
                ends: (slave, master_node),
                incoming,
                network: self.network.clone(),
            })
        };
        let port = {
            let mut network = self.network.get();
            network.replication_connection_count += 1;
            network.replication_connection_count
        };
        let peer = ([127, 0, 0, 1 + self.local_node as u8], port).into();
        let opened = std::future::ready(Ok(link(server_end, (slave, master_node))));
        let eviction = UnidentifiedConnections::default().add();
        let feed = master.replication.clone().feed(opened, peer, eviction);
        self.network.get().nodes[node_of_address(address)]
            .as_ref()
            .unwrap()
            .add_feed(feed.boxed());
        Box::pin(std::future::ready(Ok(link(
            client_end,
            (master_node, slave),
        ))))
    }

    fn log_range(&self, broker: Target<'_>) -> Call<Range<i64>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        ready_call(broker.map(|broker| log_range_of(&broker)))
    }

    fn log_epoch(&self, broker: Target<'_>) -> Call<Option<i64>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        ready_call(broker.map(|broker| {
            let epochs = broker.store.log_store().epochs()?;
            Some(epochs.last_epoch(broker.store.log().max_offset()))
        }))
    }

    fn log_history(&self, broker: Target<'_>) -> Call<LogHistory> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        ready_call(broker.map(|broker| LogHistory {
            range: log_range_of(&broker),
            epochs: epochs_of(&broker.store),
        }))
    }

    fn corrupt_ranges(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        ready_call(broker.map(|broker| {
            let ranges = broker.store.log_store().damage().ranges();
            ranges
                .iter()
                .map(|part| part.from.get()..part.to.get())
                .collect()
        }))
    }

    fn read_log(&self, broker: Target<'_>, range: Range<i64>) -> Call<Bytes> {
        let broker = self.broker_at(broker.address);
        let bytes = broker.and_then(|broker| read_bytes(&broker.store, range).ok()?);
        ready_call(bytes.ok_or_else(no_answer))
    }
}

/// One end of a replication connection. During a partition nothing arrives, not even the end of the stream.
struct Link {
    pipe: DuplexStream,
    /// The caller and the callee.
    ends: (usize, usize),
    /// The (from, to) nodes of the bytes that this end reads.
    incoming: (usize, usize),
    network: Shared<Network>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ends.fmt(formatter)
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.network.get().carries(self.ends, self.incoming) {
            self.network.get().stalled_readers.push(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.pipe).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}
