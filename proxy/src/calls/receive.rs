//! Handles `ReceiveMessage`. The client's long poll is split into shorter ones, so that the proxy soon notices a new
//! master or a departed client. Messages that do not reach the client are released for redelivery.
//!
//! The broker extends the invisible time of a push consumer's messages automatically. Simple consumers choose that time
//! themselves.
//!
//! `wait_for_messages` polls the brokers until one returns a `ReceivedBatch`, which is responsible for its messages
//! from then on:
//!
//! 1. `encode` builds the response, moving the messages from `records` to `encoded`.
//! 2. Once HTTP/2 has taken the response's last part, `mark_delivered` clears `encoded` and tells the broker.
//! 3. When the batch is dropped, the messages still in either list are *released*: made visible again at once.
//!
//! For an HTTP request, `deliver` takes the place of the first two steps.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::subscription::{TYPE_TAG, TagExpression};
use minimq_protocol::header::{
    FETCH_AHEAD, LAST_ERROR, LONGEST_INVISIBLE_MS, MOST_RECEIVED, POLLING_TIMEOUT,
    PopMessageRequest, PopMessageResponse, ReceiptHandle, START_TIME_FIELD, STRICT_END_FIELD,
};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::split_records;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, Language, MessageView, name};
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::calls::call::Call;
use crate::calls::discovery::{ANY_QUEUE_ID, no_readable_queue};
use crate::calls::membership::filter_of;
use crate::calls::settle::{Backoff, PUSH_HANDLE_SUFFIX, Receipt};
use crate::sessions::member::DEFAULT_GRPC_MESSAGE_LIMIT;
use crate::upstream::routes::{Broker, Route};
use crate::wire::memory::RequestCharge;
use crate::wire::message::{self, HostTextCache};
use crate::wire::responses::{Frames, append};
use crate::wire::status::{Refusal, Result, code, ok};
use crate::wire::{
    Message, MessageQueue, ReceiveMessageRequest, ReceiveMessageResponse, Resource, Time,
};

const AUTO_RENEW_INVISIBLE_MS: i64 = 30_000;
pub(crate) const MIN_INVISIBLE_MS: i64 = 1_000;
/// Messages are passed to HTTP/2 in parts of about this size.
const PART_BYTES: usize = 64 << 10;
/// Roughly how much longer a gRPC message is than its stored record.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
const RECEIPT_HANDLE_CAPACITY: usize = 96;
/// A response that has reached this size takes no more messages. It can grow so large only when its bodies are
/// decompressed.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// If a client has more subscriptions than this, a new one is reported only with the next regular heartbeat, because
/// each heartbeat lists them all.
const MAX_SUBSCRIPTIONS_FOR_EAGER_HEARTBEAT: usize = 64;

struct ReceiveRequest {
    call: Call,
    group: String,
    topic: String,
    /// The topic as the client has named it.
    resource: Option<Resource>,
    /// The tag filter, applied again here because brokers compare only hashes of tags. It is kept as text, which is
    /// much smaller than a parsed list.
    tags: Option<String>,
    /// True for push consumers, false for simple consumers.
    auto_renew: bool,
    invisible_ms: i64,
    /// The pop request for brokers. Each poll sets its own `pollTime`.
    pop: Command,
    _permit: OwnedSemaphorePermit,
    _charge: RequestCharge,
}

/// The options of a receive that the gRPC request has no fields for.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReceiveOptions {
    pub(crate) start: Start,
    /// Keeps the order of each message group, even if the consumer group is not configured so.
    pub(crate) is_ordered: bool,
    /// Whether the answer may have more messages than RocketMQ's limit, on which an SDK's application may rely.
    pub(crate) allows_large_answer: bool,
    /// Whether the invisible time may be shorter than `MIN_INVISIBLE_MS`, for a client that only wants to look.
    pub(crate) allows_peeking: bool,
    /// Replaces the group's number of retries.
    pub(crate) max_retries: Option<i32>,
}

