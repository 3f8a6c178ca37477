//! Handles the reply in request-reply messaging (`ReplyMessageProcessor` of RocketMQ 4.9.8). The *requester* has sent a
//! message and waits. A consumer sends its *reply* to this broker (code 324 or 325), which pushes it to the requester
//! (code 326) and, with `storeReplyMessageEnable`, stores it in the reply topic. The *answer* is the broker's response
//! to that consumer.

use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ReplyMessageRequest, SendMessageRefusal, SendMessageRequest, SendMessageResponse,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_store::{AppendMessage, AppendResult, Author};

use super::super::context::{RequestContext, reserve_request_bytes};
use super::quota::{REFUSAL_DELAY, limit_reply};
use crate::base::{Refusal, spawn};
use crate::log::records::{append_one, with_properties};
use crate::produce::rewrite;
use crate::services::Broker;
use crate::waiting::refuse_timer;

/// Message id of a reply that was pushed and not stored.
const NOT_STORED: &str = "0";

pub(crate) fn reply(cx: &mut RequestContext<'_, '_>, mut command: Command) -> Result<(), Refusal> {
    let broker = cx.broker.clone();
    let peer = cx.connection().peer();
    let memory_charge = reserve_request_bytes(&broker, &command)?;
    let responder = cx.answers.later(command.id());
    // The push may wait long for the requester. Copy the body, so that it does not keep the connection's whole read
    // buffer alive meanwhile.
    command.body = Bytes::copy_from_slice(&command.body);
    spawn(async move {
        let _memory_charge = memory_charge;
        // Capture the flush and replication requirements now, in case the broker's role changes before the reply is
        // stored.
        let durability = broker.log.capture_durability();
        let config = broker.config.to_arc();
        let region = Some(config.broker.region_id.as_str());
        let trace_on = Some(config.broker.trace_on);
        let refusal_header = SendMessageRefusal {
            msg_region: region,
            trace_on,
        };
        let mut planner = broker.sends.planner(&config, peer);
        let checked = SendMessageRequest::decode_for(command.code, &command.ext)
            .map_err(Refusal::from)
            .and_then(|header| {
                let (_, queue_id) = planner.target(&header)?;
                let properties = Properties::new(header.properties.unwrap_or_default());
                refuse_timer(properties, planner.now_ms, "a reply")?;
                Ok(SendMessageRequest { queue_id, ..header })
            });
        let header = match checked {
            Ok(header) => header,
            Err(refusal) => {
                let remark = Some(&*refusal.remark);
                return responder.respond_head(refusal.code, remark, Some(&refusal_header), &[]);
            }
        };
        if let Some(refusal) = limit_reply(&broker, &command, &header) {
            tokio::time::sleep(REFUSAL_DELAY).await;
            return responder.respond(refusal);
        }
        let reply = Reply {
            broker: &broker,
            header,
            body: &command.body,
            peer,
            now_ms: planner.now_ms,
        };
        // The reply is stored even if the push fails.
        let pushed = reply.push().await;
        let should_store = config.broker.store_reply_message_enable && !config.is_slave();
        let stored = should_store.then(|| reply.store()).flatten();
        let durable = match stored {
            Some(stored) => durability.wait(&broker.log, stored.end().get()).await,
            None => Ok(()),
        };
        // A failed push takes precedence over a failed wait for durability.
        let (code, remark) = match &pushed {
            Ok(()) => durable.as_ref().map_or_else(
                |refusal| (refusal.code, Some(&*refusal.remark)),
                |()| (response::SUCCESS, None),
            ),
            Err(remark) => (response::SYSTEM_ERROR, Some(remark.as_str())),
        };
        let id = stored.map(|stored| {
            OffsetId {
                host: broker.identity.store_host,
                physical_offset: stored.physical_offset.get(),
            }
            .to_string()
        });
        if id.is_none() && pushed.is_err() {
            return responder.respond_head(code, remark, Some(&refusal_header), &[]);
        }
        let header = SendMessageResponse {
            msg_id: id.as_deref().unwrap_or(NOT_STORED),
            queue_id: reply.header.queue_id,
            queue_offset: stored.map_or(0, |stored| stored.queue_offset.get()),
            transaction_id: None,
            msg_region: region,
            trace_on,
        };
        responder.respond_head(code, remark, Some(&header), &[]);
    });
    Ok(())
}

