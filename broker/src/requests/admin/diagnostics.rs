//! Read-only diagnostic requests that RocketMQ does not have. Each lists only the topics and groups that the caller may
//! see.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{
    DamagedRecordBody, DamagedRecordList, HeldPullBody, HeldPullList, MessageQueue,
    MixedSubscriptions, QueueLockBody, QueueLockList,
};

use super::super::context::{Handled, success};
use crate::services::Broker;

pub(crate) fn damaged_records(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut ranges = broker.store.log_store().damage().ranges();
    ranges.retain(|range| {
        let record = range.record.as_ref();
        record.is_none_or(|record| rights.sees_topic(&record.topic))
    });
    let records = ranges.into_iter().map(|range| DamagedRecordBody {
        from: range.from.get(),
        queue: range
            .record
            .as_ref()
            .map(|record| MessageQueue::new(&record.topic, &broker.identity.name, record.queue_id)),
        queue_offset: range.record.map_or(-1, |record| record.queue_offset.get()),
        reason: range.reason,
        to: range.to.get(),
    });
    let body = DamagedRecordList {
        records: records.collect(),
    };
    Ok(success(request).with_body(body.to_wire()))
}

/// Lists the groups whose members differ in their subscriptions.
pub(crate) fn mixed_subscriptions(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let mut groups = broker.clients.mixed();
    groups.retain(|group, _| rights.sees_group(group));
    for member in groups.values_mut().flatten() {
        member.topics.retain(|topic| rights.sees_topic(topic));
    }
    let body = MixedSubscriptions { groups };
    Ok(success(request).with_body(body.to_wire()))
}

/// Lists the queues on which long polls wait.
pub(crate) fn held_pulls(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let pulls = broker
        .held
        .snapshot()
        .into_iter()
        .filter(|(topic, ..)| rights.sees_topic(topic))
        .map(|(topic, queue_id, count, longest_wait)| HeldPullBody {
            count: count as i64,
            longest_ms: longest_wait.as_millis() as i64,
            queue: MessageQueue::new(topic, &broker.identity.name, queue_id),
        });
    let body = HeldPullList {
        pulls: pulls.collect(),
    };
    Ok(success(request).with_body(body.to_wire()))
}

pub(crate) fn queue_locks(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let locks = broker
        .locks
        .snapshot()
        .into_iter()
        .filter(|(group, queue, _)| rights.sees_group_in_topic(group, &queue.topic))
        .map(|(group, queue, lock)| QueueLockBody {
            client_id: lock.client_id,
            group,
            queue,
            refreshed_timestamp: lock.refreshed_ms,
        });
    let body = QueueLockList {
        locks: locks.collect(),
    };
    Ok(success(request).with_body(body.to_wire()))
}
