//! Handles requests (`DefaultRequestProcessor` of RocketMQ 4.9.8).
//!
//! A request is *postponed* if it may take long (a large registration, a list of many topics, a file write), or would
//! wait for the registry's lock or for `WARM_UP`. All later requests from the same socket read are postponed too, to
//! keep their order. Once that read is decoded, the postponed requests run on a blocking thread.

mod access;
mod brokers;
mod configuration;
mod fingerprints;
mod kv;
mod order;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) use access::{follow_catalog_users, settings as access_settings};
use dashmap::DashMap;
use minimq_common::acl::{AccessControl, Rights};
use minimq_common::config::{Config, Update};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::fingerprint::FINGERPRINTS_FIELD;
use minimq_protocol::report::health::{Deployment, ProblemList};
use minimq_protocol::{Command, HeaderError, NoHeader};
use minimq_remoting::{Answers, CloseReason, Connection, Service};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

use crate::blocking::in_thread;
use crate::catalog;
use crate::config::NamesrvConfig;
use crate::consensus::Consensus;
use crate::kv_config::KvConfig;
use crate::proxies::Proxies;
use crate::registry::{Change, Registry, View};

/// A registration with a longer body is decoded on another thread.
const LARGE_BODY: usize = 8 * 1024;
/// A request that visits all topics, or all broker sets, is postponed if there are more of them than this.
const MAX_INLINE_ENTRIES: usize = 500;
/// The answers to the postponed requests of one socket read may take this many bytes. Further requests are answered
/// "system busy".
const MAX_POSTPONED_ANSWER_BYTES: usize = 16 << 20;

/// After its start, a name server delays route lookups until the elected masters have registered, but at most this
/// long. The limit is below the clients' timeout of 3 s.
const WARM_UP: Duration = Duration::from_millis(2_500);

/// The remark that RocketMQ's clients expect with the response code `SYSTEM_BUSY`.
pub(crate) const OVERLOAD: &str = "[OVERLOAD]system busy, start flow control for a while";

/// Called when a request has changed the configuration.
pub type OnUpdate = Box<dyn Fn(&Update, &NamesrvConfig) + Send + Sync>;

pub(crate) struct State {
    /// Reads `registry` without its lock.
    pub(crate) view: Arc<View>,
    pub(crate) registry: Mutex<Registry>,
    pub(crate) kv: KvConfig,
    /// The `masterAddress` (a load balancer) of each broker set that has one.
    pub(crate) master_addresses: RwLock<BTreeMap<String, String>>,
    /// The address at which classic clients reach each set's gateway (`remotingAccessAddr`), if set.
    pub(crate) access_addresses: RwLock<BTreeMap<String, String>>,
    /// By broker address: the id by which clients tell that broker from another with the same name and address.
    pub(crate) fingerprints: RwLock<BTreeMap<String, String>>,
    /// The broker sets whose masters admit clients without an account.
    pub(crate) open_sets: RwLock<BTreeSet<String>>,
    /// The broker sets whose master has registered since this name server's start.
    pub(crate) heard_sets: RwLock<BTreeSet<String>>,
    /// Serializes changes to order configurations.
    pub(crate) order_lock: Mutex<()>,
    pub(crate) proxies: Mutex<Proxies>,
    pub(crate) config: Arc<Config<NamesrvConfig>>,
    pub(crate) access: Option<Arc<AccessControl>>,
    /// Whether `access` also accepts the user accounts of a broker that runs in the same process.
    pub(crate) has_broker_users: bool,
    /// Inside `minimq node`: the problems that keep the node from being ready.
    pub(crate) node_problems: Option<watch::Receiver<ProblemList>>,
    /// Inside `minimq node`: the description of the node and its peers, for admin tools.
    pub(crate) deployment: Option<Deployment>,
    /// `None` without `enableControllerInNamesrv`.
    pub(crate) consensus: Option<Arc<Consensus>>,
    /// The connections on which brokers have registered, by connection id.
    pub(crate) broker_connections: DashMap<u64, Connection>,
    /// Limits how many connections run postponed requests at the same time.
    pub(crate) running_permits: Semaphore,
    /// Limits how many connections run postponed requests or wait to do so.
    pub(crate) waiting_permits: Semaphore,
    pub(crate) started: Instant,
    pub(crate) stopping: AtomicBool,
    pub(crate) on_update: OnUpdate,
}

/// Whether a request may wait for the registry's lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LockMode {
    /// It may not wait, because it runs on a connection's task.
    NonBlocking,
    /// It may wait, because it is postponed and runs on a blocking thread.
    Blocking,
}

/// Why a request cannot be answered with success, or not yet.
enum Refusal {
    /// The response code and the remark.
    With(i32, String),
    /// Another thread holds the registry's lock, so the request is postponed.
    WouldWait,
}

