//! Handles the producers' calls: `SendMessage`, `EndTransaction` and `RecallMessage`. For a send, the proxy validates
//! the messages, chooses the queue, and retries where that is safe.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    self, SendMessageRequestV2, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK,
};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::dedup::{DEDUP_ID, Placement, SendAnswer, SentId, home_set};
use minimq_protocol::message::group;
use minimq_protocol::message::timer::RecallHandle;
use minimq_protocol::{Command, Language, OffsetId};

use crate::calls::call::Call;
use crate::sessions::member::SendRules;
use crate::upstream::routes::{Broker, Route};
use crate::wire::memory::RequestCharge;
use crate::wire::message::{self, ValidatedMessage};
use crate::wire::requests::{decode, fields};
use crate::wire::status::{Refusal, Result, Retry, code, ok, success};
use crate::wire::transaction_id::TransactionId;
use crate::wire::{
    COMMIT, EndTransactionRequest, Message, Outcome, ROLLBACK, RecallMessageRequest,
    RecallMessageResponse, SOURCE_CHECK, SendMessageRequest, SendMessageResponse, SendResult,
    message_type, resource,
};

pub(crate) const MAX_BATCH_MESSAGES: usize = 4096;
/// The protobuf field number of `SendMessageRequest::messages`.
const MESSAGES_FIELD: u32 = 1;
/// Approximate size of one message's result in the response, excluding its id.
const RESULT_BYTES: usize = 32;

pub(crate) struct Stored {
    /// For a duplicate, the id of its original.
    pub(crate) id: String,
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) is_duplicate: bool,
}

pub(crate) struct Sent {
    pub(crate) broker: String,
    pub(crate) messages: Vec<Stored>,
    /// Empty unless the message is transactional.
    transaction_id: String,
    /// Empty unless the message is timed.
    pub(crate) recall_handle: String,
}

pub(crate) async fn send(
    call: &Call,
    request: Bytes,
    charge: &mut RequestCharge,
) -> Result<SendMessageResponse> {
    let decode = || decode_messages(request.clone());
    let validated = validate_with_current_limit(call, decode, EmptyBody::Refused, charge)
        .await
        .map_err(|refusal| with_sdk_compatible_code(call, refusal))?;
    let sent = store(call, validated).await?;
    let entries = sent.messages.into_iter().map(|stored| SendResult {
        status: ok(),
        message_id: stored.id,
        transaction_id: sent.transaction_id.clone(),
        offset: stored.offset,
        recall_handle: sent.recall_handle.clone(),
    });
    Ok(SendMessageResponse {
        status: ok(),
        entries: entries.collect(),
    })
}

pub(crate) async fn store(call: &Call, send: ValidatedSend) -> Result<Sent> {
    let ValidatedSend {
        topic,
        requested_name,
        messages,
    } = send;
    // Check for response memory before sending, because the call must not fail once the messages are stored.
    let result_sizes = messages
        .iter()
        .map(|message| message.id.len() + RESULT_BYTES);
    call.responses.check_room_for(result_sizes.sum())?;
    let first = &messages[0];
    let mut rules = call.ensure_publishing(&topic, &requested_name).await?;
    // A topic accepts either one message type (`only_type`), or all except `PRIORITY`. If the cached rules would refuse
    // this message, refresh them first, since the topic may have changed.
    let is_type_refused = match rules.only_type {
        Some(only_type) => only_type != first.message_type,
        None => first.message_type == message_type::PRIORITY,
    };
    if is_type_refused {
        let (_, description) = Box::pin(call.refresh_description(&topic)).await?;
        rules = description.rules;
    }
    check_message_type(&topic, rules.only_type, first.message_type)?;
    let is_transactional = first.message_type == message_type::TRANSACTION;
    let mut may_be_stored = false;
    let sending = send_with_retries(call, &topic, rules, &messages, &mut may_be_stored);
    let (broker, answer) = sending.await.map_err(|mut refusal| {
        if may_be_stored {
            refusal.retry = Retry::OutcomeUnknown;
        }
        refusal
    })?;
    let unreadable = || Refusal {
        retry: Retry::OutcomeUnknown,
        ..Refusal::new(
            code::INTERNAL_SERVER_ERROR,
            "the broker has stored the message, but its answer is unreadable",
        )
    };
    let SendAnswer {
        stored, placements, ..
    } = answer.header().map_err(|_| unreadable())?;
    let mut transaction_id = String::new();
    // The transaction id encodes the location of the half message, so that any proxy can end the transaction.
    if is_transactional {
        call.session.member.activity.lock().sends_transactions = true;
        let log_offset = stored
            .msg_id
            .parse::<OffsetId>()
            .map_err(|_| unreadable())?
            .physical_offset;
        transaction_id = TransactionId {
            log_offset,
            queue_offset: stored.queue_offset,
            broker: &broker,
        }
        .to_string();
    }
    let entries = messages
        .into_iter()
        .zip(stored.queue_offset..)
        .map(|(message, offset)| Stored {
            id: message.id,
            queue_id: stored.queue_id,
            offset,
            is_duplicate: false,
        });
    let mut entries: Vec<_> = entries.collect();
    apply_placements(&mut entries, placements.unwrap_or_default());
    Ok(Sent {
        broker,
        messages: entries,
        transaction_id,
        recall_handle: stored.recall_handle.unwrap_or_default().to_owned(),
    })
}

