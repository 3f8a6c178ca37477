//! Chooses the turns for slow work. Requests that may wait for the archive have their own, so an outage holds up no others.

use std::sync::Arc;

use minimq_protocol::code::request;
use minimq_protocol::{Command, name};
use tokio::sync::Semaphore;

use crate::base::Peer;
use crate::services::Broker;

pub(super) fn turns_for(broker: &Broker, command: &Command) -> Arc<Semaphore> {
    if may_read_archive(broker, command) {
        broker.peer_turns.of(Peer::Archive)
    } else {
        broker.admin_permits.clone()
    }
}

fn may_read_archive(broker: &Broker, command: &Command) -> bool {
    let log_start = broker.store.log().min_offset().get();
    let is_archived = |topic: &str| broker.archive_reads.has_below(topic, log_start);
    let field = |name| command.ext.get(name).unwrap_or_default();
    match command.code {
        request::SEARCH_OFFSET_BY_TIMESTAMP
        | request::GET_EARLIEST_MSG_STORETIME
        | request::INVOKE_BROKER_TO_RESET_OFFSET
        | request::MOVE_QUEUE_OFFSET
        | request::QUERY_MESSAGE => is_archived(field("topic")),
        request::GET_DEAD_LETTERS | request::HANDLE_DEAD_LETTERS => {
            is_archived(&name::dlq_topic(field("group")))
        }
        request::CONSUMER_SEND_MSG_BACK | request::VIEW_MESSAGE_BY_ID => {
            field("offset").parse().is_ok_and(|at: i64| at < log_start)
        }
        _ => false,
    }
}
