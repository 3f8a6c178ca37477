//! Requests that commit, query and copy consumer offsets, and that look up the offsets of a queue.

use std::sync::Arc;

use minimq_protocol::code::request::UPDATE_CONSUMER_OFFSET;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    BY_CONSUMER_FIELD, FROM_BEGINNING_FIELD, GetEarliestMsgStoretimeRequest,
    GetEarliestMsgStoretimeResponse, GetMaxOffsetRequest, GetMaxOffsetResponse,
    GetMinOffsetRequest, GetMinOffsetResponse, QueryConsumerOffsetRequest,
    QueryConsumerOffsetResponse, SEEK_FIELD, STARTED_MS_AGO_FIELD, STRICT_END_FIELD,
    SearchOffsetRequest, SearchOffsetResponse, UpdateConsumerOffsetRequest,
};
use minimq_protocol::{Command, Language};
use minimq_remoting::{CloseReason, Connection};
use minimq_store::{QueueOffset, StoreError};

use super::context::{Handled, PendingResponse, RequestContext, success, was_forwarded};
use super::reset::seek;
use crate::base::Refusal;
use crate::consume::positions::{CommitKind, EndRule, GroupQueue, Lookup};
use crate::services::Broker;

pub(crate) fn update(cx: &mut RequestContext<'_, '_>, request: &Command) -> Result<(), Refusal> {
    let header: UpdateConsumerOffsetRequest<'_> = request.header()?;
    let change = if request.ext.contains(SEEK_FIELD) {
        let target = [(header.queue_id, header.commit_offset)].into();
        seek(cx.broker, (header.consumer_group, header.topic), &target)?
    } else {
        let positions = &cx.broker.positions;
        positions.commit(&header, &mut cx.session.reads, commit_kind(request))?
    };
    PendingResponse::after(change, success(request)).send(cx.broker, request.id(), cx.answers);
    Ok(())
}

fn commit_kind(request: &Command) -> CommitKind {
    // RocketMQ's Go client never awaits the answer, but does not flag its commits as one-way.
    if request.is_oneway() || request.language == Language::Go {
        CommitKind::Oneway
    } else if has_consumer_mark(request) {
        CommitKind::AwaitedByConsumer
    } else {
        CommitKind::Awaited
    }
}

/// `ext.contains` would miss the empty value that `mark_consumer_commit` sets.
fn has_consumer_mark(request: &Command) -> bool {
    request.ext.iter().any(|(key, _)| key == BY_CONSUMER_FIELD)
}

/// Prepares a request for forwarding. The master learns neither that a commit was one-way nor what its sender has
/// pulled. Without the mark, it would take a consumer's outdated offset for an operator's choice.
pub(super) fn mark_consumer_commit(cx: &RequestContext<'_, '_>, request: Command) -> Command {
    let is_by_consumer = |header: UpdateConsumerOffsetRequest<'_>| {
        let queue = GroupQueue::new(header.consumer_group, header.topic, header.queue_id);
        let positions = &cx.broker.positions;
        !positions.is_by_operator(&cx.session.reads, queue, commit_kind(&request))
    };
    if request.code == UPDATE_CONSUMER_OFFSET
        && !has_consumer_mark(&request)
        && request.header().is_ok_and(is_by_consumer)
    {
        // An empty value leaves the client's signature valid.
        request.with_ext(BY_CONSUMER_FIELD, "")
    } else {
        request
    }
}

/// Refuses an offset query by closing its connection, so that the consumer retries. RocketMQ's consumer would treat any
/// error as "no offset", and skip to the end of the queue.
pub(super) fn refuse_query(connection: &Connection, reason: &'static str) {
    connection.close(CloseReason::Requested(reason));
}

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
    // All clients of a slave share its connection, so one client's query says nothing about the next commit there.
    if !was_forwarded(&request) {
        positions.record_query(&mut cx.session.reads, queue, end_rule_of(&request));
    }
    let Some(offset @ 0..) = positions.committed(group, topic, queue_id) else {
        if request.ext.contains(FROM_BEGINNING_FIELD) {
            positions.announce_start_at_beginning(group, topic);
        }
        return cx.run_blocking(request, query_without_offset);
    };
    cx.ok_with(request.id(), &QueryConsumerOffsetResponse { offset });
    Ok(())
}

/// Handles a query for a queue in which the group has no offset. Answers with the queue's beginning if the group has to
/// start there, unless `setZeroIfNotFound=false`. Otherwise answers "not found", which lets the client choose.
///
/// Another set's master sends this query with `STARTED_MS_AGO_FIELD` to announce when the group started there. The
/// group then starts at that time here too.
fn query_without_offset(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: QueryConsumerOffsetRequest<'_> = request.header()?;
    let queue = GroupQueue::new(header.consumer_group, header.topic, header.queue_id);
    let rule = end_rule_of(request);
    let age_ms = request.ext.get(STARTED_MS_AGO_FIELD);
    if let Some(age_ms) = age_ms.and_then(|age| age.parse().ok()) {
        let since_ms = broker.clock.now_ms().saturating_sub(age_ms);
        broker.positions.start_as_announced(queue, since_ms, rule)?;
    } else if header.set_zero_if_not_found != Some(false)
        && let Some(default) = broker.positions.default_offset(queue, rule)
    {
        // After `query` found no offset, a pull of another queue may have stored the group's start offsets for all
        // queues. `default_offset` then mistakes this queue for a newly added one and returns its beginning, so prefer
        // the stored offset.
        let stored = (broker.positions).committed(queue.group, queue.topic, queue.queue_id);
        let offset = stored.filter(|offset| *offset >= 0).unwrap_or(default);
        return Ok(success(request).with_header(&QueryConsumerOffsetResponse { offset }));
    }
    Err(Refusal::new(
        response::QUERY_NOT_FOUND,
        "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
    ))
}

/// Remembers that the consumer has looked up an offset, since its next pull or commit may jump to that offset.
fn record_lookup(cx: &mut RequestContext<'_, '_>, queue: (&str, i32), lookup: Lookup) {
    let positions = &cx.broker.positions;
    positions.record_lookup(&mut cx.session.reads, queue, lookup);
}

pub(crate) fn max_offset(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let header: GetMaxOffsetRequest<'_> = request.header()?;
    let reader = cx.broker.store.reader();
    let offset = reader.max_offset(header.topic, header.queue_id).get();
    record_lookup(cx, (header.topic, header.queue_id), Lookup::End(offset));
    cx.ok_with(request.id(), &GetMaxOffsetResponse { offset });
    Ok(())
}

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

pub(crate) fn search(cx: &mut RequestContext<'_, '_>, request: Command) -> Result<(), Refusal> {
    let header: SearchOffsetRequest<'_> = request.header()?;
    record_lookup(
        cx,
        (header.topic, header.queue_id),
        Lookup::Time(header.timestamp),
    );
    cx.run_blocking(request, search_store)
}

fn search_store(broker: &Arc<Broker>, request: &Command) -> Handled {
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

/// Returns the store time of a queue's oldest message, or -1.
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

pub(crate) fn clone_group(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let change = broker.positions.clone_group(&request.header()?)?;
    Ok(PendingResponse::after(change, success(request)))
}

pub(super) fn end_rule_of(request: &Command) -> EndRule {
    if request.ext.contains(STRICT_END_FIELD) {
        EndRule::Strict
    } else {
        EndRule::UnlessYoung
    }
}
