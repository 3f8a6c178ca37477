//! The shared state of a [`Client`](crate::Client): requests, producers and consumers, heartbeats (`MQClientInstance`
//! of RocketMQ 4.9.8) and periodic tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::DashMap;
use futures_util::future::{BoxFuture, join_all};
use minimq_protocol::body::{
    ClientVersions, ConsumeMessageDirectlyResult, ConsumerData, ConsumerRunningInfo, HeartbeatData,
    MessageQueue, ProducerData,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::UnregisterClientRequest;
use minimq_protocol::message::MessageView;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::unique_key::UniqueKeyGenerator;
use minimq_protocol::{Command, Language};
use minimq_remoting::Client as Remoting;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::delivery::Delivery;
use crate::endpoint::fetch_endpoint;
use crate::error::{Error, Result};
use crate::filter::Upload;
use crate::name_servers::NameServers;
use crate::random;
use crate::returning::look_for_masters;
use crate::route_table::RouteTable;
use crate::settings::Settings;

/// The version of this crate.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Shortest time between two heartbeats that were requested by events.
const HEARTBEAT_GAP: Duration = Duration::from_millis(200);
/// Time limit of an upload, during which the server compiles the filter.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Part of the remark with which a filter server says that it is still compiling.
const UPLOAD_AGAIN: &str = "upload again";
/// Prefix of the groups of producers that send traces.
pub(crate) const TRACE_GROUP_PREFIX: &str = "_INNER_TRACE_PRODUCER-";

/// The interface between a consumer and the client.
pub(crate) trait ConsumerMember: Send + Sync {
    /// Its part of the heartbeat.
    fn heartbeat(&self) -> ConsumerData;
    /// Topics whose routes it needs.
    fn topics(&self) -> Vec<String>;
    /// Called when the group or a route has changed, to share the queues again.
    fn wake(&self);
    /// The filters to upload to filter servers.
    fn uploads(&self) -> Vec<Upload>;
    /// Makes the consumer continue at these offsets.
    fn reset_offsets(
        &self,
        topic: String,
        offsets: BTreeMap<MessageQueue, i64>,
    ) -> BoxFuture<'static, ()>;
    /// The offsets that were reached in the queues of a topic.
    fn offsets(&self, topic: &str) -> BTreeMap<MessageQueue, i64>;
    /// The state of the consumer, for tools.
    fn running_info(&self) -> ConsumerRunningInfo;
    /// Calls the handler once with a message that does not belong to a queue. `None` if the consumer has no handler.
    fn consume_directly(
        &self,
        message: MessageView,
        broker: Option<String>,
    ) -> BoxFuture<'static, Option<ConsumeMessageDirectlyResult>>;
    /// Shuts the consumer down.
    fn stop(&self) -> BoxFuture<'static, ()>;
}

/// The interface between a producer and the client.
pub(crate) trait ProducerMember: Send + Sync {
    /// Topics whose routes it needs.
    fn topics(&self) -> Vec<String>;
    /// Asks the application about a transaction and sends the result to the broker at `addr`.
    fn check_transaction(&self, addr: String, check: Command);
    /// Shuts the producer down.
    fn stop(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// The state that all producers and consumers of a client share.
pub(crate) struct Core {
    pub(crate) settings: Settings,
    pub(crate) client_id: String,
    pub(crate) remoting: Remoting,
    pub(crate) name_servers: NameServers,
    pub(crate) routes: RouteTable,
    pub(crate) producers: DashMap<String, Arc<dyn ProducerMember>>,
    pub(crate) consumers: DashMap<String, Arc<dyn ConsumerMember>>,
    /// Requests that wait for a reply, by correlation id.
    pub(crate) replies: DashMap<String, oneshot::Sender<Result<Delivery>>>,
    /// The masters that have made a change while no slave was in sync.
    pub(crate) without_slave: DashMap<String, ()>,
    pub(crate) unique_keys: UniqueKeyGenerator,
    /// Runs the clean-up after handles that were dropped.
    pub(crate) runtime: tokio::runtime::Handle,
    cleaning: TaskTracker,
    /// By address: the connection on which a broker has said that it has timers.
    pub(crate) with_timers: DashMap<String, u64>,
    heartbeat_lock: tokio::sync::Mutex<()>,
    heartbeat_wanted: Arc<Notify>,
    closed: AtomicBool,
    pub(crate) stopping: CancellationToken,
}

impl Core {
    pub(crate) fn new(
        settings: Settings,
        name_servers: NameServers,
        client_id: String,
        ip: IpAddr,
        remoting: Remoting,
    ) -> Arc<Self> {
        let salt = random::bits() as u32;
        let zone = minimq_protocol::time_zone::local();
        Arc::new(Self {
            settings,
            client_id,
            remoting,
            name_servers,
            routes: RouteTable::default(),
            producers: DashMap::new(),
            consumers: DashMap::new(),
            replies: DashMap::new(),
            without_slave: DashMap::new(),
            unique_keys: UniqueKeyGenerator::new(ip, std::process::id(), salt, zone),
            runtime: tokio::runtime::Handle::current(),
            heartbeat_lock: tokio::sync::Mutex::default(),
            heartbeat_wanted: Arc::default(),
            closed: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            cleaning: TaskTracker::new(),
            with_timers: DashMap::new(),
        })
    }

    /// Starts the periodic tasks.
    pub(crate) fn start(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let stopping = self.stopping.clone();
        tokio::spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(refresh_routes(weak.clone())),
        );
        tokio::spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(send_heartbeats(weak.clone())),
        );
        tokio::spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(look_for_masters(weak.clone())),
        );
        if self.settings.endpoint.is_some() {
            tokio::spawn(stopping.run_until_cancelled_owned(ask_endpoint(weak)));
        }
    }

    /// Adds the client's namespace to a name.
    pub(crate) fn wrap(&self, name: &str) -> String {
        self.settings.wrap(name)
    }

    /// Removes the client's namespace from a name.
    pub(crate) fn strip_namespace<'a>(&self, name: &'a str) -> std::borrow::Cow<'a, str> {
        self.settings.strip_namespace(name)
    }

    pub(crate) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        Ok(())
    }

    /// Sends a request and expects the answer "success".
    pub(crate) async fn call(
        &self,
        addr: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command> {
        let answer = self.remoting.call(addr, request, timeout).await?;
        // As a send with `SendStatus::NoSlave` is stored, the change is made.
        if RefusalKind::of(&answer) == Some(RefusalKind::NoSlave) {
            if self.without_slave.insert(addr.to_owned(), ()).is_none() {
                tracing::warn!(addr, "{}", answer.remark());
            }
            return Ok(answer);
        }
        succeeded(addr, answer)
    }

    /// As [`call`](Self::call), but to a name server.
    pub(crate) async fn call_name_server(&self, request: Command) -> Result<(String, Command)> {
        let (addr, answer) = self
            .name_servers
            .call(&self.remoting, &request, self.settings.request_timeout)
            .await?;
        Ok((addr.to_string(), succeeded(&addr, answer)?))
    }

    /// Called after a route has changed. Sends a heartbeat to new brokers and makes consumers share their queues
    /// again.
    pub(crate) fn route_changed(&self) {
        self.want_heartbeat();
        for consumer in &self.consumers {
            consumer.wake();
        }
    }

    /// Requests a heartbeat soon.
    pub(crate) fn want_heartbeat(&self) {
        self.heartbeat_wanted.notify_one();
    }

    /// Sends a heartbeat to every known broker, and the filters to filter servers.
    pub(crate) async fn heartbeat(&self) {
        let _round = self.heartbeat_lock.lock().await;
        self.tell_brokers().await;
        let uploads: Vec<Upload> = self
            .consumers
            .iter()
            .flat_map(|consumer| consumer.uploads())
            .collect();
        // `upload_to_all` logs errors, so they are ignored here. A new subscription checks its filter itself.
        join_all(uploads.iter().map(|upload| self.upload_to_all(upload))).await;
    }

    /// Uploads the filter to every filter server of the topic. Failures are logged, and the next heartbeat tries
    /// again. Returns an error if all filter servers of a broker refuse the filter, because then no message of that
    /// broker could be pulled.
    pub(crate) async fn upload_to_all(&self, upload: &Upload) -> Result<()> {
        let Some(route) = self.routes.get(&upload.topic) else {
            return Ok(());
        };
        let table = &route.data.filter_server_table;
        let servers: BTreeSet<&String> = table.values().flatten().collect();
        let refusals = join_all(servers.into_iter().map(|addr| async move {
            let error = self.upload_to(upload, addr).await.err()?;
            tracing::warn!(%addr, topic = upload.topic, filter = upload.name, %error, "the filter upload failed");
            is_final(&error).then_some((addr, error))
        }));
        let refusals: BTreeMap<&String, Error> = refusals.await.into_iter().flatten().collect();
        let all_refuse = |servers: &&Vec<String>| {
            !servers.is_empty() && servers.iter().all(|addr| refusals.contains_key(addr))
        };
        let refused = table.values().find(all_refuse).and_then(|all| all.first());
        match refused.and_then(|addr| refusals.get(addr)) {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(()),
        }
    }

    /// Uploads the filter to one filter server.
    pub(crate) async fn upload_to(&self, upload: &Upload, addr: &str) -> Result<()> {
        self.call(addr, upload.request(), UPLOAD_TIMEOUT)
            .await
            .map(drop)
    }

    /// As [`heartbeat`](Self::heartbeat), without the filters.
    pub(crate) async fn heartbeat_alone(&self) {
        let _round = self.heartbeat_lock.lock().await;
        self.tell_brokers().await;
    }

    /// Sends heartbeats to all brokers at the same time. Slaves get one only if there are consumers.
    async fn tell_brokers(&self) {
        let data = self.heartbeat_data();
        if !data.producer_data_set.is_empty() || !data.consumer_data_set.is_empty() {
            let with_slaves = !data.consumer_data_set.is_empty();
            let body = bytes::Bytes::from(data.to_wire());
            let targets = self
                .routes
                .addresses()
                .into_iter()
                .filter(|(_, slave)| with_slaves || !slave);
            join_all(targets.map(|(addr, _)| {
                let beat = heartbeat_request(body.clone());
                async move {
                    if let Err(error) = self.call(&addr, beat, self.settings.request_timeout).await
                    {
                        tracing::debug!(%addr, %error, "heartbeat failed");
                    }
                }
            }))
            .await;
        }
    }

    fn heartbeat_data(&self) -> HeartbeatData {
        let producer = |group: String| ProducerData { group_name: group };
        let mut data = HeartbeatData {
            client_id: self.client_id.clone(),
            producer_data_set: self
                .producers
                .iter()
                .map(|one| producer(one.key().clone()))
                .collect(),
            consumer_data_set: self.consumers.iter().map(|one| one.heartbeat()).collect(),
        };
        data.producer_data_set
            .sort_by(|a, b| a.group_name.cmp(&b.group_name));
        data.consumer_data_set
            .sort_by(|a, b| a.group_name.cmp(&b.group_name));
        data
    }

    /// Tells every broker that this client has left the producer group.
    pub(crate) async fn unregister_producer(&self, group: &str) {
        if !self.producers.contains_key(group) {
            self.unregister(Some(group), None).await;
        }
        if self.producers.contains_key(group) {
            // The group was joined again meanwhile, so the brokers must learn of it again.
            self.want_heartbeat();
        }
    }

    /// Tells every broker that this client has left the consumer group.
    pub(crate) async fn unregister_consumer(&self, group: &str) {
        if !self.consumers.contains_key(group) {
            self.unregister(None, Some(group)).await;
        }
        if self.consumers.contains_key(group) {
            self.want_heartbeat();
        }
    }

    async fn unregister(&self, producer_group: Option<&str>, consumer_group: Option<&str>) {
        let header = UnregisterClientRequest {
            client_id: &self.client_id,
            producer_group,
            consumer_group,
        };
        // A broker without a connection has already removed this client.
        let known = self.routes.addresses().into_iter();
        let connected = known.filter(|(addr, _)| self.remoting.connection(addr).is_some());
        join_all(connected.map(|(addr, _)| {
            let request = Command::request_with(request::UNREGISTER_CLIENT, &header);
            async move {
                if let Err(error) = self
                    .call(&addr, request, self.settings.request_timeout)
                    .await
                {
                    tracing::debug!(%addr, %error, "unregistering failed");
                }
            }
        }))
        .await;
    }

    /// The topics of all consumers, each once.
    pub(crate) fn consumed_topics(&self) -> BTreeSet<String> {
        self.consumers.iter().flat_map(|one| one.topics()).collect()
    }

    /// The topics whose routes are refreshed regularly.
    fn topics_in_use(&self) -> Vec<String> {
        let mut topics = self.consumed_topics();
        topics.extend(self.producers.iter().flat_map(|one| one.topics()));
        topics.into_iter().collect()
    }

    /// Finishes the work of a handle that was dropped. A shutdown of the client waits for that.
    pub(crate) fn clean_up(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.cleaning.spawn_on(work, &self.runtime);
    }

    pub(crate) async fn shutdown(&self) {
        if self.closed.swap(true, Ordering::AcqRel) {
            return;
        }
        let consumers: Vec<_> = self
            .consumers
            .iter()
            .map(|one| one.value().clone())
            .collect();
        join_all(consumers.iter().map(|one| one.stop())).await;
        self.cleaning.close();
        self.cleaning.wait().await;
        // Producers of traces end last, because they send the traces of the others.
        for tracing in [false, true] {
            let producers: Vec<_> = self
                .producers
                .iter()
                .filter(|one| one.key().contains(TRACE_GROUP_PREFIX) == tracing)
                .map(|one| one.value().clone())
                .collect();
            join_all(producers.into_iter().map(|one| one.stop())).await;
        }
        self.stopping.cancel();
        self.remoting.close_all();
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}

/// Brokers take what tools show of a client from its heartbeats. The version number stays that of RocketMQ 4.9.8, because
/// brokers decide by it what a client understands.
fn heartbeat_request(body: bytes::Bytes) -> Command {
    let mut beat = Command::request(request::HEART_BEAT).with_body(body);
    beat.language = Language::Rust;
    beat.with_ext(ClientVersions::FIELD, VERSION)
}

/// Returns the answer if its code is 0, otherwise an error.
pub(crate) fn succeeded(addr: &str, answer: Command) -> Result<Command> {
    if answer.code == response::SUCCESS {
        return Ok(answer);
    }
    Err(Error::refused(addr, &answer))
}

/// Whether a filter server refuses the filter itself. Returns false if the server is busy, cannot be reached, or is
/// still compiling.
fn is_final(error: &Error) -> bool {
    matches!(error, Error::Refused { code: response::SYSTEM_ERROR, remark, .. } if !remark.contains(UPLOAD_AGAIN))
}

async fn refresh_routes(core: Weak<Core>) {
    loop {
        let Some(period) = core.upgrade().map(|core| core.settings.route_refresh) else {
            return;
        };
        tokio::time::sleep(period).await;
        let Some(core) = core.upgrade() else { return };
        let topics = core.topics_in_use();
        let fresh = period.min(Duration::from_secs(1));
        core.refresh_routes(&topics, fresh).await;
    }
}

async fn send_heartbeats(core: Weak<Core>) {
    loop {
        {
            let Some(core) = core.upgrade() else { return };
            core.heartbeat().await;
        }
        tokio::time::sleep(HEARTBEAT_GAP).await;
        // Do not hold a strong reference while waiting, so that the core can be dropped.
        let Some((period, wanted)) = core
            .upgrade()
            .map(|core| (core.settings.heartbeat, core.heartbeat_wanted.clone()))
        else {
            return;
        };
        let _ = tokio::time::timeout(period, wanted.notified()).await;
    }
}

async fn ask_endpoint(core: Weak<Core>) {
    loop {
        let Some(period) = core.upgrade().map(|core| core.settings.endpoint_period) else {
            return;
        };
        tokio::time::sleep(period).await;
        let Some(core) = core.upgrade() else { return };
        let Some(url) = core.settings.endpoint.clone() else {
            return;
        };
        match fetch_endpoint(&url, Duration::from_secs(3)).await {
            Ok(list) => {
                if core.name_servers.replace(&list) {
                    tracing::info!(%list, "new list of name servers");
                }
            }
            Err(error) => tracing::warn!(%error, "the list of name servers stays as it is"),
        }
    }
}
