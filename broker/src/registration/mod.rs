//! Registers this broker and its topics at every name server: at start, every 30 s, at once after a change, and when a
//! name server is back.

mod draining;
mod name_servers;
mod rival;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::{
    FullRegistration, FullTopic, FullTopicTable, TopicConfig, TopicFilterType,
};
use minimq_protocol::crc::body_crc;
use minimq_protocol::header::{
    QueryDataVersionRequest, RegisterBrokerRequest, UnRegisterBrokerRequest,
};
use minimq_protocol::perm;
use minimq_remoting::Client;
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::base::{
    Call, Identity, PeerError, Peers, Registered, RegistrationExtras, Target, Timings, in_thread,
    name_servers_of,
};
use crate::clients::FilterServerRegistry;
use crate::config::BrokerConfig;
use crate::ha::{Master, Role};
use crate::log::Log;
use crate::metadata::Registration;
use crate::state::{Change, TopicTable};

use name_servers::{End, FIRST_PATIENCE, NameServers};

/// How long the unregistration of a name server may take.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stop waits for the answers to registrations that are under way.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between attempts to reach a name server whose connection has ended.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// A longer registration is compressed. Name servers take frames of 16 MiB, which about 100,000 topics fill.
const LONGEST_PLAIN: usize = 8 << 20;

/// The topics and filter servers of a registration, encoded.
#[derive(Clone)]
struct Body {
    bytes: Bytes,
    crc: i32,
    is_compressed: bool,
}

/// Registers this broker at the name servers.
pub(crate) struct Registrar {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) started_ms: i64,
    pub(crate) timings: Timings,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) filter_servers: Arc<FilterServerRegistry>,
    pub(crate) registration: Arc<Registration>,
    pub(crate) role: Arc<Role>,
    pub(crate) master: Arc<Master>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) client: Client,
    pub(crate) settings_changed: Arc<Notify>,
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// Locked as long as registrations may be under way.
    pub(crate) registering: Mutex<()>,
}