type HandlerResult = Result<Command, Refusal>;

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self::With(response::SYSTEM_ERROR, error.to_string())
    }
}

impl Refusal {
    fn not_supported(code: i32) -> Self {
        let remark = format!(" request type {code} not supported");
        Self::With(response::REQUEST_CODE_NOT_SUPPORTED, remark)
    }

    fn error(reason: impl ToString) -> Self {
        Self::With(response::SYSTEM_ERROR, reason.to_string())
    }
}

fn success(request: &Command) -> Command {
    Command::response_to(request, response::SUCCESS)
}

impl State {
    /// Time for the registry. Uses a monotonic clock, so that a change of the wall clock does not remove brokers.
    pub(crate) fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    fn registry(&self, lock_mode: LockMode) -> Result<MutexGuard<'_, Registry>, Refusal> {
        match lock_mode {
            LockMode::NonBlocking => self.registry.try_lock().ok_or(Refusal::WouldWait),
            LockMode::Blocking => Ok(self.registry.lock()),
        }
    }

    /// Removes the brokers whose last registration came on this connection. Waits for the registry's lock.
    fn connection_closed(&self, connection: u64) {
        let changes = self.registry.lock().connection_closed(connection);
        log_changes(&changes);
    }

    /// Removes silent brokers and closes their connections. Also forgets the sets that have been absent for too long.
    /// Waits for the registry's lock.
    pub(crate) fn remove_silent_brokers(&self) {
        let keep_time_ms = self.config.get().absent_broker_keep_time.into();
        self.registry
            .lock()
            .forget_absent_sets(self.now_ms(), keep_time_ms);
        let changes = self.registry.lock().scan(self.now_ms());
        for change in &changes {
            if let Change::Expired { connection, .. } = change
                && let Some((_, connection)) = self.broker_connections.remove(connection)
            {
                connection.close(CloseReason::Requested("its broker was silent for too long"));
            }
        }
        log_changes(&changes);
    }

    pub(crate) fn is_warming_up(&self) -> bool {
        self.consensus.as_ref().is_some_and(|consensus| {
            self.started.elapsed() < WARM_UP && !consensus.has_masters_in(&self.view)
        })
    }

    fn must_wait_for_warm_up(&self, request: &Command) -> bool {
        [
            request::GET_ROUTEINFO_BY_TOPIC,
            request::GET_BROKER_CLUSTER_INFO,
            request::GET_KV_CONFIG,
        ]
        .contains(&request.code)
            && self.is_warming_up()
    }

    /// Whether to close the connection so that the client asks another name server, because the route known here may be
    /// stale. A broker keeps its connection, because closing it would end the broker's registration.
    fn should_disconnect(&self, request: &Command, connection: &Connection) -> bool {
        self.consensus.as_ref().is_some_and(|consensus| {
            request.code == request::GET_ROUTEINFO_BY_TOPIC
                && consensus
                    .is_route_in_doubt(&self.view, request.ext.get("topic").unwrap_or_default())
                && !self.broker_connections.contains_key(&connection.id())
        })
    }

    fn is_slow(&self, request: &Command) -> bool {
        match request.code {
            request::PUT_KV_CONFIG
            | request::DELETE_KV_CONFIG
            | kv::DELETE_KV_CONFIG_BY_VALUE
            | request::GET_PROXIES
            | request::UPDATE_NAMESRV_CONFIG => true,
            request::REGISTER_BROKER => {
                request.body.len() > LARGE_BODY
                    || request
                        .ext
                        .get("compressed")
                        .is_some_and(|word| word.eq_ignore_ascii_case("true"))
            }
            request::UNREGISTER_BROKER
            | request::WIPE_WRITE_PERM_OF_BROKER
            | request::ADD_WRITE_PERM_OF_BROKER
            | request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
            | request::GET_TOPICS_BY_CLUSTER
            | request::GET_UNIT_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => {
                self.view.topic_count() > MAX_INLINE_ENTRIES
            }
            request::GET_BROKER_CLUSTER_INFO | request::GET_SYSTEM_TOPIC_LIST_FROM_NS => {
                self.view.directory().brokers.len() > MAX_INLINE_ENTRIES
            }
            _ => false,
        }
    }

    /// Returns `None` if the request would have to wait.
    fn answer(
        &self,
        request: &Command,
        connection: &Connection,
        lock_mode: LockMode,
    ) -> Option<Command> {
        let access = self.check_access(request, connection);
        let is_authorized = access.is_ok();
        let handled =
            access.and_then(|rights| self.handle(request, &rights, connection, lock_mode));
        let answer = match handled {
            Ok(answer) => answer,
            Err(Refusal::WouldWait) => return None,
            Err(Refusal::With(code, remark)) => {
                Command::response_to(request, code).with_remark(remark)
            }
        };
        if is_authorized && let Some(audit_record) = self.audit(request, connection) {
            audit_record.answered(&answer);
        }
        Some(answer)
    }

    pub(crate) fn catalogs(&self) -> catalog::Catalogs {
        self.consensus
            .as_deref()
            .map(Consensus::applied_catalogs)
            .unwrap_or_default()
    }

    fn clusters_with_catalog(&self) -> BTreeSet<String> {
        self.consensus
            .as_deref()
            .map(Consensus::clusters_with_catalog)
            .unwrap_or_default()
    }

    fn handle(
        &self,
        request: &Command,
        rights: &Rights,
        connection: &Connection,
        lock_mode: LockMode,
    ) -> HandlerResult {
        match request.code {
            request::GET_ROUTEINFO_BY_TOPIC => {
                let answer = success(request).with_body(self.route(request)?);
                Ok(self.add_fingerprints(request, answer))
            }
            request::REGISTER_BROKER => self.register(request, connection, lock_mode),
            request::UNREGISTER_BROKER => self.unregister(request, connection, lock_mode),
            request::QUERY_DATA_VERSION => self.query_data_version(request, lock_mode),
            request::GET_BROKER_CLUSTER_INFO => Ok(catalog::with_catalog_clusters(
                self.catalogs()
                    .announce_inactive_sets(self.cluster_info(request)),
                self.clusters_with_catalog(),
            )),
            request::WIPE_WRITE_PERM_OF_BROKER => self.wipe_write_permission(request, lock_mode),
            request::ADD_WRITE_PERM_OF_BROKER => self.add_write_permission(request, lock_mode),
            request::DELETE_TOPIC_IN_NAMESRV => self.delete_topic(request, lock_mode),
            request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
            | request::GET_TOPICS_BY_CLUSTER
            | request::GET_SYSTEM_TOPIC_LIST_FROM_NS
            | request::GET_UNIT_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => self.topic_list(request, rights),
            request::PUT_KV_CONFIG => self.put_kv(request),
            request::GET_KV_CONFIG => self.get_kv(request),
            request::DELETE_KV_CONFIG => self.delete_kv(request),
            request::GET_KVLIST_BY_NAMESPACE => self.list_kv(request, rights),
            kv::GET_KV_CONFIG_BY_VALUE if kv::is_by_value(request) => self.get_kv_by_value(request),
            kv::DELETE_KV_CONFIG_BY_VALUE if kv::is_by_value(request) => {
                self.delete_kv_by_value(request)
            }
            request::UPDATE_NAMESRV_CONFIG => self.update_config(request, connection),
            request::GET_NAMESRV_CONFIG => Ok(self.show_config(request)),
            request::REPORT_PROXY => {
                let sender = connection.peer().ip().to_canonical();
                self.proxies
                    .lock()
                    .record_report(&request.body, sender, connection.id(), self.now_ms())
                    .map_err(Refusal::error)?;
                Ok(success(request))
            }
            request::GET_TOPOLOGY => Ok(success(request).with_body(self.topology().to_wire())),
            request::GET_PROXIES => {
                let list = self.proxies.lock().list(self.now_ms());
                Ok(success(request).with_body(list.to_wire()))
            }
            code => Err(Refusal::not_supported(code)),
        }
    }
}