fn check_message_type(topic: &str, only_type: Option<i32>, sent_type: i32) -> Result<()> {
    if sent_type == message_type::PRIORITY && only_type != Some(sent_type) {
        let reason = format!(
            "topic {topic} has no priorities: use another topic, or `mqadmin topic alter {topic} --set \
             message.type=PRIORITY`"
        );
        return Err(Refusal::new(
            code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
            reason,
        ));
    }
    if let Some((_, name)) = message_type::ALL
        .iter()
        .find(|(kind, _)| Some(*kind) == only_type && *kind != sent_type)
    {
        let reason = format!(
            "topic {topic} takes only messages of type {name}: use another topic, or `mqadmin topic alter {topic} \
             --set message.type=MIXED`"
        );
        return Err(Refusal::new(
            code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
            reason,
        ));
    }
    Ok(())
}

/// Corrects the entries from the broker's `list` of where each message is stored. With deduplication the offsets need
/// not be consecutive, because a duplicate gets the offset and id of its original.
fn apply_placements(entries: &mut [Stored], list: &str) {
    let placements = list.split(',').map_while(Placement::parse);
    for (entry, placement) in entries.iter_mut().zip(placements) {
        *entry = Stored {
            id: placement.id_for(&entry.id).to_owned(),
            queue_id: placement.queue_id,
            offset: placement.queue_offset,
            is_duplicate: placement.first_key.is_some(),
        };
    }
}