impl Registrar {
    /// Waits until the broker is registered for the first time, but only briefly for a name server that hangs.
    /// Afterwards clients find this broker.
    pub(crate) async fn registered_at_start(self: &Arc<Self>) {
        if name_servers_of(&self.config.get()).is_empty() {
            tracing::warn!(
                "no name server is configured (namesrvAddr): clients cannot find this broker"
            );
            return;
        }
        let registrar = self.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = registrar.stopping.cancelled() => {}
                () = registrar.check_advertised_address() => {}
            }
        });
        // With elections, the broker registers when the name servers have decided on its role.
        if !self.role.uses_elections() {
            self.registration
                .told_within(FIRST_PATIENCE, &self.stopping)
                .await;
        }
    }

    /// Only warns, because the address may work from outside alone.
    async fn check_advertised_address(&self) {
        let address = &self.identity.address;
        let dialled = tokio::time::timeout(
            Duration::from_secs(3),
            tokio::net::TcpStream::connect(address),
        )
        .await;
        let why = match dialled {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer within 3 s".to_owned(),
        };
        tracing::warn!(
            %address, why,
            "the address told to clients does not answer from here: unless it works for clients, set brokerIP1 to one that does"
        );
    }

    /// Keeps all name servers up to date until the broker stops.
    pub(crate) async fn keep_registered(self: Arc<Self>) {
        let _registering = self.registering.lock().await;
        let mut calls = JoinSet::new();
        self.register_changes(&mut calls).await;
        // A name server may handle the requests of one connection on several threads. Only its answer shows that a registration
        // can no longer overtake the unregistration.
        let answered = async { while calls.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(LAST_ANSWERS_TIMEOUT, answered).await;
        calls.shutdown().await;
    }

    /// Starts calls until the broker stops. Each name server gets its next registration when it has answered the previous
    /// one. The start counts as the first change.
    async fn register_changes(self: &Arc<Self>, calls: &mut JoinSet<(String, End)>) {
        let mut servers = NameServers::default();
        let mut watched = BTreeSet::new();
        let mut returns = JoinSet::new();
        let mut last_period = Instant::now();
        servers.set(name_servers_of(&self.config.get()));
        loop {
            // Its number in the route depends on its role.
            if self
                .stopping
                .run_until_cancelled(self.role.wait_until_known())
                .await
                .is_none()
            {
                return;
            }
            let news = self.registration.news.lock().clone();
            let now = Instant::now();
            let whole = Arc::new(OnceCell::new());
            for (server, lacked) in servers.call(news.changes, now) {
                let topics = lacked.and_then(|count| news.last(count));
                calls.spawn(self.clone().tell_each(
                    server,
                    topics.unwrap_or_default(),
                    whole.clone(),
                ));
            }
            let told = servers.told(news.changes, now);
            self.registration
                .told
                .set(told.max(self.registration.told.get()));
            let next_period = last_period + self.registration_period();
            let deadline = servers.next_deadline().unwrap_or(next_period);
            tokio::select! {
                biased;
                // Changes during the stop are not sent, because the broker unregisters itself.
                () = self.stopping.cancelled() => return,
                Some(Ok((server, end))) = calls.join_next() => {
                    servers.ended(&server, end, Instant::now());
                    if end != End::Silence && watched.insert(server.clone()) {
                        returns.spawn(self.clone().until_back(server));
                    }
                }
                Some(Ok(server)) = returns.join_next() => {
                    watched.remove(&server);
                    servers.forgot(&server);
                }
                () = self.registration.changed.notified() => {}
                () = self.settings_changed.notified() => servers.set(name_servers_of(&self.config.get())),
                () = tokio::time::sleep_until(next_period) => {
                    last_period = Instant::now();
                    // Only the answer to a registration has the time of a name server.
                    if self.config.get().broker.force_register || self.log.expiry_clock.suspension_reason().is_some() {
                        self.registration.changed();
                    } else {
                        self.tasks.spawn(self.clone().tell_if_versions_differ());
                    }
                }
                () = tokio::time::sleep_until(deadline) => {}
            }
        }
    }

    /// Returns when the connection to a name server has ended, and there is a new one. The name server has then
    /// forgotten this broker, whether it was restarted or not.
    async fn until_back(self: Arc<Self>, server: String) -> String {
        if let Some(connection) = self.client.connection(&server) {
            connection.closed().await;
        }
        loop {
            tokio::time::sleep(RECONNECT_PAUSE).await;
            if !name_servers_of(&self.config.get()).contains(&server)
                || self.client.connect(&server).await.is_ok()
            {
                return server;
            }
        }
    }

    fn registration_period(&self) -> Duration {
        let period = self.config.get().broker.register_name_server_period;
        Duration::from_millis(period.clamp(0, 60_000) as u64)
            .max(self.timings.shortest_registration)
    }

    async fn tell_if_versions_differ(self: Arc<Self>) {
        let differs = tokio::select! {
            () = self.stopping.cancelled() => false,
            differs = self.version_differs() => differs,
        };
        if differs {
            self.registration.changed();
        }
    }

    /// A name server, which may take `registerBrokerTimeoutMills` for an answer.
    fn target<'a>(&self, server: &'a str) -> Target<'a> {
        let timeout = self.config.get().broker.register_broker_timeout_mills;
        Target::new(server, Duration::from_millis(timeout.max(100) as u64))
    }

    /// Calls every name server at once, and returns the outcomes.
    async fn call_all<T>(&self, call: impl Fn(Target<'_>) -> Call<T>) -> Vec<Result<T, PeerError>> {
        let servers = name_servers_of(&self.config.get());
        let calls = servers
            .iter()
            .map(|server| log_silence(server, call(self.target(server))));
        futures_util::future::join_all(calls).await
    }

    /// Sends a name server these topics one by one; without any, the whole table.
    async fn tell_each(
        self: Arc<Self>,
        server: String,
        mut topics: Vec<Arc<TopicConfig>>,
        whole: Arc<OnceCell<Body>>,
    ) -> (String, End) {
        loop {
            let end = self.tell(&server, topics.pop(), &whole).await;
            if topics.is_empty() || end != (End::Answered { takes_parts: true }) {
                return (server, end);
            }
        }
    }

    /// Sends a name server one topic, or all of them. `whole` is computed once for all name servers.
    async fn tell(
        self: &Arc<Self>,
        server: &str,
        topic: Option<Arc<TopicConfig>>,
        whole: &OnceCell<Body>,
    ) -> End {
        // Uses the present state of the topic, so that a deleted topic does not come back.
        let topic = topic.and_then(|topic| self.topics.get(&topic.topic_name));
        let body = match &topic {
            Some(topic) => self.encode(self.topics.part(topic)),
            None => {
                // With many topics, this takes some time.
                let make = async || {
                    let registrar = self.clone();
                    let make = move || registrar.encode(registrar.log.routed_topics());
                    in_thread(make).await
                };
                match whole.get_or_try_init(make).await {
                    Ok(body) => body.clone(),
                    Err(_) => return End::Silence,
                }
            }
        };
        if self.stopping.is_cancelled() {
            return End::Silence;
        }
        let Ok(answer) = log_silence(server, self.register(server, body)).await else {
            self.registration
                .note(server, Some("it does not answer".to_owned()));
            return End::Silence;
        };
        if answer.refusal.is_some() && topic.is_some() {
            return End::PartRefused;
        }
        let refusal = answer.refusal.as_ref().map(|(_, remark)| remark.clone());
        if refusal.is_none() {
            self.log.catch_up.on_name_server_answer(answer.has_catalog);
            self.log.expiry_clock.record_name_server_time(
                server,
                answer.time_ms,
                &self.identity.address,
            );
        }
        self.registration.note(server, refusal);
        let registrar = self.clone();
        let replaced = answer.replaced_master.clone();
        if topic.is_none() && !self.role.uses_elections() {
            self.tasks.spawn(async move {
                registrar
                    .stopping
                    .run_until_cancelled(registrar.look_for_rival(replaced))
                    .await
            });
        }
        if let Some((code, remark)) = &answer.refusal {
            tracing::warn!(server, code, remark, "registration refused");
        } else if self.config.get().is_slave() {
            // Its topics are a copy of its master's, ordered or not.
            if !self.role.uses_elections() {
                self.master
                    .update_from_registration(&answer, &self.identity.address);
            }
        } else if let Some(ordered) = &answer.ordered {
            self.take_over_order(topic.as_deref(), ordered);
        }
        let takes_parts = answer.takes_parts;
        End::Answered { takes_parts }
    }

    /// Which topics are ordered is kept by the name servers.
    fn take_over_order(
        self: &Arc<Self>,
        told: Option<&TopicConfig>,
        ordered: &BTreeMap<String, String>,
    ) {
        let differs =
            |topic: &Arc<TopicConfig>| topic.order != ordered.contains_key(&topic.topic_name);
        let mut topics = match told {
            Some(topic) => self
                .topics
                .get(&topic.topic_name)
                .into_iter()
                .collect::<Vec<_>>(),
            None => self.topics.snapshot().1,
        };
        topics.retain(differs);
        if topics.is_empty() {
            return;
        }
        let written = self.log.writer().and_then(|mut writer| {
            let version = self.topics.version().next(self.clock.now_ms());
            let now = topics
                .iter()
                .filter_map(|topic| self.topics.get(&topic.topic_name))
                .filter(differs);
            let changed = now.map(|topic| TopicConfig {
                order: !topic.order,
                ..(*topic).clone()
            });
            writer.write(
                changed.map(|topic| Change::Topic(version, self.topics.keeping_extras(topic))),
            )
        });
        if let Err(refusal) = written {
            tracing::warn!(error = %refusal.remark, "which topics are ordered is taken over at the next registration");
        }
    }

    fn encode(&self, mut topics: FullTopicTable) -> Body {
        let config = self.config.to_arc();
        // A single topic is not compressed.
        let is_asked = config.broker.compressed_register && topics.topic_config_table.len() > 1;
        mask_permissions(&mut topics.topic_config_table, &config);
        if let Some(set) = self.log.tables().catalog.set(&self.identity.name) {
            draining::mask(&mut topics.topic_config_table, set.state);
        }
        let body = FullRegistration {
            filter_server_list: self.filter_servers.addresses(),
            topics,
        };
        let plain = (!is_asked).then(|| body.to_wire());
        let plain = plain.filter(|bytes| bytes.len() <= LONGEST_PLAIN);
        let is_compressed = plain.is_none();
        let bytes = plain.unwrap_or_else(|| body.to_compressed());
        Body {
            crc: body_crc(&bytes),
            bytes: bytes.into(),
            is_compressed,
        }
    }

    fn register(&self, server: &str, body: Body) -> Call<Registered> {
        let identity = &self.identity;
        let address = self.identity.address_in_routes(&self.config.get());
        let header = RegisterBrokerRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            ha_server_addr: &identity.ha_address,
            broker_id: self.config.get().broker.broker_id,
            compressed: body.is_compressed,
            body_crc32: body.crc,
        };
        let master_epoch =
            (self.role.uses_elections() && header.broker_id == 0).then(|| self.role.epoch());
        let keys = self.config.get();
        let extras = RegistrationExtras {
            fingerprint: &identity.fingerprint,
            master_epoch,
            master_address: keys.store.master_address.as_deref(),
            admits_anybody: keys.admits_anybody(),
            access_address: keys
                .server
                .access_address
                .as_ref()
                .map(|address| address.as_str()),
        };
        self.peers
            .register(self.target(server), &header, extras, body.bytes)
    }

    /// Whether a name server has other versions of this broker's topics.
    async fn version_differs(self: &Arc<Self>) -> bool {
        let own = self.topics.version();
        let identity = &self.identity;
        let address = self.identity.address_in_routes(&self.config.get());
        let header = QueryDataVersionRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            broker_id: self.config.get().broker.broker_id,
        };
        let outcomes = self
            .call_all(|server| self.peers.version_differs(server, &header, own))
            .await;
        // A server that did not answer may have been restarted.
        outcomes
            .iter()
            .any(|outcome| matches!(outcome, Ok(true) | Err(PeerError::Call(_))))
    }

    /// Removes this broker from every name server, after its last registration.
    pub(crate) async fn unregister(self: &Arc<Self>) {
        debug_assert!(self.stopping.is_cancelled());
        let deadline = Instant::now() + UNREGISTER_TIMEOUT;
        let _no_registration = self.registering.lock().await;
        let identity = &self.identity;
        let address = self.identity.address_in_routes(&self.config.get());
        let header = UnRegisterBrokerRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            broker_id: self.config.get().broker.broker_id,
        };
        let all = self.call_all(|server| self.peers.unregister(server, &header));
        if tokio::time::timeout_at(deadline, all).await.is_err() {
            tracing::warn!("not every name server has taken the unregistration");
        }
    }
}

/// Removes the permissions that the broker itself lacks from each topic.
fn mask_permissions(topics: &mut BTreeMap<String, FullTopic>, config: &BrokerConfig) {
    let permission = config.broker.broker_permission;
    if perm::is_readable(permission) && perm::is_writable(permission) {
        return;
    }
    for topic in topics.values_mut() {
        topic.base = Arc::new(TopicConfig {
            perm: permission,
            topic_filter_type: TopicFilterType::SingleTag,
            topic_sys_flag: 0,
            order: false,
            ..(*topic.base).clone()
        });
    }
}

/// Waits for a call to a name server.
async fn log_silence<T>(server: &str, call: Call<T>) -> Result<T, PeerError> {
    let outcome = call.await;
    if let Err(PeerError::Call(error)) = &outcome {
        tracing::warn!(server, %error, "the name server does not answer");
    }
    outcome
}
