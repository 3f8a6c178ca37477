//! Serves reads, long polls, changes and status queries for catalogs at the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::catalog::map::{
    CATALOGS_FIELD, CatalogHeader, MAX_WAIT_MS, Proposal, Read, Reason, Refusal, Staging, Status,
    StatusQuery, Step, Version,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::json::{self, FromValue};
use tokio::sync::{Mutex, MutexGuard, Semaphore, watch};
use tokio::time::timeout;

use super::followers::Followers;
use super::order::OrderChange;
use super::rules::{self, Accepted, invalid};
use super::state::{CatalogCommand, Catalogs};
use super::updates::UpdateEncoder;

pub(crate) const REQUEST_CODES: [i32; 4] = [
    request::READ_CATALOG,
    request::CHANGE_CATALOG,
    request::STAGE_CATALOG,
    request::GET_CATALOG_STATUS,
];

pub(super) const MAX_OPEN_READS: usize = 4096;
const MAX_OPEN_CHANGES: usize = 256;
const MAX_BODY_BYTES: usize = 1 << 20;
/// How long a change may queue behind others. It is short, so that the client is still waiting when the change is
/// written.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// The replicated log that orders and applies catalog commands.
pub(crate) trait CommandLog {
    fn catalogs(&self) -> &watch::Sender<Catalogs>;

    /// Succeeds if this name server leads, and has applied every command written before the call.
    async fn catch_up(&self) -> Result<(), Refusal>;

    /// Succeeds if every name server that receives the log supports catalogs and, if needed, has access control.
    async fn check_members(&self, needs_access_control: bool) -> Result<(), Refusal>;

    /// Returns when the command is applied.
    async fn append(&self, command: CatalogCommand) -> Result<(), Refusal>;
}

/// The leader's unreplicated state for serving catalog requests.
#[derive(Debug)]
pub(crate) struct CatalogServer {
    pub(crate) checks_access: bool,
    read_permits: Semaphore,
    change_permits: Semaphore,
    /// Elections of broker masters go through the same replicated log. Catalog commands are written one at a time, so
    /// that an election waits for at most one of them.
    write_lock: Mutex<()>,
    /// How far each broker set has applied its catalog.
    followers: watch::Sender<Followers>,
    encoder: UpdateEncoder,
}

pub(crate) fn is_change(code: i32) -> bool {
    [request::CHANGE_CATALOG, request::STAGE_CATALOG].contains(&code)
}

/// Adds the names of the clusters that have a catalog to `answer`.
pub(crate) fn with_catalog_clusters(answer: Command, clusters: BTreeSet<String>) -> Command {
    if clusters.is_empty() {
        return answer;
    }
    answer.with_ext(CATALOGS_FIELD, &Vec::from_iter(clusters).join(","))
}

impl CatalogServer {
    pub(crate) fn new(checks_access: bool) -> Self {
        Self {
            checks_access,
            read_permits: Semaphore::new(MAX_OPEN_READS),
            change_permits: Semaphore::new(MAX_OPEN_CHANGES),
            write_lock: Mutex::default(),
            followers: watch::Sender::default(),
            encoder: UpdateEncoder::new(checks_access),
        }
    }

