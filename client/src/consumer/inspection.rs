//! A consumer's answer to `GET_CONSUMER_RUNNING_INFO`, for admin tools.

use std::sync::Arc;

use minimq_protocol::body::{ConsumeType, ConsumerRunningInfo};

use super::membership::Membership;
use super::pulling::AssignedQueue;
use crate::connection::core::VERSION;

/// The answer follows the format of RocketMQ's Java client, without a thread dump (`jstack`).
pub(super) fn running_info(
    membership: &Membership,
    consume_type: ConsumeType,
    topics: &[String],
    queues: &[Arc<AssignedQueue>],
) -> ConsumerRunningInfo {
    let Membership {
        core,
        group,
        settings,
        stats,
        ..
    } = membership;
    let name_servers = core
        .name_servers
        .list()
        .iter()
        .map(|addr| format!("{addr};"))
        .collect();
    let properties = [
        (ConsumerRunningInfo::NAMESERVER_ADDR, name_servers),
        (
            ConsumerRunningInfo::CONSUME_TYPE,
            consume_type.as_str().to_owned(),
        ),
        (
            ConsumerRunningInfo::CONSUME_ORDERLY,
            settings.is_ordered.to_string(),
        ),
        (
            ConsumerRunningInfo::THREADPOOL_CORE_SIZE,
            settings.concurrency.to_string(),
        ),
        (
            ConsumerRunningInfo::CONSUMER_START_TIMESTAMP,
            stats.started_ms.to_string(),
        ),
        (
            ConsumerRunningInfo::CLIENT_VERSION,
            format!("minimq-client {VERSION}"),
        ),
        ("consumerGroup", group.clone()),
        ("messageModel", settings.model().as_str().to_owned()),
        ("pullBatchSize", settings.pull_batch().to_string()),
        ("allocateMessageQueueStrategy", settings.allocation.name()),
    ];
    ConsumerRunningInfo {
        jstack: None,
        mq_table: queues
            .iter()
            .map(|assigned| ((*assigned.queue).clone(), assigned.info()))
            .collect(),
        properties: properties
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
        status_table: stats.snapshot(topics),
        subscription_set: membership.subscription_data(),
    }
}