/// Where a new group starts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Start {
    Beginning,
    End,
    /// In ms since 1970.
    At(i64),
    /// RocketMQ's rule, which the SDKs expect: a young topic is read from its beginning.
    #[default]
    EndUnlessYoung,
}

pub(crate) async fn receive(
    call: Call,
    request: ReceiveMessageRequest,
    charge: RequestCharge,
) -> Result<Frames> {
    let mut batch = match next_batch(call, request, ReceiveOptions::default(), charge).await? {
        Polled::Messages(batch) => batch,
        Polled::Nothing => return Err(no_message()),
        Polled::Searching => {
            return Err(Refusal::transient(
                "the brokers are still searching the backlog for a message that passes the filter: receive again",
            ));
        }
    };
    let mut parts = batch.encode().into_iter();
    if batch.encoded.is_empty() {
        return Err(no_message());
    }
    let frames = std::iter::from_fn(move || {
        let part = parts.next();
        if part.is_none() {
            batch.mark_delivered();
        }
        part.map(Ok)
    });
    Ok(Frames::Stream(stream::iter(frames).boxed()))
}

/// `Nothing` also if the proxy is stopping.
pub(crate) async fn next_batch(
    call: Call,
    mut request: ReceiveMessageRequest,
    options: ReceiveOptions,
    charge: RequestCharge,
) -> Result<Polled> {
    // Keep only the topic and the broker, so that the queue's other fields take no memory during the long poll.
    let MessageQueue { topic, broker, .. } = request.message_queue.take().unwrap_or_default();
    let broker = broker.unwrap_or_default().name;
    let requested_wait = request
        .long_polling_timeout
        .as_ref()
        .map(|time| Duration::from_millis(time.ms().max(0) as u64));
    // Stop waiting early enough to answer before the call's deadline.
    let wait = requested_wait
        .unwrap_or(call.context.timings.max_receive_wait)
        .min(call.context.timings.max_receive_wait)
        .min(
            call.time_left()
                - call
                    .context
                    .timings
                    .receive_margin
                    .min(call.time_left() / 2),
        );
    let wait_deadline = Instant::now() + wait;
    let receive = Arc::new(validate_request(call, &request, topic, options, charge)?);
    let call = &receive.call;
    let filter = filter_of(&request.filter_expression);
    let has_subscription_changed = call
        .ensure_subscribed(&receive.group, &receive.topic, filter, receive.auto_renew)
        .await?;
    if has_subscription_changed
        && call.session.member.activity.lock().subscriptions.len()
            <= MAX_SUBSCRIPTIONS_FOR_EAGER_HEARTBEAT
    {
        call.send_heartbeat().await?;
    }
    let polled = call
        .context
        .stopping
        .run_until_cancelled(wait_for_messages(&receive, &broker, wait_deadline))
        .await;
    let polled = polled.unwrap_or(Ok(Polled::Nothing))?;
    if matches!(polled, Polled::Messages(_)) {
        // Fails if clients have too many unread response bytes. Dropping the batch then releases its messages.
        call.responses.check_room()?;
    }
    Ok(polled)
}

fn no_message() -> Refusal {
    Refusal::new(code::MESSAGE_NOT_FOUND, "no new message")
}

