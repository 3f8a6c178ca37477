//! Admin requests that free disk space: they delete expired consume queues, the queues of unknown topics, and expired
//! commit log files.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_store::internal;

use crate::base::Refusal;
use crate::services::Broker;
use crate::state::Change;

use super::super::context::{Handled, may_leave_to_master, success};

/// Code 306: deletes the files of queues whose messages have all expired. The queues' offsets are not reset.
pub(crate) fn expired_queues(broker: &Arc<Broker>, request: &Command) -> Handled {
    let deleted = broker
        .store
        .clean_expired_queues()
        .map_err(|error| Refusal::error(format!("old queues cannot be deleted: {error}")))?;
    tracing::info!(
        queues = deleted.len(),
        "queues without messages deleted on request"
    );
    Ok(success(request))
}

/// Code 316: deletes the queues of topics that are not in the topic table.
pub(crate) fn unused_topics(broker: &Arc<Broker>, request: &Command) -> Handled {
    let deleted = if !broker.config.get().is_slave() {
        delete_unused_topics(broker)?
    } else if broker.log.journal.is_source_of_tables() {
        // Refuse if the sender may have mistaken this slave for the master.
        if !may_leave_to_master(broker) {
            broker.log.refuse_on_slave()?;
        }
        // This slave gets its topics from the metadata journal, and its topic table may lag behind its log. So it must
        // not decide what is unused.
        return Ok(
            success(request).with_remark("a slave deletes the queues that its master deletes")
        );
    } else {
        // The master has no journal, so its deletions are not replicated. Delete locally.
        let in_use: HashSet<String> = broker.topics.entries().1.into_keys().collect();
        let deleted = broker.store.clean_unused_topics(&in_use);
        deleted
            .map_err(|error| Refusal::error(format!("unused queues cannot be deleted: {error}")))?
    };
    tracing::info!(?deleted, "queues of unknown topics deleted on request");
    Ok(success(request))
}

/// Deletes through the replicated metadata journal. So no topic is created meanwhile, and master and slaves agree on
/// the offsets if a topic is recreated later.
fn delete_unused_topics(broker: &Broker) -> Result<Vec<Box<str>>, Refusal> {
    let mut writer = broker.log.writer()?;
    let unused = internal::unused_topics(&broker.store, |topic| broker.topics.contains(topic));
    let version = broker.topics.version();
    writer.write(
        unused
            .iter()
            .map(|topic| Change::TopicDeleted(version, topic.to_string())),
    )?;
    Ok(unused)
}

/// Code 329: deletes expired log files at any hour.
pub(crate) fn expired_log(broker: &Arc<Broker>, request: &Command) -> Handled {
    if let Some(suspension) = broker.log.expiry_clock.suspension_reason() {
        return Err(Refusal::error(suspension));
    }
    broker.store.cleaner().clean_now();
    Ok(success(request))
}
