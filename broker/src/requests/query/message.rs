//! Messages by key and by offset in the log: codes 12 and 33.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use minimq_common::acl::internal::{Level, Rights};
use minimq_protocol::code::response;
use minimq_protocol::header::{QueryMessageRequest, QueryMessageResponse, ViewMessageRequest};
use minimq_protocol::{Command, MessageView};

use crate::base::Refusal;
use crate::log::records::message_at;
use crate::services::Broker;

use super::super::context::{Handled, success};

/// Most bytes of messages in one answer: the largest frame, less its header.
const MAX_ANSWER: usize = 16_000_000;

/// Code 12. The index holds only hashes, so the client has to compare the keys.
pub(crate) fn by_key(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: QueryMessageRequest<'_> = request.header()?;
    let wanted = match header.unique_key_query {
        Some(true) => broker.config.get().store.default_query_max_num,
        _ => i64::from(header.max_num),
    };
    let max = usize::try_from(wanted).unwrap_or(0);
    let found = broker.store.query(
        header.topic,
        header.key,
        max,
        header.begin_timestamp,
        header.end_timestamp,
    );
    let mut found = found.map_err(|e| Refusal::error(format!("the index cannot be read: {e}")))?;
    // A record of any other topic may have the same hash.
    found.records.retain(|record| {
        MessageView::parse(record.clone()).is_ok_and(|message| {
            !broker.retention.hides(&message)
                && rights.allows(rights.on_message(Level::Read, &message))
        })
    });
    let answer_header = QueryMessageResponse {
        index_last_update_timestamp: found.index_last_update_timestamp,
        index_last_update_phyoffset: found.index_last_update_physical_offset,
    };
    if found.records.is_empty() {
        let none = Command::response_to(request, response::QUERY_NOT_FOUND);
        return Ok(none
            .with_header(&answer_header)
            .with_remark("can not find message, maybe time range not correct"));
    }
    Ok(success(request)
        .with_header(&answer_header)
        .with_body(joined(&found.records)))
}

/// The records one after the other, oldest first. If they are too many, only the newest.
fn joined(records: &[Bytes]) -> Bytes {
    let mut bytes = 0;
    let kept = records.iter().rev().take_while(|record| {
        bytes += record.len();
        bytes <= MAX_ANSWER
    });
    let first = records.len() - kept.count();
    let mut body = BytesMut::with_capacity(bytes.min(MAX_ANSWER));
    for record in records.get(first..).unwrap_or_default() {
        body.extend_from_slice(record);
    }
    body.freeze()
}

/// Code 33.
pub(crate) fn view(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: ViewMessageRequest = request.header()?;
    let missing = |why: &str| {
        Refusal::error(format!(
            "can not find message by the offset, {}{why}",
            header.offset
        ))
    };
    let message = message_at(&broker.store, header.offset);
    let message = message
        .map_err(|error| missing(&format!(": {error}")))?
        .filter(|message| !broker.retention.hides(message))
        .ok_or_else(|| missing(""))?;
    Ok(success(request).with_body(message.into_raw()))
}