/// Replaces `MESSAGE_BODY_EMPTY` for the Rust SDK. Version 5.0.0 of that SDK does not know that code, and panics on
/// unknown codes.
fn with_sdk_compatible_code(call: &Call, mut refusal: Refusal) -> Refusal {
    if call.session.member.language == Language::Rust && refusal.code == code::MESSAGE_BODY_EMPTY {
        refusal.code = code::BAD_REQUEST;
    }
    refusal
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EmptyBody {
    /// As in RocketMQ. It usually comes from a mistake.
    Refused,
    /// A webhook may say everything in its headers, and its sender cannot be changed.
    Allowed,
}

pub(crate) struct ValidatedSend {
    topic: String,
    /// The topic's name as written in the request; `topic` is its name at the brokers.
    requested_name: String,
    /// Never empty.
    messages: Vec<ValidatedMessage>,
}

impl ValidatedSend {
    /// Whether the messages of `other`, which are for the same topic, can be stored together with these.
    pub(crate) fn can_take(&self, other: &Self) -> bool {
        debug_assert_eq!(self.topic, other.topic);
        can_share_a_send(&self.messages[0], &other.messages[0])
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        debug_assert!(self.can_take(&other));
        self.messages.append(&mut other.messages);
    }
}

/// A batch is stored as a whole, in one queue. The types above `FIFO` (timed, transactional and priority) cannot be
/// batched.
fn can_share_a_send(first: &ValidatedMessage, other: &ValidatedMessage) -> bool {
    first.message_group == other.message_group
        && first.message_type.max(other.message_type) <= message_type::FIFO
}

fn dedup_id_of(messages: &[ValidatedMessage]) -> Option<&str> {
    messages
        .iter()
        .find_map(|message| message.properties.properties().get(DEDUP_ID))
}

/// Validates the messages that `decode` returns against the cached body size limit. If a body is too large and the
/// brokers have since raised their limit, decodes and validates again.
pub(crate) async fn validate_with_current_limit<M>(
    call: &Call,
    decode: impl Fn() -> Result<M>,
    empty_body: EmptyBody,
    charge: &mut RequestCharge,
) -> Result<ValidatedSend>
where
    M: ExactSizeIterator<Item = Result<Message>>,
{
    let limit = &call.context.body_limit;
    let cached_limit = limit.get();
    let checked = validate(call, decode()?, cached_limit, empty_body, charge);
    if checked
        .as_ref()
        .is_err_and(|refusal| refusal.code == code::MESSAGE_BODY_TOO_LARGE)
    {
        Box::pin(call.refresh_body_limit()).await;
        if limit.get() > cached_limit {
            return validate(call, decode()?, limit.get(), empty_body, charge);
        }
    }
    checked
}

fn wrong_count() -> Refusal {
    Refusal::new(
        code::MESSAGE_CORRUPTED,
        format!("a send has 1 to {MAX_BATCH_MESSAGES} messages"),
    )
}

fn decode_messages(request: Bytes) -> Result<impl ExactSizeIterator<Item = Result<Message>>> {
    // Count the messages before decoding, which takes far more memory than the encoded request.
    if fields(&request)
        .filter(|(number, _)| *number == MESSAGES_FIELD)
        .nth(MAX_BATCH_MESSAGES)
        .is_some()
    {
        return Err(wrong_count());
    }
    let request: SendMessageRequest = decode(request)?;
    Ok(request.messages.into_iter().map(message::decode))
}

fn validate(
    call: &Call,
    decoded: impl ExactSizeIterator<Item = Result<Message>>,
    max_body_bytes: usize,
    empty_body: EmptyBody,
    charge: &mut RequestCharge,
) -> Result<ValidatedSend> {
    if decoded.len() == 0 {
        return Err(wrong_count());
    }
    let mut topic = String::new();
    let mut requested_name = String::new();
    let mut messages = Vec::<ValidatedMessage>::with_capacity(decoded.len());
    let mut total_body_bytes = 0;
    for message in decoded {
        let message = message?;
        let message_topic = call.topic(&message.topic)?;
        if messages.is_empty() {
            topic = message_topic.into_owned();
            requested_name = resource::requested_name(&message.topic).to_owned();
        } else if topic != message_topic {
            return Err(Refusal::new(
                code::MESSAGE_CORRUPTED,
                "the messages of one send must have the same topic",
            ));
        }
        let message = message::validate(&topic, message, max_body_bytes, charge)?;
        if message.body.is_empty() && empty_body == EmptyBody::Refused {
            return Err(Refusal::new(code::MESSAGE_BODY_EMPTY, "the body is empty"));
        }
        if messages
            .first()
            .is_some_and(|first| !can_share_a_send(first, &message))
        {
            let reason = "the messages of one send must have the same message group, no priority, and be neither timed \
                          nor transactional";
            return Err(Refusal::new(
                code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
                reason,
            ));
        }
        total_body_bytes += message.body.len();
        if total_body_bytes > max_body_bytes {
            let reason = format!(
                "the bodies of one send have at most {max_body_bytes} bytes together (maxMessageSize)"
            );
            return Err(Refusal::new(code::MESSAGE_BODY_TOO_LARGE, reason));
        }
        messages.push(message);
    }
    Ok(ValidatedSend {
        topic,
        requested_name,
        messages,
    })
}

/// Retries until a broker has stored the messages, the failure is permanent, or the call's deadline is near. Returns
/// that broker's name and its answer.
///
/// Where an attempt goes depends on the first case that applies:
///
/// 1. A message of a FIFO message group goes to that group's fixed queue, to keep the order.
/// 2. The id of a deduplicated message selects the broker set, because a set recognises a duplicate only if it has
///    stored the original.
/// 3. Other messages go round-robin. After `Retry::Elsewhere` (the broker has refused and stored nothing), another
///    broker is tried at once.
///
/// After `Retry::OutcomeUnknown` the messages may have been stored, so `may_be_stored` is set and stays set. They are
/// sent again anyway, except for a transactional message that is not deduplicated.
async fn send_with_retries(
    call: &Call,
    topic: &str,
    rules: SendRules,
    messages: &[ValidatedMessage],
    may_be_stored: &mut bool,
) -> Result<(String, Command)> {
    let first = &messages[0];
    let mut route = call.route(topic).await?;
    let mut refusing_brokers = Vec::new();
    let is_deduplicated = rules.has_dedup_window
        || messages
            .iter()
            .any(|message| SentId::of(message.properties.properties()).is_some_and(SentId::is_own));
    // For deduplicated messages: the broker set that got an attempt with an unknown outcome. That set may have
    // stored the messages, and only it would recognise a retry as a duplicate, so all retries must go there.
    let mut pinned_broker: Option<String> = None;
    loop {
        if route.brokers.is_empty() {
            (route, _) = Box::pin(call.describe(topic, None)).await?;
        }
        // The outer error means that nothing was sent. The inner result is that of the broker call.
        let attempt = async {
            let queue = match &first.message_group {
                Some(group) => queue_of_message_group(&route, group),
                None if is_deduplicated => {
                    queue_for_dedup(call, &route, messages, pinned_broker.as_deref())
                }
                None => next_queue(call, &route, &refusing_brokers),
            };
            let (broker, queue_id) = queue
                .filter(|(broker, _)| {
                    pinned_broker
                        .as_ref()
                        .is_none_or(|name| *name == broker.name)
                })
                .ok_or_else(|| no_writable_queue(topic))?;
            let answer =
                call.call_broker(broker.master()?, send_request(topic, queue_id, messages)?);
            let result = answer.await;
            *may_be_stored |= result.as_ref().is_err_and(Refusal::may_have_stored);
            Ok((broker.name.clone(), result))
        };
        let refusal = match attempt.await {
            Ok((broker, Ok(answer))) => return Ok((broker, answer)),
            Ok((broker, Err(refusal))) if is_deduplicated => {
                if refusal.retry == Retry::OutcomeUnknown {
                    pinned_broker = Some(broker);
                }
                refusal
            }
            Ok((broker, Err(refusal)))
                if refusal.retry == Retry::Elsewhere && first.message_group.is_none() =>
            {
                refusing_brokers.push(broker);
                match next_queue(call, &route, &refusing_brokers) {
                    Some(_) => continue,
                    None => refusal,
                }
            }
            // Do not retry. If the first half message was stored, a retry would add a second, and the broker's
            // transaction check would later commit the extra one too.
            Ok((_, Err(refusal)))
                if refusal.retry == Retry::OutcomeUnknown
                    && first.message_type == message_type::TRANSACTION =>
            {
                Refusal {
                    retry: Retry::No,
                    ..refusal
                }
            }
            Ok((_, Err(refusal))) | Err(refusal) => refusal,
        };
        // If the route has changed meanwhile, retry at once: the topic may have new queues, permissions or brokers.
        if (refusal.suggests_stale_route() || refusal.retry == Retry::Elsewhere)
            && let Some(changed) = call.changed_route(topic, &route).await
        {
            route = changed;
            refusing_brokers.clear();
            continue;
        }
        route = call.backoff_and_refresh_route(topic, refusal).await?;
    }
}

fn no_writable_queue(topic: &str) -> Refusal {
    Refusal::new(
        code::FORBIDDEN,
        format!("topic {topic} has no writable queue: see `mqadmin topic describe {topic}`"),
    )
}

/// Selects a write queue from among all those of `brokers`. `pick_index` gets the total number of queues and returns an
/// index below it. Returns the broker and the queue id.
fn select_queue<'r>(
    brokers: impl Iterator<Item = &'r Broker> + Clone,
    pick_index: impl FnOnce(i32) -> i32,
) -> Option<(&'r Broker, i32)> {
    let count = brokers.clone().map(|broker| broker.write_queues).sum();
    let mut index = (count > 0).then(|| pick_index(count))?;
    brokers.into_iter().find_map(|broker| {
        let queue_id = index;
        index -= broker.write_queues;
        (queue_id < broker.write_queues).then_some((broker, queue_id))
    })
}

