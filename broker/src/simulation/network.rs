//! What a broker reaches: the name servers, with the real code that decides who is master, and the other brokers.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use fastrand::Rng;
use futures_util::future::BoxFuture;
use minimq_common::internal::UnidentifiedConnections;
use minimq_namesrv::consensus::Brokers;
use minimq_namesrv::consensus::state::{BrokerSet, Change, Command as Decision, Sets};
use minimq_protocol::Command;
use minimq_protocol::body::{BrokerData, DataVersion};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    HandOverRequest, HandOverResponse, QueryDataVersionRequest, RegisterBrokerRequest,
    ReportMemberRequest, ReportMemberResponse, UnRegisterBrokerRequest,
};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::runtime::Handle;

use crate::base::time::boot_time;
use crate::base::{Call, LogStream, MasterTable, PeerError, Peers, Registered, Target};
use crate::log::records::read_bytes;
use crate::requests::replication::take_step;
use crate::services::Broker;

use super::{MEMBERS, Shared};

/// Stands for all name servers in [`Network::apart`].
pub(super) const NAME_SERVERS: usize = MEMBERS;
/// The name of the only broker set.
pub(super) const SET: &str = "a";

#[derive(Default)]
pub(super) struct Network {
    /// The running brokers, and their runtimes.
    pub(super) brokers: [Option<(Arc<Broker>, Handle)>; MEMBERS],
    /// The pairs that do not reach each other, the lower number first.
    apart: BTreeSet<(usize, usize)>,
    /// Readers that wait for the end of a partition.
    stalled: Vec<Waker>,
    heard: Brokers,
    sets: Sets,
    /// What the leader of the name servers has decided, and they have not agreed on yet.
    pending: Vec<Decision>,
    /// The master is to hand over.
    pub(super) wants_handover: Option<i64>,
    pub(super) connections: u16,
}

fn now_ms() -> i64 {
    boot_time().as_millis() as i64
}

/// The number in an address such as `broker:1`.
fn number_in(address: &str) -> usize {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

impl Network {
    pub(super) fn divide(&mut self, one: usize, other: usize) {
        self.apart.insert((one.min(other), one.max(other)));
    }

    pub(super) fn heal(&mut self) {
        self.apart.clear();
        self.stalled.drain(..).for_each(Waker::wake);
    }

    pub(super) fn is_whole(&self) -> bool {
        self.apart.is_empty()
    }

    fn reaches(&self, one: usize, other: usize) -> bool {
        !self.apart.contains(&(one.min(other), one.max(other)))
    }

    pub(super) fn set(&self) -> BrokerSet {
        self.sets.get("a").cloned().unwrap_or_default()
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
        let set = self.set();
        let change = Change::Elect {
            epoch: set.epoch + 1,
            master,
            in_sync: [master].into(),
        };
        self.sets
            .apply(Decision {
                set: "a".to_owned(),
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
        let set = self.set();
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
        // What was agreed on another store with this brokerId does not concern this one.
        let is_other = known_store.is_some_and(|store| store != report.store_id);
        let set = if is_other { BrokerSet::default() } else { set };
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
    fn broker_at(&self, address: &str) -> Option<(Arc<Broker>, Handle)> {
        let network = self.network.get();
        let other = number_in(address);
        network.brokers[other]
            .clone()
            .filter(|_| network.reaches(self.own, other))
    }
}

impl Peers for SimulatedPeers {
    fn register(
        &self,
        _: Target<'_>,
        _: &RegisterBrokerRequest<'_>,
        _: Option<i64>,
        _: Bytes,
    ) -> Call<Registered> {
        unreachable!("no client asks for routes")
    }

    fn unregister(&self, _: Target<'_>, _: &UnRegisterBrokerRequest<'_>) -> Call<()> {
        unreachable!("no client asks for routes")
    }

    fn version_differs(
        &self,
        _: Target<'_>,
        _: &QueryDataVersionRequest<'_>,
        _: DataVersion,
    ) -> Call<bool> {
        unreachable!("no client asks for routes")
    }

    fn runtime_info(&self, _: Target<'_>) -> Call<BTreeMap<String, String>> {
        at_once(Err(no_answer()))
    }

    fn table(&self, _: Target<'_>, _: MasterTable) -> Call<Bytes> {
        at_once(Err(no_answer()))
    }

    fn broker_sets(&self, _: Target<'_>) -> Call<BTreeMap<String, BrokerData>> {
        let others = (0..MEMBERS).filter(|id| *id != self.own);
        let set = BrokerData {
            broker_addrs: others
                .map(|id| (id as i64, format!("broker:{id}")))
                .collect(),
            ..BrokerData::default()
        };
        at_once(Ok([(SET.to_owned(), set)].into()))
    }

    fn report(
        &self,
        _: Target<'_>,
        report: &ReportMemberRequest<'_>,
        _: bool,
    ) -> Call<Option<ReportMemberResponse<'static>>> {
        let mut network = self.network.get();
        if !network.reaches(self.own, NAME_SERVERS) {
            return at_once(Ok(None));
        }
        at_once(network.hear(report).map(Some))
    }

    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64> {
        let Some((broker, runtime)) = self.broker_at(master.address) else {
            return at_once(Err(no_answer()));
        };
        let request = Command::request_with(request::HAND_OVER, step);
        let handling = runtime.spawn(async move { take_step(&broker, &request).await });
        Box::pin(async move {
            let answer = handling
                .await
                .ok()
                .and_then(Result::ok)
                .ok_or_else(no_answer)?;
            Ok(answer.header::<HandOverResponse>().unwrap().log_end)
        })
    }

    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>> {
        let Some((master, runtime)) = self.broker_at(address) else {
            return Box::pin(std::future::ready(Err(
                io::ErrorKind::ConnectionRefused.into()
            )));
        };
        let (near, far) = tokio::io::duplex(4 << 10);
        let link = |pipe| -> LogStream {
            Box::new(Link {
                pipe,
                ends: (self.own, number_in(address)),
                network: self.network.clone(),
            })
        };
        let port = {
            let mut network = self.network.get();
            network.connections += 1;
            network.connections
        };
        let peer = ([127, 0, 0, 1 + self.own as u8], port).into();
        let opened = std::future::ready(Ok(link(far)));
        let eviction = UnidentifiedConnections::default().add();
        runtime.spawn(
            master
                .replication
                .clone()
                .feed(opened, peer, Arc::default(), eviction),
        );
        Box::pin(std::future::ready(Ok(link(near))))
    }

    fn read_log(&self, broker: Target<'_>, range: Range<i64>) -> Call<Bytes> {
        let broker = self.broker_at(broker.address);
        let bytes = broker.and_then(|(broker, _)| read_bytes(&broker.store, range).ok()?);
        at_once(bytes.ok_or_else(no_answer))
    }
}

/// One end of a connection between two brokers. Nothing arrives while they are apart, not even the end of the connection.
struct Link {
    pipe: DuplexStream,
    ends: (usize, usize),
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
        if !self.network.get().reaches(self.ends.0, self.ends.1) {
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
