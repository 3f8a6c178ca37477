//! Finds the leader of the name servers, and asks it about a cluster's catalog.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::GetMetaDataResponse;
use minimq_protocol::internal::catalog::map::{
    CatalogHeader, Entry, MAX_COMMAND_BYTES, Proposal, Read, Reason, Refusal, Staging, Status,
    StatusQuery, Step, Update, Version,
};
use minimq_protocol::json::{self, FromValue, Limits};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{CallError, Client};

const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// For a read, beyond the time for which the leader may hold it.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// For a change. The leader gives up earlier.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How a [`CatalogClient`] reaches name servers.
pub trait NameServers: Send + Sync {
    /// Their current addresses.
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
    leader: Arc<Mutex<Option<String>>>,
}

/// A catalog that is staged at the name servers, and that no reader sees yet.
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

    /// Whether brokers check access, so that the name servers of a catalog must too.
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

    /// Reads the catalog or its changes, or waits for some.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn read(&self, read: &Read) -> Result<Update, Refusal> {
        self.ask(
            request::READ_CATALOG,
            read.to_wire(),
            read_timeout(read.wait_ms),
        )
        .await
    }

    /// The catalog's size, and what the sets have applied.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn status(&self, query: &StatusQuery) -> Result<Status, Refusal> {
        self.ask(
            request::GET_CATALOG_STATUS,
            query.to_wire(),
            read_timeout(query.wait_ms),
        )
        .await
    }

    /// Changes entries. They get the revision that is returned.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn propose(&self, proposal: &Proposal) -> Result<Version, Refusal> {
        self.ask(request::CHANGE_CATALOG, proposal.to_wire(), CHANGE_TIMEOUT)
            .await
    }

    /// Stages a new catalog, in as many commands as it takes. See [`Staging`].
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
        self.take_step(Step::Begin, &mut staging).await?;
        let mut bytes = 0;
        for entry in entries {
            let more = entry.bytes();
            if bytes + more > MAX_COMMAND_BYTES {
                self.take_step(Step::Add, &mut staging).await?;
                bytes = 0;
            }
            bytes += more;
            staging.entries.push(entry);
        }
        self.take_step(Step::Add, &mut staging).await?;
        Ok(Draft(staging))
    }

    /// Makes a draft the cluster's catalog.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn publish(&self, mut draft: Draft) -> Result<Version, Refusal> {
        self.take_step(Step::Publish, &mut draft.0).await
    }

    async fn take_step(&self, step: Step, staging: &mut Staging) -> Result<Version, Refusal> {
        staging.step = Some(step);
        let body = staging.to_wire();
        staging.entries.clear();
        self.ask(request::STAGE_CATALOG, body, CHANGE_TIMEOUT).await
    }

    async fn ask<T: FromValue>(
        &self,
        code: i32,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<T, Refusal> {
        let mut header = CatalogHeader::default();
        header.cluster = &self.cluster;
        header.needs_access_control = self.needs_access_control;
        let request = Command::request_with(code, &header).with_body(body);
        let deadline = Instant::now() + self.retry_time;
        loop {
            match self.ask_leader(&request, timeout).await {
                Err(Refusal {
                    reason: Reason::NoLeader | Reason::Busy,
                    ..
                }) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(refusal) => return Err(refusal),
                Ok(answer) => {
                    // The error could quote a value.
                    let malformed =
                        |_| unanswered(code, "the leader's answer is malformed".to_owned());
                    return json::decode_with(&answer.body, Limits::LARGE).map_err(malformed);
                }
            }
        }
    }

    async fn ask_leader(&self, request: &Command, timeout: Duration) -> Result<Command, Refusal> {
        let last_leader = self.leader.lock().clone();
        if let Some(address) = last_leader {
            match self.call(&address, request.clone(), timeout).await {
                Err(Refusal {
                    reason: Reason::NoLeader | Reason::Unsupported,
                    ..
                }) => {}
                outcome => return outcome,
            }
        }
        let address = self.find_leader().await?;
        *self.leader.lock() = Some(address.clone());
        self.call(&address, request.clone(), timeout).await
    }

    /// Asks all name servers at once, so that a silent one delays nothing, and also the leaders that they name.
    async fn find_leader(&self) -> Result<String, Refusal> {
        let ask = |address: String| async move {
            let request = Command::request(request::CONTROLLER_GET_METADATA_INFO);
            let answer = self.call(&address, request, METADATA_TIMEOUT).await;
            (address, answer)
        };
        let mut asked = self.servers.addresses();
        let mut calls: FuturesUnordered<_> = asked.iter().cloned().map(ask).collect();
        let (mut causes, mut has_member, mut has_outsider) = (Vec::new(), false, false);
        while let Some((address, answer)) = calls.next().await {
            match answer
                .as_ref()
                .map(Command::header::<GetMetaDataResponse<'_>>)
            {
                Ok(Ok(metadata)) if metadata.is_leader => return Ok(address),
                Ok(Ok(metadata)) => {
                    has_member = true;
                    causes.push(format!("{address} does not lead"));
                    let named = metadata.controller_leader_address.map(String::from);
                    if let Some(leader) = named.filter(|leader| !asked.contains(leader)) {
                        asked.push(leader.clone());
                        calls.push(ask(leader));
                    }
                }
                Ok(Err(error)) => causes.push(format!("{address}: {error}")),
                Err(refusal) => {
                    has_outsider |= refusal.reason == Reason::Unsupported;
                    causes.push(refusal.remark.clone());
                }
            }
        }
        causes.sort();
        let causes = causes.join("; ");
        if has_outsider && !has_member {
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
            Err(error) => unanswered(code, error.to_string()),
        };
        if refusal.reason == Reason::Unsupported {
            refusal.remark = format!(
                "the name server {address} keeps no catalog: start `minimq` with --catalog, or `mqnamesrv` (0.1.4 or later) with enableControllerInNamesrv=true"
            );
        }
        if [Reason::NoLeader, Reason::Unsupported, Reason::Uncertain].contains(&refusal.reason) {
            self.leader.lock().take_if(|leader| leader == address);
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

fn read_timeout(wait_ms: i64) -> Duration {
    READ_TIMEOUT + Duration::from_millis(wait_ms.try_into().unwrap_or_default())
}

/// For a request that may have arrived.
fn unanswered(code: i32, cause: String) -> Refusal {
    match code {
        request::CHANGE_CATALOG | request::STAGE_CATALOG => Refusal::uncertain(cause),
        _ => Refusal::new(Reason::NoLeader, cause),
    }
}
