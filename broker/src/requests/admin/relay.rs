//! Admin requests that the broker forwards to one connected consumer (`AdminBrokerProcessor` of RocketMQ 4.9.8). The
//! consumer's answer is returned unchanged.

use bytes::Bytes;
use minimq_common::acl::AccessLevel;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::{ConsumeMessageDirectlyResultRequest, GetConsumerRunningInfoRequest};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::wire::signature::{ACCESS_KEY, SECURITY_TOKEN, SIGNATURE};
use minimq_protocol::wire::version;
use minimq_remoting::CallError;

use super::super::context::RequestContext;
use crate::base::{Refusal, spawn};
use crate::clients::Member;
use crate::services::Broker;

pub(crate) fn running_info(
    cx: &mut RequestContext<'_, '_>,
    command: Command,
) -> Result<(), Refusal> {
    let header: GetConsumerRunningInfoRequest<'_> = command.header()?;
    let member = find_consumer(cx.broker, header.consumer_group, header.client_id)?;
    // The answer reveals the filters and stats of all the consumer's topics, so the caller must be allowed to see each.
    let topics = member.topics.iter();
    cx.rights
        .require(topics.map(|topic| AccessLevel::Describe.on_topic(topic)))?;
    relay(cx, command, member, None);
    Ok(())
}

pub(crate) fn consume_directly(
    cx: &mut RequestContext<'_, '_>,
    command: Command,
) -> Result<(), Refusal> {
    let header: ConsumeMessageDirectlyResultRequest<'_> = command.header()?;
    let id = header.msg_id.unwrap_or_default();
    let client = header.client_id.unwrap_or_default();
    let message_id: OffsetId = id
        .parse()
        .map_err(|error| Refusal::error(format!("{error}")))?;
    let member = find_consumer(cx.broker, header.consumer_group, client)?;
    relay(cx, command, member, Some(message_id.physical_offset));
    Ok(())
}

fn find_consumer(broker: &Broker, group: &str, client: &str) -> Result<Member, Refusal> {
    let members = broker.clients.members_of(group);
    let member = members
        .into_iter()
        .find(|member| *member.client_id == *client);
    let member = member
        .ok_or_else(|| Refusal::error(format!("The Consumer <{group}> <{client}> not online")))?;
    if member.version < version::V3_1_8_SNAPSHOT {
        return Err(Refusal::error(format!(
            "The Consumer <{client}> Version <{}> too low to finish, please upgrade it to V3_1_8_SNAPSHOT",
            version::name(member.version)
        )));
    }
    Ok(member)
}

/// Forwards `command` to `member`. With `message_offset`, the record at that log offset becomes the request's body.
fn relay(
    cx: &mut RequestContext<'_, '_>,
    command: Command,
    member: Member,
    message_offset: Option<i64>,
) {
    let responder = cx.answers.later(command.id());
    let broker = cx.broker.clone();
    let mut forwarded = Command::request(command.code);
    for (name, value) in command.ext.iter() {
        // Leave out the caller's credentials. A signature does not cover the request code, so the consumer could reuse
        // it for other requests in the caller's name.
        if ![ACCESS_KEY, SIGNATURE, SECURITY_TOKEN].contains(&name) {
            forwarded.ext.set(name, value);
        }
    }
    forwarded.body = Bytes::copy_from_slice(&command.body);
    forwarded.serialize = member.connection.peer_serialize();
    let group = command
        .ext
        .get("consumerGroup")
        .unwrap_or_default()
        .to_owned();
    drop(command);
    spawn(async move {
        if let Some(at) = message_offset {
            forwarded.ext.set("brokerName", &broker.identity.name);
            let broker_for_read = broker.clone();
            let read = move || {
                let likely_topic = None;
                broker_for_read
                    .archive_reads
                    .message_at(&broker_for_read.store, at, likely_topic)
            };
            match tokio::task::spawn_blocking(read).await {
                Ok(Ok(Some(message))) => forwarded.body = message.into_raw(),
                Ok(Err(error)) => {
                    let remark = format!("the message at offset {at} cannot be read: {error}");
                    return responder.refuse(response::SYSTEM_ERROR, &remark);
                }
                _ => {
                    let remark = format!("there is no message at offset {at}");
                    return responder.refuse(response::SYSTEM_ERROR, &remark);
                }
            }
        }
        let client = &member.client_id;
        match member
            .connection
            .call(forwarded, broker.timings.client_answer)
            .await
        {
            Ok(answer) => responder.respond(answer),
            Err(error @ CallError::Timeout { .. }) => {
                let remark = format!("consumer <{group}> <{client}> Timeout: {error}");
                responder.refuse(response::CONSUME_MSG_TIMEOUT, &remark);
            }
            Err(error) => {
                let remark = format!("invoke consumer <{group}> <{client}> Exception: {error}");
                responder.refuse(response::SYSTEM_ERROR, &remark);
            }
        }
    });
}
