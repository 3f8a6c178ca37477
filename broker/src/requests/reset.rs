//! Admin requests that reset a consumer group's offsets, and that ask its clients for their offsets. For a group in
//! pull mode, the broker stores the new offsets, and also sends them to the clients, so that push consumers drop what
//! they have buffered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::{ConsumeType, GetConsumerStatusBody, MessageQueue, ResetOffsetBody};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{GetConsumerStatusRequest, ResetOffsetRequest, SEEK_TIME_FIELD};
use minimq_protocol::{Command, Language};

use super::context::{Handled, PendingResponse, success};
use super::offsets::store_read_refusal;
use crate::base::Refusal;
use crate::clients::Member;
use crate::log::PendingChange;
use crate::services::Broker;
use crate::state::{MAX_QUEUES, QueueOffsets, Step};

/// First client version that knows these requests (V3_0_7_SNAPSHOT).
const MIN_CLIENT_VERSION: i32 = 28;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

fn client_too_old(version: i32) -> Refusal {
    Refusal::error(format!(
        "the client does not support this feature. version={version}"
    ))
}

pub(super) fn check_group_exists(broker: &Broker, group: &str) -> Result<(), Refusal> {
    let is_known = broker.groups.get(group).is_some()
        || broker.clients.is_online(group)
        || !broker.offsets.topics_of(group).is_empty();
    if is_known {
        Ok(())
    } else {
        Err(Refusal::error(format!(
            "THe consumer group <{group}> not exist"
        )))
    }
}

pub(super) fn check_versions(members: &[Member]) -> Result<(), Refusal> {
    match members
        .iter()
        .find(|member| member.version < MIN_CLIENT_VERSION)
    {
        Some(member) => Err(client_too_old(member.version)),
        None => Ok(()),
    }
}

/// Stores new offsets for a group in pull mode, and redirects its next pulls to those offsets.
pub(super) fn seek(
    broker: &Broker,
    (group, topic): (&str, &str),
    targets: &QueueOffsets,
) -> Result<PendingChange, Refusal> {
    let durability = broker.log.capture_durability();
    let mut writer = broker.log.writer()?;
    broker
        .positions
        .seek(&mut writer, (group, topic), targets)?;
    let change = durability.for_change_ending_at(writer.end());
    drop(writer);
    broker.pulls.end_polls_after_seek((group, topic), targets);
    Ok(change)
}

/// Refuses to reset a broadcasting group whose members poll with RocketMQ's client. Such members keep their own offsets
/// and, unlike push consumers, ignore the notice of a reset.
fn check_broadcasters_follow(broker: &Broker, name: &str) -> Result<(), Refusal> {
    let group = broker.clients.group(name);
    let polling = group.filter(|group| group.consume_type == Some(ConsumeType::ConsumeActively));
    let mut members = polling.iter().flat_map(|group| &group.members);
    // Only mini-MQ's own client reports a `library_version`. It obeys the notice even when it polls.
    match members.find(|member| member.library_version.is_none()) {
        Some(member) => Err(Refusal::error(format!(
            "group {name} broadcasts, and its member {} polls with offsets of its own, which no broker can move: let \
             the application seek",
            member.client_id
        ))),
        None => Ok(()),
    }
}

fn encode_for(language: Language, offsets: &ResetOffsetBody) -> Vec<u8> {
    match language {
        Language::Cpp => offsets.to_json_for_cpp(),
        _ => offsets.to_wire(),
    }
}

pub(super) fn notify_members(
    broker: &Broker,
    members: &[Member],
    header: &ResetOffsetRequest<'_>,
    offsets: &ResetOffsetBody,
    tool_language: Language,
) {
    for member in members {
        // With `--cplus`, the tool gives C++ as its own language, to say that the members are C++ clients.
        let language = match tool_language {
            Language::Cpp => tool_language,
            _ => member.language,
        };
        let notice = Command::request_with(request::RESET_CONSUMER_CLIENT_OFFSET, header)
            .with_ext(SEEK_TIME_FIELD, &broker.clock.now_ms().to_string())
            .with_body(encode_for(language, offsets))
            .with_serialize(member.connection.peer_serialize());
        if let Err(error) = member.connection.oneway(notice) {
            tracing::warn!(client = %member.client_id, %error, "the reset did not reach a consumer");
        }
    }
}

pub(super) fn check_queue_exists(
    broker: &Broker,
    topic: &str,
    queue_id: i32,
) -> Result<(), Refusal> {
    let known = broker.topics.get(topic);
    if known.is_some_and(|topic| (0..topic.read_queue_nums).contains(&queue_id)) {
        return Ok(());
    }
    let remark = format!("topic {topic} has no queue {queue_id} at this broker");
    Err(Refusal::new(response::TOPIC_NOT_EXIST, remark))
}

/// Refuses an offset outside a queue. Returns the start and the end of the queue.
pub(super) fn check_offset(
    broker: &Broker,
    topic: &str,
    queue_id: i32,
    offset: i64,
) -> Result<(i64, i64), Refusal> {
    let reader = broker.store.reader();
    let min = broker.positions.first_offset(topic, queue_id);
    let max = reader.max_offset(topic, queue_id).get().max(min);
    if !(min..=max).contains(&offset) {
        return Err(Refusal::error(format!(
            "the offset must be from {min} to {max}, the ends of the queue, not {offset}"
        )));
    }
    Ok((min, max))
}

/// The tools of RocketMQ 5.x send the offset -1 when they reset to a time.
fn explicit_offset(header: &ResetOffsetRequest<'_>) -> Option<i64> {
    header.offset.filter(|offset| *offset != -1)
}

