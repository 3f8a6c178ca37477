//! Keeps brokers informed about a client whose calls a load balancer spreads over several proxies. The client's
//! heartbeats may then reach a proxy that does not have its `Telemetry` stream, which causes two problems:
//!
//! - Brokers keep a push consumer's in-flight messages invisible only while they know that the consumer is alive. The
//!   regular heartbeat and unregistration go to the masters of the client's topics, but this proxy may know only some
//!   of those topics. So `heartbeat_at_other_masters` and `unregister_at_other_masters` notify all other masters.
//! - A transaction check can reach a producer only through the proxy that has the producer's stream. That proxy may
//!   get none of the producer's heartbeats, so it sends them on the producer's behalf (`announce_stream`).

use std::convert::Infallible;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::HeartbeatData;
use minimq_protocol::code::request;
use minimq_protocol::header::UnregisterClientRequest;
use tokio::time::{sleep, timeout};

use crate::calls::call::Call;
use crate::wire::{HeartbeatRequest, client_type};

impl Call {
    /// Sends `request` to all masters except those of this consumer's known topics. The recipients may belong to other
    /// clusters, so refusals are ignored.
    async fn notify_other_masters(&self, request: Command) {
        let short_timeout = self.context.timings.short_timeout;
        let Ok(Ok(mut masters)) = timeout(short_timeout, self.context.routes.all_masters()).await
        else {
            return;
        };
        // If this proxy knows the client as a consumer, the regular heartbeat or unregistration reaches the masters of
        // its known topics.
        if self.session.member.activity.lock().group.is_some() {
            let topic_masters = self.masters().await;
            masters.retain(|address| !topic_masters.contains(address));
        }
        // A background request must not keep the slot alive.
        let call = self.without_slot().with_timeout(short_timeout);
        join_all(
            masters
                .iter()
                .map(|address| call.call_broker(address, request.clone())),
        )
        .await;
    }

    /// Tells the masters that do not get a push consumer's regular heartbeat that the consumer is alive.
    pub(crate) async fn heartbeat_at_other_masters(&self, heartbeat: &HeartbeatRequest) {
        let member = &self.session.member;
        // A proxy that has the client's `Telemetry` stream knows all the client's topics from its settings, so the
        // regular heartbeat is enough.
        let knows_all_topics = member.activity.lock().stream.is_some();
        if knows_all_topics
            || heartbeat.client_type == client_type::SIMPLE_CONSUMER
            || self.group(&heartbeat.group).is_err()
        {
            return;
        }
        // Without groups, the heartbeat registers nothing. A broker only records that the client is alive.
        let data = HeartbeatData {
            client_id: member.identity.client_id.clone(),
            consumer_data_set: Vec::new(),
            producer_data_set: Vec::new(),
        };
        self.notify_other_masters(Command::request(request::HEART_BEAT).with_body(data.to_wire()))
            .await;
    }

    /// If the client publishes to any topic, sends a heartbeat on its behalf in the background. Every heartbeat tells
    /// the brokers whether this proxy has the client's stream, so this method is called when the stream is set up and
    /// when it ends.
    pub(crate) fn announce_stream(&self) {
        if !self.session.member.activity.lock().published.is_empty() {
            let call = self
                .without_slot()
                .with_timeout(self.context.timings.settings_attempt);
            tokio::spawn(async move { call.send_heartbeat().await });
        }
    }

    pub(crate) async fn keep_announcing_stream(&self) -> Infallible {
        loop {
            sleep(self.context.timings.ping).await;
            self.announce_stream();
        }
    }

    /// Unregisters a terminating consumer at all masters except those of its known topics.
    pub(crate) async fn unregister_at_other_masters(&self, termination: &HeartbeatRequest) {
        let Ok(group) = self.group(&termination.group) else {
            return;
        };
        let header = UnregisterClientRequest {
            client_id: &self.session.member.identity.client_id,
            producer_group: None,
            consumer_group: Some(&group),
        };
        self.notify_other_masters(Command::request_with(request::UNREGISTER_CLIENT, &header))
            .await;
    }
}
