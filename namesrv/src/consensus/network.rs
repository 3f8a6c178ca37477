//! Requests from this name server to the others (31023). Each names the store that it means, so that name servers of
//! another group, and one that lost its store, refuse it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::AgreeRequest;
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
use super::{Server, Types};

/// The `step` of a request.
pub(super) mod step {
    /// Asks a peer for its identity.
    pub(crate) const HELLO: &str = "hello";
    /// New log entries, or the leader's heartbeat.
    pub(crate) const APPEND: &str = "append";
    /// A candidate requests a vote.
    pub(crate) const VOTE: &str = "vote";
    /// The whole state, for a follower that is far behind.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// Asks the leader to change the order configuration of a topic.
    pub(crate) const ORDER: &str = "order";
}

/// Field of [`step::APPEND`]: the index of the last entry that the follower has confirmed to this leader.
pub(super) const CONFIRMED_FIELD: &str = "confirmedIndex";

/// Time for an answer to [`step::HELLO`].
const HELLO_TIME: Duration = Duration::from_secs(1);

/// How a name server presents itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Its store.
    pub(super) server: Server,
    /// Distinguishes its process from others with the same id.
    pub(super) run: u64,
    /// Its `controllerDLegerPeers`.
    pub(super) peers: String,
    /// The members of the group that it knows; `None` while it starts.
    pub(super) members: Option<BTreeMap<u64, Server>>,
    /// Whether its release can read the commands of catalogs.
    #[serde(default)]
    pub(super) keeps_catalogs: bool,
    /// Its `aclEnable`.
    #[serde(default)]
    pub(super) checks_access: bool,
    /// Whether its catalogs hold order configurations.
    #[serde(default)]
    pub(super) has_orders: bool,
    /// Its id in Raft. `None`: its release knows no incarnations.
    #[serde(default)]
    pub(super) member: Option<u64>,
    /// Whether it leads a majority.
    #[serde(default)]
    pub(super) leads: bool,
    /// The entry of its log that names `members`.
    #[serde(default)]
    pub(super) membership_index: Option<u64>,
    /// Its wall clock, ms since 1970.
    #[serde(default)]
    pub(super) time_ms: Option<i64>,
}

impl Hello {
    /// The id in Raft of the name server in this slot.
    pub(super) fn member(&self, slot: ServerId) -> u64 {
        self.member.unwrap_or(slot.0)
    }

    /// The members of its group, if it is one of them. A new member passes through earlier memberships while it copies the log.
    pub(super) fn into_group(self, slot: ServerId) -> Option<BTreeMap<u64, Server>> {
        let member = self.member(slot);
        self.members
            .filter(|members| members.get(&member) == Some(&self.server))
    }
}

/// What a name server tells a node about itself.
#[derive(Debug)]
pub struct Greeting {
    /// The addresses in its list of peers.
    pub peers: Vec<String>,
    /// Its wall clock, ms since 1970.
    pub time_ms: Option<i64>,
}

/// Why there is no [`Greeting`].
#[derive(Debug)]
pub enum GreetingError {
    /// No answer came.
    Call(CallError),
    /// It has refused, or is no name server. With its remark.
    Refused(String),
}

