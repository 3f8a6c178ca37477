//! ReceiveMessage. The proxy asks brokers in short polls, so that it soon notices a new master, or a client that has gone.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    LAST_ERROR, LONGEST_INVISIBLE_MS, MOST_RECEIVED, POLLING_TIMEOUT, PopMessageRequest,
    PopMessageResponse, ReceiptHandle,
};
use minimq_protocol::message::split_records;
use minimq_protocol::properties::name as property;
use minimq_protocol::subscription::{TYPE_TAG, TagExpression};
use minimq_protocol::{Command, Language, MessageView, name};
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::calls::call::Call;
use crate::calls::discovery::unreadable;
use crate::calls::membership::filter_of;
use crate::calls::settle::{Backoff, RENEWED, Receipt};
use crate::sessions::member::USUAL_FRAME_LIMIT;
use crate::upstream::routes::Broker;
use crate::wire::memory::Pending;
use crate::wire::message::{self, HostText};
use crate::wire::responses::{Frames, append};
use crate::wire::status::{Refusal, Result, code, ok};
use crate::wire::{MessageQueue, ReceiveMessageRequest, ReceiveMessageResponse, Resource, Time};

/// The invisible time after which a broker first renews a message.
const RENEWED_MS: i64 = 30_000;
const SHORTEST_INVISIBLE_MS: i64 = 1_000;
/// Messages are passed to HTTP/2 in parts of about this size.
const PART_BYTES: usize = 64 << 10;
/// Roughly how much longer a message is than its record.
const MESSAGE_GROWTH: usize = 128;
/// A usual receipt handle is shorter.
const HANDLE_CAPACITY: usize = 96;
/// A response takes no further message when it has this size. Only unpacked bodies reach it.
const FULL_RESPONSE: usize = 16 << 20;
/// A heartbeat lists all subscriptions. Beyond so many, a new one waits for the client's next heartbeat.
const MOST_TOLD_AT_ONCE: usize = 64;

/// A call that has passed its checks.
struct ReceiveRequest {
    call: Call,
    group: String,
    topic: String,
    /// The topic as the client has named it.
    resource: Option<Resource>,
    /// Brokers compare only the hashes of tags. They are kept as text, which is many times smaller than a list.
    tags: Option<String>,
    renews: bool,
    invisible_ms: i64,
    /// The request to a broker, but for its `pollTime`.
    pop: Command,
    _waiting: OwnedSemaphorePermit,
    _pending: Pending,
}