/// The fixed queue of a FIFO message group. The group keeps that queue even while its broker is down, because moving
/// would break the order.
fn queue_of_message_group<'r>(route: &'r Route, group: &str) -> Option<(&'r Broker, i32)> {
    select_queue(route.brokers.iter(), |count| {
        group::queue_index(group, count)
    })
}

/// A queue for deduplicated messages. Every attempt must reach the same broker set, even while it is down. The
/// SDK's retry is a new call, perhaps at another proxy, so the set is derived from the deduplication id or message id.
fn queue_for_dedup<'r>(
    call: &Call,
    route: &'r Route,
    messages: &[ValidatedMessage],
    pinned_broker: Option<&str>,
) -> Option<(&'r Broker, i32)> {
    let id = dedup_id_of(messages).unwrap_or(&messages.first()?.id);
    let writable = route
        .brokers
        .iter()
        .filter(|broker| broker.write_queues > 0);
    let home =
        pinned_broker.or_else(|| home_set(id, writable.map(|broker| broker.name.as_str())))?;
    let counter = call.session.queue_counter.fetch_add(1, Ordering::Relaxed);
    select_queue(route.broker(home).into_iter(), |count| {
        (counter % count as usize) as i32
    })
}

/// The next queue in round-robin order. Prefers brokers with a healthy master, and then those with any master.
fn next_queue<'r>(
    call: &Call,
    route: &'r Route,
    refusing_brokers: &[String],
) -> Option<(&'r Broker, i32)> {
    let counter = call.session.queue_counter.fetch_add(1, Ordering::Relaxed);
    let pick_index = |count: i32| (counter % count as usize) as i32;
    let candidates = route
        .brokers
        .iter()
        .filter(|broker| !refusing_brokers.contains(&broker.name));
    let is_healthy = |address: &Arc<str>| !call.context.routes.is_suspect(address);
    let with_master = candidates.clone().filter(|broker| broker.master().is_ok());
    select_queue(
        with_master
            .clone()
            .filter(|broker| broker.master().is_ok_and(is_healthy)),
        pick_index,
    )
    .or_else(|| select_queue(with_master, pick_index))
    .or_else(|| select_queue(candidates, pick_index))
}

