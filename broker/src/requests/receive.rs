//! The handlers of receive mode. They validate requests to receive messages and to settle them (acknowledge, delay,
//! retry or reject), and submit them to the workers of `consume::receive`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::body::BatchAckRequest;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    ANNOUNCES_TRIALS, AckMessageRequest, BEGIN_ONLY, BEGIN_TRIAL, ChangeInvisibleTimeRequest,
    EXISTING_GROUP, FETCH_AHEAD, LAST_ERROR, LONGEST_INVISIBLE_MS, MOST_FETCHED_AHEAD,
    MOST_RECEIVED, PopMessageRequest, PopMessageResponse, QUEUE_ENDS_FIELD, ReceiptHandle, STALE,
    START_TIME_FIELD, TRIAL,
};
use minimq_protocol::{Command, Language};
use minimq_remoting::Responder;
use tokio::time::Instant;

use super::context::{Handled, PendingResponse, RequestContext, reserve_request_bytes, success};
use super::offsets::end_rule_of;
use super::sdk_client::{record_client_activity, sdk_identity};
use crate::base::Refusal;
use crate::clients::{
    Admission, CarriedFilter, FilterUser, Reader, Receive, compile_request_filter,
};
use crate::consume::receive::{
    DeliveryHandle, MAX_ACKS_PER_REQUEST, ReceiveRequest, ReceivedBatch, SettleReceiver,
    SettleResult, Settlement, Start,
};
use crate::services::Broker;
use crate::state::MAX_QUEUES;

const MAX_POLL_MS: i64 = 600_000;
const MAX_ATTEMPT_ID_LEN: usize = 128;

/// A checksum that detects receipt handles of another group or topic. Each handle carries it in place of RocketMQ's
/// `revive_qid`. It is never 999, which marks ordered consumption in RocketMQ 5.x.
pub(super) fn group_topic_checksum(group: &str, topic: &str) -> i32 {
    let mut sum = crc32fast::Hasher::new();
    [group, "@", topic]
        .iter()
        .for_each(|part| sum.update(part.as_bytes()));
    (1000 + sum.finalize() % 1_000_000) as i32
}

fn check_range(field: &str, value: i64, min: i64, max: i64) -> Result<i64, Refusal> {
    let why = || {
        Refusal::new(
            response::INVALID_PARAMETER,
            format!("{field} must be from {min} to {max}, not {value}"),
        )
    };
    (min..=max)
        .contains(&value)
        .then_some(value)
        .ok_or_else(why)
}

fn start_position(request: &Command, header: &PopMessageRequest<'_>) -> Result<Start, Refusal> {
    if let Some(time) = request.ext.get(START_TIME_FIELD) {
        return time.parse().map(Start::At).map_err(|_| {
            Refusal::new(
                response::INVALID_PARAMETER,
                format!("{START_TIME_FIELD} must be milliseconds since 1970"),
            )
        });
    }
    // RocketMQ's `initMode` 0 means "from the first message".
    if header.init_mode == 0 {
        return Ok(Start::Beginning);
    }
    let rule = end_rule_of(request);
    // The client may pass the end offsets that the queues had when it started, so that it misses no message sent since.
    let Some(ends) = request.ext.get(QUEUE_ENDS_FIELD) else {
        return Ok(Start::End(rule));
    };
    let ends = ends.split(',').take(MAX_QUEUES as usize).map(str::parse);
    let ends = ends.collect::<Result<_, _>>().map_err(|_| {
        Refusal::new(
            response::INVALID_PARAMETER,
            format!(
                "{QUEUE_ENDS_FIELD} must have an offset for each queue, with commas between them"
            ),
        )
    })?;
    Ok(Start::InitialEndOffsets(ends, rule))
}

fn wanted_count(request: &Command, header: &PopMessageRequest<'_>) -> Result<i64, Refusal> {
    let Some(text) = request.ext.get(FETCH_AHEAD) else {
        return check_range(
            "maxMsgNums",
            header.max_msg_nums.into(),
            1,
            MOST_RECEIVED.into(),
        );
    };
    let count = text.parse().map_err(|_| {
        Refusal::new(
            response::INVALID_PARAMETER,
            format!("{FETCH_AHEAD} must be a number"),
        )
    })?;
    check_range(FETCH_AHEAD, count, 1, MOST_FETCHED_AHEAD.into())
}