struct Reply<'r> {
    broker: &'r Arc<Broker>,
    header: SendMessageRequest<'r>,
    body: &'r Bytes,
    peer: std::net::SocketAddr,
    now_ms: i64,
}

impl Reply<'_> {
    async fn push(&self) -> Result<(), String> {
        let text = self.header.properties.unwrap_or_default();
        let properties = Properties::new(text);
        let client = properties.get(property::REPLY_TO_CLIENT).ok_or_else(|| {
            format!(
                "reply message properties[{}] is null",
                property::REPLY_TO_CLIENT
            )
        })?;
        let clients = &self.broker.clients;
        let heartbeat_connection = clients
            .producer_client(client)
            .filter(|connection| !connection.is_closed());
        let request_connection = clients.requester_connection(client);
        // Two connections may claim the client id: one sent a producer heartbeat, and the other sent the request
        // message. With access control, prefer the request's connection, because sending required permission, while any
        // client can put any id in a heartbeat.
        let connection = if self.broker.access.is_some() {
            request_connection.or(heartbeat_connection)
        } else {
            heartbeat_connection.or(request_connection)
        };
        let connection = connection
            .ok_or_else(|| format!("push reply message fail, channel of <{client}> not found."))?;
        let now_ms = self.now_ms.to_string();
        let pushed_properties =
            with_properties(properties, &[(property::PUSH_REPLY_TIME, &now_ms)]);
        let header = &self.header;
        let born_host = self.peer.to_string();
        let store_host = self.broker.identity.store_host.to_string();
        let push = ReplyMessageRequest {
            producer_group: header.producer_group,
            topic: header.topic,
            default_topic: header.default_topic,
            default_topic_queue_nums: header.default_topic_queue_nums,
            queue_id: header.queue_id,
            sys_flag: header.sys_flag,
            born_timestamp: header.born_timestamp,
            flag: header.flag,
            properties: Some(pushed_properties.as_str()),
            reconsume_times: header.reconsume_times,
            unit_mode: header.unit_mode,
            born_host: &born_host,
            store_host: &store_host,
            store_timestamp: self.now_ms,
        };
        let push = Command::request_with(request::PUSH_REPLY_MESSAGE_TO_CLIENT, &push)
            .with_body(self.body.clone())
            .with_serialize(connection.peer_serialize());
        let log_failure = |why: String| {
            tracing::warn!(client, why, "a reply did not reach the client that asked");
            format!("push reply message to {client}fail.")
        };
        match connection
            .call(push, self.broker.timings.client_answer)
            .await
        {
            Ok(answer) if answer.code == response::SUCCESS => Ok(()),
            Ok(answer) => Err(log_failure(format!(
                "code {}: {}",
                answer.code,
                answer.remark()
            ))),
            Err(error) => Err(log_failure(error.to_string())),
        }
    }

    /// Stores the reply in its topic. A failure is only logged, as in 4.9.8.
    fn store(&self) -> Option<AppendResult> {
        let header = &self.header;
        let cluster = (property::CLUSTER, self.broker.identity.cluster.as_str());
        let mut properties = Vec::new();
        let text = header.properties.unwrap_or_default().as_bytes();
        if let Err(refusal) = rewrite(text, &[cluster], &mut properties) {
            tracing::warn!(topic = header.topic, remark = %refusal.remark, "a reply was not stored");
            return None;
        }
        let message = AppendMessage {
            topic: header.topic,
            queue_id: header.queue_id,
            flag: header.flag,
            sys_flag: header.sys_flag,
            born_timestamp: header.born_timestamp,
            born_host: self.peer,
            store_host: self.broker.identity.store_host,
            reconsume_times: header.reconsume_times.unwrap_or(0),
            prepared_transaction_offset: 0,
            body: self.body,
            properties: &properties,
            appended_properties: &[],
            joins_previous: false,
        };
        let stored = append_one(&self.broker.store, Author::Producer, message);
        match stored {
            Ok(result) => {
                let stats = &self.broker.stats;
                stats.stored_by_broker(&[message], &[Ok(result)]);
                Some(result)
            }
            Err(error) => {
                tracing::warn!(topic = header.topic, %error, "a reply was not stored");
                None
            }
        }
    }
}
