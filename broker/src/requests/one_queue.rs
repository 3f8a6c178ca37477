//! The admin request that moves a consumer group's offset in a single queue, for example past a message that blocks it
//! (code 31007). RocketMQ's reset request (code 222) is unsafe for this: brokers that do not know its field `queueId`
//! reset all queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::{ConsumeType, MessageModel, MessageQueue, ResetOffsetBody};
use minimq_protocol::header::{MoveQueueOffsetRequest, ResetOffsetRequest};

use crate::base::Refusal;
use crate::consume::retries::Attempts;
use crate::services::Broker;
use crate::state::Step;

use super::context::{PendingResponse, success};
use super::reset::{
    check_group_exists, check_offset, check_queue_exists, check_versions, notify_members, seek,
};

const DEAD_LETTER_REASON: &str = "it blocked its queue, and an operator moved it here";

/// Moves the group from the offset `header.from` to `header.to`. With `header.dead_letter`, first makes the message at
/// `from` a dead letter.
pub(crate) fn move_queue_offset(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let durability = broker.log.capture_durability();
    let header: MoveQueueOffsetRequest<'_> = request.header()?;
    let group = header.group;
    let topic = header.topic;
    let queue_id = header.queue_id;
    // Fail early if this broker cannot write changes.
    drop(broker.log.writer()?);
    let _guard = broker.retries.dead_letter_lock.lock();
    validate_move(broker, &header)?;
    broker.positions.check_commit(group, topic, queue_id)?;
    let members = broker.clients.members_of(group);
    check_versions(&members)?;
    if header.dead_letter {
        let message_location = (topic, queue_id, header.from);
        let attempts = broker
            .log
            .tables()
            .with_in_flight_queue((group, topic), queue_id, |queue| {
                queue.pending_at(header.from)
            })
            .flatten()
            .filter(|run| run.attempts > 0)
            .map_or(Attempts::OneMore, |run| {
                Attempts::Exhausted(run.attempts as i32)
            });
        // No need to wait for the dead letter to be durable: the answer waits for the offset's record, which is later
        // in the log.
        let _ =
            broker
                .retries
                .dead_letter(group, message_location, attempts, DEAD_LETTER_REASON)?;
    }
    let new_offsets = [(queue_id, header.to)].into();
    let change = if let Some(cursor) = broker
        .positions
        .receive_stats(group, topic, queue_id)
        .map(|stats| stats.cursor)
    {
        // The group is in receive mode. A forward move ends the pending messages in `from..to`, and advances the cursor
        // past the unread ones. Messages outside that range stay in flight.
        let steps = if header.from < header.to {
            let pending_end = header.to.min(cursor).max(header.from);
            vec![
                Step::End(header.from..pending_end),
                Step::Advance(header.to),
            ]
        } else {
            vec![Step::Reset(header.to)]
        };
        let steps = steps.into_iter().map(|step| (queue_id, step)).collect();
        durability.for_change_ending_at(broker.receives.move_pop_position(
            group,
            topic,
            &new_offsets,
            steps,
        )?)
    } else {
        seek(broker, (group, topic), &new_offsets)?
    };
    // Send the members an ordinary reset notification that lists only this queue.
    let queue = MessageQueue::new(topic, &broker.identity.name, queue_id);
    let offset_table = BTreeMap::from([(queue, header.to)]);
    let notice = ResetOffsetRequest {
        topic,
        group,
        timestamp: -1,
        is_force: true,
        queue_id: None,
        offset: None,
    };
    let offsets = ResetOffsetBody { offset_table };
    notify_members(broker, &members, &notice, &offsets, request.language);
    let from = header.from;
    let to = header.to;
    tracing::info!(group, topic, queue_id, from, to, "offset moved on request");
    Ok(PendingResponse::after(change, success(request)))
}

fn validate_move(broker: &Broker, header: &MoveQueueOffsetRequest<'_>) -> Result<(), Refusal> {
    let group = header.group;
    let topic = header.topic;
    let queue_id = header.queue_id;
    check_queue_exists(broker, topic, queue_id)?;
    check_group_exists(broker, group)?;
    let online_group = broker.clients.group(group);
    if let Some(online_group) = &online_group {
        if online_group.model == Some(MessageModel::Broadcasting) {
            return Err(Refusal::error(format!(
                "group {group} broadcasts, so each member has an offset of its own: `mqadmin group seek` moves them all"
            )));
        }
        // Refuse running pull consumers, which manage their own offsets, unlike push consumers (`ConsumePassively`).
        // The gRPC SDKs' simple consumers also declare the pull type, but they are in receive mode, and can be moved.
        let is_in_pull_mode = broker
            .positions
            .receive_stats(group, topic, queue_id)
            .is_none();
        if is_in_pull_mode
            && !matches!(
                online_group.consume_type,
                Some(ConsumeType::ConsumePassively | ConsumeType::ConsumePop)
            )
        {
            return Err(Refusal::error(format!(
                "the members of group {group} pull by themselves, and may not follow: stop them first"
            )));
        }
    }
    let (queue_start, queue_end) = check_offset(broker, topic, queue_id, header.to)?;
    // `from` must normally equal the group's stored position. There are two exceptions. If the messages there have
    // expired, any offset up to the queue's start is accepted. Online members in pull mode may be ahead of what they
    // have committed, so for them any offset up to the queue's end is accepted.
    let position = broker
        .positions
        .position(group, topic, queue_id)
        .min(queue_end);
    let is_online_in_pull_mode = online_group.is_some()
        && broker
            .positions
            .receive_stats(group, topic, queue_id)
            .is_none();
    let max_accepted_from = if is_online_in_pull_mode {
        queue_end
    } else {
        position.max(queue_start)
    };
    if !(position..=max_accepted_from).contains(&header.from) {
        return Err(Refusal::error(format!(
            "group {group} is at offset {position} of that queue, not at {}: nothing was changed",
            header.from
        )));
    }
    Ok(())
}