fn validate_request(
    call: Call,
    request: &ReceiveMessageRequest,
    resource: Option<Resource>,
    options: ReceiveOptions,
    charge: RequestCharge,
) -> Result<ReceiveRequest> {
    let topic = call.topic(&resource)?.into_owned();
    let group = &*call.group(&request.group)?;
    let invisible_ms = if request.auto_renew {
        AUTO_RENEW_INVISIBLE_MS
    } else {
        request.invisible_duration.as_ref().map_or(0, Time::ms)
    };
    let shortest_ms = if options.allows_peeking {
        1
    } else {
        MIN_INVISIBLE_MS
    };
    if !(shortest_ms..=LONGEST_INVISIBLE_MS).contains(&invisible_ms) {
        return Err(Refusal::new(
            code::ILLEGAL_INVISIBLE_TIME,
            "the invisible duration must be from 1 s to 12 h",
        ));
    }
    if request.batch_size < 1 {
        return Err(Refusal::new(
            code::BAD_REQUEST,
            "a receive must ask for at least one message",
        ));
    }
    let (kind, expression) = filter_of(&request.filter_expression);
    let tags = (kind == TYPE_TAG)
        .then(|| TagExpression::parse(Some(expression)))
        .transpose();
    let tags = tags.map_err(|_| {
        Refusal::new(
            code::ILLEGAL_FILTER_EXPRESSION,
            "the filter must be *, or tags joined by ||",
        )
    })?;
    let permit = call
        .context
        .receive_permits
        .clone()
        .try_acquire_owned()
        .map_err(|_| {
            let limit = call.context.config.grpc.max_waiting;
            Refusal::new(
                code::TOO_MANY_REQUESTS,
                format!(
                    "{limit} calls wait for messages at the proxy, no more are allowed (grpcMaxWaitingReceives)"
                ),
            )
        })?;
    // `init_mode: 1` starts a new group at the end of the queues.
    let header = PopMessageRequest {
        consumer_group: group,
        topic: &topic,
        queue_id: ANY_QUEUE_ID,
        max_msg_nums: request.batch_size.min(MOST_RECEIVED),
        invisible_time: invisible_ms,
        init_mode: matches!(options.start, Start::End | Start::EndUnlessYoung).into(),
        order: options.is_ordered,
        exp_type: Some(kind),
        exp: Some(expression),
        attempt_id: request.attempt_id.as_deref(),
        auto_renew: request.auto_renew,
        max_reconsume_times: options.max_retries,
        ..Default::default()
    };
    let mut pop = Command::request_with(request::POP_MESSAGE, &header);
    if options.allows_large_answer && request.batch_size > MOST_RECEIVED {
        pop = pop.with_ext(FETCH_AHEAD, &request.batch_size.to_string());
    }
    match options.start {
        Start::End => pop.ext.push(STRICT_END_FIELD, "true"),
        Start::At(time_ms) => pop.ext.push(START_TIME_FIELD, &time_ms.to_string()),
        Start::Beginning | Start::EndUnlessYoung => {}
    }
    Ok(ReceiveRequest {
        pop,
        group: group.to_owned(),
        topic,
        resource,
        tags: tags.filter(|tags| !tags.takes_all()).map(|tags| tags.text),
        auto_renew: request.auto_renew,
        invisible_ms,
        call,
        _permit: permit,
        _charge: charge,
    })
}

/// The result of polling one broker, or all.
pub(crate) enum Polled {
    Messages(ReceivedBatch),
    /// No message waits.
    Nothing,
    /// A broker has not searched all waiting messages yet.
    Searching,
}

