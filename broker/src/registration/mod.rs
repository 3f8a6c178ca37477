//! Registers this broker and its topics at every name server: at start, every 30 s, at once after a change, and when a
//! name server is back.

pub(crate) mod changes;
mod name_servers;
mod rival;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_common::names;
use minimq_protocol::Command;
use minimq_protocol::body::{
    DataVersion, FullRegistration, FullTopic, FullTopicTable, KvTable, TopicConfig, TopicFilterType,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::crc::body_crc;
use minimq_protocol::header::{
    MASTER_EPOCH, QueryDataVersionRequest, QueryDataVersionResponse, REPLACED_MASTER,
    RegisterBrokerRequest, TAKES_PARTS, UnRegisterBrokerRequest,
};
use minimq_protocol::perm;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::journal::Change;
use crate::start::bracketed;

use name_servers::{End, FIRST_PATIENCE, NameServers, PATIENCE};

pub use changes::Registration;

/// How long the unregistration of a name server may take.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between attempts to reach a name server whose connection has ended.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// A longer registration is compressed. Name servers take frames of 16 MiB, which about 100,000 topics fill.
const LONGEST_PLAIN: usize = 8 << 20;

/// The name servers of the configuration, or else of the environment.
pub(crate) fn name_servers_of(keys: &crate::config::BrokerConfig) -> Vec<String> {
    let configured = keys.broker.namesrv_addr.clone();
    let list = configured
        .or_else(names::from_environment)
        .unwrap_or_default();
    names::parse_list(&list).unwrap_or_else(|error| {
        if !list.trim().is_empty() {
            tracing::warn!(%error, "namesrvAddr");
        }
        Vec::new()
    })
}

#[doc(hidden)]
impl Broker {
    /// Waits a short time until the reachable name servers know all changes so far. So a client that has created a
    /// topic finds it in the next route, as with 4.9.8, which registers before it answers.
    pub(crate) async fn name_servers_told(&self) {
        self.told_within(PATIENCE).await;
    }

    async fn told_within(&self, patience: Duration) {
        tokio::select! {
            () = self.stopping.cancelled() => {}
            _ = tokio::time::timeout(patience, self.registration.all_told()) => {}
        }
    }

    /// Waits until the broker is registered for the first time, but only briefly for a name server that hangs.
    /// Afterwards clients find this broker.
    pub(crate) async fn registered_at_start(self: &Arc<Self>) {
        if self.name_servers().is_empty() {
            tracing::warn!(
                "no name server is configured (namesrvAddr): clients cannot find this broker"
            );
            return;
        }
        let broker = self.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = broker.stopping.cancelled() => {}
                () = broker.check_advertised_address() => {}
            }
        });
        // With elections, the broker registers when the name servers have decided on its role.
        if !self.role.is_elected() {
            self.told_within(FIRST_PATIENCE).await;
        }
    }

    /// An address that does not answer here will not answer clients either.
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
            "the address told to clients does not answer: set brokerIP1 to an address that clients reach"
        );
    }

    /// Keeps all name servers up to date until the broker stops. Each gets its next registration when it has answered
    /// the previous one. The start counts as the first change.
    pub(crate) async fn keep_registered(self: Arc<Self>) {
        let mut servers = NameServers::default();
        let mut calls = JoinSet::new();
        let (mut watched, mut returns) = (BTreeSet::new(), JoinSet::new());
        let mut last_period = Instant::now();
        servers.set(self.name_servers());
        loop {
            // Its number in the route depends on its role.
            if self
                .stopping
                .run_until_cancelled(self.role.known())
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
            self.registration.told.send_if_modified(|before| {
                let more = told > *before;
                *before = told.max(*before);
                more
            });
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
                () = self.settings_changed.notified() => servers.set(self.name_servers()),
                () = tokio::time::sleep_until(next_period.into()) => {
                    last_period = Instant::now();
                    if self.config.get().broker.force_register {
                        self.registration.changed();
                    } else {
                        self.tasks.spawn(self.clone().tell_if_versions_differ());
                    }
                }
                () = tokio::time::sleep_until(deadline.into()) => {}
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
            if !self.name_servers().contains(&server) || self.client.connect(&server).await.is_ok()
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

    /// The address that the name servers get. A container learns its mapped port only when it runs, so the keys may have changed.
    pub(crate) fn address_in_routes(&self) -> String {
        let keys = self.config.get();
        let (host, port) = self.identity.address.rsplit_once(':').unwrap_or_default();
        let host = keys
            .broker
            .broker_ip1
            .as_deref()
            .map_or_else(|| host.to_owned(), bracketed);
        match keys.server.listen_port {
            0 => format!("{host}:{port}"),
            port => format!("{host}:{port}"),
        }
    }

    /// The configured name servers.
    pub fn name_servers(&self) -> Vec<String> {
        name_servers_of(&self.config.get())
    }

    /// Calls a name server for at most `registerBrokerTimeoutMills`.
    async fn call_name_server(&self, server: &str, command: Command) -> Option<Command> {
        let timeout = self.config.get().broker.register_broker_timeout_mills;
        let timeout = Duration::from_millis(timeout.max(100) as u64);
        let answer = self.client.call(server, command, timeout).await;
        answer
            .inspect_err(|error| tracing::warn!(server, %error, "the name server does not answer"))
            .ok()
    }

    /// Calls every name server at once and returns the answers.
    async fn call_name_servers(self: &Arc<Self>, command: &Command) -> Vec<Command> {
        let mut calls = JoinSet::new();
        for server in self.name_servers() {
            let (broker, command) = (self.clone(), command.clone());
            calls.spawn(async move { broker.call_name_server(&server, command).await });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// Sends a name server these topics one by one; without any, the whole table.
    async fn tell_each(
        self: Arc<Self>,
        mut server: String,
        mut topics: Vec<Arc<TopicConfig>>,
        whole: Arc<OnceCell<Command>>,
    ) -> (String, End) {
        loop {
            let end;
            (server, end) = self.clone().tell(server, topics.pop(), whole.clone()).await;
            if topics.is_empty() || end != (End::Answered { takes_parts: true }) {
                return (server, end);
            }
        }
    }

    /// Sends a name server one topic, or all of them. `whole` is computed once for all name servers.
    async fn tell(
        self: Arc<Self>,
        server: String,
        topic: Option<Arc<TopicConfig>>,
        whole: Arc<OnceCell<Command>>,
    ) -> (String, End) {
        // Uses the present state of the topic, so that a deleted topic does not come back.
        let topic = topic.and_then(|topic| self.topics.get(&topic.topic_name));
        let command = match &topic {
            Some(topic) => self.registration_command(self.topics.part(topic)),
            None => {
                // With many topics, this takes some time.
                let make = async || {
                    let broker = self.clone();
                    let make = move || broker.registration_command(broker.topics.to_body());
                    tokio::task::spawn_blocking(make).await
                };
                match whole.get_or_try_init(make).await {
                    Ok(command) => command.clone(),
                    Err(_) => return (server, End::Silence),
                }
            }
        };
        let Some(answer) = self.call_name_server(&server, command).await else {
            self.registration
                .note(&server, Some("it does not answer".to_owned()));
            return (server, End::Silence);
        };
        if answer.code != response::SUCCESS && topic.is_some() {
            return (server, End::PartRefused);
        }
        let refusal = (answer.code != response::SUCCESS).then(|| answer.remark().to_owned());
        self.registration.note(&server, refusal);
        let (broker, replaced) = (
            self.clone(),
            answer.ext.get(REPLACED_MASTER).map(str::to_owned),
        );
        if topic.is_none() && !self.role.is_elected() {
            self.tasks.spawn(async move {
                broker
                    .stopping
                    .run_until_cancelled(broker.look_for_rival(replaced))
                    .await
            });
        }
        if answer.code != response::SUCCESS {
            tracing::warn!(
                server,
                code = answer.code,
                remark = answer.remark(),
                "registration refused"
            );
        } else if self.config.get().is_slave() {
            // Its topics are a copy of its master's, ordered or not.
            if !self.role.is_elected() {
                self.master.heard(&answer, &self.identity.address);
            }
        } else if let Ok(table) = KvTable::from_json(&answer.body) {
            self.take_over_order(topic.as_deref(), &table.table);
        }
        let takes_parts = answer.ext.get(TAKES_PARTS).is_some();
        (server, End::Answered { takes_parts })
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
            Some(topic) => Vec::from_iter(self.topics.get(&topic.topic_name)),
            None => self.topics.snapshot().1,
        };
        topics.retain(differs);
        if topics.is_empty() {
            return;
        }
        let written = self.journal_writer().and_then(|mut writer| {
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

    fn registration_command(&self, mut topics: FullTopicTable) -> Command {
        let config = self.config.to_arc();
        // A single topic is not compressed.
        let is_asked = config.broker.compressed_register && topics.topic_config_table.len() > 1;
        mask_permissions(&mut topics.topic_config_table, &config);
        let body = FullRegistration {
            filter_server_list: self.filter_servers.addresses(),
            topics,
        };
        let plain = (!is_asked).then(|| body.to_wire());
        let plain = plain.filter(|bytes| bytes.len() <= LONGEST_PLAIN);
        let compressed = plain.is_none();
        let bytes = plain.unwrap_or_else(|| body.to_compressed());
        let (identity, address) = (&self.identity, self.address_in_routes());
        let header = RegisterBrokerRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            ha_server_addr: &identity.ha_address,
            broker_id: self.config.get().broker.broker_id,
            compressed,
            body_crc32: body_crc(&bytes),
        };
        let mut command = Command::request_with(request::REGISTER_BROKER, &header)
            .with_ext(TAKES_PARTS, "?")
            .with_body(bytes);
        if self.role.is_elected() && header.broker_id == 0 {
            command = command.with_ext(MASTER_EPOCH, &self.role.epoch().to_string());
        }
        command
    }

    /// Whether a name server has other versions of this broker's topics.
    async fn version_differs(self: &Arc<Self>) -> bool {
        let own = self.topics.version();
        let (identity, address) = (&self.identity, self.address_in_routes());
        let header = QueryDataVersionRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            broker_id: self.config.get().broker.broker_id,
        };
        let command =
            Command::request_with(request::QUERY_DATA_VERSION, &header).with_body(own.to_wire());
        let answers = self.call_name_servers(&command).await;
        // A server that did not answer may have been restarted.
        answers.len() < self.name_servers().len()
            || answers
                .iter()
                .filter(|answer| answer.code == response::SUCCESS)
                .any(|answer| {
                    let changed = answer
                        .header::<QueryDataVersionResponse>()
                        .map_or(true, |header| header.changed);
                    let other =
                        DataVersion::from_json(&answer.body).is_ok_and(|version| version != own);
                    changed || (!answer.body.is_empty() && other)
                })
    }

    /// Removes this broker from every name server.
    pub(crate) async fn unregister(self: &Arc<Self>) {
        let (identity, address) = (&self.identity, self.address_in_routes());
        let header = UnRegisterBrokerRequest {
            broker_name: &identity.name,
            broker_addr: &address,
            cluster_name: &identity.cluster,
            broker_id: self.config.get().broker.broker_id,
        };
        let command = Command::request_with(request::UNREGISTER_BROKER, &header);
        let all = self.call_name_servers(&command);
        if tokio::time::timeout(UNREGISTER_TIMEOUT, all).await.is_err() {
            tracing::warn!("not every name server has taken the unregistration");
        }
    }
}

/// Removes the permissions that the broker itself lacks from each topic.
fn mask_permissions(topics: &mut BTreeMap<String, FullTopic>, config: &BrokerConfig) {
    let broker = config.broker.broker_permission;
    if perm::is_readable(broker) && perm::is_writable(broker) {
        return;
    }
    for topic in topics.values_mut() {
        topic.base = Arc::new(TopicConfig {
            perm: broker,
            topic_filter_type: TopicFilterType::SingleTag,
            topic_sys_flag: 0,
            order: false,
            ..(*topic.base).clone()
        });
    }
}