fn new_offset(
    broker: &Broker,
    header: &ResetOffsetRequest<'_>,
    queue_id: i32,
) -> Result<i64, Refusal> {
    let topic = header.topic;
    // With an explicit offset, ignore `isForce`: RocketMQ's tool never sets that flag then, even for a move forward.
    if let Some(offset) = explicit_offset(header) {
        check_offset(broker, topic, queue_id, offset)?;
        return Ok(offset);
    }
    // The timestamp -1 means the end of the queue.
    let target = if header.timestamp == -1 {
        broker.store.reader().max_offset(topic, queue_id).get()
    } else {
        broker
            .positions
            .first_offset_at_or_after(topic, queue_id, header.timestamp)
            .map_err(|error| store_read_refusal(&error))?
    };
    // Without `isForce`, a reset only moves backwards.
    if header.is_force {
        return Ok(target);
    }
    Ok(target.min(broker.positions.position(header.group, topic, queue_id)))
}

/// Resets a group in a topic to a time, or in one queue to an offset.
pub(crate) fn reset(broker: &Arc<Broker>, command: &Command) -> Result<PendingResponse, Refusal> {
    let durability = broker.log.capture_durability();
    let header: ResetOffsetRequest<'_> = command.header()?;
    let group = header.group;
    let topic_name = header.topic;
    let topic = broker.topics.get(topic_name).ok_or_else(|| {
        Refusal::error(format!(
            "[reset-offset] reset offset failed, no topic in this broker. topic={topic_name}"
        ))
    })?;
    check_group_exists(broker, group)?;
    let members = broker.clients.members_of(group);
    check_versions(&members)?;
    let only_queue = header.queue_id.filter(|queue_id| *queue_id >= 0);
    let queue_ids = match only_queue {
        Some(queue_id) => {
            check_queue_exists(broker, topic_name, queue_id)?;
            queue_id..queue_id + 1
        }
        None if explicit_offset(&header).is_some() => {
            return Err(Refusal::error(
                "an offset belongs to one queue: name that queue in queueId",
            ));
        }
        None => 0..topic.read_queue_nums.min(MAX_QUEUES),
    };
    let mut table = BTreeMap::new();
    for queue_id in queue_ids {
        let queue = MessageQueue::new(topic_name, &broker.identity.name, queue_id);
        table.insert(queue, new_offset(broker, &header, queue_id)?);
    }
    let targets = QueueOffsets::from_iter(
        table
            .iter()
            .map(|(queue, offset)| (queue.queue_id, *offset)),
    );
    let is_assigned_pop = broker.receives.receive_mode(group, topic_name).is_some();
    let change = if is_assigned_pop || broker.log.tables().consumes_by_pop(group, topic_name) {
        let steps = table
            .iter()
            .map(|(queue, offset)| (queue.queue_id, Step::Reset((*offset).max(0))));
        let receives = &broker.receives;
        durability.for_change_ending_at(receives.move_pop_position(
            group,
            topic_name,
            &targets,
            steps.collect(),
        )?)
    } else if broker.clients.broadcasts(group) {
        check_broadcasters_follow(broker, group)?;
        PendingChange::NONE
    } else if members.is_empty() && only_queue.is_none() {
        // A tool that gets this error stores the offsets itself. But RocketMQ's tools do not do so when they reset a
        // single queue, so the broker stores that offset in the next branch.
        return Err(Refusal::new(
            response::CONSUMER_NOT_ONLINE,
            format!(
                "Consumer not online, so can not reset offset, Group: {group} Topic: {topic_name} Timestamp: {}",
                header.timestamp
            ),
        ));
    } else {
        seek(broker, (group, topic_name), &targets)?
    };
    let body = ResetOffsetBody {
        offset_table: table,
    };
    notify_members(broker, &members, &header, &body, command.language);
    tracing::info!(
        group,
        topic = topic_name,
        timestamp = header.timestamp,
        queue_id = only_queue,
        offset = explicit_offset(&header),
        "offsets reset"
    );
    let answer = success(command).with_body(encode_for(command.language, &body));
    Ok(PendingResponse::after(change, answer))
}

pub(crate) fn consumer_status(broker: &Arc<Broker>, command: &Command) -> Handled {
    let header: GetConsumerStatusRequest<'_> = command.header()?;
    let members = broker.clients.members_of(header.group);
    if members.is_empty() {
        return Err(Refusal::error(format!(
            "No Any Consumer online in the consumer group: [{}]",
            header.group
        )));
    }
    let runtime = tokio::runtime::Handle::current();
    let mut body = GetConsumerStatusBody::default();
    for member in members {
        // Despite its name, `client_addr` holds a client id.
        let asks_for_another_member = header
            .client_addr
            .is_some_and(|requested| !requested.is_empty() && *requested != *member.client_id);
        if asks_for_another_member {
            continue;
        }
        if member.version < MIN_CLIENT_VERSION {
            return Err(client_too_old(member.version));
        }
        let status_request =
            Command::request_with(request::GET_CONSUMER_STATUS_FROM_CLIENT, &header)
                .with_serialize(member.connection.peer_serialize());
        let answer = runtime.block_on(member.connection.call(status_request, STATUS_TIMEOUT));
        match answer.map(|answer| (answer.code, GetConsumerStatusBody::from_json(&answer.body))) {
            Ok((response::SUCCESS, Ok(status))) => {
                body.consumer_table
                    .insert(member.client_id.to_string(), status.message_queue_table);
            }
            other => {
                tracing::warn!(client = %member.client_id, ?other, "a consumer did not tell its status")
            }
        }
    }
    Ok(success(command).with_body(body.to_wire()))
}
