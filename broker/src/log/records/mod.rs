//! Builds, appends and reads single records of the commit log, and turns append errors into refusals.

mod room;

use std::net::SocketAddr;
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::code::response;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_protocol::message::properties::{Properties, PropertiesBuf, name as property};
use minimq_protocol::message::{MessageView, RecordRef};
use minimq_protocol::name;
use minimq_store::commit_log::scanner::LogScanner;
use minimq_store::padding::PADDING_TOPIC;
use minimq_store::{
    AppendError, AppendMessage, AppendOutcome, AppendResult, Appended, Author, Blocking, LogRead,
    PhysicalOffset, QueueOffset, ReadError, RoomTicket, Store, StoreError,
};
pub(crate) use room::{room_for_properties, room_in_file, shrink_to_fit};

use crate::base::{Refusal, may_block};
use crate::config::BrokerConfig;

/// How long a batch of sends waits for room in the commit log before it is refused.
pub(crate) const ROOM_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn copy_of<'m, B: AsRef<[u8]>>(
    message: &'m MessageView<B>,
    topic: &'m str,
    queue_id: i32,
    properties: &'m [u8],
) -> AppendMessage<'m> {
    AppendMessage {
        topic,
        queue_id,
        flag: message.flag(),
        sys_flag: message.sys_flag(),
        born_timestamp: message.born_timestamp(),
        born_host: message.born_host(),
        store_host: message.store_host(),
        reconsume_times: message.reconsume_times(),
        prepared_transaction_offset: 0,
        body: message.body(),
        properties,
        appended_properties: &[],
        joins_previous: false,
    }
}

pub(crate) fn internal_message<'m>(
    topic: &'m str,
    queue_id: i32,
    (now_ms, host): (i64, SocketAddr),
    body: &'m [u8],
    properties: &'m PropertiesBuf,
) -> AppendMessage<'m> {
    AppendMessage {
        topic,
        queue_id,
        flag: 0,
        sys_flag: 0,
        born_timestamp: now_ms,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body,
        properties: properties.as_str().as_bytes(),
        appended_properties: &[],
        joins_previous: false,
    }
}