/// Asks the name server that should have this slot.
///
/// # Errors
/// [`GreetingError`].
pub async fn greet(client: &Client, addr: &str, slot: u64) -> Result<Greeting, GreetingError> {
    let request = agree_request(ServerId(slot), None, step::HELLO);
    let hello: Hello = call_at(client, addr, request, HELLO_TIME)
        .await
        .map_err(|trouble| match trouble {
            Trouble::Call(error) => GreetingError::Call(error),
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
    time: Duration,
) -> Result<T, Trouble> {
    let answer = client.call(addr, request, time).await?;
    if answer.code != response::SUCCESS {
        return Err(Trouble::Refused(answer.remark().to_owned()));
    }
    Ok(serde_json::from_slice(&answer.body)?)
}

/// Why a name server gave no useful answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    /// It is not in the list.
    #[error("controllerDLegerPeers has no {0}")]
    Unknown(ServerId),
    /// There was no answer.
    #[error("{0}")]
    Call(#[from] CallError),
    /// It refused.
    #[error("{0}")]
    Refused(String),
    /// The JSON of a request or an answer is wrong.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    /// The request was not encoded.
    #[error("{0}")]
    Task(#[from] tokio::task::JoinError),
}

/// Reaches the other name servers.
#[derive(Clone, Debug)]
pub(super) struct Network {
    client: Client,
    peers: Arc<Peers>,
    /// The members that did not answer last time. Only changes are logged.
    silent: Arc<Mutex<BTreeSet<u64>>>,
}

impl Network {
    pub(super) fn new(client: Client, peers: Arc<Peers>) -> Self {
        Self {
            client,
            peers,
            silent: Arc::default(),
        }
    }

    pub(super) fn peer(&self, member: u64, server: &Server) -> Peer {
        Peer {
            network: self.clone(),
            member,
            store: server.store.clone(),
            confirmed: None,
        }
    }

    /// Asks a peer for its identity.
    pub(super) async fn hello(&self, to: ServerId) -> Result<Hello, Trouble> {
        self.call(to, agree_request(to, None, step::HELLO), HELLO_TIME)
            .await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        to: ServerId,
        request: Command,
        time: Duration,
    ) -> Result<T, Trouble> {
        let addr = self.peers.addr(to).ok_or(Trouble::Unknown(to))?;
        call_at(&self.client, addr, request, time).await
    }

    /// Whether the last request to this member has failed.
    pub(super) fn is_silent(&self, member: u64) -> bool {
        self.silent.lock().contains(&member)
    }

    fn note(&self, member: u64, trouble: Option<&Trouble>) {
        let (to, mut silent) = (ServerId::of_member(member), self.silent.lock());
        match trouble {
            Some(trouble) if silent.insert(member) => {
                tracing::warn!("name server {to} does not agree: {trouble}");
            }
            None if silent.remove(&member) => tracing::info!("name server {to} agrees again"),
            _ => {}
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, server: &Server) -> Peer {
        self.peer(target, server)
    }
}

/// One of the other name servers.
#[derive(Debug)]
pub(super) struct Peer {
    network: Network,
    member: u64,
    store: String,
    /// See [`CONFIRMED_FIELD`]. openraft makes new peers for each term.
    confirmed: Option<u64>,
}

impl Peer {
    fn id(&self) -> ServerId {
        ServerId::of_member(self.member)
    }

    pub(super) async fn ask_vote(
        &self,
        request: &VoteRequest<u64>,
        time: Duration,
    ) -> Result<VoteResponse<u64>, Trouble> {
        self.call(step::VOTE, request, time).await
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        step: &str,
        body: &impl Serialize,
        time: Duration,
    ) -> Result<T, Trouble> {
        self.send(step, serde_json::to_vec(body)?, time).await
    }

    async fn send_snapshot(
        &self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        time: Duration,
    ) -> Result<SnapshotResponse<u64>, Trouble> {
        // openraft tries twice a second. Megabytes are not encoded for a name server that is down.
        let hello = self.network.hello(self.id()).await;
        let hello = hello.inspect_err(|trouble| self.network.note(self.member, Some(trouble)))?;
        if hello.server.store != self.store {
            let trouble = Trouble::Refused(format!("{} has another store", self.id()));
            self.network.note(self.member, Some(&trouble));
            return Err(trouble);
        }
        let body = (vote, snapshot.meta, snapshot.snapshot);
        let body = tokio::task::spawn_blocking(move || serde_json::to_vec(&body)).await??;
        self.send(step::SNAPSHOT, body, time).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        step: &str,
        body: Vec<u8>,
        time: Duration,
    ) -> Result<T, Trouble> {
        let mut request = agree_request(self.id(), Some(&self.store), step).with_body(body);
        if let Some(index) = self.confirmed {
            request.ext.push(CONFIRMED_FIELD, &index.to_string());
        }
        let answer = self.network.call(self.id(), request, time).await;
        self.network.note(self.member, answer.as_ref().err());
        answer
    }
}

type Failed = RPCError<u64, Server, RaftError<u64>>;

/// openraft pauses before it asks again, unless only the answer was late.
fn failed(trouble: Trouble) -> Failed {
    match trouble {
        Trouble::Call(error @ CallError::Timeout { .. }) => NetworkError::new(&error).into(),
        trouble => Unreachable::new(&trouble).into(),
    }
}

/// Requests use the soft timeout. At the hard one openraft drops them, and a silent peer would go unnoticed.
impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed> {
        let answer = self.call(step::APPEND, &request, option.soft_ttl()).await;
        if matches!(answer, Ok(AppendEntriesResponse::Success)) {
            let last = request
                .entries
                .last()
                .map(|entry| entry.log_id)
                .or(request.prev_log_id);
            self.confirmed = self.confirmed.max(last.map(|last| last.index));
        }
        answer.map_err(failed)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed> {
        let answer = self.ask_vote(&request, option.soft_ttl()).await;
        answer.map_err(failed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.send_snapshot(vote, snapshot, option.soft_ttl()) => {
                answer.map_err(|trouble| Unreachable::new(&trouble).into())
            }
        }
    }
}