impl State {
    /// Waits for the permits to run postponed requests. Returns `None` at once if too many connections wait already.
    /// The limit is needed because nothing reads a waiting connection's socket, so its requests stay in memory even
    /// after its client has gone.
    async fn acquire_slow_permits(&self) -> Option<[SemaphorePermit<'_>; 2]> {
        let waiting = self.waiting_permits.try_acquire().ok()?;
        // The semaphore is never closed.
        let running = self.running_permits.acquire().await.ok()?;
        Some([running, waiting])
    }
}

pub(crate) struct Handler(pub(crate) Arc<State>);

/// The postponed requests of one read.
#[derive(Debug, Default)]
pub(crate) struct Session(Vec<Command>);

impl Service for Handler {
    type Session = Session;

    fn open(&self, connection: &Connection) -> Session {
        tracing::debug!(peer = %connection.peer(), "connected");
        Session::default()
    }

    fn request(&self, session: &mut Session, request: Command, answers: &mut Answers<'_>) {
        let state = &self.0;
        // Requests about elections and catalogs run in their own tasks.
        if let Some(consensus) = &state.consensus
            && Consensus::handles(request.code)
        {
            return match state.check_access(&request, answers.connection()) {
                Err(Refusal::With(code, remark)) => answers.refuse(request.id(), code, &remark),
                _ => {
                    let audit_record = state.audit(&request, answers.connection());
                    consensus.serve(request, audit_record, answers);
                }
            };
        }
        if let Some(consensus) = &state.consensus
            && catalog::REQUEST_CODES.contains(&request.code)
        {
            if let Err(refusal) = state.check_catalog_access(&request, answers.connection()) {
                return answers.answer(request.id(), refusal.to_answer(&request));
            }
            let audit_record = state.audit(&request, answers.connection());
            let responder = answers.later(request.id());
            return consensus.serve_catalog(request, audit_record, responder);
        }
        if state.should_disconnect(&request, answers.connection()) {
            // Close the connection instead of refusing: RocketMQ's clients do not switch to another name server as long
            // as they get any answer.
            let reason = CloseReason::Requested("this name server is cut off from the others");
            return answers.connection().close(reason);
        }
        if !session.0.is_empty() || state.is_slow(&request) || state.must_wait_for_warm_up(&request)
        {
            session.0.push(request);
            return;
        }
        let request_id = request.id();
        if request.code == request::GET_ROUTEINFO_BY_TOPIC
            && !request.ext.contains(FINGERPRINTS_FIELD)
        {
            // Fast path for plain route requests, which are the most common: it builds no `Command`, and shares the
            // cached body.
            return match state.route(&request) {
                Ok(body) => {
                    answers.answer_head(
                        request_id,
                        response::SUCCESS,
                        None,
                        None::<&NoHeader>,
                        &[body],
                    );
                }
                Err(Refusal::With(code, remark)) => answers.refuse(request_id, code, &remark),
                Err(Refusal::WouldWait) => session.0.push(request),
            };
        }
        match state.answer(&request, answers.connection(), LockMode::NonBlocking) {
            Some(answer) => answers.answer(request_id, answer),
            None => session.0.push(request),
        }
    }

