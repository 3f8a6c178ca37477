//! What a broker reaches: the name servers, with the real code that decides who is master, and the other brokers.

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
    Call, LogStream, MasterTable, PeerError, Peers, RegistrationAnswer, RegistrationExtras,
    ReportAnswer, ReportExtras, Target, TopicReader, TopicReaders,
};
use crate::config::BrokerConfig;
use crate::log::records::read_bytes;
use crate::requests::BrokerService;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;

use super::catalog_server::{CLUSTER, CatalogServer, WayToLeader};
use super::scenario::{INNER_ACCOUNT, PASSWORD, Roles, Scenario};
use super::{Shared, now_ms};

const MAX_BROKERS: usize = 4;
/// Stands for all name servers in a partition.
pub(super) const NAME_SERVERS: usize = MAX_BROKERS;
/// The node of all clients, which reaches every broker.
pub(super) const CLIENTS: usize = NAME_SERVERS + 1;

/// A running broker.
pub(super) struct Node {
    broker: Arc<Broker>,
    runtime: Handle,
    /// What serves each connection, until that ends. A runtime would drop them in an order that differs from run to run.
    connections: Vec<Shared<Option<BoxFuture<'static, ()>>>>,
    /// What serves its slaves. They are polled together, since a `watch` wakes tasks in a random order.
    feeds: Shared<Vec<BoxFuture<'static, ()>>>,
}

impl Node {
    pub(super) fn new(broker: Arc<Broker>) -> Self {
        Self {
            broker,
            runtime: Handle::current(),
            connections: Vec::new(),
            feeds: Shared::new(Vec::new()),
        }
    }

    fn accept(&mut self) -> DuplexStream {
        let (near, far) = tokio::io::duplex(64 << 10);
        let service = Arc::new(BrokerService::new(self.broker.clone()));
        let id = self.connections.len() as u64 + 1;
        let serving = Shared::new(Some(serve_in_memory(service, id, far).boxed()));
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
        near
    }

    fn add_feed(&self, feed: BoxFuture<'static, ()>) {
        let feeds = self.feeds.clone();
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
        self.feeds.get().clear();
        for serving in &self.connections {
            serving.get().take();
        }
    }
}

/// The connections from one node to the brokers' ports for clients.
pub(super) fn client_at(own: usize, network: &Shared<Network>) -> Client {
    let network = network.clone();
    let dial = move |address: &str| {
        let other = number_in(address);
        let mut network = network.get();
        let is_reached = network.reaches(own, other);
        let node = network
            .nodes
            .get_mut(other)
            .and_then(Option::as_mut)
            .filter(|_| is_reached);
        Ok(node.ok_or(io::ErrorKind::ConnectionRefused)?.accept())
    };
    let config = ClientConfig {
        backoff_max: Duration::ZERO,
        // A broker without users signs too, since the other set may have some.
        signer: (own != CLIENTS).then(|| Arc::new(Credentials::new(INNER_ACCOUNT, PASSWORD)) as _),
        ..ClientConfig::default()
    };
    client_in_memory(config, Box::new(dial)).unwrap()
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) nodes: [Option<Node>; MAX_BROKERS],
    /// The sets that have started. The name servers go on listing a broker that is down, as they do after a power cut.
    pub(super) scenarios: Vec<Scenario>,
    /// The pairs in which the first cannot use connections that it opens to the second.
    blocked: BTreeSet<(usize, usize)>,
    /// The pairs in which no bytes get from the first to the second.
    muted: BTreeSet<(usize, usize)>,
    /// Readers that wait for the end of a partition.
    stalled: Vec<Waker>,
    pub(super) leader: CatalogServer,
    heard: Brokers,
    sets: Sets,
    /// What the leader of the name servers has decided, and they have not agreed on yet.
    pending: Vec<Decision>,
    /// The master is to hand over.
    pub(super) wants_handover: Option<i64>,
    pub(super) connections: u16,
}