/// Polls brokers until one has messages or `until` has passed. A simple consumer takes an empty answer to mean that
/// nothing waits, so its call goes on while a broker is searching, up to its deadline.
async fn wait_for_messages(
    receive: &Arc<ReceiveRequest>,
    requested_broker: &str,
    until: Instant,
) -> Result<Polled> {
    let call = &receive.call;
    let topic = &*receive.topic;
    // The wait ends if this count rises, because the client has then announced that it is shutting down.
    let terminations = || call.session.member.activity.lock().terminations;
    let mut route = call.route(topic).await?;
    let initial_terminations = terminations();
    let mut is_first_round = true;
    loop {
        call.responses.check_room()?;
        if route.brokers.is_empty() {
            // `describe` creates the topic if the brokers allow that.
            (route, _) = call.describe(topic, None).await?;
        }
        let (brokers, poll_time) = plan_round(receive, &route, requested_broker, is_first_round);
        let mut refusal = None;
        let mut has_empty_answer = false;
        let mut is_searching = false;
        for broker in brokers {
            if terminations() != initial_terminations {
                return Ok(Polled::Nothing);
            }
            // Skip the remaining brokers if the wait is over, a broker has answered, and the call's deadline is near.
            // Even a poll that does not wait takes time at a broker that scans a backlog, so several such polls could
            // overrun the deadline.
            if has_empty_answer
                && Instant::now() >= until
                && call.time_left() < call.context.timings.receive_margin
            {
                break;
            }
            match pop(
                receive,
                broker,
                poll_time.min(until.saturating_duration_since(Instant::now())),
            )
            .await
            {
                Ok(messages @ Polled::Messages(_)) => return Ok(messages),
                Ok(Polled::Nothing) => has_empty_answer = true,
                Ok(Polled::Searching) => {
                    has_empty_answer = true;
                    is_searching = !receive.auto_renew;
                }
                // The client has announced its termination, perhaps through another proxy.
                Err(failed) if failed.broker_code == Some(response::CONSUMER_NOT_ONLINE) => {
                    return Ok(Polled::Nothing);
                }
                Err(failed) => refusal = Some(failed),
            }
        }
        // No broker had messages. Refetch the route if it may be stale: the request names an unknown broker (perhaps
        // from another proxy's newer route), a refusal suggests a stale route, or no broker is readable.
        let is_requested_unknown = is_first_round
            && !requested_broker.is_empty()
            && route.broker(requested_broker).is_none();
        is_first_round = false;
        let may_be_stale = is_requested_unknown
            || refusal
                .as_ref()
                .map_or(!has_empty_answer, Refusal::suggests_stale_route);
        if may_be_stale && let Some(changed) = call.changed_route(topic, &route).await {
            route = changed;
            continue;
        }
        if is_searching && call.time_left() < call.context.timings.receive_margin {
            return Ok(Polled::Searching);
        }
        let is_wait_running = is_searching || Instant::now() < until;
        // If no broker answered, `backoff_and_refresh_route` waits before the next round, or fails if the refusal is
        // permanent.
        route = match (has_empty_answer, is_wait_running) {
            (true, true) => call.route(topic).await?,
            // Time is up. If one broker was empty and another refused permanently, report the refusal rather than "no
            // messages".
            (true, false) => {
                return refusal
                    .filter(|refusal| !refusal.is_transient())
                    .map_or(Ok(Polled::Nothing), Err);
            }
            (false, true) => {
                call.backoff_and_refresh_route(
                    topic,
                    refusal.unwrap_or_else(|| no_readable_queue(topic)),
                )
                .await?
            }
            (false, false) => return Err(refusal.unwrap_or_else(|| no_readable_queue(topic))),
        };
    }
}

/// The brokers to poll in one round, in order, and how long each poll may wait.
///
/// A push consumer (`auto_renew`) makes one call for each broker, so its call polls only `requested_broker`. A simple
/// consumer makes a single call, which must not wait at an empty broker while another has messages. That call polls all
/// brokers in turn, starting with `requested_broker`, which the SDKs change with each call. Without one, as over HTTP,
/// it starts at random, so that a backlog at one broker does not starve the others.
fn plan_round<'r>(
    receive: &ReceiveRequest,
    route: &'r Route,
    requested_broker: &str,
    is_first_round: bool,
) -> (Vec<&'r Broker>, Duration) {
    let context = &receive.call.context;
    let mut brokers: Vec<_> = route
        .brokers
        .iter()
        .filter(|broker| broker.read_queues > 0)
        .collect();
    if let Some(at) = brokers
        .iter()
        .position(|broker| broker.name == requested_broker)
    {
        brokers.rotate_left(at);
        brokers.truncate(if receive.auto_renew { 1 } else { brokers.len() });
    } else {
        fastrand::shuffle(&mut brokers);
    }
    let is_healthy = |broker: &&Broker| {
        broker
            .master()
            .is_ok_and(|address| !context.routes.is_suspect(address))
    };
    // With several brokers, first ask each without waiting, then poll each briefly.
    let poll_time = match brokers.len() {
        1 => context.timings.poll,
        _ if is_first_round => Duration::ZERO,
        _ => context.timings.short_poll,
    };
    if brokers.iter().any(is_healthy) {
        brokers.retain(is_healthy);
    }
    (brokers, poll_time)
}

