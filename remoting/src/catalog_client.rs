//! A client for a cluster's catalog. It finds the name servers' Raft leader, sends reads and changes to it, and follows
//! changes of leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::Command;
use minimq_protocol::catalog::map::{
    CatalogHeader, Entry, MAX_COMMAND_BYTES, Proposal, Read, Reason, Refusal, Staging, Status,
    StatusQuery, Step, Update, Version,
};
use minimq_protocol::code::request;
use minimq_protocol::header::GetMetaDataResponse;
use minimq_protocol::json::{self, FromValue, Limits};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{CallError, Client};

const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a read, in addition to its long-poll time.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a change. The leader's own timeout is shorter.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// When the answer to a read is this late, the client checks whether another name server has become leader.
const LATE_AFTER: Duration = Duration::from_millis(100);

/// How a [`CatalogClient`] reaches name servers.
pub trait NameServers: Send + Sync {
    /// The current addresses of the name servers.
    fn addresses(&self) -> Vec<String>;

    /// Sends a request, and returns the answer whatever its code is.
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>>;
}

/// Name servers whose addresses do not change.
#[derive(Debug)]
pub struct FixedNameServers {
    /// Makes the calls.
    pub client: Client,
    /// The addresses.
    pub addresses: Vec<String>,
}

impl NameServers for FixedNameServers {
    fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(self.client.call(address, request, timeout))
    }
}

/// Reads and changes the catalog of one cluster. Clones share what they know about the leader.
#[derive(Clone)]
pub struct CatalogClient {
    servers: Arc<dyn NameServers>,
    cluster: String,
    needs_access_control: bool,
    retry_time: Duration,
    leader: Arc<Mutex<Option<Leader>>>,
}

#[derive(Clone)]
struct Leader {
    address: String,
    /// Leaders are compared by this id, because one name server may have several addresses.
    id: Option<String>,
}

#[derive(Clone, Copy)]
enum RequestKind {
    /// A long poll of up to `wait`. It is safe to retry at another leader.
    Read {
        wait: Duration,
    },
    Change,
}

impl RequestKind {
    fn read(wait_ms: i64) -> Self {
        let wait = Duration::from_millis(wait_ms.try_into().unwrap_or_default());
        Self::Read { wait }
    }
}

/// A catalog that has been uploaded to the name servers, but that no reader sees yet.
#[derive(Debug)]
#[must_use = "a draft has no effect until it is published"]
pub struct Draft(Staging);

impl CatalogClient {
    /// A client that fails at once if there is no leader.
    pub fn new(servers: Arc<dyn NameServers>, cluster: impl Into<String>) -> Self {
        Self {
            servers,
            cluster: cluster.into(),
            needs_access_control: false,
            retry_time: Duration::ZERO,
            leader: Arc::default(),
        }
    }

    /// Sets whether the brokers use access control. If they do, the name servers that hold the catalog must use it too.
    #[must_use]
    pub fn needs_access_control(mut self, needs: bool) -> Self {
        self.needs_access_control = needs;
        self
    }

    /// Repeats each request for this long while there is no leader, or the leader is busy.
    #[must_use]
    pub fn retrying_for(mut self, time: Duration) -> Self {
        self.retry_time = time;
        self
    }

