//! Requests that commit, query and copy consumer offsets, and that look up the offsets of a queue. `broker.positions`
//! is the service that tracks how far each group has consumed.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    GetEarliestMsgStoretimeRequest, GetEarliestMsgStoretimeResponse, GetMaxOffsetRequest,
    GetMaxOffsetResponse, GetMinOffsetRequest, GetMinOffsetResponse, QueryConsumerOffsetRequest,
    QueryConsumerOffsetResponse, SearchOffsetRequest, SearchOffsetResponse,
};
use minimq_remoting::{CloseReason, Connection};
use minimq_store::{QueueOffset, StoreError};

use crate::base::Refusal;
use crate::consume::positions::GroupQueue;
use crate::services::Broker;

use super::context::{Handled, PendingResponse, RequestContext, success};

/// Commits a group's offset (code 15).
pub(crate) fn update(
    cx: &RequestContext<'_, '_>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let connection = cx.connection().id();
    let change = cx
        .broker
        .positions
        .commit(&request.header()?, connection, request.is_oneway())?;
    Ok(PendingResponse::after(change, success(request)))
}

/// Refuses an offset query by closing its connection, so that the consumer retries. RocketMQ's consumer would treat any
/// error as "no offset", and skip to the end of the queue.
pub(super) fn refuse_query(connection: &Connection, reason: &'static str) {
    connection.close(CloseReason::Requested(reason));
}

/// Returns a group's committed offset (code 14).
pub(crate) fn query(cx: &mut RequestContext<'_, '_>, request: Command) -> Result<(), Refusal> {
    if cx.broker.log.has_yet_to_catch_up() {
        refuse_query(
            cx.connection(),
            "the slave has not caught up with a master yet",
        );
        return Ok(());
    }
    let header: QueryConsumerOffsetRequest<'_> = request.header()?;
    let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
    let queue = GroupQueue::new(group, topic, queue_id);
    let positions = &cx.broker.positions;
    let connection = cx.connection().id();
    // The offset that a running consumer holds can become invalid: its topic is recreated (tracked by `new_queues`), or
    // a failover shortens its queue (tracked by `rewinds`). The broker then distrusts that consumer's offsets. This
    // query gives it a valid one, so both trackers can trust it again. `is_stale` is called only for its side effect:
    // with offset 0, it records that the consumer has started afresh.
    positions.new_queues.is_stale(queue, connection, 0);
    positions.rewinds.mark_synced(queue, connection);
    let Some(offset @ 0..) = positions.committed(group, topic, queue_id) else {
        return cx.run_blocking(request, move |broker, request| {
            query_without_offset(broker, request, connection)
        });
    };
    cx.ok_with(request.id(), &QueryConsumerOffsetResponse { offset });
    Ok(())
}

/// Answers a query for which there is no committed offset. The first rule that applies decides:
///
/// 1. With `setZeroIfNotFound=false`, the client wants no default: the answer is "not found".
/// 2. If the queue may have been added after the group began to read the topic, the group starts at its first message.
/// 3. If the queue is so young that all its messages are still in memory, the group starts at offset 0.
/// 4. Otherwise the answer is "not found", and the client chooses where to start.
fn query_without_offset(broker: &Arc<Broker>, request: &Command, connection: u64) -> Handled {
    let header: QueryConsumerOffsetRequest<'_> = request.header()?;
    let group = header.consumer_group;
    let topic = header.topic;
    let queue_id = header.queue_id;
    let topic_config = broker.topics.get(topic);
    if let Some(topic_config) =
        topic_config.filter(|topic| (0..topic.read_queue_nums).contains(&queue_id))
    {
        // If the group is new to the topic, remember which queues exist now, so that rule 2 does not count them as
        // added.
        broker
            .positions
            .record_first_start(group, topic, topic_config.read_queue_nums);
        // The client commits no offset until it has consumed a message, so work out where it will start. `record_start`
        // stores the time of a start that skips messages, and `begins` keeps the offset with the online group.
        let start_offset = broker.positions.start_offset(group, topic, queue_id);
        broker
            .positions
            .record_start(group, topic, queue_id, start_offset);
        let member = (group, connection);
        broker.clients.begins(member, topic, queue_id, start_offset);
        if header.set_zero_if_not_found != Some(false)
            && broker.positions.is_added_queue(group, topic, queue_id)
        {
            return Ok(success(request).with_header(&QueryConsumerOffsetResponse {
                offset: start_offset,
            }));
        }
    }
    if header.set_zero_if_not_found != Some(false)
        && broker.positions.is_fully_in_memory(topic, queue_id)
    {
        return Ok(success(request).with_header(&QueryConsumerOffsetResponse { offset: 0 }));
    }
    Err(Refusal::new(
        response::QUERY_NOT_FOUND,
        "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
    ))
}

/// Returns a queue's end offset (code 30).
pub(crate) fn max_offset(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let header: GetMaxOffsetRequest<'_> = request.header()?;
    let reader = cx.broker.store.reader();
    let offset = reader.max_offset(header.topic, header.queue_id).get();
    cx.ok_with(request.id(), &GetMaxOffsetResponse { offset });
    Ok(())
}

/// Returns a queue's first offset (code 31).
pub(crate) fn min_offset(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let header: GetMinOffsetRequest<'_> = request.header()?;
    let reader = cx.broker.store.reader();
    let offset = reader.min_offset(header.topic, header.queue_id).get();
    cx.ok_with(request.id(), &GetMinOffsetResponse { offset });
    Ok(())
}

pub(super) fn store_read_refusal(error: &StoreError) -> Refusal {
    Refusal::error(format!("the store cannot be read: {error}"))
}

/// Finds a queue offset by store time (code 29).
pub(crate) fn search(broker: &Arc<Broker>, request: &Command) -> Handled {
    let SearchOffsetRequest {
        topic,
        queue_id,
        timestamp,
        boundary_type,
        ..
    } = request.header()?;
    let found = match boundary_type.map(str::to_ascii_uppercase).as_deref() {
        Some("LOWER") => broker
            .positions
            .first_offset_at_or_after(topic, queue_id, timestamp),
        Some("UPPER") => broker
            .positions
            .last_offset_at_or_before(topic, queue_id, timestamp),
        Some(other) => {
            return Err(Refusal::error(format!(
                "boundaryType is LOWER or UPPER, not {other:.20}"
            )));
        }
        // Clients of 4.x name no boundary, and expect the nearest message.
        None => broker
            .store
            .reader()
            .offset_by_time(topic, queue_id, timestamp)
            .map(QueueOffset::get),
    };
    let offset = found.map_err(|error| store_read_refusal(&error))?;
    Ok(success(request).with_header(&SearchOffsetResponse { offset }))
}

/// Returns the store time of a queue's oldest message, or -1 (code 32).
pub(crate) fn earliest_store_time(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetEarliestMsgStoretimeRequest<'_> = request.header()?;
    let found = broker
        .store
        .reader()
        .earliest_time(header.topic, header.queue_id);
    let timestamp = found
        .map_err(|error| store_read_refusal(&error))?
        .unwrap_or(-1);
    Ok(success(request).with_header(&GetEarliestMsgStoretimeResponse { timestamp }))
}

/// Copies the offsets of one group to another (code 314).
pub(crate) fn clone_group(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let change = broker.positions.clone_group(&request.header()?)?;
    Ok(PendingResponse::after(change, success(request)))
}
