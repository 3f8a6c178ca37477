//! Heartbeats: code 34 (`ClientManageProcessor` of RocketMQ 4.9.8).

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::HeartbeatData;
use minimq_protocol::{name, perm};
use minimq_remoting::Connection;

use crate::broker::Broker;
use crate::request::{Handled, Refusal, RequestContext, success};
use crate::topic::retry_topic_flag;

use super::registry::Member;

/// Code 34.
pub fn heartbeat(cx: &mut RequestContext<'_, '_>, request: &Command) {
    let changes = cx.broker.registration.changes();
    let handled = register(cx.broker, cx.connection(), request);
    if cx.broker.registration.changes() == changes {
        cx.reply(request.id(), handled);
        return;
    }
    // When a consumer has started, tools may ask the name servers for the retry topic of its group.
    let (responder, broker) = (cx.answers.later(request.id()), cx.broker.clone());
    tokio::spawn(async move {
        let (saved, ()) = tokio::join!(broker.topics.saved(), broker.name_servers_told());
        if let Err(error) = saved {
            tracing::error!(%error, "a new retry topic is not saved yet");
        }
        match handled {
            Ok(answer) => responder.respond(answer),
            Err(refusal) => responder.refuse(refusal.code, &refusal.remark),
        }
    });
}

fn register(broker: &Arc<Broker>, connection: &Connection, request: &Command) -> Handled {
    if request.body.is_empty() {
        return Err(Refusal::error("the heartbeat has no body"));
    }
    let data = HeartbeatData::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the heartbeat is not readable: {error}")))?;
    let member = Member {
        connection: connection.clone(),
        client_id: data.client_id.as_str().into(),
        language: request.language,
        version: request.version,
        seen_ms: broker.clock.now_ms(),
    };
    let is_slave = broker.config.get().is_slave();
    for consumer in &data.consumer_data_set {
        let group = consumer.group_name.as_str();
        if group.is_empty() {
            continue;
        }
        let settings = broker.group_or_create(group);
        // A slave has the retry topics of its master.
        if let Some(settings) = settings.as_ref().filter(|_| !is_slave) {
            let flag = retry_topic_flag(consumer.unit_mode);
            let retry = name::retry_topic(group);
            let made = broker.topic_or_create(
                &retry,
                settings.retry_queue_nums,
                perm::READ | perm::WRITE,
                flag,
            );
            if let Err(refusal) = made {
                // The group can consume, but messages that it sends back are refused with the reason.
                tracing::warn!(group, topic = retry, "not created: {}", refusal.remark);
            }
        }
        let changed = broker.clients.register_consumer(consumer, member.clone());
        broker.registered_filters.heartbeat(
            group,
            consumer.subscription_data_set.iter(),
            member.seen_ms,
        );
        if changed.duplicate_id {
            tracing::warn!(
                group, client = %member.client_id, peer = %connection.peer(),
                "the same client id is alive on another address: both will take the same queues"
            );
        }
        if changed.mixed {
            tracing::warn!(
                group, client = %member.client_id,
                "members of one group subscribe differently: each heartbeat replaces the others' subscription"
            );
        }
        if changed.membership && settings.is_none_or(|s| s.notify_consumer_ids_changed_enable) {
            broker.notices.add(group);
        }
    }
    for producer in &data.producer_data_set {
        if !producer.group_name.is_empty() {
            broker
                .clients
                .register_producer(&producer.group_name, member.clone());
        }
    }
    Ok(success(request))
}
