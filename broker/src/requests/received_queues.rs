//! What operators see of a group that receives (code 31008), and how they move it.

use std::sync::Arc;

use minimq_common::acl::internal::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{MessageQueue, ReceivedQueues};
use minimq_protocol::header::GetConsumerListByGroupRequest;

use crate::services::Broker;

use super::context::{Handled, success};

/// Code 31008.
pub(crate) fn received_queues(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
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
        let unordered = broker
            .receives
            .workers
            .unordered
            .lock()
            .contains(&(group.into(), topic.clone()));
        for id in broker.log.tables().in_flight.look(group, &topic, |lane| {
            lane.queues.keys().copied().collect::<Vec<_>>()
        }) {
            let Some(mut one) = broker.positions.receive_stats(group, &topic, id) else {
                continue;
            };
            let stored =
                broker
                    .archive_reads
                    .time_for_tools(&broker.store, &topic, id, one.oldest_offset);
            one.oldest_timestamp = stored
                .ok()
                .flatten()
                .filter(|_| one.in_flight + one.waiting > 0)
                .unwrap_or(0);
            one.queue = MessageQueue::new(&*topic, &broker.identity.name, id);
            one.unordered = unordered;
            one.at_limit = at_limit;
            queues.push(one);
        }
    }
    Ok(success(request).with_body(ReceivedQueues { queues }.to_wire()))
}