    /// Reads the catalog or its changes, or long-polls for changes.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn read(&self, read: &Read) -> Result<Update, Refusal> {
        self.request_with_retries(
            request::READ_CATALOG,
            read.to_wire(),
            RequestKind::read(read.wait_ms),
        )
        .await
    }

    /// The catalog's size, and how much of it each broker set has applied.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn status(&self, query: &StatusQuery) -> Result<Status, Refusal> {
        self.request_with_retries(
            request::GET_CATALOG_STATUS,
            query.to_wire(),
            RequestKind::read(query.wait_ms),
        )
        .await
    }

    /// Proposes changes to catalog entries, and returns the catalog version that includes them.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn propose(&self, proposal: &Proposal) -> Result<Version, Refusal> {
        self.request_with_retries(
            request::CHANGE_CATALOG,
            proposal.to_wire(),
            RequestKind::Change,
        )
        .await
    }

    /// Uploads a whole new catalog as a draft, in as many requests as its size needs. The draft takes effect with
    /// `publish`. `version` is the new catalog's version, and `replaces` is that of the existing catalog, if any.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn stage(
        &self,
        version: Version,
        replaces: Option<Version>,
        entries: Vec<Entry>,
    ) -> Result<Draft, Refusal> {
        let mut staging = Staging::default();
        staging.version = version;
        staging.replaces = replaces;
        self.send_step(Step::Begin, &mut staging).await?;
        let mut bytes = 0;
        for entry in entries {
            let entry_bytes = entry.bytes();
            if bytes + entry_bytes > MAX_COMMAND_BYTES {
                self.send_step(Step::Add, &mut staging).await?;
                bytes = 0;
            }
            bytes += entry_bytes;
            staging.entries.push(entry);
        }
        self.send_step(Step::Add, &mut staging).await?;
        Ok(Draft(staging))
    }

    /// Makes a draft the cluster's catalog.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn publish(&self, mut draft: Draft) -> Result<Version, Refusal> {
        self.send_step(Step::Publish, &mut draft.0).await
    }

    /// Sends the entries collected in `staging`, and clears them.
    async fn send_step(&self, step: Step, staging: &mut Staging) -> Result<Version, Refusal> {
        staging.step = Some(step);
        let body = staging.to_wire();
        staging.entries.clear();
        self.request_with_retries(request::STAGE_CATALOG, body, RequestKind::Change)
            .await
    }

    async fn request_with_retries<T: FromValue>(
        &self,
        code: i32,
        body: Vec<u8>,
        kind: RequestKind,
    ) -> Result<T, Refusal> {
        let mut header = CatalogHeader::default();
        header.cluster = &self.cluster;
        header.needs_access_control = self.needs_access_control;
        let request = Command::request_with(code, &header).with_body(body);
        let deadline = Instant::now() + self.retry_time;
        loop {
            match self.ask_leader(&request, kind).await {
                Err(Refusal {
                    reason: Reason::NoLeader | Reason::Busy,
                    ..
                }) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Err(refusal) => return Err(refusal),
                Ok(answer) => {
                    // The parse error is dropped, because it could reveal a value from the catalog.
                    let malformed =
                        |_| unanswered_error(code, "the leader's answer is malformed".to_owned());
                    return json::decode_with(&answer.body, Limits::LARGE).map_err(malformed);
                }
            }
        }
    }

    async fn ask_leader(&self, request: &Command, kind: RequestKind) -> Result<Command, Refusal> {
        let last_leader = self.leader.lock().clone();
        if let Some(leader) = last_leader {
            match self.call_leader(&leader, request.clone(), kind).await {
                Err(Refusal {
                    reason: Reason::NoLeader | Reason::Unsupported,
                    ..
                }) => {}
                outcome => return outcome,
            }
        }
        let leader = self.find_leader().await?;
        *self.leader.lock() = Some(leader.clone());
        self.call_leader(&leader, request.clone(), kind).await
    }

    /// If the leader's machine dies, the connection stays open and a read would wait for its full timeout. So while a
    /// read is overdue, this function also looks for a new leader, and fails with `NoLeader` as soon as it finds one.
    async fn call_leader(
        &self,
        leader: &Leader,
        request: Command,
        kind: RequestKind,
    ) -> Result<Command, Refusal> {
        let RequestKind::Read { wait } = kind else {
            return self.call(&leader.address, request, CHANGE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            answer = self.call(&leader.address, request, wait + READ_TIMEOUT) => answer,
            successor = self.find_successor(leader, wait) => {
                let remark = format!("{} leads the name servers in the place of {}", successor.address, leader.address);
                *self.leader.lock() = Some(successor);
                Err(Refusal::new(Reason::NoLeader, remark))
            }
        }
    }

    async fn find_successor(&self, leader: &Leader, wait: Duration) -> Leader {
        tokio::time::sleep(wait + LATE_AFTER).await;
        loop {
            match self.find_leader().await {
                Ok(found) if found.id != leader.id => return found,
                _ => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        }
    }

    /// Queries all name servers concurrently, and also the leaders that they name. Gives up when every server has
    /// answered or failed once, and none is the leader.
    ///
    /// A server that has not answered yet may be a dead leader whose successor is being elected. So the followers are
    /// queried repeatedly while any server's first answer is outstanding.
    async fn find_leader(&self) -> Result<Leader, Refusal> {
        let ask = |address: String, is_repeat: bool| async move {
            if is_repeat {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            let request = Command::request(request::CONTROLLER_GET_METADATA_INFO);
            let answer = self.call(&address, request, METADATA_TIMEOUT).await;
            (address, answer)
        };
        let ask_now = |address: String| ask(address, false);
        let ask_after_backoff = |address: String| ask(address, true);
        let addresses = self.servers.addresses();
        let mut awaiting_first_answer: BTreeSet<String> = addresses.iter().cloned().collect();
        let mut calls: FuturesUnordered<_> = addresses.into_iter().map(ask_now).collect();
        // `causes` says for each address why it was not taken as the leader, for the error message.
        let mut causes = BTreeMap::new();
        let mut has_raft_member = false;
        let mut has_server_without_catalog = false;
        while !awaiting_first_answer.is_empty()
            && let Some((address, answer)) = calls.next().await
        {
            let cause = match answer
                .as_ref()
                .map(Command::header::<GetMetaDataResponse<'_>>)
            {
                Ok(Ok(metadata)) if metadata.is_leader => {
                    let id = metadata.controller_leader_id.map(String::from);
                    return Ok(Leader { address, id });
                }
                Ok(Ok(metadata)) => {
                    has_raft_member = true;
                    if let Some(named_leader) = metadata.controller_leader_address.map(String::from)
                        && !causes.contains_key(&named_leader)
                        && awaiting_first_answer.insert(named_leader.clone())
                    {
                        calls.push(ask_now(named_leader));
                    }
                    calls.push(ask_after_backoff(address.clone()));
                    format!("{address} does not lead")
                }
                Ok(Err(error)) => format!("{address}: {error}"),
                Err(refusal) => {
                    has_server_without_catalog |= refusal.reason == Reason::Unsupported;
                    refusal.remark.clone()
                }
            };
            awaiting_first_answer.remove(&address);
            causes.insert(address, cause);
        }
        let causes = Vec::from_iter(causes.into_values()).join("; ");
        if has_server_without_catalog && !has_raft_member {
            return Err(Refusal::new(Reason::Unsupported, causes));
        }
        let remark = format!(
            "no leader of the name servers was reached; more than half of controllerDLegerPeers must run: {causes}"
        );
        Err(Refusal::new(Reason::NoLeader, remark))
    }

    async fn call(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, Refusal> {
        let code = request.code;
        let mut refusal = match self.servers.call(address, request, timeout).await {
            Ok(answer) => match Refusal::of_answer(&answer) {
                Some(refusal) => refusal,
                None => return Ok(answer),
            },
            Err(error) if error.never_sent() => Refusal::new(Reason::NoLeader, error.to_string()),
            Err(error) => unanswered_error(code, error.to_string()),
        };
        if refusal.reason == Reason::Unsupported {
            refusal.remark = format!(
                "the name server {address} keeps no catalog: start `minimq` with --catalog, or `mqnamesrv` (0.1.4 or \
                 later) with enableControllerInNamesrv=true"
            );
        }
        if [Reason::NoLeader, Reason::Unsupported, Reason::Uncertain].contains(&refusal.reason) {
            self.leader
                .lock()
                .take_if(|leader| leader.address == address);
        }
        Err(refusal)
    }
}

impl std::fmt::Debug for CatalogClient {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("CatalogClient")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// The error for a request that got no usable answer, but may have reached the leader.
fn unanswered_error(code: i32, cause: String) -> Refusal {
    match code {
        request::CHANGE_CATALOG | request::STAGE_CATALOG => Refusal::uncertain(cause),
        _ => Refusal::new(Reason::NoLeader, cause),
    }
}
