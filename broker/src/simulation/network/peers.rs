//! The network as one broker sees it. Most calls go through the real client. The calls for which a starting broker
//! blocks its thread are answered at once, from the state of the other server.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_common::unidentified::UnidentifiedConnections;
use minimq_namesrv::InMemory;
use minimq_protocol::body::{BrokerData, ConsumeStats, DataVersion};
use minimq_protocol::catalog::sets::MembershipReport;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    FilterVersionRequest, HandOverRequest, QueryDataVersionRequest, RegisterBrokerRequest,
    ReportMemberRequest, UnRegisterBrokerRequest,
};
use minimq_remoting::NameServers;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

use super::{Network, endpoint_of};
use crate::base::{
    Call, HeartbeatAnswer, HeartbeatExtras, LogHistory, LogStream, MasterTable, PeerError, Peers,
    RegistrationAnswer, RegistrationExtras, Target, TopicReader, TopicReaders,
};
use crate::config::BrokerConfig;
use crate::ha::epochs_of;
use crate::log::records::read_bytes;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;
use crate::simulation::Shared;

pub(in crate::simulation) struct SimulatedPeers {
    pub(in crate::simulation) local_node: usize,
    pub(in crate::simulation) remote: RemotePeers,
    pub(in crate::simulation) network: Shared<Network>,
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
        let other = endpoint_of(address);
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

    /// Reads the state of a name server at once. A starting broker blocks its thread until it has such an answer.
    fn ask_name_server<T: Send + 'static>(
        &self,
        server: Target<'_>,
        answer: impl FnOnce(&InMemory) -> Option<T>,
    ) -> Call<T> {
        let (network, endpoint) = (self.network.get(), endpoint_of(server.address));
        let running = network.name_servers.get(&endpoint);
        let running = running.filter(|_| network.reaches(self.local_node, endpoint));
        ready_call(
            running
                .and_then(|running| answer(&running.server))
                .ok_or_else(no_answer),
        )
    }
}

fn log_range_of(broker: &Broker) -> Range<i64> {
    broker.store.log().min_offset().get().max(0)..broker.log.end()
}

impl Peers for SimulatedPeers {
    fn has_catalog(&self, server: Target<'_>, cluster: &str) -> Call<bool> {
        self.ask_name_server(server, |server| Some(server.has_catalog(cluster)))
    }

    fn broker_sets(&self, server: Target<'_>) -> Call<BTreeMap<String, BrokerData>> {
        self.ask_name_server(server, |server| Some(server.registered_sets()))
    }

    fn elected_members(&self, server: Target<'_>, set: &str) -> Call<Vec<String>> {
        self.ask_name_server(server, |server| {
            let sets = server.leads().then(|| server.applied_sets())?;
            let members = sets.get(set)?.members.values();
            Some(members.map(|member| member.addr.clone()).collect())
        })
    }

    fn name_servers(&self, config: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers> {
        self.remote.name_servers(config)
    }

    fn register(
        &self,
        server: Target<'_>,
        header: &RegisterBrokerRequest<'_>,
        extras: RegistrationExtras<'_>,
        topics: Bytes,
    ) -> Call<RegistrationAnswer> {
        self.remote.register(server, header, extras, topics)
    }

    fn unregister(&self, server: Target<'_>, header: &UnRegisterBrokerRequest<'_>) -> Call<()> {
        self.remote.unregister(server, header)
    }

    fn version_differs(
        &self,
        server: Target<'_>,
        header: &QueryDataVersionRequest<'_>,
        version: DataVersion,
    ) -> Call<bool> {
        self.remote.version_differs(server, header, version)
    }

    fn sets_with_topic(&self, server: Target<'_>, topic: &str) -> Call<Vec<String>> {
        self.remote.sets_with_topic(server, topic)
    }

    fn send_heartbeat(
        &self,
        server: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: HeartbeatExtras,
    ) -> Call<Option<HeartbeatAnswer>> {
        self.remote.send_heartbeat(server, report, extras)
    }

    fn catalog_membership(&self, broker: Target<'_>) -> Call<MembershipReport> {
        self.if_reachable(broker, self.remote.catalog_membership(broker))
    }

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes> {
        self.if_reachable(broker, self.remote.filter_module(broker, version))
    }

    fn runtime_info(&self, broker: Target<'_>) -> Call<BTreeMap<String, String>> {
        self.if_reachable(broker, self.remote.runtime_info(broker))
    }

    fn table(&self, _: Target<'_>, _: MasterTable) -> Call<Bytes> {
        ready_call(Err(no_answer()))
    }

    fn readers(&self, broker: Target<'_>, topics: &[&str], greets: bool) -> Call<TopicReaders> {
        self.if_reachable(broker, self.remote.readers(broker, topics, greets))
    }

    fn announce_start(
        &self,
        master: Target<'_>,
        reader: &TopicReader,
        age_ms: i64,
        is_strict: bool,
    ) -> Call<()> {
        let call = self
            .remote
            .announce_start(master, reader, age_ms, is_strict);
        self.if_reachable(master, call)
    }

    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats> {
        self.if_reachable(broker, self.remote.progress(broker, reader))
    }

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool> {
        self.if_reachable(broker, self.remote.has_topic(broker, topic))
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
        let (slave_end, master_end) = tokio::io::duplex(8 << 10);
        let (slave_node, master_node) = (self.local_node, endpoint_of(address));
        let link = |pipe, incoming| -> LogStream {
            Box::new(Link {
                pipe,
                ends: (slave_node, master_node),
                incoming,
                network: self.network.clone(),
            })
        };
        let port = self.network.get().next_connection_number();
        let slave_address = ([127, 0, 0, 1 + self.local_node as u8], port).into();
        let opened = std::future::ready(Ok(link(master_end, (slave_node, master_node))));
        let eviction = UnidentifiedConnections::default().add();
        let feed = master
            .replication
            .clone()
            .feed(opened, slave_address, eviction);
        self.network.get().nodes[endpoint_of(address)]
            .as_ref()
            .unwrap()
            .add_feed(feed.boxed());
        Box::pin(std::future::ready(Ok(link(
            slave_end,
            (master_node, slave_node),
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

    fn damaged_ranges(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>> {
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
    /// The nodes of the slave, which opened the connection, and of the master.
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
