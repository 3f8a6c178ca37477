//! The Raft transport between name servers (request `AGREE`), and the hello.
//!
//! Each Raft message carries the store id of its intended recipient. A recipient that belongs to another group, or has
//! lost its log, has a different store id and refuses the message.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::AgreeRequest;
use minimq_protocol::replication::release;
use minimq_remoting::{CallError, Client};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::peers::{Peers, ServerId};
use super::{ServerIdentity, Types};
use crate::blocking::in_thread;

/// The message types, sent in the header field `step`.
pub(super) mod step {
    pub(crate) const HELLO: &str = "hello";
    pub(crate) const APPEND: &str = "append";
    pub(crate) const VOTE: &str = "vote";
    /// The whole state, for a follower that is far behind.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// Asks the leader to change a topic's order configuration.
    pub(crate) const ORDER: &str = "order";
}

/// Field of [`step::APPEND`]: the index of the last entry that the follower has confirmed to this leader.
pub(super) const CONFIRMED_FIELD: &str = "confirmedIndex";

const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer to `step::HELLO`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) server: ServerIdentity,
    /// Identifies the running process, to tell apart two processes that claim the same id.
    pub(super) run: u64,
    /// Its `controllerDLegerPeers`.
    pub(super) peers: String,
    /// The members of its group, as far as it knows them. `None` while it starts.
    pub(super) members: Option<BTreeMap<u64, ServerIdentity>>,
    /// Always set, because 0.1.7 refuses a member without it.
    #[serde(default)]
    pub(super) keeps_catalogs: bool,
    /// Its `aclEnable`.
    #[serde(default)]
    pub(super) checks_access: bool,
    /// Whether its catalogs hold order configurations.
    #[serde(default)]
    pub(super) has_orders: bool,
    /// Its Raft id.
    pub(super) member: u64,
    /// Whether it is the leader, with the support of a majority.
    #[serde(default)]
    pub(super) leads: bool,
    /// The index of the log entry that `members` comes from.
    #[serde(default)]
    pub(super) membership_index: Option<u64>,
    /// Its wall clock, ms since 1970.
    #[serde(default)]
    pub(super) time_ms: Option<i64>,
}

impl Hello {
    /// The members of the sender's group, or `None` if the sender is not among them. That happens while a new member
    /// copies the log, because the log's older entries list the group without it.
    pub(super) fn into_group(self) -> Option<BTreeMap<u64, ServerIdentity>> {
        self.members
            .filter(|members| members.get(&self.member) == Some(&self.server))
    }
}

/// The part of a name server's hello that `minimq node` checks.
#[derive(Debug)]
pub struct Greeting {
    /// The addresses in its list of peers.
    pub peers: Vec<String>,
    /// Its wall clock, ms since 1970.
    pub time_ms: Option<i64>,
}

#[derive(Debug)]
pub enum GreetingError {
    /// No answer came.
    Call(CallError),
    /// The peer refused or is not a name server. Holds its remark.
    Refused(String),
}

/// Sends a hello to the name server at `addr`, which should have the id `slot` in the peer list.
///
/// # Errors
/// [`GreetingError`].
pub async fn greet(client: &Client, addr: &str, slot: u64) -> Result<Greeting, GreetingError> {
    let request = agree_request(ServerId(slot), None, step::HELLO);
    let hello: Hello = call_at(client, addr, request, HELLO_TIMEOUT)
        .await
        .map_err(|failure| match failure {
            PeerCallError::Call(error) => GreetingError::Call(error),
            other => GreetingError::Refused(other.to_string()),
        })?;
    let peers = Peers::parse(&hello.peers).map_err(GreetingError::Refused)?;
    Ok(Greeting {
        peers: peers.iter().map(|(_, addr)| addr.to_owned()).collect(),
        time_ms: hello.time_ms,
    })
}

fn agree_request(to: ServerId, store: Option<&str>, step: &str) -> Command {
    let header = AgreeRequest {
        step,
        to: &to.to_string(),
        store,
    };
    Command::request_with(request::AGREE, &header)
}

