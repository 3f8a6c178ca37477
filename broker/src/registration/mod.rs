//! Registers this broker and its topics at every name server. One task, `keep_registered`, sends a registration:
//!
//! - At startup, once the broker's role is known: the whole topic table.
//! - At once after a change: only the changed topics, if the name server accepts that.
//! - When a lost connection to a name server is back: the whole table, since that server has forgotten the broker.
//! - Every 30 s by default: the whole table. Without `forceRegister`, this is normally skipped if every name server has
//!   the table's current version.
//!
//! A slave sends only the version of its table, because name servers take the topics of a set from its master.

mod draining;
mod duplicate_master;
mod name_servers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::body::{
    MASTER_ID, RegisterBrokerBody, TopicConfig, TopicConfigWrapper, TopicFilterType,
};
use minimq_protocol::header::{
    QueryDataVersionRequest, RegisterBrokerRequest, UnRegisterBrokerRequest,
};
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::perm;
use minimq_remoting::Client;
use name_servers::{CallOutcome, FIRST_ANSWER_TIMEOUT, NameServers};
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::base::{
    Call, Identity, PeerError, Peers, RegistrationAnswer, RegistrationExtras, Target, Timings,
    in_thread, name_servers_of,
};
use crate::clients::FilterServerRegistry;
use crate::config::BrokerConfig;
use crate::ha::{Master, Role};
use crate::log::Log;
use crate::metadata::Registration;
use crate::state::{Change, TopicTable};

const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shutdown waits for the answers to registrations in flight.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(250);
/// A longer registration is compressed. Name servers take frames of 16 MiB, which about 100,000 topics fill.
const MAX_UNCOMPRESSED_LEN: usize = 8 << 20;

#[derive(Clone)]
struct EncodedRegistration {
    bytes: Bytes,
    crc: i32,
    is_compressed: bool,
    /// The slave's `brokerId`, if the body was made on a slave and so has no topics. The request must carry this id
    /// even if the broker has become master since, because a master's empty table would remove all the set's routes. A
    /// new master registers again anyway.
    slave_id: Option<i64>,
}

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
    /// Locked as long as registrations may be in flight.
    pub(crate) registering: Mutex<()>,
}