/// The refusal `MESSAGE_ILLEGAL`, with the text of the Java broker.
pub(crate) fn illegal_message(config: &BrokerConfig) -> Refusal {
    let remark = format!(
        "the message is illegal, maybe msg body or properties length not matched. msg body length limit {}B, msg \
         properties length limit 32KB.",
        config.store.max_message_size
    );
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

/// The refusal for a message that was not stored. For `MESSAGE_ILLEGAL`, the cause follows the Java broker's text.
pub(crate) fn append_refusal(store: &Store, config: &BrokerConfig, error: &AppendError) -> Refusal {
    let refusal = Refusal::from_append_error(store, error);
    match refusal.code {
        response::MESSAGE_ILLEGAL => Refusal::new(
            refusal.code,
            format!("{} ({error})", illegal_message(config).remark),
        ),
        _ => refusal,
    }
}

/// Reads a range within one log file, even if it is not flushed or replicated yet. `None` if the log does not have that
/// range. May block on disk I/O.
pub(crate) fn read_bytes(store: &Store, range: Range<i64>) -> Result<Option<Bytes>, StoreError> {
    let at = PhysicalOffset(range.start);
    let len = (range.end - range.start) as usize;
    let may_wait = true;
    Ok(match store.log().read(at, len, may_wait)? {
        LogRead::Found(bytes) => Some(bytes),
        LogRead::WouldWait | LogRead::Absent => None,
    })
}

/// Parses the bytes that [`read_bytes`] has found at offset `at`. `None` if the record is damaged.
pub(crate) fn parse_intact_record(store: &Store, at: i64, bytes: Bytes) -> Option<MessageView> {
    let is_intact =
        minimq_store::commit_log::resync::intact_len(&bytes, at, store.log().file_size()) > 0;
    MessageView::parse(bytes).ok().filter(|_| is_intact)
}

pub(crate) fn append_result_of(record: &MessageView) -> AppendResult {
    AppendResult {
        physical_offset: PhysicalOffset(record.physical_offset()),
        queue_offset: QueueOffset(record.queue_offset()),
        size: record.size() as i32,
        store_timestamp: record.store_timestamp(),
    }
}

/// Visits the records in a range of log offsets, skipping any part that retention has deleted.
pub(crate) fn scan(
    store: &Store,
    range: Range<i64>,
    visit: impl FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let log = store.log();
    LogScanner::over(log.clone(), range.start.max(log.min_offset().get())).each(range.end, visit)
}

/// Like [`scan`], but continues right after each known damaged range. `scan` would skip the rest of a file after a
/// damaged record header.
pub(crate) fn scan_skipping_damage(
    store: &Store,
    range: Range<i64>,
    mut visit: impl FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut from = range.start;
    for damaged in store.log_store().damage().ranges() {
        scan(store, from..damaged.from.get().min(range.end), &mut visit)?;
        from = from.max(damaged.to.get());
    }
    scan(store, from..range.end, visit)
}

/// Appends messages of the broker itself. Waits on this thread if the log has no room yet.
pub(crate) fn append(
    store: &Store,
    author: Author<'_>,
    messages: &[AppendMessage<'_>],
) -> Vec<AppendOutcome> {
    let log = store.log_store();
    let mut outcomes = Vec::with_capacity(messages.len());
    if let Appended::Waiting(_) = log.append_as(author, messages, &mut outcomes) {
        let not_appended = messages.get(outcomes.len()..).unwrap_or_default();
        may_block(|| log.append_blocking_as(author, not_appended, &mut outcomes));
    }
    outcomes
}

pub(crate) fn append_one(
    store: &Store,
    author: Author<'_>,
    message: AppendMessage<'_>,
) -> AppendOutcome {
    append(store, author, &[message])
        .pop()
        .unwrap_or(Err(AppendError::Closed))
}

/// As [`append_one`], but also dispatches the message on this thread. That costs less than waking the dispatch thread.
pub(crate) fn append_and_dispatch(
    store: &Store,
    author: Author<'_>,
    message: AppendMessage<'_>,
) -> AppendOutcome {
    let mut outcomes = Vec::with_capacity(1);
    if let Appended::Waiting(_) =
        store.append_without_notify(author, std::slice::from_ref(&message), &mut outcomes)
    {
        return append_one(store, author, message);
    }
    store.dispatch_appended();
    outcomes.pop().unwrap_or(Err(AppendError::Closed))
}

pub(crate) fn with_properties(old: Properties<'_>, overrides: &[(&str, &str)]) -> PropertiesBuf {
    let mut properties = PropertiesBuf::new();
    for (name, value) in old.iter() {
        if overrides.iter().all(|(overridden, _)| *overridden != name) {
            properties.push(name, value);
        }
    }
    for (name, value) in overrides {
        properties.push(name, value);
    }
    properties
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DelayTarget {
    /// The requested level, capped at the highest configured level.
    pub(crate) level: i32,
    pub(crate) topic: &'static str,
    pub(crate) queue_id: i32,
}

/// `None` if the message is not delayed.
pub(crate) fn delay_target(levels: &DelayLevels, level: i32) -> Option<DelayTarget> {
    let level = level.min(levels.max_level());
    (level > 0).then_some(DelayTarget {
        level,
        topic: name::SCHEDULE_TOPIC,
        queue_id: level - 1,
    })
}

/// The message that a client names by its offset in the log. `None` for the broker's own metadata and padding records,
/// and for expired or purged messages. May block on disk I/O.
pub(crate) fn message_at(store: &Store, at: i64) -> Result<Option<MessageView>, ReadError> {
    let record = store
        .reader()
        .record(PhysicalOffset(at), Blocking::Allowed)?;
    let message = record.and_then(|record| MessageView::parse(record).ok());
    Ok(message.filter(|message| {
        ![name::JOURNAL_TOPIC, PADDING_TOPIC].contains(&message.topic())
            && !is_below_low_watermark(store, message)
    }))
}

/// Whether a message has expired or was purged, although its record is still there.
pub(crate) fn is_below_low_watermark(store: &Store, message: &MessageView) -> bool {
    message.physical_offset() < store.low_watermark(message.topic())
}

/// The log offset of the message at a queue offset. For a message that is only in the archive, this is its former log
/// offset. May block on the disk or the archive.
pub(crate) fn log_offset(
    store: &Store,
    topic: &str,
    queue_id: i32,
    offset: i64,
) -> Result<Option<i64>, Refusal> {
    match local_log_offset(store, topic, queue_id, offset)? {
        None => Ok(archived_message(store, topic, queue_id, offset)?
            .map(|message| message.physical_offset())),
        local => Ok(local),
    }
}

fn archived_message(
    store: &Store,
    topic: &str,
    queue_id: i32,
    offset: i64,
) -> Result<Option<MessageView>, Refusal> {
    let record = store
        .reader()
        .tiered_queue(topic, queue_id)
        .archived_record(offset);
    let record =
        record.map_err(|error| Refusal::error(format!("{topic} cannot be read: {error}")))?;
    Ok(record.and_then(|record| MessageView::parse(record.bytes).ok()))
}

/// As [`log_offset`], without the archive.
pub(crate) fn local_log_offset(
    store: &Store,
    topic: &str,
    queue_id: i32,
    offset: i64,
) -> Result<Option<i64>, Refusal> {
    let queue = store.queues().get(topic, queue_id);
    let Some(queue) =
        queue.filter(|queue| (queue.min_offset()..queue.max_offset()).contains(&offset))
    else {
        return Ok(None);
    };
    let entry = store
        .reader()
        .checked_entry(&queue, offset)
        .map_err(|error| Refusal::error(format!("{topic} cannot be read: {error}")))?;
    Ok((!entry.is_filler()).then_some(entry.physical_offset))
}

/// The message at an offset of a queue. May wait for the disk or the archive.
pub(crate) fn message_in_queue(
    store: &Store,
    topic: &str,
    queue_id: i32,
    offset: i64,
) -> Result<Option<MessageView>, Refusal> {
    let unreadable = |error| Refusal::error(format!("{topic} cannot be read: {error}"));
    if let Some(at) = local_log_offset(store, topic, queue_id, offset)?
        && let Some(message) = message_at(store, at).map_err(unreadable)?
    {
        return Ok(Some(message));
    }
    archived_message(store, topic, queue_id, offset)
}

pub(crate) fn original_topic<'m>(properties: Properties<'m>, topic: &'m str) -> &'m str {
    properties.get(property::RETRY_TOPIC).unwrap_or(topic)
}

/// `ticket` comes from the append that found no room.
pub(crate) async fn wait_for_room(store: &Store, ticket: RoomTicket) {
    std::future::poll_fn(|cx| {
        if store.log_store().poll_room(ticket, cx.waker()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