    pub(crate) async fn pause_changes(&self) -> MutexGuard<'_, ()> {
        self.write_lock.lock().await
    }

    /// The caller must have checked the sender's rights.
    pub(crate) async fn answer(&self, log: &impl CommandLog, request: &Command) -> Command {
        match self.handle(log, request).await {
            Ok(body) => Command::response_to(request, response::SUCCESS).with_body(body),
            Err(refusal) => refusal.to_answer(request),
        }
    }

    async fn handle(&self, log: &impl CommandLog, request: &Command) -> Result<Bytes, Refusal> {
        let permits = if is_change(request.code) {
            &self.change_permits
        } else {
            &self.read_permits
        };
        let _permit = permits.try_acquire().map_err(|_| busy())?;
        let header: CatalogHeader<'_> = request
            .header()
            .map_err(|error| invalid(error.to_string()))?;
        if request.body.len() > MAX_BODY_BYTES {
            return Err(invalid(format!(
                "a request about the catalog may have {MAX_BODY_BYTES} bytes; make it smaller"
            )));
        }
        let body = match request.code {
            request::READ_CATALOG => return self.read(log, &header, decode(request)?).await,
            request::GET_CATALOG_STATUS => self
                .status(log, header.cluster, decode(request)?)
                .await?
                .to_wire(),
            _ => self.change(log, &header, request).await?.to_wire(),
        };
        Ok(body.into())
    }

    /// Refuses if the catalog requires access control and this name server has none. Startup checks this too, but such
    /// a catalog can arrive later by replication.
    fn check_access_control(
        &self,
        log: &impl CommandLog,
        header: &CatalogHeader<'_>,
    ) -> Result<(), Refusal> {
        let is_needed = header.needs_access_control || log.catalogs().borrow().needs_access_control;
        if is_needed && !self.checks_access {
            let remark = "the brokers check access, but the leading name server does not, and a catalog holds \
                          passwords; set aclEnable=true at all name servers";
            return Err(Refusal::new(Reason::Unprotected, remark));
        }
        Ok(())
    }

    async fn read(
        &self,
        log: &impl CommandLog,
        header: &CatalogHeader<'_>,
        mut read: Read,
    ) -> Result<Bytes, Refusal> {
        let cluster = header.cluster;
        let exists = || log.catalogs().borrow().get(cluster).is_some();
        log.catch_up().await?;
        if let Some(progress) = read.progress.take().filter(|_| exists()) {
            rules::check_name("the name of a set", &progress.set)?;
            self.followers
                .send_modify(|followers| followers.record(cluster, progress));
        }
        let has_changes = |catalogs: &Catalogs| match (catalogs.get(cluster), &read.known) {
            (Some(catalog), Some(known)) => {
                catalog.id != known.id || catalog.revision > known.revision
            }
            (catalog, _) => catalog.is_some(),
        };
        long_poll(log.catalogs(), read.wait_ms, has_changes).await;
        let body = self.encoder.encode(log.catalogs(), cluster, &read).await?;
        // Check again after the long poll, because a catalog with passwords may have appeared meanwhile.
        if exists() {
            self.check_access_control(log, header)?;
        }
        Ok(body)
    }

    /// Reports the catalog's size and the progress of each set. First waits up to `query.wait_ms` for `query.sets` to
    /// apply the current version.
    async fn status(
        &self,
        log: &impl CommandLog,
        cluster: &str,
        query: StatusQuery,
    ) -> Result<Status, Refusal> {
        log.catch_up().await?;
        let mut lagging = query.sets;
        let current_version = log.catalogs().borrow().version(cluster);
        if let Some(version) = current_version {
            let have_all_applied = |followers: &Followers| {
                lagging.retain(|set| !followers.has_applied(cluster, set, &version));
                lagging.is_empty()
            };
            long_poll(&self.followers, query.wait_ms, have_all_applied).await;
        }
        let followers = self.followers.borrow().list(cluster);
        let catalogs = log.catalogs().borrow();
        let entries = catalogs
            .get(cluster)
            .map_or(0, |catalog| catalog.entries.len());
        let mut status = Status::default();
        status.bytes = i64::try_from(catalogs.bytes()).unwrap_or(i64::MAX);
        status.entries = i64::try_from(entries).unwrap_or(i64::MAX);
        status.followers = followers;
        status.lagging = lagging;
        status.version = catalogs.version(cluster);
        Ok(status)
    }

    async fn change(
        &self,
        log: &impl CommandLog,
        header: &CatalogHeader<'_>,
        request: &Command,
    ) -> Result<Version, Refusal> {
        let _writing = timeout(QUEUE_TIMEOUT, self.write_lock.lock())
            .await
            .map_err(|_| busy())?;
        log.catch_up().await?;
        self.check_access_control(log, header)?;
        let Accepted { command, version } = match request.code {
            request::CHANGE_CATALOG => {
                self.check_proposal(log, header.cluster, &decode(request)?)?
            }
            // `STAGE_CATALOG`: one step of uploading a draft.
            _ => {
                let staging: Staging = decode(request)?;
                if staging.step == Some(Step::Begin) {
                    log.check_members(header.needs_access_control).await?;
                }
                rules::check_staging(&log.catalogs().borrow(), header.cluster, &staging)?
            }
        };
        if let Some(mut command) = command {
            command.needs_access_control = header.needs_access_control;
            let publishes_draft = command.published_cluster().is_some();
            log.append(command).await?;
            if publishes_draft {
                tracing::info!(
                    "cluster {} has the catalog {} from now on",
                    header.cluster,
                    version.id
                );
            }
        }
        Ok(version)
    }

    /// Changes a topic's order configuration. Returns the catalogs' change counter ([`Catalogs::sequence`]) after the
    /// change, or `None` if no catalog can store the configuration now.
    pub(crate) async fn change_order(
        &self,
        log: &impl CommandLog,
        topic: &str,
        change: OrderChange,
    ) -> Result<Option<u64>, Refusal> {
        let _writing = timeout(QUEUE_TIMEOUT, self.write_lock.lock())
            .await
            .map_err(|_| busy())?;
        log.catch_up().await?;
        let proposed = log.catalogs().borrow().propose_order(topic, change);
        let Some((cluster, proposal)) = proposed else {
            return Ok(None);
        };
        if let Some(command) = self.check_proposal(log, &cluster, &proposal)?.command {
            log.append(command).await?;
        }
        Ok(Some(log.catalogs().borrow().sequence))
    }

    fn check_proposal(
        &self,
        log: &impl CommandLog,
        cluster: &str,
        proposal: &Proposal,
    ) -> Result<Accepted, Refusal> {
        let catalogs = log.catalogs().borrow();
        // If a set is ahead, the name servers have lost changes, and must not reuse their revision numbers.
        if let Some(version) = catalogs.version(cluster) {
            self.followers
                .borrow()
                .check_none_is_ahead(cluster, &version)?;
        }
        rules::check_proposal(&catalogs, cluster, proposal)
    }
}

/// Waits until `is_ready` holds or `wait_ms` has passed. The condition is tested at least once.
async fn long_poll<T>(
    state: &watch::Sender<T>,
    wait_ms: i64,
    mut is_ready: impl FnMut(&T) -> bool,
) {
    if !is_ready(&state.borrow()) && wait_ms > 0 {
        let wait = Duration::from_millis(wait_ms.min(MAX_WAIT_MS).unsigned_abs());
        let _ = timeout(wait, state.subscribe().wait_for(is_ready)).await;
    }
}

fn decode<T: FromValue>(request: &Command) -> Result<T, Refusal> {
    // Omit the parser's error: it could quote a password, and the text of a refusal is logged.
    json::decode(&request.body)
        .map_err(|_| invalid(format!("the body of request {} is malformed", request.code)))
}

fn busy() -> Refusal {
    Refusal::new(
        Reason::Busy,
        "too many requests about the catalog wait at the leading name server; repeat this one later",
    )
}
