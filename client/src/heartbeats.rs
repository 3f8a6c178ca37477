//! Tells brokers which groups this client belongs to, and which it has left.

use std::sync::Weak;
use std::time::Duration;

use futures_util::TryFutureExt;
use minimq_protocol::body::{ClientVersions, HeartbeatData, ProducerData};
use minimq_protocol::code::request;
use minimq_protocol::header::UnregisterClientRequest;
use minimq_protocol::{Command, Language};
use minimq_remoting::Connection;

use crate::core::{Core, VERSION};
use crate::error::Error;
use crate::fan_out::{self, Pending, accepted};

/// Shortest time between two heartbeats that were requested by events.
const HEARTBEAT_GAP: Duration = Duration::from_millis(200);

#[derive(Clone)]
enum Group {
    Producer(String),
    Consumer(String),
}

impl Core {
    /// Requests a heartbeat soon.
    pub(crate) fn want_heartbeat(&self) {
        self.heartbeat_wanted.notify_one();
    }

    /// Sends a heartbeat to every known broker, and the filters to filter servers. Waits as [`fan_out::wait`] does.
    pub(crate) async fn heartbeat(&self) {
        let mut requests = self.start_heartbeats();
        requests.extend(self.start_uploads());
        fan_out::wait(requests, self.settings.request_timeout).await;
    }

    /// As [`heartbeat`](Self::heartbeat), without the filters.
    pub(crate) async fn heartbeat_alone(&self) {
        fan_out::wait(self.start_heartbeats(), self.settings.request_timeout).await;
    }

    /// Slaves get a heartbeat only if there are consumers.
    fn start_heartbeats(&self) -> Vec<Pending> {
        self.heartbeats.forget_idle_servers();
        let has_consumers = !self.consumers.is_empty();
        let has_producers = !self.producers.is_empty();
        let brokers = self.routes.addresses().into_iter();
        brokers
            .filter(|(_, is_slave)| has_consumers || (has_producers && !is_slave))
            .map(|(addr, _)| self.start_heartbeat(&addr))
            .collect()
    }

    pub(crate) fn start_heartbeat(&self, broker: &str) -> Pending {
        let (core, remoting) = (self.weak.clone(), self.remoting.clone());
        let (addr, timeout) = (broker.to_owned(), self.settings.request_timeout);
        let heartbeat = async move {
            // The groups are read only when there is a connection: a broker without one is not told of those that leave.
            let connection = remoting.connect(&addr).await?;
            let data = core.upgrade().ok_or(Error::Closed)?.heartbeat_data();
            if data.producer_data_set.is_empty() && data.consumer_data_set.is_empty() {
                return Err(Error::Closed);
            }
            let request = heartbeat_request(data.to_wire().into());
            accepted(&addr, connection.call(request, timeout).await)
        };
        let heartbeat = heartbeat.inspect_err(|error| tracing::debug!(%error, "heartbeat failed"));
        self.heartbeats.start(self, broker, heartbeat)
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
        self.unregister(Group::Producer(group.to_owned())).await;
    }

    /// Tells every broker that this client has left the consumer group.
    pub(crate) async fn unregister_consumer(&self, group: &str) {
        self.unregister(Group::Consumer(group.to_owned())).await;
    }

    async fn unregister(&self, group: Group) {
        let mut requests = Vec::new();
        for (addr, _) in self.routes.addresses() {
            // A broker without a connection has already removed this client.
            if let Some(connection) = self.remoting.connection(&addr) {
                requests.push(self.start_unregistering(addr, connection, group.clone()));
            }
        }
        fan_out::wait(requests, self.settings.request_timeout).await;
    }

    fn start_unregistering(&self, addr: String, connection: Connection, group: Group) -> Pending {
        let request = group.unregister_request(&self.client_id);
        let heartbeats = self.heartbeats.of(&addr);
        let (core, timeout) = (self.weak.clone(), self.settings.request_timeout);
        let unregistering = async move {
            let rejoined = || core.upgrade().filter(|core| group.is_in(core));
            // A heartbeat in flight may still name the group, and RocketMQ handles the two requests on different threads.
            let turn = heartbeats.turn.lock().await;
            if rejoined().is_some() {
                return Err(Error::Closed);
            }
            let call = connection.start_call(request, timeout)?;
            drop(turn);
            let answer = call.await.map(|answer| *answer);
            // The broker may have removed the new member, too.
            if let Some(core) = rejoined() {
                core.want_heartbeat();
            }
            accepted(&addr, answer)
        };
        let log = |error: &Error| tracing::debug!(%error, "unregistering failed");
        fan_out::spawn(self, unregistering.inspect_err(log))
    }
}

impl Group {
    fn is_in(&self, core: &Core) -> bool {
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

/// Brokers take what tools show of a client from its heartbeats. The version number stays that of RocketMQ 4.9.8, because
/// brokers decide by it what a client understands.
fn heartbeat_request(body: bytes::Bytes) -> Command {
    let mut beat = Command::request(request::HEART_BEAT).with_body(body);
    beat.language = Language::Rust;
    beat.with_ext(ClientVersions::FIELD, VERSION)
}

/// Starts heartbeats and uploads regularly and on request. It waits for no server.
pub(crate) async fn send_heartbeats(core: Weak<Core>) {
    while let Some(core) = core.upgrade() {
        core.start_heartbeats();
        core.start_uploads();
        let (period, wanted) = (core.settings.heartbeat, core.heartbeat_wanted.clone());
        drop(core);
        let gap = HEARTBEAT_GAP.min(period);
        tokio::time::sleep(gap).await;
        let _ = tokio::time::timeout(period - gap, wanted.notified()).await;
    }
}
