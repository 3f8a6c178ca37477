//! Sends the heartbeats that register this client's producer and consumer groups at the brokers, and unregisters the
//! groups that it leaves.

use std::sync::Weak;
use std::time::Duration;

use futures_util::TryFutureExt;
use minimq_protocol::body::{ClientVersions, HeartbeatData, ProducerData};
use minimq_protocol::code::request;
use minimq_protocol::header::UnregisterClientRequest;
use minimq_protocol::{Command, Language};
use minimq_remoting::Connection;

use crate::connection::core::{Core, VERSION};
use crate::connection::fan_out::{self, PendingRequest, check_accepted};
use crate::error::Error;

/// Shortest time between two heartbeats, however often `request_heartbeat` is called.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
enum Group {
    Producer(String),
    Consumer(String),
}

impl Core {
    pub(crate) fn request_heartbeat(&self) {
        self.heartbeat_requested.notify_one();
    }

    /// Sends a heartbeat to the brokers, and uploads the consumers' WebAssembly filters. Once one server has answered,
    /// waits only briefly for the rest.
    pub(crate) async fn heartbeat(&self) {
        let mut requests = self.start_heartbeats();
        requests.extend(self.start_uploads());
        fan_out::wait(requests, self.settings.request_timeout).await;
    }

    pub(crate) async fn heartbeat_without_uploads(&self) {
        fan_out::wait(self.start_heartbeats(), self.settings.request_timeout).await;
    }

    fn start_heartbeats(&self) -> Vec<PendingRequest> {
        self.heartbeats.forget_idle_servers();
        let has_consumers = !self.consumers.is_empty();
        let has_producers = !self.producers.is_empty();
        let brokers = self.routes.addresses().into_iter();
        brokers
            .filter(|(_, is_slave)| has_consumers || (has_producers && !is_slave))
            .map(|(addr, _)| self.start_heartbeat(&addr))
            .collect()
    }

    /// Queues a heartbeat behind any that is in flight to this broker. The heartbeat ends with `Error::Closed` if no
    /// group is left to register.
    pub(crate) fn start_heartbeat(&self, broker: &str) -> PendingRequest {
        let (core, remoting) = (self.weak.clone(), self.remoting.clone());
        let (addr, timeout) = (broker.to_owned(), self.settings.request_timeout);
        let heartbeat = async move {
            // Read the groups only after connecting. `unregister` skips a broker whose connection is still opening, so
            // a list read earlier could register a group that the client has left meanwhile.
            let connection = remoting.connect(&addr).await?;
            let data = core.upgrade().ok_or(Error::Closed)?.heartbeat_data();
            if data.producer_data_set.is_empty() && data.consumer_data_set.is_empty() {
                return Err(Error::Closed);
            }
            let request = heartbeat_request(data.to_wire().into());
            check_accepted(&addr, connection.call(request, timeout).await)
        };
        let heartbeat = heartbeat.inspect_err(|error| tracing::debug!(%error, "heartbeat failed"));
        self.heartbeats
            .start(&self.request_tasks, broker, heartbeat)
    }

    fn heartbeat_data(&self) -> HeartbeatData {
        let producer = |group: String| ProducerData { group_name: group };
        let mut data = HeartbeatData {
            client_id: self.client_id.clone(),
            producer_data_set: self
                .producers
                .iter()
                .map(|entry| producer(entry.key().clone()))
                .collect(),
            consumer_data_set: self
                .consumers
                .iter()
                .map(|member| member.heartbeat())
                .collect(),
        };
        data.producer_data_set
            .sort_by(|a, b| a.group_name.cmp(&b.group_name));
        data.consumer_data_set
            .sort_by(|a, b| a.group_name.cmp(&b.group_name));
        data
    }

    pub(crate) async fn unregister_producer(&self, group: &str) {
        self.unregister(Group::Producer(group.to_owned())).await;
    }

    pub(crate) async fn unregister_consumer(&self, group: &str) {
        self.unregister(Group::Consumer(group.to_owned())).await;
    }

    async fn unregister(&self, group: Group) {
        let mut requests = Vec::new();
        for (addr, _) in self.routes.addresses() {
            // Only connected brokers need the request: a broker unregisters a client when its connection closes.
            if let Some(connection) = self.remoting.connection(&addr) {
                requests.push(self.start_unregistering(addr, connection, group.clone()));
            }
        }
        fan_out::wait(requests, self.settings.request_timeout).await;
    }

    /// Ends with `Error::Closed`, sending nothing, if the client has rejoined the group.
    fn start_unregistering(
        &self,
        addr: String,
        connection: Connection,
        group: Group,
    ) -> PendingRequest {
        let request = group.unregister_request(&self.client_id);
        let heartbeats = self.heartbeats.for_server(&addr);
        let (core, timeout) = (self.weak.clone(), self.settings.request_timeout);
        let unregistering = async move {
            let core_if_rejoined = || core.upgrade().filter(|core| group.is_registered(core));
            // Wait for any heartbeat in flight, which may still list the group. A RocketMQ broker handles requests on
            // several threads, so it could process that heartbeat after this request, and register the group again.
            let guard = heartbeats.send_lock.lock().await;
            if core_if_rejoined().is_some() {
                return Err(Error::Closed);
            }
            let call = connection.start_call(request, timeout)?;
            drop(guard);
            let answer = call.await.map(|answer| *answer);
            // If the client has rejoined the group meanwhile, this request may have removed the new registration.
            if let Some(core) = core_if_rejoined() {
                core.request_heartbeat();
            }
            check_accepted(&addr, answer)
        };
        let log = |error: &Error| tracing::debug!(%error, "unregistering failed");
        self.request_tasks.spawn(unregistering.inspect_err(log))
    }
}

impl Group {
    fn is_registered(&self, core: &Core) -> bool {
        match self {
            Self::Producer(name) => core.producers.contains_key(name),
            Self::Consumer(name) => core.consumers.contains_key(name),
        }
    }

    fn unregister_request(&self, client_id: &str) -> Command {
        let (producer_group, consumer_group) = match self {
            Self::Producer(name) => (Some(name.as_str()), None),
            Self::Consumer(name) => (None, Some(name.as_str())),
        };
        let header = UnregisterClientRequest {
            client_id,
            producer_group,
            consumer_group,
        };
        Command::request_with(request::UNREGISTER_CLIENT, &header)
    }
}

/// The request names the language and the library version, which admin tools display. The protocol version stays that
/// of RocketMQ 4.9.8, because brokers use it to decide what a client supports.
fn heartbeat_request(body: bytes::Bytes) -> Command {
    let mut heartbeat = Command::request(request::HEART_BEAT).with_body(body);
    heartbeat.language = Language::Rust;
    heartbeat.with_ext(ClientVersions::FIELD, VERSION)
}

/// Starts a round of heartbeats and filter uploads periodically, and after `request_heartbeat`. Does not wait for the
/// answers. Ends when the client is dropped.
pub(crate) async fn send_heartbeats(core: Weak<Core>) {
    while let Some(core) = core.upgrade() {
        core.start_heartbeats();
        core.start_uploads();
        let (period, requested) = (
            core.settings.heartbeat_interval,
            core.heartbeat_requested.clone(),
        );
        drop(core);
        let gap = MIN_HEARTBEAT_INTERVAL.min(period);
        tokio::time::sleep(gap).await;
        let _ = tokio::time::timeout(period - gap, requested.notified()).await;
    }
}