fn consumer_name(cx: &RequestContext<'_, '_>, request: &Command) -> Arc<str> {
    match sdk_identity(request) {
        Some((_, client_id)) => format!("{client_id:.255}").into(),
        None => cx.connection().peer().to_string().into(),
    }
}

/// Makes the request's filter count for its group, so that other members skip nothing that this one wants.
fn register_reader(
    cx: &RequestContext<'_, '_>,
    request: &Command,
    header: &PopMessageRequest<'_>,
) -> Result<Reader, Refusal> {
    let (broker, connection) = (cx.broker, cx.connection());
    let identity = sdk_identity(request);
    let carried = CarriedFilter {
        group: header.consumer_group,
        topic: header.topic,
        expression_type: header.exp_type,
        text: header.exp.unwrap_or("*"),
    };
    let receive = Receive {
        user: match identity {
            Some(_) if request.language == Language::Http => {
                FilterUser::HttpWorkers(connection.id())
            }
            _ => FilterUser::Consumer(connection.id()),
        },
        client_id: &|| consumer_name(cx, request),
        wait_ms: header.poll_time.clamp(0, MAX_POLL_MS),
        invisible_ms: header.invisible_time,
    };
    let limit = broker.config.get().max_subscription_bytes.0;
    broker
        .clients
        .reader_of_receive(carried, &receive, broker.clock.now_ms(), limit)
}

pub(crate) fn receive(cx: &mut RequestContext<'_, '_>, request: &Command) -> Result<(), Refusal> {
    let broker = cx.broker;
    let header: PopMessageRequest<'_> = request.header()?;
    broker.metadata.check_group_length(header.consumer_group)?;
    broker.metadata.check_topic_length(header.topic)?;
    if request.ext.contains(EXISTING_GROUP) {
        broker.metadata.check_group_exists(header.consumer_group)?;
    }
    let count = wanted_count(request, &header)?;
    let uses_filter_server = false;
    let receive_request = ReceiveRequest {
        connection: cx.connection().clone(),
        rights: cx.rights.clone(),
        queue_id: (header.queue_id >= 0).then_some(header.queue_id),
        // With `BEGIN_ONLY`, the broker only stores where a new group starts, and delivers nothing.
        count: if request.ext.contains(BEGIN_ONLY) {
            0
        } else {
            count as usize
        },
        invisible_ms: check_range(
            "invisibleTime",
            header.invisible_time,
            1,
            LONGEST_INVISIBLE_MS,
        )?,
        start: start_position(request, &header)?,
        filter: compile_request_filter(
            header.exp.unwrap_or("*"),
            header.exp_type,
            uses_filter_server,
            &broker.config.get(),
        )?,
        reader: register_reader(cx, request, &header)?,
        in_order: header.order,
        auto_renew: header.auto_renew,
        announces_trials: request.ext.contains(ANNOUNCES_TRIALS),
        max_retries: header.max_reconsume_times,
        attempt_id: header
            .attempt_id
            .filter(|id| (1..=MAX_ATTEMPT_ID_LEN).contains(&id.len()))
            .map(str::to_owned),
        sdk_client: sdk_identity(request).map(|identity| {
            broker
                .receives
                .workers
                .sdk_clients
                .get_or_register(identity)
        }),
        recipient: (broker.receives.workers.recipients).number_of(consumer_name(cx, request)),
    };
    let memory_charge = broker
        .pending_requests
        .admit_filter(&receive_request.filter, &broker.config.get())?;
    let deadline =
        Instant::now() + Duration::from_millis(header.poll_time.clamp(0, MAX_POLL_MS) as u64);
    let group_and_topic = (header.consumer_group, header.topic);
    let revive_qid = group_topic_checksum(header.consumer_group, header.topic);
    let invisible_ms = receive_request.invisible_ms;
    // `held` makes the latency metrics count the request as a long poll.
    let responder = cx.answers.later(request.id()).held();
    let reply = move |outcome: Result<&ReceivedBatch, Refusal>| {
        drop(memory_charge);
        match outcome {
            Ok(batch) => respond(responder, invisible_ms, revive_qid, batch),
            Err(refusal) => refuse(responder, invisible_ms, &refusal),
        }
    };
    broker
        .receives
        .receive(group_and_topic, receive_request, deadline, Box::new(reply));
    Ok(())
}

