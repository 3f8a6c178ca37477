//! ReceiveMessage. The proxy asks brokers in short polls, so that it soon notices a new master, or a client that has gone.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    LAST_ERROR, LONGEST_INVISIBLE_MS, MOST_RECEIVED, POLLING_TIMEOUT, PopMessageRequest,
    PopMessageResponse, ReceiptHandle,
};
use minimq_protocol::message::split_records;
use minimq_protocol::properties::name as property;
use minimq_protocol::subscription::{TYPE_TAG, TagExpression};
use minimq_protocol::{Command, Language, MessageView, name};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::call::Call;
use crate::discovery::unreadable;
use crate::grpc::{Frames, encode};
use crate::membership::filter_of;
use crate::message;
use crate::routes::Broker;
use crate::settle::{RENEWED, Receipt};
use crate::status::{Refusal, Result, code, group_of, ok, topic_of};
use crate::wire::{ReceiveMessageRequest, ReceiveMessageResponse, Resource, Time};

/// The invisible time after which a broker first renews a message.
const RENEWED_MS: i64 = 30_000;
const SHORTEST_INVISIBLE_MS: i64 = 1_000;

/// A call that has passed its checks.
struct ReceiveRequest {
    call: Call,
    group: String,
    topic: String,
    /// The topic as the client has named it.
    resource: Option<Resource>,
    /// Brokers compare only the hashes of tags.
    tags: Option<TagExpression>,
    renews: bool,
    invisible_ms: i64,
    /// The request to a broker, but for its `pollTime`.
    pop: Command,
    _waiting: OwnedSemaphorePermit,
}

pub(crate) async fn receive(call: Call, mut request: ReceiveMessageRequest) -> Result<Frames> {
    let queue = request.message_queue.take().unwrap_or_default();
    let requested = request
        .long_polling_timeout
        .as_ref()
        .map(|time| Duration::from_millis(time.ms().max(0) as u64));
    let wait = requested
        .unwrap_or(call.state.timings.longest_receive)
        .min(call.state.timings.longest_receive)
        .min(call.time_left() - call.state.timings.receive_margin.min(call.time_left() / 2));
    let until = Instant::now() + wait;
    let receive = Arc::new(check(call, &request, queue.topic)?);
    let call = &receive.call;
    let filter = filter_of(&request.filter_expression);
    if call
        .subscribes(&receive.group, &receive.topic, filter, receive.renews)
        .await?
    {
        call.send_heartbeat().await?;
    }
    let broker = queue.broker.unwrap_or_default().name;
    let batch = call
        .state
        .stopping
        .run_until_cancelled(wait_for_messages(&receive, &broker, until))
        .await;
    match batch.transpose()?.flatten() {
        Some(batch) => {
            call.has_renewed.fetch_or(receive.renews, Ordering::Relaxed);
            let status = ReceiveMessageResponse {
                status: ok(),
                ..Default::default()
            };
            // The push consumer for Python fails without this frame. The SDK for Rust takes it for the due time of each message.
            let time =
                (call.session.member.language != Language::Rust).then(|| ReceiveMessageResponse {
                    delivery_timestamp: Some(Time::of_ms(batch.pop_time)),
                    ..Default::default()
                });
            let frames = std::iter::once(status).chain(batch).chain(time);
            Ok(stream::iter(frames.map(|frame| encode(&frame))).boxed())
        }
        None => Err(Refusal::new(code::MESSAGE_NOT_FOUND, "no new message")),
    }
}