/// The number in an address such as `broker:1`.
fn number_in(address: &str) -> usize {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

impl Network {
    pub(super) fn divide(&mut self, one: usize, other: usize) {
        self.mute(one, other);
        self.mute(other, one);
    }

    pub(super) fn block(&mut self, caller: usize, callee: usize) {
        self.blocked.insert((caller, callee));
    }

    pub(super) fn mute(&mut self, from: usize, to: usize) {
        self.muted.insert((from, to));
    }

    /// The name servers see the end of the connection on which this node reports.
    pub(super) fn close_reports(&mut self, node: usize) {
        self.heard.connection_closed(node as u64, now_ms());
    }

    pub(super) fn heal(&mut self) {
        self.blocked.clear();
        self.muted.clear();
        self.stalled.drain(..).for_each(Waker::wake);
    }

    pub(super) fn is_whole(&self) -> bool {
        self.blocked.is_empty() && self.muted.is_empty()
    }

    /// Whether a request and its answer arrive.
    pub(super) fn reaches(&self, caller: usize, callee: usize) -> bool {
        let (there, back) = ((caller, callee), (callee, caller));
        self.carries(there, there) && self.carries(there, back)
    }

    /// Whether bytes get one `way` on a connection, which is given by its caller and its callee.
    fn carries(&self, connection: (usize, usize), way: (usize, usize)) -> bool {
        !self.blocked.contains(&connection) && !self.muted.contains(&way)
    }

    /// At most one set elects its master.
    fn elected_name(&self) -> &'static str {
        let elected = self
            .scenarios
            .iter()
            .find(|set| set.roles == Roles::Elected);
        elected.map_or("", |set| set.name)
    }

    pub(super) fn elected_set(&self) -> BrokerSet {
        self.sets
            .get(self.elected_name())
            .cloned()
            .unwrap_or_default()
    }

    fn route_of(&self, set: &Scenario) -> BrokerData {
        let master = if set.roles == Roles::Elected {
            self.elected_set().master
        } else {
            Some(0)
        };
        let member = |id: usize| {
            let id_in_route = if master == Some(id as i64) {
                0
            } else {
                id as i64 + 1
            };
            (id_in_route, format!("broker:{}", set.first_node + id))
        };
        BrokerData {
            broker_addrs: (0..set.roles.members()).map(member).collect(),
            cluster: Some(CLUSTER.to_owned()),
            ..BrokerData::default()
        }
    }

    /// The name servers decide, and agree a little later.
    pub(super) fn elect(&mut self, rng: &mut Rng) {
        if self.pending.is_empty() {
            self.pending = self.heard.news(&self.sets, now_ms(), 0, false);
        } else if rng.bool() {
            // A decision that another one has outdated is refused.
            let _ = self.sets.apply(self.pending.remove(0));
        }
    }

    /// `mqadmin electMaster --force`.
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

    fn hear(
        &mut self,
        report: &ReportMemberRequest<'_>,
    ) -> Result<ReportMemberResponse<'static>, PeerError> {
        let set = self.elected_set();
        let known_store = set
            .members
            .get(&report.broker_id)
            .map(|member| member.store.as_str());
        self.heard
            .hear(report, known_store, now_ms())
            .map_err(|refused| PeerError::Refused {
                code: response::SYSTEM_ERROR,
                remark: refused.to_string(),
            })?;
        let may_act = minimq_namesrv::internal::may_act_on(&self.heard, report, &set);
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
            step_down: self.wants_handover == Some(set.epoch)
                && set.master == Some(report.broker_id),
            time: None,
        })
    }
}

/// The network as one broker sees it.
pub(super) struct SimulatedPeers {
    pub(super) own: usize,
    pub(super) scenario: Scenario,
    pub(super) remote: RemotePeers,
    pub(super) network: Shared<Network>,
}

fn at_once<T: Send + 'static>(outcome: Result<T, PeerError>) -> Call<T> {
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
        let other = number_in(address);
        let node = network.nodes[other]
            .as_ref()
            .filter(|_| network.reaches(self.own, other))?;
        Some(node.broker.clone())
    }

    fn if_reached<T: Send + 'static>(&self, broker: Target<'_>, call: Call<T>) -> Call<T> {
        match self.broker_at(broker.address) {
            Some(_) => call,
            None => at_once(Err(no_answer())),
        }
    }

    fn ask_name_servers<T: Send + 'static>(&self, answer: impl FnOnce(&Network) -> T) -> Call<T> {
        let network = self.network.get();
        at_once(
            network
                .reaches(self.own, NAME_SERVERS)
                .then(|| answer(&network))
                .ok_or_else(no_answer),
        )
    }
}

