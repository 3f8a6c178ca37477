//! Admin requests for the archive.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::ArchiveStatus;
use minimq_protocol::header::{
    ArchiveOrphansRequest, GetArchiveStatusRequest, RecoverExpiredRequest, VerifyArchiveRequest,
};
use tokio::runtime::Handle;

use super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

fn require_topic(broker: &Broker, topic: Option<&str>) -> Result<(), Refusal> {
    match topic.filter(|topic| !broker.topics.contains(topic)) {
        Some(topic) => Err(Refusal::no_topic(topic)),
        None => Ok(()),
    }
}

/// Uses only local state, so it works during an outage of the archive.
pub(super) fn status(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: GetArchiveStatusRequest<'_> = request.header()?;
    require_topic(broker, header.topic)?;
    let status = broker.archiver.status();
    let mut body = ArchiveStatus::default();
    body.location = status.location;
    body.is_read_only = status.is_read_only;
    body.trouble = status.problem.or_else(|| broker.archive_reads.failure());
    body.held_bytes = status.held_bytes;
    body.local_hours = broker.config.get().store.file_reserved_time;

    // Later sources of a topic's retention override earlier ones: the commit log's default, the topic's attribute
    // `reserve.time`, and the retention that the archiver applies.
    let mut hours_by_topic = BTreeMap::new();
    hours_by_topic.extend(
        header
            .topic
            .map(|topic| (topic.to_owned(), body.local_hours)),
    );
    hours_by_topic.extend(broker.retention.reserve_times());
    hours_by_topic.extend(
        status
            .topics
            .iter()
            .map(|retention| (retention.topic.clone(), retention.hours)),
    );
    hours_by_topic.retain(|topic, _| {
        header.topic.is_none_or(|requested| requested == topic) && rights.sees_topic(topic)
    });
    let retentions = status.topics.into_iter();
    let mut archived: BTreeMap<_, _> = retentions
        .map(|retention| (retention.topic.clone(), retention))
        .collect();
    for (topic, hours) in hours_by_topic {
        let mut retention = archived.remove(&topic).unwrap_or_default();
        retention.local_first_ms = local_first_ms(broker, &topic)?;
        retention.topic = topic;
        retention.hours = hours;
        body.topics.push(retention);
    }
    Ok(success(request).with_body(body.to_wire()))
}

/// The store time of a topic's oldest message on this broker's disk.
fn local_first_ms(broker: &Broker, topic: &str) -> Result<Option<i64>, Refusal> {
    let mut first_times = Vec::new();
    for queue in broker.store.queues().of_topic(topic) {
        let tiered_queue = broker.store.reader().tiered_queue(topic, queue.queue_id());
        first_times.extend(tiered_queue.local_time(queue.min_offset())?);
    }
    Ok(first_times.into_iter().min())
}

/// Checks the archive in pages. `header.after` says where the previous answer stopped.
pub(super) fn verify(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: VerifyArchiveRequest<'_> = request.header()?;
    require_topic(broker, header.topic)?;
    let verified =
        Handle::current().block_on(broker.archiver.verify(header.topic, header.after))?;
    Ok(success(request).with_body(verified.to_wire()))
}

/// Makes this broker take over an existing archive, for example after its store was lost.
pub(super) async fn adopt(broker: &Arc<Broker>, request: &Command) -> Handled {
    let adopted = broker.archiver.adopt().await;
    // Adoption can raise a topic's retention at this broker even if it then fails, so copy any longer retentions to the
    // catalog before checking the result.
    broker
        .catalog
        .raise_retention(broker.catalog.longer_local_retentions())
        .await?;
    Ok(success(request).with_body(adopted?.to_wire()))
}

/// Lists the archive's unneeded objects, and deletes them if `header.remove` is set.
pub(super) fn orphans(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: ArchiveOrphansRequest = request.header()?;
    let orphans = Handle::current().block_on(broker.archiver.orphans(header.remove))?;
    Ok(success(request).with_body(orphans.to_wire()))
}

/// Brings back expired messages that are still in the archive, optionally raising the topic's retention.
pub(super) async fn recover(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: RecoverExpiredRequest<'_> = request.header()?;
    broker.metadata.check_name(header.topic)?;
    require_topic(broker, Some(header.topic))?;
    let current_hours = broker
        .log
        .tables()
        .effective_retention_hours(&broker.config.to_arc(), header.topic);
    if let Some(hours) = header
        .hours
        .filter(|hours| *hours > current_hours && broker.metadata.has_archive)
    {
        broker
            .catalog
            .raise_retention([(header.topic.to_owned(), hours)].into())
            .await?;
    }
    let body = broker.archiver.recover(header.topic, header.hours).await?;
    Ok(success(request).with_body(body.to_wire()))
}