fn check(
    call: Call,
    request: &ReceiveMessageRequest,
    resource: Option<Resource>,
) -> Result<ReceiveRequest> {
    let topic = topic_of(&resource)?;
    let group = group_of(&request.group)?;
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
    let waiting = call.state.receives.clone().try_acquire_owned().map_err(|_| {
        let most = call.state.config.grpc.max_waiting;
        Refusal::new(code::TOO_MANY_REQUESTS, format!("{most} calls wait for messages at the proxy, no more are allowed (grpcMaxWaitingReceives)"))
    })?;
    let header = PopMessageRequest {
        consumer_group: group,
        topic,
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
        topic: topic.to_owned(),
        resource,
        tags,
        renews: request.auto_renew,
        invisible_ms,
        call,
        _waiting: waiting,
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
                .is_ok_and(|address| !call.state.routes.is_suspect(address))
        };
        let poll = match brokers.len() {
            1 => call.state.timings.poll,
            _ if is_first_round => Duration::ZERO,
            _ => call.state.timings.short_poll,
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
            match pop(
                receive,
                broker,
                poll.min(until.saturating_duration_since(Instant::now())),
            )
            .await
            {
                Ok(Some(batch)) => return Ok(Some(batch)),
                Ok(None) => has_answer = true,
                Err(failed) => refusal = Some(failed),
            }
        }
        is_first_round = false;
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
        (poll + receive.call.state.timings.poll_grace).min(receive.call.time_left()),
        asking,
    )
    .await
    {
        Ok(Ok(result)) => result,
        _ => {
            receive.call.state.routes.suspect(address);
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
        .with_timeout(receive.call.state.timings.late_poll_answer)
        .ask(&address, request)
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
    let is_wanted = |record: &MessageView| {
        let matches = |tags: &TagExpression| tags.takes_all() || tags.matches(record.tags());
        // The group gets its retries and its replayed dead letters whatever it subscribes now.
        receive.tags.as_ref().is_none_or(matches)
            || record.properties().get(property::RETRY_TOPIC) == Some(record.topic())
    };
    let (records, others): (Vec<_>, Vec<_>) = records.into_iter().partition(is_wanted);
    let batch = ReceivedBatch {
        receive,
        broker,
        address,
        pop_time: header.pop_time,
        checksum: header.revive_qid,
        records,
        next: 0,
    };
    for record in others {
        batch.send_oneway(batch.receipt(&record).acknowledgement());
    }
    Ok(Some(batch).filter(|batch| !batch.records.is_empty()))
}

/// The messages of one answer. They are converted one by one as the client reads, because a body may be unpacked to many times its
/// size. If the client does not read them all, they are given back.
struct ReceivedBatch {
    receive: Arc<ReceiveRequest>,
    broker: String,
    address: Arc<str>,
    pop_time: i64,
    checksum: i32,
    records: Vec<MessageView>,
    next: usize,
}

impl ReceivedBatch {
    fn receipt(&self, record: &MessageView) -> Receipt<'_> {
        let handle = ReceiptHandle {
            pop_time: self.pop_time,
            invisible_time: self.receive.invisible_ms,
            revive_qid: self.checksum,
            broker_name: &self.broker,
            queue_id: record.queue_id(),
            offset: record.queue_offset(),
        };
        Receipt {
            group: &self.receive.group,
            topic: &self.receive.topic,
            handle,
        }
    }

    fn send_oneway(&self, request: Command) {
        self.receive.call.send_oneway(&self.address, request);
    }
}

impl Iterator for ReceivedBatch {
    type Item = ReceiveMessageResponse;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some(record) = self.records.get(self.next) {
            self.next += 1;
            let receipt = self.receipt(record);
            match message::from_record(record, &self.receive.resource) {
                Ok(mut message) => {
                    let system = message.system_properties.get_or_insert_default();
                    system.receipt_handle = Some(format!(
                        "{}{}",
                        receipt.handle,
                        if self.receive.renews { RENEWED } else { "" }
                    ));
                    system.invisible_duration = Some(Time::of_ms(self.receive.invisible_ms));
                    return Some(ReceiveMessageResponse {
                        message: Some(message),
                        ..Default::default()
                    });
                }
                Err(error) => {
                    let why = format!("the proxy cannot unpack the body: {error}");
                    tracing::warn!(
                        group = receipt.group,
                        topic = receipt.topic,
                        id = record.unique_key(),
                        "a dead letter, since {why}"
                    );
                    // A group that reads its own dead letters would otherwise copy this one for ever.
                    self.send_oneway(
                        if name::group_of_dlq_topic(receipt.topic) == Some(receipt.group) {
                            receipt.acknowledgement()
                        } else {
                            receipt
                                .change(0, false, Some("reject"))
                                .with_ext(LAST_ERROR, &why)
                        },
                    );
                }
            }
        }
        self.records.clear();
        None
    }
}

impl Drop for ReceivedBatch {
    fn drop(&mut self) {
        // An SDK hands messages to its program only when the whole response has come.
        for record in &self.records {
            self.send_oneway(self.receipt(record).change(0, true, None));
        }
    }
}