impl Registrar {
    /// Waits until the broker is first registered, so that clients find it. Waits only briefly for a name server that
    /// hangs.
    pub(crate) async fn wait_for_first_registration(self: &Arc<Self>) {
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
                .wait_with_timeout(FIRST_ANSWER_TIMEOUT, &self.stopping)
                .await;
        }
    }

    /// A failure to connect is only a warning, because the address may be reachable only from outside.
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
            "the address told to clients does not answer from here: unless it works for clients, set brokerIP1 to one \
             that does"
        );
    }

    pub(crate) async fn keep_registered(self: Arc<Self>) {
        let _registering = self.registering.lock().await;
        let mut calls = JoinSet::new();
        self.register_changes(&mut calls).await;
        // The broker will unregister next. A name server may handle one connection's requests out of order, so a
        // registration still in flight could undo the unregistration.
        let answered = async { while calls.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(LAST_ANSWERS_TIMEOUT, answered).await;
        calls.shutdown().await;
    }

    /// Sends registrations until the broker stops. Each name server has at most one call in flight, and its next call
    /// carries the changes that it lacks.
    async fn register_changes(self: &Arc<Self>, calls: &mut JoinSet<(String, CallOutcome)>) {
        let mut servers = NameServers::default();
        // The name servers for which a task in `reconnects` watches the connection.
        let mut watched = BTreeSet::new();
        let mut reconnects = JoinSet::new();
        let mut period_start = Instant::now();
        servers.set_configured(name_servers_of(&self.config.get()));
        loop {
            // Wait for the role, on which the registered `brokerId` depends.
            if self
                .stopping
                .run_until_cancelled(self.role.wait_until_known())
                .await
                .is_none()
            {
                return;
            }
            let recent = self.registration.recent.lock().clone();
            let now = Instant::now();
            let full_body = Arc::new(OnceCell::new());
            for (server, missing_changes) in servers.start_due_calls(recent.total_count, now) {
                // If `topics` is `None` or empty, the whole table is sent.
                let topics = missing_changes.and_then(|count| recent.last(count));
                calls.spawn(self.clone().send_registrations(
                    server,
                    topics.unwrap_or_default(),
                    full_body.clone(),
                ));
            }
            // Wake the requests that wait for their changes to reach all responsive name servers.
            let sent_up_to = servers.sent_to_all(recent.total_count, now);
            self.registration
                .registered
                .set(sent_up_to.max(self.registration.registered.get()));
            let period_end = period_start + self.registration_period();
            let deadline = servers.next_deadline().unwrap_or(period_end);
            tokio::select! {
                biased;
                // Changes during the stop are not sent, because the broker unregisters itself.
                () = self.stopping.cancelled() => return,
                Some(Ok((server, outcome))) = calls.join_next() => {
                    servers.finish_call(&server, outcome, Instant::now());
                    if outcome != CallOutcome::NoAnswer && watched.insert(server.clone()) {
                        reconnects.spawn(self.clone().wait_for_reconnect(server));
                    }
                }
                Some(Ok(server)) = reconnects.join_next() => {
                    watched.remove(&server);
                    servers.mark_unregistered(&server);
                }
                () = self.registration.changed.notified() => {}
                () = self.settings_changed.notified() => servers.set_configured(name_servers_of(&self.config.get())),
                () = tokio::time::sleep_until(period_end) => {
                    period_start = Instant::now();
                    // The expiry of messages is suspended while the local clock is in doubt. Resuming it needs the name
                    // server's time, which only a registration's answer carries.
                    if self.config.get().broker.force_register || self.log.expiry_clock.suspension_reason().is_some() {
                        self.registration.changed();
                    } else {
                        self.tasks.spawn(self.clone().register_if_versions_differ());
                    }
                }
                () = tokio::time::sleep_until(deadline) => {}
            }
        }
    }

    /// Returns when the connection to a name server has ended and a new one is open. The name server has then forgotten
    /// this broker, whether it was restarted or not.
    async fn wait_for_reconnect(self: Arc<Self>, server: String) -> String {
        if let Some(connection) = self.client.connection(&server) {
            connection.closed().await;
        }
        loop {
            tokio::time::sleep(RECONNECT_BACKOFF).await;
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

    async fn register_if_versions_differ(self: Arc<Self>) {
        let differs = tokio::select! {
            () = self.stopping.cancelled() => false,
            differs = self.version_differs() => differs,
        };
        if differs {
            self.registration.changed();
        }
    }

    fn target<'a>(&self, server: &'a str) -> Target<'a> {
        let timeout = self.config.get().broker.register_broker_timeout_mills;
        Target::new(server, Duration::from_millis(timeout.max(100) as u64))
    }

    async fn call_all<T>(&self, call: impl Fn(Target<'_>) -> Call<T>) -> Vec<Result<T, PeerError>> {
        let servers = name_servers_of(&self.config.get());
        let calls = servers
            .iter()
            .map(|server| warn_if_unanswered(server, call(self.target(server))));
        futures_util::future::join_all(calls).await
    }

    /// Registers these topics one by one at a name server, or the whole table if `topics` is empty.
    async fn send_registrations(
        self: Arc<Self>,
        server: String,
        mut topics: Vec<Arc<TopicConfig>>,
        full_body: Arc<OnceCell<EncodedRegistration>>,
    ) -> (String, CallOutcome) {
        loop {
            let outcome = self
                .send_registration(&server, topics.pop(), &full_body)
                .await;
            if topics.is_empty()
                || outcome
                    != (CallOutcome::Answered {
                        accepts_single_topic: true,
                    })
            {
                return (server, outcome);
            }
        }
    }

    /// Sends a name server one topic, or all of them. `full_body` is computed once for all name servers.
    async fn send_registration(
        self: &Arc<Self>,
        server: &str,
        topic: Option<Arc<TopicConfig>>,
        full_body: &OnceCell<EncodedRegistration>,
    ) -> CallOutcome {
        // Look the topic up again, so that a topic that was deleted meanwhile is not registered.
        let topic = topic.and_then(|topic| self.topics.get(&topic.topic_name));
        let body = match &topic {
            Some(topic) => self.encode(self.topics.single_topic_body(topic)),
            None => {
                // Encoding many topics takes some time, so it runs on another thread.
                let encode_in_thread = async || {
                    let registrar = self.clone();
                    in_thread(move || registrar.encode_full()).await
                };
                match full_body.get_or_try_init(encode_in_thread).await {
                    Ok(body) => body.clone(),
                    Err(_) => return CallOutcome::NoAnswer,
                }
            }
        };
        if self.stopping.is_cancelled() {
            return CallOutcome::NoAnswer;
        }
        let Ok(answer) = warn_if_unanswered(server, self.register(server, body)).await else {
            self.registration
                .record_result(server, Some("it does not answer".to_owned()));
            return CallOutcome::NoAnswer;
        };
        // A name server may refuse a single topic, for example after a restart. The next call to it carries the whole
        // table.
        if answer.refusal.is_some() && topic.is_some() {
            return CallOutcome::SingleTopicRefused;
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
        self.registration.record_result(server, refusal);
        let registrar = self.clone();
        let replaced = answer.replaced_master.clone();
        // Without elections, two brokers can be configured as master under one name. Check whether this registration
        // has displaced such a broker.
        if topic.is_none() && !self.role.uses_elections() {
            self.tasks.spawn(async move {
                registrar
                    .stopping
                    .run_until_cancelled(registrar.check_for_duplicate_master(replaced))
                    .await
            });
        }
        if let Some((code, remark)) = &answer.refusal {
            tracing::warn!(server, code, remark, "registration refused");
        } else if self.config.get().is_slave() {
            // Without elections, a slave learns its master's address from the answer. It ignores `order_configs`,
            // because it copies its topics from the master.
            if !self.role.uses_elections() {
                self.master
                    .update_from_registration(&answer, &self.identity.address);
            }
        } else if let Some(ordered) = &answer.order_configs {
            self.apply_ordered_topics(topic.as_deref(), ordered);
        }
        let accepts_single_topic = answer.accepts_incremental;
        CallOutcome::Answered {
            accepts_single_topic,
        }
    }

    /// Sets each topic's `order` flag to whether the name server lists the topic in `ordered`. If only `single_topic`
    /// was registered, only that topic is updated.
    fn apply_ordered_topics(
        self: &Arc<Self>,
        single_topic: Option<&TopicConfig>,
        ordered: &BTreeMap<String, String>,
    ) {
        let has_wrong_order_flag =
            |topic: &Arc<TopicConfig>| topic.order != ordered.contains_key(&topic.topic_name);
        let mut topics = match single_topic {
            Some(topic) => self
                .topics
                .get(&topic.topic_name)
                .into_iter()
                .collect::<Vec<_>>(),
            None => {
                let (_version, all_topics) = self.topics.snapshot();
                all_topics
            }
        };
        topics.retain(has_wrong_order_flag);
        if topics.is_empty() {
            return;
        }
        let written = self.log.writer().and_then(|mut writer| {
            let version = self.topics.version().next(self.clock.now_ms());
            // Read the topics again under the writer's lock, since they may have changed.
            let current = topics
                .iter()
                .filter_map(|topic| self.topics.get(&topic.topic_name))
                .filter(has_wrong_order_flag);
            let changed = current.map(|topic| TopicConfig {
                order: !topic.order,
                ..(*topic).clone()
            });
            writer.write(changed.map(|topic| Change::Topic(version, topic.into())))
        });
        if let Err(refusal) = written {
            tracing::warn!(error = %refusal.remark, "which topics are ordered is taken over at the next registration");
        }
    }

    fn encode_full(&self) -> EncodedRegistration {
        let broker_id = self.config.get().broker.broker_id;
        if broker_id == MASTER_ID {
            return self.encode(self.log.routed_topics());
        }
        let only_version = TopicConfigWrapper {
            data_version: self.topics.version(),
            topic_config_table: BTreeMap::new(),
        };
        EncodedRegistration {
            slave_id: Some(broker_id),
            ..self.encode(only_version)
        }
    }

    fn encode(&self, mut topics: TopicConfigWrapper) -> EncodedRegistration {
        let config = self.config.to_arc();
        let wants_compression =
            config.broker.compressed_register && topics.topic_config_table.len() > 1;
        mask_permissions(&mut topics.topic_config_table, &config);
        if let Some(set) = self.log.tables().catalog.broker_set(&self.identity.name) {
            draining::restrict_topics(&mut topics.topic_config_table, set.state);
        }
        let body = RegisterBrokerBody {
            filter_server_list: Some(self.filter_servers.addresses()),
            topic_config_serialize_wrapper: topics,
        };
        let uncompressed = (!wants_compression).then(|| body.to_wire());
        let uncompressed = uncompressed.filter(|bytes| bytes.len() <= MAX_UNCOMPRESSED_LEN);
        let is_compressed = uncompressed.is_none();
        let bytes = uncompressed.unwrap_or_else(|| body.to_compressed());
        EncodedRegistration {
            crc: body_crc(&bytes),
            bytes: bytes.into(),
            is_compressed,
            slave_id: None,
        }
    }

    fn register(&self, server: &str, body: EncodedRegistration) -> Call<RegistrationAnswer> {
        let identity = &self.identity;
        let address = self.identity.address_in_routes(&self.config.get());
        let header = RegisterBrokerRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            ha_server_addr: &identity.ha_address,
            broker_id: body.slave_id.unwrap_or(self.config.get().broker.broker_id),
            compressed: body.is_compressed,
            body_crc32: body.crc,
        };
        let master_epoch = (self.role.uses_elections() && header.broker_id == MASTER_ID)
            .then(|| self.role.epoch());
        let config = self.config.get();
        let extras = RegistrationExtras {
            fingerprint: &self.identity.fingerprint,
            master_epoch,
            master_address: config.store.master_address.as_deref(),
            allows_anonymous: config.allows_anonymous(),
            access_address: config
                .server
                .access_address
                .as_ref()
                .map(|address| address.as_str()),
        };
        self.peers
            .register(self.target(server), &header, extras, body.bytes)
    }

    async fn version_differs(self: &Arc<Self>) -> bool {
        let local_version = self.topics.version();
        let identity = &self.identity;
        let address = self.identity.address_in_routes(&self.config.get());
        let header = QueryDataVersionRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            broker_id: self.config.get().broker.broker_id,
        };
        let outcomes = self
            .call_all(|server| self.peers.version_differs(server, &header, local_version))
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

/// If `brokerPermission` lacks read or write access, registers each topic with `brokerPermission` instead of the
/// topic's own permission, and with default flags.
fn mask_permissions(topics: &mut BTreeMap<String, TopicConfig>, config: &BrokerConfig) {
    let permission = config.broker.broker_permission;
    if perm::is_readable(permission) && perm::is_writable(permission) {
        return;
    }
    for topic in topics.values_mut() {
        topic.perm = permission;
        topic.topic_filter_type = TopicFilterType::SingleTag;
        topic.topic_sys_flag = 0;
        topic.order = false;
    }
}

async fn warn_if_unanswered<T>(server: &str, call: Call<T>) -> Result<T, PeerError> {
    let outcome = call.await;
    if let Err(PeerError::Call(error)) = &outcome {
        tracing::warn!(server, %error, "the name server does not answer");
    }
    outcome
}
