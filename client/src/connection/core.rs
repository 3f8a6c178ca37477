//! The state that all producers and consumers of one [`Client`](crate::Client) share (`MQClientInstance` of RocketMQ
//! 4.9.8). Each registers here as a *member*, under its group's name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::DashMap;
use futures_util::future::{BoxFuture, join_all};
use minimq_protocol::Command;
use minimq_protocol::body::{
    ConsumeMessageDirectlyResult, ConsumerData, ConsumerRunningInfo, MessageQueue,
};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::unique_key::UniqueKeyGenerator;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::Client as Remoting;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::fan_out::{RequestTasks, StateUpdates};
use crate::error::answers::expect_success;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::filter::FilterUpload;
use crate::routes::name_servers::NameServers;
use crate::routes::table::RouteTable;
use crate::settings::Settings;
use crate::system::random;
use crate::system::shutdown::Shutdown;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(crate) const TRACE_GROUP_PREFIX: &str = "_INNER_TRACE_PRODUCER-";

/// The interface between a consumer and the client.
pub(crate) trait ConsumerMember: Send + Sync {
    /// The consumer's entry in the client's heartbeats.
    fn heartbeat(&self) -> ConsumerData;
    /// The topics whose routes the consumer needs.
    fn topics(&self) -> Vec<String>;
    fn request_rebalance(&self);
    /// The WebAssembly filters that the client must upload for this consumer.
    fn uploads(&self) -> Vec<FilterUpload>;
    /// Follows a broker's notice of a seek. `chosen_ms` is when the broker chose the offsets, by its own clock.
    fn reset_offsets(
        &self,
        topic: String,
        offsets: BTreeMap<MessageQueue, i64>,
        chosen_ms: Option<i64>,
    ) -> BoxFuture<'static, ()>;
    /// The offset that the consumer could commit now in each of its queues of the topic.
    fn offsets(&self, topic: &str) -> BTreeMap<MessageQueue, i64>;
    fn running_info(&self) -> ConsumerRunningInfo;
    /// Calls the handler once with a message from an admin tool, outside normal consumption. `None` if the consumer has
    /// no handler.
    fn consume_directly(
        &self,
        message: MessageView,
        broker: Option<String>,
    ) -> BoxFuture<'static, Option<ConsumeMessageDirectlyResult>>;
    fn is_stopping(&self) -> bool;
    fn stop(&self) -> BoxFuture<'static, ()>;
}

/// The interface between a producer and the client.
pub(crate) trait ProducerMember: Send + Sync {
    /// The topics whose routes the producer needs.
    fn topics(&self) -> Vec<String>;
    /// Asks the application about a transaction and sends the result to the broker at `addr`.
    fn check_transaction(&self, addr: String, check: Command);
    fn stop(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

pub(crate) struct Core {
    pub(crate) settings: Settings,
    pub(crate) client_id: String,
    pub(crate) remoting: Remoting,
    pub(crate) name_servers: Arc<NameServers>,
    pub(crate) routes: RouteTable,
    pub(crate) producers: DashMap<String, Arc<dyn ProducerMember>>,
    pub(crate) consumers: DashMap<String, Arc<dyn ConsumerMember>>,
    /// Requests that wait for a reply, by correlation id.
    pub(crate) replies: DashMap<String, oneshot::Sender<Result<Delivery>>>,
    /// The addresses of the masters for which `call` has already warned that no slave is in sync.
    pub(crate) masters_without_slave: DashMap<String, ()>,
    pub(crate) unique_keys: UniqueKeyGenerator,
    /// For spawning from outside the runtime, as when the application drops a producer or consumer.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) request_tasks: RequestTasks,
    cleanup_tasks: TaskTracker,
    /// By broker address: the id of the connection on which the broker confirmed that it supports timed messages.
    pub(crate) timer_support: DashMap<String, u64>,
    /// Ensures that only one heartbeat to each broker is in flight.
    pub(crate) heartbeats: StateUpdates,
    /// Ensures that only one WebAssembly filter upload to each filter server is in flight.
    pub(crate) uploads: StateUpdates,
    pub(crate) heartbeat_requested: Arc<Notify>,
    /// For tasks that must not keep the client alive.
    pub(crate) weak: Weak<Core>,
    shutdown: Shutdown,
    /// Ends the background tasks. Cancelled at the end of the shutdown, or when the client is dropped.
    pub(crate) stopping: CancellationToken,
}

impl Core {
    pub(crate) fn new(
        settings: Settings,
        name_servers: Arc<NameServers>,
        client_id: String,
        ip: IpAddr,
        remoting: Remoting,
    ) -> Arc<Self> {
        let salt = random::bits() as u32;
        let zone = minimq_protocol::time_zone::local();
        let runtime = tokio::runtime::Handle::current();
        let stopping = CancellationToken::new();
        Arc::new_cyclic(|weak| Self {
            weak: weak.clone(),
            settings,
            client_id,
            remoting,
            name_servers,
            routes: RouteTable::default(),
            producers: DashMap::new(),
            consumers: DashMap::new(),
            replies: DashMap::new(),
            masters_without_slave: DashMap::new(),
            unique_keys: UniqueKeyGenerator::new(ip, std::process::id(), salt, zone),
            request_tasks: RequestTasks {
                runtime: runtime.clone(),
                stopping: stopping.clone(),
            },
            runtime,
            heartbeats: StateUpdates::default(),
            uploads: StateUpdates::default(),
            heartbeat_requested: Arc::default(),
            shutdown: Shutdown::default(),
            stopping,
            cleanup_tasks: TaskTracker::new(),
            timer_support: DashMap::new(),
        })
    }

    pub(crate) fn add_namespace(&self, name: &str) -> String {
        self.settings.add_namespace(name)
    }

    pub(crate) fn strip_namespace<'a>(&self, name: &'a str) -> std::borrow::Cow<'a, str> {
        self.settings.strip_namespace(name)
    }

