//! Request-reply messaging. A request is a message with a correlation id and the requester's client id. The consumer
//! sends its reply to the cluster's reply topic, and the broker pushes it to the waiting client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name::reply_topic;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::shared::ProducerState;
use crate::connection::core::Core;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::receipt::SendReceipt;
use crate::settings::time_limits;
use crate::system::random;

struct PendingReplyGuard<'a> {
    core: &'a Core,
    correlation_id: String,
}

impl Drop for PendingReplyGuard<'_> {
    fn drop(&mut self) {
        self.core.replies.remove(&self.correlation_id);
    }
}

pub(super) async fn request(
    shared: &Arc<ProducerState>,
    mut message: Message,
    timeout: Duration,
) -> Result<Delivery> {
    let core = &shared.core;
    let timeout = time_limits::checked("timeout", timeout)?;
    let deadline = Instant::now() + timeout;
    let correlation_id = random::id();
    message.set_reserved(property::CORRELATION_ID, correlation_id.clone());
    message.set_reserved(property::REPLY_TO_CLIENT, core.client_id.clone());
    message.set_reserved(property::TTL, timeout.as_millis().to_string());
    let outgoing = Outgoing::single(shared, message)?;
    let timeout_error = || Error::Timeout {
        what: format!("no reply to a request to topic {}", outgoing.topic),
        after: timeout,
    };
    // The reply may be sent to any broker of the reply topic, so all of them must know this client.
    let registration = register_for_replies(shared, &outgoing.topic, timeout);
    tokio::time::timeout_at(deadline, registration)
        .await
        .map_err(|_| timeout_error())??;
    let (sender, reply) = oneshot::channel();
    core.replies.insert(correlation_id.clone(), sender);
    let _guard = PendingReplyGuard {
        core,
        correlation_id,
    };
    let remaining = deadline.saturating_duration_since(Instant::now());
    shared
        .send_within(&outgoing, SendTarget::Any, remaining)
        .await?;
    match tokio::time::timeout_at(deadline, reply).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(_)) => Err(Error::Closed),
        Err(_) => Err(timeout_error()),
    }
}

/// Before the first request to a topic, looks up the reply topic of each cluster in its route. Then sends the brokers a
/// heartbeat, so that they can push replies to this client.
async fn register_for_replies(
    shared: &ProducerState,
    topic: &str,
    timeout: Duration,
) -> Result<()> {
    let core = &shared.core;
    if shared.request_topics.contains(topic) {
        return Ok(());
    }
    let route = core
        .route_to_send(topic, shared.settings.new_topic_queues)
        .await?;
    let mut clusters: Vec<_> = route
        .data
        .broker_datas
        .iter()
        .filter_map(|broker| broker.cluster.as_deref())
        .collect();
    clusters.sort_unstable();
    clusters.dedup();
    for cluster in clusters {
        if let Err(error) = core.route(&reply_topic(cluster)).await {
            tracing::debug!(%cluster, %error, "the reply topic has no route");
        }
    }
    // A hung broker never answers its heartbeat, so wait only a sixth of the timeout here. The request and the reply
    // need the rest, because each may wait a third of the timeout at that broker before it fails over. The heartbeats
    // continue in the background.
    let _ = tokio::time::timeout(timeout / 6, core.heartbeat_without_uploads()).await;
    shared.request_topics.insert(topic.to_owned());
    Ok(())
}

pub(super) async fn reply(
    shared: &Arc<ProducerState>,
    request: &Delivery,
    body: Bytes,
) -> Result<SendReceipt> {
    let required_property = |name: &'static str| {
        request.property(name).map(str::to_owned).ok_or_else(|| {
            Error::invalid(
                "request",
                format!("the message has no property {name}: it expects no reply"),
            )
        })
    };
    let cluster = required_property(property::CLUSTER)?;
    let mut message = Message::new(reply_topic(&cluster), body);
    message.set_reserved(
        property::CORRELATION_ID,
        required_property(property::CORRELATION_ID)?,
    );
    message.set_reserved(
        property::REPLY_TO_CLIENT,
        required_property(property::REPLY_TO_CLIENT)?,
    );
    if let Some(ttl) = request.property(property::TTL) {
        message.set_reserved(property::TTL, ttl);
    }
    message.set_reserved(property::MSG_TYPE, "reply");
    let outgoing = Outgoing::single(shared, message)?;
    shared.send(&outgoing, SendTarget::Any).await
}