async fn call_at<T: DeserializeOwned>(
    client: &Client,
    addr: &str,
    request: Command,
    timeout: Duration,
) -> Result<T, PeerCallError> {
    let answer = client.call(addr, request, timeout).await?;
    if answer.code != response::SUCCESS {
        return Err(PeerCallError::Refused(answer.remark().to_owned()));
    }
    Ok(serde_json::from_slice(&answer.body)?)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PeerCallError {
    #[error("controllerDLegerPeers has no {0}")]
    Unknown(ServerId),
    #[error("{0}")]
    Call(#[from] CallError),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Task(#[from] tokio::task::JoinError),
}

#[derive(Clone, Debug)]
pub(super) struct Network {
    client: Client,
    peers: Arc<Peers>,
    /// The members that did not answer last time, so that a failure is logged once and not at every retry.
    unresponsive: Arc<Mutex<BTreeSet<u64>>>,
}

impl Network {
    pub(super) fn new(client: Client, peers: Arc<Peers>) -> Self {
        Self {
            client,
            peers,
            unresponsive: Arc::default(),
        }
    }

    pub(super) fn peer(&self, member: u64, server: &ServerIdentity) -> Peer {
        Peer {
            network: self.clone(),
            member,
            store: server.store.clone(),
            confirmed: None,
        }
    }

    pub(super) async fn hello(&self, to: ServerId) -> Result<Hello, PeerCallError> {
        let answer: serde_json::Value = self
            .call(to, agree_request(to, None, step::HELLO), HELLO_TIMEOUT)
            .await?;
        if answer.get("member").is_none() {
            let refusal = release::too_old(&to.to_string(), release::BEFORE_0_1_5);
            return Err(PeerCallError::Refused(refusal));
        }
        serde_json::from_value(answer).map_err(|error| PeerCallError::Refused(error.to_string()))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        to: ServerId,
        request: Command,
        timeout: Duration,
    ) -> Result<T, PeerCallError> {
        let addr = self.peers.addr(to).ok_or(PeerCallError::Unknown(to))?;
        call_at(&self.client, addr, request, timeout).await
    }

    pub(super) fn is_unresponsive(&self, member: u64) -> bool {
        self.unresponsive.lock().contains(&member)
    }

    fn record_outcome(&self, member: u64, failure: Option<&PeerCallError>) {
        let to = ServerId::from_raft_id(member);
        let mut unresponsive = self.unresponsive.lock();
        match failure {
            Some(failure) if unresponsive.insert(member) => {
                tracing::warn!("name server {to} does not agree: {failure}");
            }
            None if unresponsive.remove(&member) => tracing::info!("name server {to} agrees again"),
            _ => {}
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, server: &ServerIdentity) -> Peer {
        self.peer(target, server)
    }
}

#[derive(Debug)]
pub(super) struct Peer {
    network: Network,
    member: u64,
    store: String,
    /// The last log index that the peer has confirmed. It is sent back in [`CONFIRMED_FIELD`], so that the peer can
    /// detect that it has lost entries. openraft makes a new `Peer` for each term.
    confirmed: Option<u64>,
}

impl Peer {
    fn id(&self) -> ServerId {
        ServerId::from_raft_id(self.member)
    }

    pub(super) async fn ask_vote(
        &self,
        request: &VoteRequest<u64>,
        timeout: Duration,
    ) -> Result<VoteResponse<u64>, PeerCallError> {
        self.call(step::VOTE, request, timeout).await
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        step: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<T, PeerCallError> {
        self.send(step, serde_json::to_vec(body)?, timeout).await
    }

    async fn send_snapshot(
        &self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        timeout: Duration,
    ) -> Result<SnapshotResponse<u64>, PeerCallError> {
        // Check that the peer is up before encoding megabytes: openraft retries twice a second.
        let hello = self.network.hello(self.id()).await;
        let hello =
            hello.inspect_err(|failure| self.network.record_outcome(self.member, Some(failure)))?;
        if hello.server.store != self.store {
            let failure = PeerCallError::Refused(format!("{} has another store", self.id()));
            self.network.record_outcome(self.member, Some(&failure));
            return Err(failure);
        }
        let body = (vote, snapshot.meta, snapshot.snapshot);
        let body = in_thread(move || serde_json::to_vec(&body)).await??;
        self.send(step::SNAPSHOT, body, timeout).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        step: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<T, PeerCallError> {
        let mut request = agree_request(self.id(), Some(&self.store), step).with_body(body);
        if let Some(index) = self.confirmed {
            request.ext.push(CONFIRMED_FIELD, &index.to_string());
        }
        let answer = self.network.call(self.id(), request, timeout).await;
        self.network
            .record_outcome(self.member, answer.as_ref().err());
        answer
    }
}

type RpcFailure = RPCError<u64, ServerIdentity, RaftError<u64>>;

/// Makes openraft back off before retrying, after any error but a timeout.
fn to_rpc_failure(failure: PeerCallError) -> RpcFailure {
    match failure {
        PeerCallError::Call(error @ CallError::Timeout { .. }) => NetworkError::new(&error).into(),
        failure => Unreachable::new(&failure).into(),
    }
}

/// openraft gives each request a soft timeout and a longer hard one. These methods use the soft one. At the hard
/// timeout, openraft would cancel the call before its failure is recorded, and an unresponsive peer would go unnoticed.
impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcFailure> {
        let answer = self.call(step::APPEND, &request, option.soft_ttl()).await;
        if matches!(answer, Ok(AppendEntriesResponse::Success)) {
            let last = request
                .entries
                .last()
                .map(|entry| entry.log_id)
                .or(request.prev_log_id);
            self.confirmed = self.confirmed.max(last.map(|last| last.index));
        }
        answer.map_err(to_rpc_failure)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcFailure> {
        let answer = self.ask_vote(&request, option.soft_ttl()).await;
        answer.map_err(to_rpc_failure)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            answer = self.send_snapshot(vote, snapshot, option.soft_ttl()) => {
                answer.map_err(|failure| Unreachable::new(&failure).into())
            }
        }
    }
}