    async fn end_of_read(&self, session: &mut Session, answers: &mut Answers<'_>) {
        if session.0.is_empty() {
            return;
        }
        let requests = std::mem::take(&mut session.0);
        while requests
            .iter()
            .any(|request| self.0.must_wait_for_warm_up(request))
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let ids: Vec<_> = requests.iter().map(Command::id).collect();
        let connection = answers.connection().clone();
        let state = self.0.clone();
        let Some(_permits) = self.0.acquire_slow_permits().await else {
            for request_id in ids {
                answers.refuse(request_id, response::SYSTEM_BUSY, OVERLOAD);
            }
            return;
        };
        let work = move || answer_all(&state, &requests, &connection);
        match in_thread(work).await {
            Ok(results) => {
                for (request_id, answer) in ids.into_iter().zip(results) {
                    answers.answer(request_id, answer);
                }
            }
            Err(error) => {
                tracing::error!(%error, "a request failed");
                for request_id in ids {
                    let remark =
                        "the name server failed to handle the request; its log has details";
                    answers.refuse(request_id, response::SYSTEM_ERROR, remark);
                }
            }
        }
    }

    fn closed(&self, _session: Session, connection: &Connection, reason: &CloseReason) {
        tracing::debug!(peer = %connection.peer(), %reason, "disconnected");
        let state = &self.0;
        let id = connection.id();
        state.proxies.lock().connection_closed(id);
        if let Some(consensus) = &state.consensus {
            consensus.connection_closed(id);
        }
        if state.broker_connections.remove(&id).is_none() || state.stopping.load(Ordering::Relaxed)
        {
            return;
        }
        tracing::info!(peer = %connection.peer(), %reason, "the connection of a broker has ended");
        let state = state.clone();
        tokio::spawn(in_thread(move || state.connection_closed(id)));
    }
}

fn answer_all(state: &State, requests: &[Command], connection: &Connection) -> Vec<Command> {
    let mut answered_bytes = 0;
    let answer = |request: &Command| {
        if answered_bytes > MAX_POSTPONED_ANSWER_BYTES {
            let remark = "[OVERLOAD]system busy: earlier answers on this connection are large; wait for them";
            return Command::response_to(request, response::SYSTEM_BUSY).with_remark(remark);
        }
        let answer = state.answer(request, connection, LockMode::Blocking);
        let answer = answer.unwrap_or_else(|| Command::response_to(request, response::SYSTEM_BUSY));
        answered_bytes += answer.body.len();
        answer
    };
    requests.iter().map(answer).collect()
}

pub(crate) fn log_changes(changes: &[Change]) {
    let planned_stop = false;
    log_changes_with(changes, planned_stop);
}

/// With `planned_stop`, a `BrokerDown` is expected, and is not logged as a warning.
fn log_changes_with(changes: &[Change], planned_stop: bool) {
    for change in changes {
        match change {
            Change::Expired { .. } | Change::LateUnregistration { .. } => {
                tracing::warn!("{change}")
            }
            Change::BrokerDown { .. } if !planned_stop => tracing::warn!("{change}"),
            _ => tracing::info!("{change}"),
        }
    }
}