/// The header lists the offsets of the received messages in RocketMQ's formats, `0 queueId firstOffset` and
/// `0 queueId offset,offset,…`, with `;` between queues. The `0` means "not from a retry topic".
fn respond(responder: Responder, invisible_time: i64, revive_qid: i32, batch: &ReceivedBatch) {
    let mut starts = Vec::new();
    let mut offsets = Vec::new();
    for positions_in_queue in batch
        .positions
        .chunk_by(|(queue_a, _), (queue_b, _)| queue_a == queue_b)
    {
        let (id, _) = positions_in_queue[0];
        let queue_offsets = positions_in_queue.iter().map(|(_, offset)| *offset);
        starts.push(format!(
            "0 {id} {}",
            queue_offsets.clone().min().unwrap_or(0)
        ));
        let mut list = format!("0 {id}");
        for (number, offset) in queue_offsets.enumerate() {
            list.push(if number == 0 { ' ' } else { ',' });
            list.push_str(itoa::Buffer::new().format(offset));
        }
        offsets.push(list);
    }
    let starts = starts.join(";");
    let offsets = offsets.join(";");
    let header = PopMessageResponse {
        pop_time: batch.pop_ms,
        invisible_time,
        revive_qid,
        rest_num: batch.remaining,
        start_offset_info: Some(&starts),
        msg_offset_info: Some(&offsets),
        in_order: batch.is_in_order.then_some(true),
    };
    let records: &[Bytes] = &batch.records;
    if batch.is_trial_pending {
        let answer = Command::response(responder.request(), response::SUCCESS)
            .with_header(&header)
            .with_ext(TRIAL, "true");
        return responder.respond_with_slices(answer, records);
    }
    responder.respond_head(response::SUCCESS, Some("FOUND"), Some(&header), records);
}

/// Adds a `PopMessageResponse` to the refusal, because RocketMQ's clients read that header even for codes 209 and 210
/// (polling full, polling timeout).
fn refuse(responder: Responder, invisible_time: i64, refusal: &Refusal) {
    let header = PopMessageResponse {
        invisible_time,
        ..Default::default()
    };
    let answer = refusal.to_answer(responder.request()).with_header(&header);
    responder.respond(answer);
}

fn invalid_handle(why: &str) -> Refusal {
    Refusal::new(
        response::MESSAGE_ILLEGAL,
        format!("the receipt handle {why}: use it as it came with the message"),
    )
}

/// Refuses a handle that this broker has not given to this group for this topic.
fn check_origin(
    broker: &Broker,
    (group, topic): (&str, &str),
    broker_name: &str,
    handle_checksum: i32,
) -> Result<(), Refusal> {
    broker.metadata.check_group_length(group)?;
    if broker.topics.get(topic).is_none() {
        return Err(Refusal::no_topic(topic));
    }
    if broker_name != broker.identity.name {
        return Err(invalid_handle(&format!(
            "is not one of {}",
            broker.identity.name
        )));
    }
    if handle_checksum == group_topic_checksum(group, topic) {
        Ok(())
    } else {
        Err(invalid_handle(&format!(
            "is not one of group {group} for topic {topic}"
        )))
    }
}

fn parse_and_check_handle(
    broker: &Broker,
    header: &AckMessageRequest<'_>,
) -> Result<DeliveryHandle, Refusal> {
    let handle =
        ReceiptHandle::parse(header.extra_info).ok_or_else(|| invalid_handle("is damaged"))?;
    check_origin(
        broker,
        (header.consumer_group, header.topic),
        handle.broker_name,
        handle.revive_qid,
    )?;
    if (handle.queue_id, handle.offset) != (header.queue_id, header.offset) {
        return Err(invalid_handle("is that of another message"));
    }
    Ok(DeliveryHandle {
        queue_id: handle.queue_id,
        offset: handle.offset,
        pop_ms: handle.pop_time,
    })
}