    pub(crate) fn check_open(&self) -> Result<()> {
        if self.shutdown.has_started() {
            return Err(Error::Closed);
        }
        Ok(())
    }

    /// Fails unless the answer is a success.
    pub(crate) async fn call(
        &self,
        addr: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command> {
        let answer = self.remoting.call(addr, request, timeout).await?;
        // A `NoSlave` refusal means that the change was applied but not replicated. Treat it as a success, and warn
        // once for each master.
        if RefusalKind::of(&answer) == Some(RefusalKind::NoSlave) {
            if self
                .masters_without_slave
                .insert(addr.to_owned(), ())
                .is_none()
            {
                tracing::warn!(addr, "{}", answer.remark());
            }
            return Ok(answer);
        }
        expect_success(addr, answer)
    }

    /// Makes all consumers rebalance, and requests a heartbeat, because the route may have new brokers.
    pub(crate) fn route_changed(&self) {
        self.request_heartbeat();
        for consumer in &self.consumers {
            consumer.request_rebalance();
        }
    }

    pub(crate) fn consumed_topics(&self) -> BTreeSet<String> {
        self.consumers
            .iter()
            .flat_map(|member| member.topics())
            .collect()
    }

    /// The client's shutdown waits for `work`.
    pub(crate) fn spawn_cleanup(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.cleanup_tasks.spawn_on(work, &self.runtime);
    }

    pub(crate) async fn shutdown(&self) {
        if let Some(core) = self.weak.upgrade()
            && let Some(shutdown_guard) = self.shutdown.begin()
        {
            self.runtime.spawn(async move {
                core.stop_all().await;
                drop(shutdown_guard);
            });
        }
        self.shutdown.wait_until_ended().await;
    }

    async fn stop_all(self: Arc<Self>) {
        let consumers: Vec<_> = self
            .consumers
            .iter()
            .map(|member| member.value().clone())
            .collect();
        join_all(consumers.iter().map(|member| member.stop())).await;
        self.cleanup_tasks.close();
        self.cleanup_tasks.wait().await;
        // Stop the trace producers last, because the other producers' traces go through them.
        for is_trace_producer in [false, true] {
            let producers: Vec<_> = self
                .producers
                .iter()
                .filter(|member| member.key().contains(TRACE_GROUP_PREFIX) == is_trace_producer)
                .map(|member| member.value().clone())
                .collect();
            join_all(producers.into_iter().map(|member| member.stop())).await;
            // Also wait for producers that were dropped meanwhile: they have left `self.producers`, but may still be
            // flushing.
            self.cleanup_tasks.wait().await;
        }
        self.replies.clear();
        self.stopping.cancel();
        self.remoting.close_all();
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}