impl Peers for SimulatedPeers {
    fn has_catalog(&self, _: Target<'_>, _: &str) -> Call<bool> {
        self.ask_name_servers(|network| network.leader.has_catalog())
    }

    fn name_servers(&self, _: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers> {
        Arc::new(WayToLeader {
            network: self.network.clone(),
            node: self.own,
        })
    }

    fn catalog_standing(&self, broker: Target<'_>) -> Call<MembershipReport> {
        self.if_reached(broker, self.remote.catalog_standing(broker))
    }

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes> {
        self.if_reached(broker, self.remote.filter_module(broker, version))
    }

    fn register(
        &self,
        _: Target<'_>,
        _: &RegisterBrokerRequest<'_>,
        _: RegistrationExtras<'_>,
        _: Bytes,
    ) -> Call<RegistrationAnswer> {
        let master = self.scenario.first_node;
        let is_configured_slave = self.scenario.roles != Roles::Elected && self.own != master;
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
        self.if_reached(broker, self.remote.runtime_info(broker))
    }

    fn table(&self, _: Target<'_>, _: MasterTable) -> Call<Bytes> {
        at_once(Err(no_answer()))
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
        self.if_reached(broker, self.remote.readers(broker, topics, greets))
    }

    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats> {
        self.if_reached(broker, self.remote.progress(broker, reader))
    }

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool> {
        self.if_reached(broker, self.remote.has_topic(broker, topic))
    }

    fn report(
        &self,
        _: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: ReportExtras,
    ) -> Call<Option<ReportAnswer>> {
        let mut network = self.network.get();
        if !network.reaches(self.own, NAME_SERVERS) {
            return at_once(Ok(None));
        }
        let answer = network.hear(report);
        if let Some(ms) = extras.allowed_silence_ms.filter(|_| answer.is_ok()) {
            network.heard.watch(report, ms, self.own as u64);
        }
        at_once(answer.map(|mut header| {
            let set = network.elected_set();
            header.step_down |= network.heard.examine(report, extras.vitals, &set, now_ms());
            let verdict = Some(network.heard.verdict(report.broker_name, now_ms()));
            Some(ReportAnswer { header, verdict })
        }))
    }

    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64> {
        self.if_reached(master, self.remote.hand_over(master, step))
    }

    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>> {
        let Some(master) = self.broker_at(address) else {
            return Box::pin(std::future::ready(Err(
                io::ErrorKind::ConnectionRefused.into()
            )));
        };
        let (near, far) = tokio::io::duplex(8 << 10);
        let (slave, master_node) = (self.own, number_in(address));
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
            network.connections += 1;
            network.connections
        };
        let peer = ([127, 0, 0, 1 + self.own as u8], port).into();
        let opened = std::future::ready(Ok(link(far, (slave, master_node))));
        let eviction = UnidentifiedConnections::default().add();
        let feed = master.replication.clone().feed(opened, peer, eviction);
        self.network.get().nodes[number_in(address)]
            .as_ref()
            .unwrap()
            .add_feed(feed.boxed());
        Box::pin(std::future::ready(Ok(link(near, (master_node, slave)))))
    }

    fn log_range(&self, broker: Target<'_>) -> Call<Range<i64>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        at_once(broker.map(|broker| broker.store.log().min_offset().get().max(0)..broker.log.end()))
    }

    fn log_epoch(&self, broker: Target<'_>) -> Call<Option<i64>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        at_once(broker.map(|broker| {
            let epochs = broker.store.log_store().epochs()?;
            Some(epochs.last_epoch(broker.store.log().max_offset()))
        }))
    }

    fn damaged_parts(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>> {
        let broker = self.broker_at(broker.address).ok_or_else(no_answer);
        at_once(broker.map(|broker| {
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
        at_once(bytes.ok_or_else(no_answer))
    }
}

/// One end of a connection between two brokers. Nothing arrives while they are apart, not even the end of the connection.
struct Link {
    pipe: DuplexStream,
    /// The caller and the callee.
    ends: (usize, usize),
    /// From and to which node the bytes go that this end reads.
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
            self.network.get().stalled.push(cx.waker().clone());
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