/// The common path of the handlers that settle messages:
///
/// 1. `submit_to_workers` validates the request and hands its receipt handles to their workers. It returns a result
///    channel for each worker, and a guard that counts the request against the memory limit.
/// 2. A new task adds up the results. `build_answer` builds the answer from an empty success answer and that sum.
/// 3. The answer is sent when the changes are durable. A repeated acknowledgement waits for the first one to be
///    durable.
fn settle(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
    submit_to_workers: impl FnOnce(&Arc<Broker>) -> Result<(Vec<SettleReceiver>, Admission), Refusal>,
    build_answer: impl FnOnce(Command, SettleResult) -> Result<Command, Refusal> + Send + 'static,
) -> Result<(), Refusal> {
    record_client_activity(cx.broker, request);
    let id = request.id();
    let broker = cx.broker.clone();
    let durability = cx.broker.log.capture_durability().allow_without_slave();
    let (result_channels, memory_charge) = submit_to_workers(&broker)?;
    let responder = cx.answers.later(id);
    tokio::spawn(async move {
        let handled = async {
            let mut combined = SettleResult::default();
            for result_channel in result_channels {
                combined.add(result_channel.await.map_err(|_| {
                    Refusal::error("the request's work failed, see the broker's log")
                })??);
            }
            drop(memory_charge);
            let answer = build_answer(Command::response(id, response::SUCCESS), combined)?;
            PendingResponse::after(
                durability.for_change_ending_at(combined.journal_end),
                answer,
            )
            .finish(&broker)
            .await
        };
        responder.respond(
            handled
                .await
                .unwrap_or_else(|refusal| refusal.to_answer(id)),
        );
    });
    Ok(())
}

const REDELIVERED: &str = "the receipt handle is stale: the message was retried, or handed out again after its invisible time";
const NOT_IN_FLIGHT: &str = "the receipt handle is stale: the message is not in flight, since the group was reset, the \
    topic deleted or the master changed";

/// Adds a remark and the number of handles that had no effect. The code stays `SUCCESS`, which RocketMQ's clients
/// expect for a late acknowledgement.
fn with_stale_count(answer: Command, settled: SettleResult) -> Command {
    match settled.stale + settled.unknown {
        0 => answer,
        count => answer
            .with_ext(STALE, &count.to_string())
            .with_remark(if settled.stale > 0 {
                REDELIVERED
            } else {
                NOT_IN_FLIGHT
            }),
    }
}

pub(crate) fn acknowledge(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let submit_to_workers = |broker: &Arc<Broker>| {
        let header: AckMessageRequest<'_> = request.header()?;
        let handles = vec![parse_and_check_handle(broker, &header)?];
        let result_channel = broker.receives.settle(
            (header.consumer_group, header.topic),
            handles,
            Settlement::Acknowledge,
        );
        Ok((vec![result_channel], Admission::default()))
    };
    settle(
        cx,
        request,
        submit_to_workers,
        |answer, settled| match settled.unknown {
            0 => Ok(with_stale_count(answer, settled)),
            _ => Err(Refusal::new(response::NO_MESSAGE, NOT_IN_FLIGHT)),
        },
    )
}

pub(crate) fn acknowledge_batch(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let submit_to_workers = |broker: &Arc<Broker>| {
        let batch = BatchAckRequest::from_json(&request.body)
            .map_err(|error| Refusal::error(error.to_string()))?;
        let mut by_worker = BTreeMap::<_, Vec<DeliveryHandle>>::new();
        // Decode at most one handle more than allowed. After the loop, a budget of 0 means that the request has too
        // many handles, and a full budget that it has none.
        let mut handle_budget = MAX_ACKS_PER_REQUEST + 1;
        for item in &batch.acks {
            let group_and_topic = (&*item.group, &*item.topic);
            check_origin(broker, group_and_topic, &batch.broker_name, item.revive_qid)?;
            let handles = by_worker.entry(group_and_topic).or_default();
            for offset in item
                .offsets()
                .ok_or_else(|| invalid_handle("is damaged"))?
                .take(handle_budget)
            {
                handles.push(DeliveryHandle {
                    queue_id: item.queue_id,
                    offset,
                    pop_ms: item.pop_time,
                });
                handle_budget -= 1;
            }
        }
        match handle_budget {
            0 => Err(Refusal::error(format!(
                "one request acknowledges at most {MAX_ACKS_PER_REQUEST} messages"
            ))),
            _ if handle_budget > MAX_ACKS_PER_REQUEST => Err(Refusal::new(
                response::NO_MESSAGE,
                "the request names no message",
            )),
            _ => {
                // Count the decoded handles against the memory limit. The request itself is much smaller, because it
                // has only one bit for each message.
                let bytes = by_worker
                    .values()
                    .map(|handles| size_of_val(&**handles))
                    .sum();
                let memory_charge = broker.pending_requests.admit(bytes, &broker.config.get())?;
                let submit = |(group_and_topic, handles)| {
                    broker
                        .receives
                        .settle(group_and_topic, handles, Settlement::Acknowledge)
                };
                Ok((by_worker.into_iter().map(submit).collect(), memory_charge))
            }
        }
    };
    settle(cx, request, submit_to_workers, |answer, settled| {
        Ok(with_stale_count(answer, settled))
    })
}

