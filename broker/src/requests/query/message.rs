//! Requests that look up messages by key or by log offset, in the commit log and in the archive.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use minimq_archive::KeyQuery;
use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::code::response;
use minimq_protocol::header::{QueryMessageRequest, QueryMessageResponse, ViewMessageRequest};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, MessageView};
use minimq_store::{QueryResult, StoreError};

use super::super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

/// Maximum bytes of messages in one answer: the largest frame, less its header.
const MAX_ANSWER_BYTES: usize = 16_000_000;

/// The answer may include messages with other keys, because the index holds only hashes. The client filters them out.
pub(crate) fn by_key(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: QueryMessageRequest<'_> = request.header()?;
    let requested = match header.unique_key_query {
        Some(true) => broker.config.get().store.default_query_max_num,
        _ => i64::from(header.max_num),
    };
    let max = usize::try_from(requested).unwrap_or(0);
    let found = broker.store.query(
        header.topic,
        header.key,
        max,
        header.begin_timestamp,
        header.end_timestamp,
    );
    let mut found = found.map_err(|e| Refusal::error(format!("the index cannot be read: {e}")))?;
    let older = search_archive(broker, &header, max, &found)?;
    found.records.splice(..0, older);
    // Drop expired and purged messages, and those that the client may not read: after a hash collision, a record may
    // belong to another topic.
    found.records.retain(|record| {
        MessageView::parse(record.clone()).is_ok_and(|message| {
            !broker.log.is_gone(&message)
                && rights.allows(rights.on_message(AccessLevel::Read, &message))
        })
    });
    let answer_header = QueryMessageResponse {
        index_last_update_timestamp: found.index_last_update_timestamp,
        index_last_update_phyoffset: found.index_last_update_physical_offset,
    };
    if found.records.is_empty() {
        let not_found = Command::response_to(request, response::QUERY_NOT_FOUND);
        return Ok(not_found
            .with_header(&answer_header)
            .with_remark("can not find message, maybe time range not correct"));
    }
    Ok(success(request)
        .with_header(&answer_header)
        .with_body(concat_newest(&found.records)))
}

/// Searches the archive for older matches, up to a total of `max` with the `local` results.
fn search_archive(
    broker: &Broker,
    header: &QueryMessageRequest<'_>,
    max: usize,
    local: &QueryResult,
) -> Result<Vec<Bytes>, Refusal> {
    let has_key_as_id = |record: &Bytes| {
        MessageView::parse(record.clone()).is_ok_and(|message| {
            message.topic() == header.topic && message.unique_key() == Some(header.key)
        })
    };
    // Skip the archive if the key is a message id that was found locally. Other copies of the message were stored at
    // about the same time, so searching the archive is not worth its cost.
    if local.records.iter().any(has_key_as_id) {
        return Ok(Vec::new());
    }
    let max = max.min(usize::try_from(broker.config.get().store.max_msgs_num_batch).unwrap_or(0));
    // Search only below the log's start, so that no record is returned twice. Retention may have advanced the start
    // since the local query, so also stay below every local result.
    let log_start = broker.store.log().min_offset().get();
    let search_end = local
        .physical_offsets
        .iter()
        .copied()
        .fold(log_start, i64::min);
    let query = KeyQuery {
        key: header.key,
        times: header.begin_timestamp..=header.end_timestamp,
        log: 0..search_end,
        max: max.saturating_sub(local.records.len()),
    };
    match broker.archive_reads.find_by_key(header.topic, query) {
        // The search hit its limit of archive segments. Return the local results, as for any other truncated answer.
        Err(StoreError::Archive(source))
            if source.kind() == io::ErrorKind::QuotaExceeded && !local.records.is_empty() =>
        {
            Ok(Vec::new())
        }
        found => found.map_err(|error| {
            Refusal::error(error.to_string()).with_kind(RefusalKind::ArchiveUnreadable)
        }),
    }
}

/// Concatenates the records, oldest first. If they exceed `MAX_ANSWER_BYTES`, keeps only the newest.
fn concat_newest(records: &[Bytes]) -> Bytes {
    let mut bytes = 0;
    let kept = records.iter().rev().take_while(|record| {
        bytes += record.len();
        bytes <= MAX_ANSWER_BYTES
    });
    let first_kept = records.len() - kept.count();
    let mut body = BytesMut::with_capacity(bytes.min(MAX_ANSWER_BYTES));
    for record in records.get(first_kept..).unwrap_or_default() {
        body.extend_from_slice(record);
    }
    body.freeze()
}

/// Returns the message at a log offset.
pub(crate) fn view(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: ViewMessageRequest = request.header()?;
    let missing = |why: &str| {
        Refusal::error(format!(
            "can not find message by the offset, {}{why}",
            header.offset
        ))
    };
    let message =
        broker
            .archive_reads
            .message_at(&broker.store, header.offset, request.ext.get("topic"));
    let message = message
        .map_err(|error| missing(&format!(": {error}")))?
        .filter(|message| !broker.log.is_gone(message))
        .ok_or_else(|| missing(""))?;
    Ok(success(request).with_body(message.into_raw()))
}