/// Polls one broker, which waits for up to `poll_time`. A broker that answers too late is marked as suspect.
async fn pop(
    receive: &Arc<ReceiveRequest>,
    broker: &Broker,
    poll_time: Duration,
) -> Result<Polled> {
    let address = broker.master()?;
    // A separate task receives the answer even if the call is cancelled. The task's result is then dropped, which
    // releases the messages.
    let fetch = tokio::spawn(fetch_batch(
        receive.clone(),
        broker.name.clone(),
        address.clone(),
        poll_time,
    ));
    match timeout(
        (poll_time + receive.call.context.timings.poll_grace).min(receive.call.time_left()),
        fetch,
    )
    .await
    {
        Ok(Ok(result)) => result,
        _ => {
            receive.call.context.routes.mark_suspect(address);
            Err(Refusal::transient(format!(
                "broker {} has not answered the proxy in time",
                broker.name
            )))
        }
    }
}

/// Sends the pop and applies the tag filter. The pop may outlive the client's call, so that messages in a late answer
/// can be released.
async fn fetch_batch(
    receive: Arc<ReceiveRequest>,
    broker: String,
    address: Arc<str>,
    poll_time: Duration,
) -> Result<Polled> {
    let mut request = receive.pop.clone();
    request.ext.set(
        "pollTime",
        &poll_time.as_micros().div_ceil(1000).to_string(),
    );
    let answer = match receive
        .call
        .with_timeout(receive.call.context.timings.late_poll_answer)
        .call_with_group(&address, &receive.group, request)
        .await
    {
        Ok(answer) => answer,
        Err(refusal) if refusal.broker_code == Some(POLLING_TIMEOUT) => {
            return Ok(match refusal.kind {
                Some(RefusalKind::Searching) => Polled::Searching,
                _ => Polled::Nothing,
            });
        }
        Err(refusal) => {
            if refusal.code == code::PROXY_TIMEOUT {
                // Not even a late answer has come. Disconnect, so that the broker stops extending the invisible time of
                // messages that no client has received.
                receive.call.session.brokers.close(&address);
            }
            return Err(refusal);
        }
    };
    let damaged = |error: &dyn std::fmt::Display| Refusal::damaged_answer(&broker, error);
    let header: PopMessageResponse<'_> = answer.header().map_err(|error| damaged(&error))?;
    let records: std::result::Result<Vec<_>, _> = split_records(answer.body.clone()).collect();
    let records = records.map_err(|error| damaged(&error))?;
    let tags = receive
        .tags
        .as_deref()
        .and_then(|text| TagExpression::parse(Some(text)).ok());
    let matches_filter = |record: &MessageView| {
        let matches = |tags: &TagExpression| tags.matches(record.tags());
        // Retries and replayed dead letters, recognized by `RETRY_TOPIC`, bypass the group's current filter.
        tags.as_ref().is_none_or(matches)
            || record.properties().get(property::RETRY_TOPIC) == Some(record.topic())
    };
    let Some(first) = records.first().map(position_of) else {
        return Ok(Polled::Nothing);
    };
    let (records, filtered_out): (Vec<_>, Vec<_>) = records.into_iter().partition(matches_filter);
    let batch = ReceivedBatch {
        receive,
        broker,
        address,
        pop_time: header.pop_time,
        checksum: header.revive_qid,
        records,
        first,
        encoded: Vec::new(),
        is_oversized: false,
    };
    // Acknowledge the messages that the filter drops, so that they are not redelivered.
    for record in filtered_out {
        batch.send_oneway(batch.receipt(position_of(&record)).ack_request());
    }
    Ok(if batch.records.is_empty() {
        Polled::Searching
    } else {
        Polled::Messages(batch)
    })
}

/// A message's queue id and queue offset.
type QueuePosition = (i32, i64);

