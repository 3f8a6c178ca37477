//! Chooses the semaphore that limits the concurrency of a blocking request. Requests that may wait for a peer, such as
//! a consumer or the archive, use that peer's semaphore, so that its outage does not block other requests.

use std::sync::Arc;

use minimq_protocol::code::request;
use minimq_protocol::{Command, name};
use tokio::sync::Semaphore;

use crate::base::Peer;
use crate::services::Broker;

pub(super) fn semaphore_for(broker: &Broker, command: &Command) -> Arc<Semaphore> {
    match awaited_peer(broker, command) {
        Some(peer) => broker.peer_permits.semaphore(peer),
        None => broker.admin_permits.clone(),
    }
}

fn awaited_peer(broker: &Broker, command: &Command) -> Option<Peer> {
    match command.code {
        request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => Some(Peer::Consumers),
        request::DEPLOY_FILTER | request::ATTACH_FILTER => Some(Peer::FilterServers),
        request::RECALL_MESSAGE | request::BEGIN_BACKUP | request::FOLLOW_LOG => Some(Peer::Slaves),
        request::DESCRIBE_FOR_SDK => {
            // A proxy asks, on its client's behalf, about a consumer group. If the group is unknown here, the handler
            // may wait for the other broker sets.
            let group = command.ext.get("consumerGroup")?;
            (!broker.groups.contains(group)).then_some(Peer::OtherSets)
        }
        _ => may_read_archive(broker, command).then_some(Peer::Archive),
    }
}

/// Whether the request may need messages that are older than the local commit log, and so exist only in the archive.
fn may_read_archive(broker: &Broker, command: &Command) -> bool {
    let log_start = broker.store.log().min_offset().get();
    let has_archive_only_messages = |topic: &str| broker.archive_reads.has_below(topic, log_start);
    let field = |name| command.ext.get(name).unwrap_or_default();
    match command.code {
        request::PREVIEW_EXPIRY
        | request::PURGE_TOPIC
        | request::VERIFY_ARCHIVE
        | request::FIND_ARCHIVE_ORPHANS => true,
        request::SEARCH_OFFSET_BY_TIMESTAMP
        | request::GET_EARLIEST_MSG_STORETIME
        | request::INVOKE_BROKER_TO_RESET_OFFSET
        | request::MOVE_QUEUE_OFFSET
        | request::LOCATE_MESSAGES
        | request::QUERY_MESSAGE => has_archive_only_messages(field("topic")),
        request::GET_DEAD_LETTERS | request::HANDLE_DEAD_LETTERS => {
            has_archive_only_messages(&name::dlq_topic(field("group")))
        }
        request::GET_GROUP_BACKLOG => {
            has_archive_only_messages(field("topic"))
                || has_archive_only_messages(&name::dlq_topic(field("consumerGroup")))
        }
        request::CONSUMER_SEND_MSG_BACK | request::VIEW_MESSAGE_BY_ID => field("offset")
            .parse()
            .is_ok_and(|log_offset: i64| log_offset < log_start),
        _ => false,
    }
}