fn send_request(topic: &str, queue_id: i32, messages: &[ValidatedMessage]) -> Result<Command> {
    let first = &messages[0];
    let is_batch = messages.len() > 1;
    let header = SendMessageRequestV2(header::SendMessageRequest {
        // gRPC producers have no group, so the proxy uses the topic's name.
        producer_group: topic,
        topic,
        // A broker auto-creates a missing topic from `default_topic`. Give a dummy name, so that a send with a stale
        // route cannot recreate a deleted topic.
        default_topic: "none",
        queue_id,
        sys_flag: first.sys_flag,
        born_timestamp: first.born_ms,
        properties: (!is_batch).then(|| first.properties.as_str()),
        batch: is_batch,
        ..Default::default()
    });
    if !is_batch {
        return Ok(
            Command::request_with(request::SEND_MESSAGE_V2, &header).with_body(first.body.clone())
        );
    }
    let mut body = Vec::new();
    for message in messages {
        let record = BatchRecord {
            flag: 0,
            body: &message.body,
            properties: message.properties.as_str().as_bytes(),
        };
        record
            .encode(&mut body)
            .map_err(|error| Refusal::new(code::BAD_REQUEST, error.to_string()))?;
    }
    Ok(Command::request_with(request::SEND_BATCH_MESSAGE, &header).with_body(body))
}

pub(crate) async fn end_transaction(
    call: &Call,
    request: EndTransactionRequest,
) -> Result<Outcome> {
    let topic = &*call.topic(&request.topic)?;
    let invalid = |reason: &str| Refusal::new(code::INVALID_TRANSACTION_ID, reason);
    let id = TransactionId::parse(&request.transaction_id);
    let id = id.ok_or_else(|| invalid("the transaction id is not one that a send has returned"))?;
    let commit_or_rollback = match request.resolution {
        COMMIT => TRANSACTION_COMMIT,
        ROLLBACK => TRANSACTION_ROLLBACK,
        // The outcome is still unknown. The broker checks the transaction again later.
        _ => return Ok(success()),
    };
    let header = header::EndTransactionRequest {
        producer_group: topic,
        tran_state_table_offset: id.queue_offset,
        commit_log_offset: id.log_offset,
        commit_or_rollback,
        from_transaction_check: request.source == SOURCE_CHECK,
        msg_id: &request.message_id,
        transaction_id: None,
        bname: Some(id.broker),
    };
    call.call_master(
        topic,
        id.broker,
        Command::request_with(request::END_TRANSACTION, &header),
    )
    .await?;
    Ok(success())
}

pub(crate) async fn recall(
    call: &Call,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse> {
    let topic = &*call.topic(&request.topic)?;
    let invalid_handle = |_| {
        Refusal::new(
            code::BAD_REQUEST,
            "the recall handle is not one that the send of a timed message has returned",
        )
    };
    let handle: RecallHandle = request.recall_handle.parse().map_err(invalid_handle)?;
    let header = header::RecallMessageRequest {
        producer_group: Some(topic),
        topic,
        recall_handle: &request.recall_handle,
    };
    call.call_master(
        topic,
        &handle.broker_name,
        Command::request_with(request::RECALL_MESSAGE, &header),
    )
    .await?;
    Ok(RecallMessageResponse {
        status: ok(),
        message_id: handle.id,
    })
}