fn position_of(record: &MessageView) -> QueuePosition {
    (record.queue_id(), record.queue_offset())
}

/// The messages of one pop answer.
pub(crate) struct ReceivedBatch {
    receive: Arc<ReceiveRequest>,
    broker: String,
    address: Arc<str>,
    pop_time: i64,
    /// The broker's checksum of group and topic, which receipt handles carry in RocketMQ's field `revive_qid`.
    checksum: i32,
    records: Vec<MessageView>,
    /// The messages that have moved from `records` into the response.
    encoded: Vec<QueuePosition>,
    /// The first message, by which the broker identifies this batch.
    first: QueuePosition,
    /// The response has a single message, which exceeds gRPC's default size limit.
    is_oversized: bool,
}

impl ReceivedBatch {
    fn receipt(&self, (queue_id, offset): QueuePosition) -> Receipt<'_> {
        let handle = ReceiptHandle {
            pop_time: self.pop_time,
            invisible_time: self.receive.invisible_ms,
            revive_qid: self.checksum,
            broker_name: &self.broker,
            queue_id,
            offset,
        };
        Receipt {
            group: self.receive.group.as_str().into(),
            topic: self.receive.topic.as_str().into(),
            handle,
        }
    }

    fn send_oneway(&self, request: Command) {
        self.receive.call.send_oneway(&self.address, request);
    }

    /// Makes the message visible again at once, without counting a delivery attempt.
    fn release(&self, position: QueuePosition) {
        self.send_oneway(self.receipt(position).release_request(0));
    }

    fn mark_delivered(&mut self) {
        self.encoded.clear();
        self.send_oneway(self.receipt(self.first).delivery_confirmation());
    }

    pub(crate) fn broker(&self) -> &str {
        &self.broker
    }

    /// Takes the messages for an HTTP response, and tells the broker that they are delivered. Messages that do not fit
    /// in the response are released.
    pub(crate) fn deliver(&mut self) -> Vec<Message> {
        let mut host_text = HostTextCache::default();
        let mut messages = Vec::new();
        let mut response_len = 0;
        for record in std::mem::take(&mut self.records) {
            if response_len >= MAX_RESPONSE_BYTES {
                self.release(position_of(&record));
            } else if let Some(response) = self.convert_or_dead_letter(&record, &mut host_text) {
                response_len += response.encoded_len();
                messages.extend(response.message);
            }
        }
        self.mark_delivered();
        messages
    }

    /// Encodes the response in parts. A body may decompress to many times its size, so messages that do not fit are
    /// released.
    fn encode(&mut self) -> Vec<Bytes> {
        let call = &self.receive.call;
        let mut parts = Vec::new();
        let estimated_len: usize = self
            .records
            .iter()
            .map(|record| record.size() + MESSAGE_OVERHEAD_BYTES)
            .sum();
        let mut part = Vec::with_capacity(estimated_len.min(PART_BYTES));
        let mut host_text = HostTextCache::default();
        let mut response_len = 0;
        let mut is_full = false;
        let status = ReceiveMessageResponse {
            status: ok(),
            ..Default::default()
        };
        append(&status, &mut part);
        for record in std::mem::take(&mut self.records) {
            if is_full {
                self.release(position_of(&record));
            } else if let Some(message) = self.convert_or_dead_letter(&record, &mut host_text) {
                // The client's SDK supports messages over gRPC's default limit, but its channel may still be configured
                // with that limit. Such a message would then fail the whole response, so it is sent alone.
                let is_oversized = message.encoded_len() > DEFAULT_GRPC_MESSAGE_LIMIT;
                if is_oversized && !self.encoded.is_empty() {
                    self.release(position_of(&record));
                } else {
                    append(&message, &mut part);
                    self.encoded.push(position_of(&record));
                    self.is_oversized = is_oversized;
                }
                is_full = is_oversized;
            }
            if part.len() >= PART_BYTES {
                response_len += part.len();
                // Split large parts, because HTTP/2 buffers a whole part of any size. Otherwise the batch could count
                // as delivered although the client has stopped reading.
                let whole = call
                    .responses
                    .charge_until_dropped(std::mem::take(&mut part));
                parts.extend(
                    whole
                        .chunks(2 * PART_BYTES)
                        .map(|piece| whole.slice_ref(piece)),
                );
                is_full |= response_len >= MAX_RESPONSE_BYTES || !call.responses.has_room();
            }
        }
        // The Python push consumer fails unless the response includes a delivery timestamp. The Rust SDK gets none,
        // because it would mistake the timestamp for each message's delivery time.
        if call.session.member.language != Language::Rust {
            let time = ReceiveMessageResponse {
                delivery_timestamp: Some(Time::of_ms(self.pop_time)),
                ..Default::default()
            };
            append(&time, &mut part);
        }
        if !part.is_empty() {
            parts.push(call.responses.charge_until_dropped(part));
        }
        parts
    }

    /// Converts a record to a gRPC message with its receipt handle. If the body cannot be unpacked, or the client's SDK
    /// never takes a message of this size, dead-letters the message and returns `None`.
    fn convert_or_dead_letter(
        &self,
        record: &MessageView,
        host_text: &mut HostTextCache,
    ) -> Option<ReceiveMessageResponse> {
        let mut message = message::from_record(record, &self.receive.resource, host_text)
            .inspect_err(|error| {
                self.dead_letter(
                    record,
                    &format!("the proxy cannot unpack the body: {error}"),
                )
            })
            .ok()?;
        let system = message.system_properties.get_or_insert_default();
        let handle = system
            .receipt_handle
            .insert(String::with_capacity(RECEIPT_HANDLE_CAPACITY));
        let _ = write!(handle, "{}", self.receipt(position_of(record)).handle);
        if self.receive.auto_renew {
            handle.push_str(PUSH_HANDLE_SUFFIX);
        }
        system.invisible_duration = Some(Time::of_ms(self.receive.invisible_ms));
        let response = ReceiveMessageResponse {
            message: Some(message),
            ..Default::default()
        };
        let len = response.encoded_len();
        if !self.receive.call.session.member.can_receive(len) {
            let reason = format!(
                "the message has {len} bytes, and the consumer's SDK takes {DEFAULT_GRPC_MESSAGE_LIMIT}: send smaller \
                 messages, or consume with the SDK for Java, Go, Python or C++"
            );
            self.dead_letter(record, &reason);
            return None;
        }
        Some(response)
    }

    fn dead_letter(&self, record: &MessageView, reason: &str) {
        let receipt = self.receipt(position_of(record));
        tracing::warn!(
            group = &*receipt.group,
            topic = &*receipt.topic,
            id = record.unique_key(),
            "a dead letter, since {reason}"
        );
        // If the group is reading its own dead letters, acknowledge instead. Rejecting would copy the message to the
        // same topic forever.
        self.send_oneway(
            if name::group_of_dlq_topic(&receipt.topic) == Some(&*receipt.group) {
                receipt.ack_request()
            } else {
                receipt.dead_letter_request(reason)
            },
        );
    }
}

impl Drop for ReceivedBatch {
    fn drop(&mut self) {
        // The client has not read an oversized message, probably because of its gRPC size limit. Releasing the message
        // would redeliver it at once, forever, so report a failed attempt instead.
        if self.is_oversized
            && !self.receive.call.context.stopping.is_cancelled()
            && let Some(position) = self.encoded.pop()
        {
            let reason = "the consumer has not read the message, which has more than 4 MiB: raise the limit of its \
                          gRPC channel";
            let failure = self.receipt(position).nack_request(Backoff::GroupPolicy);
            self.send_oneway(failure.with_ext(LAST_ERROR, reason));
        }
        // Release the encoded messages too, because an SDK hands messages to its application only when the whole
        // response has arrived.
        for position in self
            .records
            .iter()
            .map(position_of)
            .chain(self.encoded.iter().copied())
        {
            self.release(position);
        }
    }
}
