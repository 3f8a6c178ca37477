//! Offsets of groups (14, 15, 314) and of queues (29 to 32).

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    CloneGroupOffsetRequest, GetEarliestMsgStoretimeRequest, GetEarliestMsgStoretimeResponse,
    GetMaxOffsetRequest, GetMaxOffsetResponse, GetMinOffsetRequest, GetMinOffsetResponse,
    QueryConsumerOffsetRequest, QueryConsumerOffsetResponse, SearchOffsetRequest,
    SearchOffsetResponse, UpdateConsumerOffsetRequest,
};
use minimq_store::StoreError;

use crate::broker::Broker;
use crate::journal::{Change, offset_changes};
use crate::request::{Done, Handled, Refusal, RequestContext, success};

use super::Reader;

/// Code 15.
pub fn update(cx: &mut RequestContext<'_, '_>, request: &Command) {
    let done = commit(cx.broker, request, cx.connection().id());
    cx.reply_when_done(request.id(), done);
}

fn commit(broker: &Broker, request: &Command, connection: u64) -> Result<Done, Refusal> {
    let header: UpdateConsumerOffsetRequest<'_> = request.header()?;
    let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
    let is_stale = broker.new_queues.is_stale(
        (group, connection),
        topic,
        queue_id,
        header.commit_offset.max(1),
    );
    let offset = if is_stale { 0 } else { header.commit_offset };
    if request.is_oneway() {
        let reader = Reader {
            group,
            connection: None,
            topic,
            queue_id,
        };
        let offset = broker.rewinds.checked(reader, offset);
        if broker.config.get().is_slave() {
            broker.commit_on_slave(group, topic, queue_id, offset);
        } else {
            broker.commit_offset(group, topic, queue_id, offset)?;
        }
        return Ok(success(request).into());
    }
    let durability = broker.begin_change();
    let mut writer = broker.journal_writer()?;
    broker.write_offset(&mut writer, (group, topic, queue_id), offset)?;
    Ok(Done::when(durability, writer.end(), success(request)))
}

/// Code 14.
pub fn query(cx: &mut RequestContext<'_, '_>, request: Command) {
    let stored = request
        .header::<QueryConsumerOffsetRequest<'_>>()
        .map(|header| {
            let connection = cx.answers.connection().id();
            // The answer is an offset of the topic as it is now.
            let member = (header.consumer_group, connection);
            cx.broker
                .new_queues
                .is_stale(member, header.topic, header.queue_id, 0);
            cx.broker.rewinds.informs(
                header.consumer_group,
                connection,
                header.topic,
                header.queue_id,
            );
            cx.broker
                .committed(header.consumer_group, header.topic, header.queue_id)
                .filter(|offset| *offset >= 0)
        });
    match stored {
        Ok(Some(offset)) => cx.ok_with(request.id(), &QueryConsumerOffsetResponse { offset }),
        Ok(None) => {
            let connection = cx.connection().id();
            cx.slow(request, move |broker, request| {
                query_unknown(broker, request, connection)
            });
        }
        Err(error) => cx.reply(request.id(), Err(error.into())),
    }
}

/// A group without an offset starts at the first message of a queue that is still completely in memory, or that is new to it. Otherwise the
/// client chooses the offset. This start is recorded, because the client stores no offset until it has consumed a
/// message.
fn query_unknown(broker: &Arc<Broker>, request: &Command, connection: u64) -> Handled {
    let header: QueryConsumerOffsetRequest<'_> = request.header()?;
    let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
    let known = broker.topics.get(topic);
    if let Some(known) = known.filter(|topic| (0..topic.read_queue_nums).contains(&queue_id)) {
        broker.note_first_start(group, topic, known.read_queue_nums);
        let begin = broker.begin(group, topic, queue_id);
        let member = (group, connection);
        broker.clients.begins(member, topic, queue_id, begin);
        if header.set_zero_if_not_found != Some(false)
            && broker.is_added_queue(group, topic, queue_id)
        {
            return Ok(success(request).with_header(&QueryConsumerOffsetResponse { offset: begin }));
        }
    }
    if header.set_zero_if_not_found != Some(false) && broker.is_young(topic, queue_id) {
        return Ok(success(request).with_header(&QueryConsumerOffsetResponse { offset: 0 }));
    }
    Err(Refusal::new(
        response::QUERY_NOT_FOUND,
        "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
    ))
}

/// Code 30.
pub fn max(cx: &mut RequestContext<'_, '_>, request: &Command) {
    match request.header::<GetMaxOffsetRequest<'_>>() {
        Ok(header) => {
            let offset = cx
                .broker
                .store
                .reader()
                .max_offset(header.topic, header.queue_id)
                .get();
            cx.ok_with(request.id(), &GetMaxOffsetResponse { offset });
        }
        Err(error) => cx.reply(request.id(), Err(error.into())),
    }
}

/// Code 31.
pub fn min(cx: &mut RequestContext<'_, '_>, request: &Command) {
    match request.header::<GetMinOffsetRequest<'_>>() {
        Ok(header) => {
            let offset = cx
                .broker
                .store
                .reader()
                .min_offset(header.topic, header.queue_id)
                .get();
            cx.ok_with(request.id(), &GetMinOffsetResponse { offset });
        }
        Err(error) => cx.reply(request.id(), Err(error.into())),
    }
}

fn unreadable(error: &StoreError) -> Refusal {
    Refusal::error(format!("the store cannot be read: {error}"))
}

/// Code 29.
pub fn search(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: SearchOffsetRequest<'_> = request.header()?;
    let found =
        broker
            .store
            .reader()
            .offset_by_time(header.topic, header.queue_id, header.timestamp);
    let offset = found.map_err(|error| unreadable(&error))?.get();
    Ok(success(request).with_header(&SearchOffsetResponse { offset }))
}

/// Code 32.
pub fn earliest_store_time(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetEarliestMsgStoretimeRequest<'_> = request.header()?;
    let found = broker
        .store
        .reader()
        .earliest_time(header.topic, header.queue_id);
    let timestamp = found.map_err(|error| unreadable(&error))?.unwrap_or(-1);
    Ok(success(request).with_header(&GetEarliestMsgStoretimeResponse { timestamp }))
}

/// Code 314.
pub fn clone_group(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    let durability = broker.begin_change();
    let header: CloneGroupOffsetRequest<'_> = request.header()?;
    let mut writer = broker.journal_writer()?;
    let topics = match header.topic.filter(|topic| !topic.trim().is_empty()) {
        Some(topic) => vec![topic.to_owned()],
        None => broker.offsets.topics_of(header.src_group),
    };
    let mut changes = Vec::new();
    let mut count = broker.offsets.len();
    for topic in topics {
        if !broker.topics.contains(&topic) {
            continue;
        }
        let subscribed = broker.clients.subscribes(header.src_group, &topic);
        if !header.offline && subscribed == Some(false) {
            continue;
        }
        let queues = broker.offsets.queues(header.src_group, &topic);
        if let Some(last) = queues.keys().next_back() {
            count = count.saturating_sub(broker.offsets.queues(header.dest_group, &topic).len());
            count += queues.len();
            broker.check_offset_beside(count - 1, (header.dest_group, &topic, *last))?;
            let offsets = offset_changes(
                &header.dest_group.into(),
                &topic,
                &queues,
                writer.most_queues(),
            );
            let earlier = Change::OffsetsDeleted {
                group: header.dest_group.to_owned(),
                topic: Some(topic),
            };
            changes.push(earlier);
            changes.extend(offsets);
        }
    }
    writer.write(changes)?;
    Ok(Done::when(durability, writer.end(), success(request)))
}