/// Handles a proxy's confirmation that it has forwarded the answer of a receive to its client. The handle of the first
/// message identifies the answer. Without a confirmation, the worker considers the answer lost, and requeues its
/// messages.
pub(crate) fn confirm_delivery(cx: &RequestContext<'_, '_>, request: &Command) -> Handled {
    let header: AckMessageRequest<'_> = request.header()?;
    let first = parse_and_check_handle(cx.broker, &header)?;
    let group_and_topic = (header.consumer_group, header.topic);
    cx.broker
        .receives
        .workers
        .notify_forwarded(group_and_topic, first);
    Ok(success(request))
}

/// Without the header field `outcome`, this changes a message's invisible time. With `outcome=retry` it schedules a
/// retry, and with `outcome=reject` it makes the message a dead letter.
pub(crate) fn change_invisible_time(
    cx: &mut RequestContext<'_, '_>,
    request: &Command,
) -> Result<(), Refusal> {
    let revive_qid = request.header().map_or(0, |header: AckMessageRequest<'_>| {
        group_topic_checksum(header.consumer_group, header.topic)
    });
    let submit_to_workers = |broker: &Arc<Broker>| {
        let header: AckMessageRequest<'_> = request.header()?;
        let change: ChangeInvisibleTimeRequest<'_> = request.header()?;
        let checked_invisible_ms = || {
            check_range(
                "invisibleTime",
                change.invisible_time,
                0,
                LONGEST_INVISIBLE_MS,
            )
        };
        let why = request.ext.get(LAST_ERROR).map(str::to_owned);
        let settlement = match change.outcome {
            None => Settlement::Delay {
                ms: checked_invisible_ms()?,
                counts_as_attempt: !change.suspend,
            },
            Some("retry") => Settlement::Retry {
                // A negative time leaves the backoff to the broker.
                ms: (change.invisible_time >= 0)
                    .then(checked_invisible_ms)
                    .transpose()?,
                max_retries: change.max_reconsume_times,
                why,
            },
            Some("reject") => Settlement::Retry {
                ms: None,
                // No retry is allowed, so the message becomes a dead letter at once.
                max_retries: Some(-1),
                why,
            },
            Some(BEGIN_TRIAL) => Settlement::BeginTrial,
            Some(_) => {
                return Err(Refusal::new(
                    response::INVALID_PARAMETER,
                    "outcome must be retry or reject",
                ));
            }
        };
        let handles = vec![parse_and_check_handle(broker, &header)?];
        let memory_charge = reserve_request_bytes(broker, request)?;
        let result_channel =
            broker
                .receives
                .settle((header.consumer_group, header.topic), handles, settlement);
        Ok((vec![result_channel], memory_charge))
    };
    settle(cx, request, submit_to_workers, move |answer, settled| {
        let why = match settled {
            SettleResult { stale: 1.., .. } => REDELIVERED,
            SettleResult { unknown: 1.., .. } => NOT_IN_FLIGHT,
            SettleResult {
                already_finished: 1..,
                ..
            } => "the receipt handle is stale: the message is acknowledged, or a dead letter",
            SettleResult { renewed, .. } => {
                return Ok(answer.with_header(&PopMessageResponse {
                    pop_time: renewed.pop_ms,
                    invisible_time: renewed.invisible_ms,
                    revive_qid,
                    ..Default::default()
                }));
            }
        };
        Err(Refusal::new(response::NO_MESSAGE, why))
    })
}
