//! Admin requests that free disk space.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_protocol::Command;

use super::super::context::{Handled, may_leave_to_master, success};
use crate::base::Refusal;
use crate::services::Broker;
use crate::state::Change;

/// Deletes the files of queues whose messages have all expired. The queues' offsets are not reset.
pub(crate) fn clean_expired_queues(broker: &Arc<Broker>, request: &Command) -> Handled {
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

/// Deletes the queues of topics that are not in the topic table.
pub(crate) fn clean_unused_topics(broker: &Arc<Broker>, request: &Command) -> Handled {
    let deleted = if !broker.config.get().is_slave() {
        delete_unused_topics(broker)?
    } else if broker.log.journal.is_source_of_tables() {
        // A slave that follows its master's journal deletes nothing itself. Its topic table may lag behind its commit
        // log, so a new topic could look unused here.
        //
        // Some tools send the request to the master and every slave, so the slave answers with success, unless the
        // sender may have mistaken it for the master.
        if !may_leave_to_master(broker) {
            broker.log.refuse_on_slave()?;
        }
        return Ok(
            success(request).with_remark("a slave deletes the queues that its master deletes")
        );
    } else {
        // This slave's master has no journal, so the master's deletions are not replicated.
        let (_version, topics) = broker.topics.entries();
        let in_use: HashSet<String> = topics.into_keys().collect();
        let deleted = broker.store.clean_unused_topics(&in_use);
        deleted
            .map_err(|error| Refusal::error(format!("unused queues cannot be deleted: {error}")))?
    };
    tracing::info!(?deleted, "queues of unknown topics deleted on request");
    Ok(success(request))
}

/// Holds the journal's writer from the search to the deletion, so that no topic is created in between. The journal
/// replicates the deletions, so master and slaves agree on the queue offsets if a topic is recreated later.
fn delete_unused_topics(broker: &Broker) -> Result<Vec<Box<str>>, Refusal> {
    let mut writer = broker.log.writer()?;
    let unused = broker
        .store
        .unused_topics(|topic| broker.topics.contains(topic));
    let version = broker.topics.version();
    writer.write(
        unused
            .iter()
            .map(|topic| Change::TopicDeleted(version, topic.to_string())),
    )?;
    Ok(unused)
}

/// Deletes expired commit log files now, without waiting for the configured hour of the day.
pub(crate) fn delete_expired_commit_log(broker: &Arc<Broker>, request: &Command) -> Handled {
    if let Some(suspension) = broker.log.expiry_clock.suspension_reason() {
        return Err(Refusal::error(suspension));
    }
    broker.store.cleaner().clean_now();
    Ok(success(request))
}