pub(crate) async fn receive(
    call: Call,
    mut request: ReceiveMessageRequest,
    pending: Pending,
) -> Result<Frames> {
    // The other fields of the queue must not take memory while the call waits.
    let MessageQueue { topic, broker, .. } = request.message_queue.take().unwrap_or_default();
    let broker = broker.unwrap_or_default().name;
    let requested = request
        .long_polling_timeout
        .as_ref()
        .map(|time| Duration::from_millis(time.ms().max(0) as u64));
    let wait = requested
        .unwrap_or(call.context.timings.longest_receive)
        .min(call.context.timings.longest_receive)
        .min(
            call.time_left()
                - call
                    .context
                    .timings
                    .receive_margin
                    .min(call.time_left() / 2),
        );
    let until = Instant::now() + wait;
    let receive = Arc::new(check(call, &request, topic, pending)?);
    let call = &receive.call;
    let filter = filter_of(&request.filter_expression);
    if call
        .subscribes(&receive.group, &receive.topic, filter, receive.renews)
        .await?
        && call.session.member.activity.lock().subscriptions.len() <= MOST_TOLD_AT_ONCE
    {
        call.send_heartbeat().await?;
    }
    let batch = call
        .context
        .stopping
        .run_until_cancelled(wait_for_messages(&receive, &broker, until))
        .await;
    match batch.transpose()?.flatten() {
        Some(mut batch) => {
            call.responses.check_room()?;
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
        None => Err(no_message()),
    }
}

fn no_message() -> Refusal {
    Refusal::new(code::MESSAGE_NOT_FOUND, "no new message")
}

fn check(
    call: Call,
    request: &ReceiveMessageRequest,
    resource: Option<Resource>,
    pending: Pending,
) -> Result<ReceiveRequest> {
    let topic = call.topic(&resource)?.into_owned();
    let group = &*call.group(&request.group)?;
    let invisible_ms = if request.auto_renew {
        RENEWED_MS
    } else {
        request.invisible_duration.as_ref().map_or(0, Time::ms)
    };
    if !(SHORTEST_INVISIBLE_MS..=LONGEST_INVISIBLE_MS).contains(&invisible_ms) {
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
    let waiting = call.context.receives.clone().try_acquire_owned().map_err(|_| {
        let most = call.context.config.grpc.max_waiting;
        Refusal::new(code::TOO_MANY_REQUESTS, format!("{most} calls wait for messages at the proxy, no more are allowed (grpcMaxWaitingReceives)"))
    })?;
    let header = PopMessageRequest {
        consumer_group: group,
        topic: &topic,
        queue_id: -1,
        max_msg_nums: request.batch_size.min(MOST_RECEIVED),
        invisible_time: invisible_ms,
        init_mode: 1,
        exp_type: Some(kind),
        exp: Some(expression),
        attempt_id: request.attempt_id.as_deref(),
        auto_renew: request.auto_renew,
        ..Default::default()
    };
    Ok(ReceiveRequest {
        pop: Command::request_with(request::POP_MESSAGE, &header),
        group: group.to_owned(),
        topic,
        resource,
        tags: tags.filter(|tags| !tags.takes_all()).map(|tags| tags.text),
        renews: request.auto_renew,
        invisible_ms,
        call,
        _waiting: waiting,
        _pending: pending,
    })
}

/// A push consumer has a call for each broker. A simple consumer has one, which must not wait at an empty broker while another one
/// has messages. So it asks them in turn, beginning with the one that the client has named.
async fn wait_for_messages(
    receive: &Arc<ReceiveRequest>,
    named: &str,
    until: Instant,
) -> Result<Option<ReceivedBatch>> {
    let call = &receive.call;
    let topic = &*receive.topic;
    let terminations = || call.session.member.activity.lock().terminations;
    let mut route = call.route(topic).await?;
    let before = terminations();
    let mut is_first_round = true;
    loop {
        call.responses.check_room()?;
        if route.brokers.is_empty() {
            (route, _) = call.describe(topic, None).await?;
        }
        let mut brokers: Vec<_> = route
            .brokers
            .iter()
            .filter(|broker| broker.read_queues > 0)
            .collect();
        if let Some(at) = brokers.iter().position(|broker| broker.name == named) {
            brokers.rotate_left(at);
            brokers.truncate(if receive.renews { 1 } else { brokers.len() });
        }
        let is_healthy = |broker: &&Broker| {
            broker
                .master()
                .is_ok_and(|address| !call.context.routes.is_suspect(address))
        };
        let poll = match brokers.len() {
            1 => call.context.timings.poll,
            _ if is_first_round => Duration::ZERO,
            _ => call.context.timings.short_poll,
        };
        if brokers.iter().any(is_healthy) {
            brokers.retain(is_healthy);
        }
        let mut refusal = None;
        let mut has_answer = false;
        for broker in brokers {
            if terminations() != before {
                return Ok(None);
            }
            // Even a poll of no length takes a while at a broker that looks through a backlog, and the times of several add up.
            if has_answer
                && Instant::now() >= until
                && call.time_left() < call.context.timings.receive_margin
            {
                break;
            }
            match pop(
                receive,
                broker,
                poll.min(until.saturating_duration_since(Instant::now())),
            )
            .await
            {
                Ok(Some(batch)) => return Ok(Some(batch)),
                Ok(None) => has_answer = true,
                // The client has told some proxy that it ends.
                Err(failed) if failed.remoting == Some(response::CONSUMER_NOT_ONLINE) => {
                    return Ok(None);
                }
                Err(failed) => refusal = Some(failed),
            }
        }
        // The client may know a newer route, from another proxy.
        let is_named_unknown = is_first_round && !named.is_empty() && route.broker(named).is_none();
        is_first_round = false;
        if (is_named_unknown
            || refusal
                .as_ref()
                .map_or(!has_answer, Refusal::is_about_route))
            && let Some(changed) = call.changed_route(topic, &route).await
        {
            route = changed;
            continue;
        }
        route = match (has_answer, Instant::now() < until) {
            (true, true) => call.route(topic).await?,
            // A broker that refuses for good must not look like an empty one.
            (true, false) => {
                return refusal
                    .filter(|refusal| !refusal.is_transient())
                    .map_or(Ok(None), Err);
            }
            (false, true) => {
                call.retry_route(topic, refusal.unwrap_or_else(|| unreadable(topic)))
                    .await?
            }
            (false, false) => return Err(refusal.unwrap_or_else(|| unreadable(topic))),
        };
    }
}

async fn pop(
    receive: &Arc<ReceiveRequest>,
    broker: &Broker,
    poll: Duration,
) -> Result<Option<ReceivedBatch>> {
    let address = broker.master()?;
    // A task of its own gets the answer even if the client has gone. Its result is then dropped, which gives the messages back.
    let asking = tokio::spawn(fetch_batch(
        receive.clone(),
        broker.name.clone(),
        address.clone(),
        poll,
    ));
    match timeout(
        (poll + receive.call.context.timings.poll_grace).min(receive.call.time_left()),
        asking,
    )
    .await
    {
        Ok(Ok(result)) => result,
        _ => {
            receive.call.context.routes.suspect(address);
            Err(Refusal::transient(format!(
                "broker {} has not answered the proxy in time",
                broker.name
            )))
        }
    }
}

async fn fetch_batch(
    receive: Arc<ReceiveRequest>,
    broker: String,
    address: Arc<str>,
    poll: Duration,
) -> Result<Option<ReceivedBatch>> {
    let mut request = receive.pop.clone();
    request
        .ext
        .set("pollTime", &poll.as_micros().div_ceil(1000).to_string());
    let answer = match receive
        .call
        .with_timeout(receive.call.context.timings.late_poll_answer)
        .ask_with_group(&address, &receive.group, request)
        .await
    {
        Ok(answer) => answer,
        Err(refusal) if refusal.remoting == Some(POLLING_TIMEOUT) => return Ok(None),
        Err(refusal) => {
            if refusal.code == code::PROXY_TIMEOUT {
                // The broker must not renew messages that nobody has got.
                receive.call.session.brokers.close(&address);
            }
            return Err(refusal);
        }
    };
    let damaged = |error: &dyn std::fmt::Display| {
        Refusal::new(
            code::INTERNAL_SERVER_ERROR,
            format!("the answer of broker {broker} is damaged: {error}"),
        )
    };
    let header: PopMessageResponse<'_> = answer.header().map_err(|error| damaged(&error))?;
    let records: std::result::Result<Vec<_>, _> = split_records(answer.body.clone()).collect();
    let records = records.map_err(|error| damaged(&error))?;
    let tags = receive
        .tags
        .as_deref()
        .and_then(|text| TagExpression::parse(Some(text)).ok());
    let is_wanted = |record: &MessageView| {
        let matches = |tags: &TagExpression| tags.matches(record.tags());
        // The group gets its retries and its replayed dead letters whatever it subscribes now.
        tags.as_ref().is_none_or(matches)
            || record.properties().get(property::RETRY_TOPIC) == Some(record.topic())
    };
    let Some(first) = records.first().map(place_of) else {
        return Ok(None);
    };
    let (records, others): (Vec<_>, Vec<_>) = records.into_iter().partition(is_wanted);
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
    for record in others {
        batch.send_oneway(batch.receipt(place_of(&record)).acknowledgement());
    }
    Ok(Some(batch).filter(|batch| !batch.records.is_empty()))
}

/// The queue id and offset of a message.
type Place = (i32, i64);

fn place_of(record: &MessageView) -> Place {
    (record.queue_id(), record.queue_offset())
}

/// The messages of one answer. If the client does not read them all, they are given back.
struct ReceivedBatch {
    receive: Arc<ReceiveRequest>,
    broker: String,
    address: Arc<str>,
    pop_time: i64,
    checksum: i32,
    records: Vec<MessageView>,
    /// The messages that have moved from `records` into the response.
    encoded: Vec<Place>,
    /// The broker knows its answer by this message.
    first: Place,
    /// The response has a single message, which is too large for some clients.
    is_oversized: bool,
}

impl ReceivedBatch {
    fn receipt(&self, (queue_id, offset): Place) -> Receipt<'_> {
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

    /// The delivery does not count as an attempt.
    fn give_back(&self, place: Place) {
        self.send_oneway(self.receipt(place).give_back(0));
    }

    fn mark_delivered(&mut self) {
        self.encoded.clear();
        self.send_oneway(self.receipt(self.first).passed_on());
    }

    /// The parts of the response. A body may be unpacked to many times its size, so messages that find no room are given back.
    fn encode(&mut self) -> Vec<Bytes> {
        let call = &self.receive.call;
        let mut parts = Vec::new();
        let stored: usize = self
            .records
            .iter()
            .map(|record| record.size() + MESSAGE_GROWTH)
            .sum();
        let mut part = Vec::with_capacity(stored.min(PART_BYTES));
        let mut host_text = HostText::default();
        let mut len = 0;
        let mut is_full = false;
        let status = ReceiveMessageResponse {
            status: ok(),
            ..Default::default()
        };
        append(&status, &mut part);
        for record in std::mem::take(&mut self.records) {
            if is_full {
                self.give_back(place_of(&record));
            } else if let Some(message) = self.convert(&record, &mut host_text) {
                // A client that refuses a message drops the whole response, so one that it may refuse goes alone.
                let is_oversized = message.encoded_len() > USUAL_FRAME_LIMIT;
                if is_oversized && !self.encoded.is_empty() {
                    self.give_back(place_of(&record));
                } else {
                    append(&message, &mut part);
                    self.encoded.push(place_of(&record));
                    self.is_oversized = is_oversized;
                }
                is_full = is_oversized;
            }
            if part.len() >= PART_BYTES {
                len += part.len();
                // HTTP/2 takes a part of any size at once, and the proxy would not notice that the client stops reading within it.
                let whole = call.responses.counted(std::mem::take(&mut part));
                parts.extend(
                    whole
                        .chunks(2 * PART_BYTES)
                        .map(|piece| whole.slice_ref(piece)),
                );
                is_full |= len >= FULL_RESPONSE || !call.responses.has_room();
            }
        }
        // The push consumer for Python fails without this frame. The SDK for Rust takes it for the due time of each message.
        if call.session.member.language != Language::Rust {
            let time = ReceiveMessageResponse {
                delivery_timestamp: Some(Time::of_ms(self.pop_time)),
                ..Default::default()
            };
            append(&time, &mut part);
        }
        if !part.is_empty() {
            parts.push(call.responses.counted(part));
        }
        parts
    }

    /// `None` if the client cannot get the message, which then becomes a dead letter.
    fn convert(
        &self,
        record: &MessageView,
        host_text: &mut HostText,
    ) -> Option<ReceiveMessageResponse> {
        let mut message = message::from_record(record, &self.receive.resource, host_text)
            .inspect_err(|error| {
                self.reject(
                    record,
                    &format!("the proxy cannot unpack the body: {error}"),
                )
            })
            .ok()?;
        let system = message.system_properties.get_or_insert_default();
        let handle = system
            .receipt_handle
            .insert(String::with_capacity(HANDLE_CAPACITY));
        let _ = write!(handle, "{}", self.receipt(place_of(record)).handle);
        if self.receive.renews {
            handle.push_str(RENEWED);
        }
        system.invisible_duration = Some(Time::of_ms(self.receive.invisible_ms));
        let response = ReceiveMessageResponse {
            message: Some(message),
            ..Default::default()
        };
        let len = response.encoded_len();
        if !self.receive.call.session.member.can_take(len) {
            let why = format!(
                "the message has {len} bytes, and the consumer's SDK takes {USUAL_FRAME_LIMIT}: send smaller messages, or consume with the SDK for Java, Go, Python or C++"
            );
            self.reject(record, &why);
            return None;
        }
        Some(response)
    }

    fn reject(&self, record: &MessageView, why: &str) {
        let receipt = self.receipt(place_of(record));
        tracing::warn!(
            group = &*receipt.group,
            topic = &*receipt.topic,
            id = record.unique_key(),
            "a dead letter, since {why}"
        );
        // A group that reads its own dead letters would otherwise copy this one for ever.
        self.send_oneway(
            if name::group_of_dlq_topic(&receipt.topic) == Some(&*receipt.group) {
                receipt.acknowledgement()
            } else {
                receipt.reject(why)
            },
        );
    }
}

impl Drop for ReceivedBatch {
    fn drop(&mut self) {
        // Without losing an attempt, a message that the client refuses would come again at once, and for ever.
        if self.is_oversized
            && !self.receive.call.context.stopping.is_cancelled()
            && let Some(place) = self.encoded.pop()
        {
            let why = "the consumer has not read the message, which has more than 4 MiB: raise the limit of its gRPC channel";
            let failure = self.receipt(place).nack(Backoff::GroupPolicy);
            self.send_oneway(failure.with_ext(LAST_ERROR, why));
        }
        // An SDK hands messages to its program only when the whole response has come.
        for place in self
            .records
            .iter()
            .map(place_of)
            .chain(self.encoded.iter().copied())
        {
            self.give_back(place);
        }
    }
}
