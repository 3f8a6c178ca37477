//! The requests that report how many of a group's messages are in flight or have yet to be delivered: for each queue in
//! receive mode, or in total for one topic.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{MessageQueue, ReceivedQueues};
use minimq_protocol::header::{GetConsumerListByGroupRequest, GetGroupBacklogRequest};

use super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

pub(crate) fn received_queues(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    // This request reuses another request's header, since it needs only the group name.
    let group = request
        .header::<GetConsumerListByGroupRequest<'_>>()?
        .consumer_group;
    let mut topics = broker.log.tables().in_flight.topics_of(group);
    let mut queues = Vec::new();
    topics.retain(|topic| rights.sees_group_in_topic(group, topic));
    topics.sort();
    let at_limit = broker
        .receives
        .remaining_capacity(group, &broker.config.get())
        <= 0;
    for topic in topics {
        for queue_id in broker
            .log
            .tables()
            .in_flight
            .with_topic(group, &topic, |topic_state| {
                topic_state.queues.keys().copied().collect::<Vec<_>>()
            })
        {
            let Some(mut stats) = broker.positions.receive_stats(group, &topic, queue_id) else {
                continue;
            };
            let oldest_store_time = broker.archive_reads.store_time_or_estimate(
                &broker.store,
                &topic,
                queue_id,
                stats.oldest_offset,
            );
            // 0 if the time is unknown, or the queue has no unfinished message.
            stats.oldest_timestamp = oldest_store_time
                .ok()
                .flatten()
                .filter(|_| stats.in_flight + stats.waiting > 0)
                .unwrap_or(0);
            stats.queue = MessageQueue::new(&*topic, &broker.identity.name, queue_id);
            stats.at_limit = at_limit;
            let recipients = &broker.receives.workers.recipients;
            stats.recipients = recipients.in_queue(broker.log.tables(), (group, &topic), queue_id);
            queues.push(stats);
        }
    }
    Ok(success(request).with_body(ReceivedQueues { queues }.to_wire()))
}

pub(crate) fn group_backlog(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetGroupBacklogRequest<'_> = request.header()?;
    let (group, topic) = (header.consumer_group, header.topic);
    // A slave's counts may be out of date. Only a master can lock the journal.
    drop(broker.log.journal.writer()?);
    broker.metadata.check_group_length(group)?;
    broker.metadata.check_topic_length(topic)?;
    if !broker.topics.contains(topic) {
        return Err(Refusal::no_topic(topic));
    }
    if !broker.metadata.may_auto_create_group(group) {
        broker.metadata.check_group_exists(group)?;
    }
    let backlog = broker.receives.backlog(group, topic)?;
    Ok(success(request).with_body(backlog.to_wire()))
}
