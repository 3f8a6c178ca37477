//! Handles `AckMessage`, `ChangeInvisibleDuration` and `ForwardMessageToDeadLetterQueue`. The message's receipt handle
//! names the broker that gets the request.

use std::borrow::Cow;

use futures_util::future::join_all;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    self, ChangeInvisibleTimeRequest, LAST_ERROR, LONGEST_INVISIBLE_MS, ReceiptHandle,
    SDK_PASSED_ON, STALE,
};
use minimq_protocol::{Command, Language};

use crate::calls::call::Call;
use crate::sessions::ack_batches::{Ack, AckBatches};
use crate::wire::memory::RequestCharge;
use crate::wire::status::{Refusal, Result, code, code_of, ok, success};
use crate::wire::{
    AckMessageRequest, AckMessageResponse, AckResult, ChangeInvisibleDurationRequest,
    ChangeInvisibleDurationResponse, ForwardMessageToDeadLetterQueueRequest, Outcome, Resource,
    Status, Time,
};

/// The suffix that marks the receipt handles of push consumers.
pub(crate) const PUSH_HANDLE_SUFFIX: &str = " renewed";
const DEAD_LETTER_REASON: &str = "the consumer has given up on it";
const MAX_ACK_ENTRIES: usize = 1024;
/// Roughly the memory that one acknowledgement takes while it waits for its broker.
const ACKNOWLEDGEMENT_BYTES: usize = 2 << 10;

/// The delay before a failed message is redelivered.
#[derive(Clone, Copy)]
pub(crate) enum Backoff {
    GroupPolicy,
    Millis(i64),
}

pub(crate) enum Settlement {
    Acknowledge,
    Extend {
        invisible_ms: i64,
    },
    Release {
        delay_ms: i64,
    },
    Retry {
        backoff: Backoff,
        reason: Option<String>,
    },
    Reject {
        reason: Option<String>,
    },
}

/// One delivery of a message to a group. Its methods build the broker requests that settle the delivery.
pub(crate) struct Receipt<'a> {
    pub(crate) group: Cow<'a, str>,
    pub(crate) topic: Cow<'a, str>,
    pub(crate) handle: ReceiptHandle<'a>,
}

impl<'a> Receipt<'a> {
    pub(crate) fn new(
        call: &Call,
        group: &'a Option<Resource>,
        topic: &'a Option<Resource>,
        handle: &'a str,
    ) -> Result<Self> {
        let malformed = || {
            Refusal::new(
                code::INVALID_RECEIPT_HANDLE,
                "the receipt handle is damaged: use it as it came with the message",
            )
        };
        Ok(Self {
            topic: call.topic(topic)?,
            group: call.group(group)?,
            handle: ReceiptHandle::parse(handle).ok_or_else(malformed)?,
        })
    }

    fn request(&self, code: i32) -> Command {
        let handle = self.handle.to_string();
        let header = header::AckMessageRequest {
            consumer_group: &self.group,
            topic: &self.topic,
            queue_id: self.handle.queue_id,
            offset: self.handle.offset,
            extra_info: &handle,
        };
        Command::request_with(code, &header)
    }

    pub(crate) fn ack_request(&self) -> Command {
        self.request(request::ACK_MESSAGE)
    }

    /// Tells the broker that the client has received the batch that starts with this message.
    ///
    /// This reuses the request code for changing the invisible time, but omits the time. An older broker, which does
    /// not know `SDK_PASSED_ON`, therefore refuses the request and changes nothing.
    pub(crate) fn delivery_confirmation(&self) -> Command {
        self.request(request::CHANGE_MESSAGE_INVISIBLETIME)
            .with_ext(SDK_PASSED_ON, "true")
    }

    /// Reports a failed delivery, which counts as an attempt.
    pub(crate) fn nack_request(&self, backoff: Backoff) -> Command {
        let invisible_ms = match backoff {
            Backoff::GroupPolicy => -1,
            Backoff::Millis(ms) => ms,
        };
        let suspend = false;
        self.change_request(invisible_ms, suspend, Some("retry"))
    }

    pub(crate) fn dead_letter_request(&self, reason: &str) -> Command {
        let (invisible_ms, suspend) = (0, false);
        self.change_request(invisible_ms, suspend, Some("reject"))
            .with_ext(LAST_ERROR, reason)
    }

    /// Redelivers the message after `delay_ms`, without counting an attempt.
    pub(crate) fn release_request(&self, delay_ms: i64) -> Command {
        let (suspend, outcome) = (true, None);
        self.change_request(delay_ms, suspend, outcome)
    }

    fn extend_request(&self, invisible_ms: i64) -> Command {
        let (suspend, outcome) = (false, None);
        self.change_request(invisible_ms, suspend, outcome)
    }

    /// Builds the request that changes the message's invisible time.
    /// - `suspend`: the delivery does not count as an attempt.
    /// - `outcome`: `"retry"` or `"reject"` for a failed delivery. An `invisible_time` of -1 then selects the group's
    ///   retry delay.
    fn change_request(&self, invisible_time: i64, suspend: bool, outcome: Option<&str>) -> Command {
        let header = ChangeInvisibleTimeRequest {
            invisible_time,
            suspend,
            outcome,
            max_reconsume_times: None,
        };
        self.request(request::CHANGE_MESSAGE_INVISIBLETIME)
            .with_header(&header)
    }

    /// Acknowledgements that are made at the same time with the same `batches` share a request.
    pub(crate) async fn settle(
        &self,
        call: &Call,
        settlement: &Settlement,
        batches: &AckBatches,
    ) -> Result<()> {
        let request = match settlement {
            Settlement::Acknowledge => return self.acknowledge(call, Some(batches)).await,
            Settlement::Extend { invisible_ms } => self.extend_request(*invisible_ms),
            Settlement::Release { delay_ms } => self.release_request(*delay_ms),
            Settlement::Retry {
                backoff,
                reason: None,
            } => self.nack_request(*backoff),
            Settlement::Retry {
                backoff,
                reason: Some(reason),
            } => self.nack_request(*backoff).with_ext(LAST_ERROR, reason),
            Settlement::Reject { reason } => {
                self.dead_letter_request(reason.as_deref().unwrap_or(DEAD_LETTER_REASON))
            }
        };
        Box::pin(self.send_to_broker(call, request)).await
    }

    /// Tries to batch the acknowledgement with others that the client makes at the same time. If that fails, sends it
    /// alone.
    async fn acknowledge(&self, call: &Call, batches: Option<&AckBatches>) -> Result<()> {
        let ack = Ack {
            group: &self.group,
            topic: &self.topic,
            handle: self.handle,
            signature: &call.signature,
            deadline: call.deadline,
        };
        let send_batch = |request, deadline| async move {
            let mut call = call.clone();
            call.deadline = deadline;
            call.call_master(&self.topic, self.handle.broker_name, request)
                .await
                .ok()
        };
        if let Some(batches) = batches
            && batches.acknowledge(ack, send_batch).await
        {
            return Ok(());
        }
        Box::pin(self.send_to_broker(call, self.ack_request())).await
    }

    /// Sends `request` to the message's broker. Reports a stale handle or a missing message or topic as
    /// `INVALID_RECEIPT_HANDLE`, because push consumers retry every other failure forever.
    async fn send_to_broker(&self, call: &Call, request: Command) -> Result<()> {
        let mut refusal = match call
            .call_master(&self.topic, self.handle.broker_name, request)
            .await
        {
            // For the sake of RocketMQ's clients, a broker calls a late acknowledgement a success.
            Ok(answer) if answer.ext.contains(STALE) => Refusal {
                broker_code: Some(response::NO_MESSAGE),
                ..Refusal::new(code::INVALID_RECEIPT_HANDLE, answer.remark())
            },
            Ok(_) => return Ok(()),
            Err(refusal) => refusal,
        };
        if refusal.code == code::TOPIC_NOT_FOUND
            || matches!(
                refusal.broker_code,
                Some(response::NO_MESSAGE | response::MESSAGE_ILLEGAL)
            )
        {
            refusal.code = code::INVALID_RECEIPT_HANDLE;
        }
        Err(refusal)
    }
}

/// Whether a settlement was refused because its delivery has ended, and not because its handle was never valid.
pub(crate) fn is_stale(refusal: &Refusal) -> bool {
    refusal.broker_code == Some(response::NO_MESSAGE)
}

/// The Rust SDK's push consumer gets OK for an invalid handle, because it retries even `INVALID_RECEIPT_HANDLE`, and
/// the retries would block its later calls.
fn status_of(call: &Call, handle: &str, result: Result<()>) -> Option<Status> {
    let hides_invalid_handle =
        call.session.member.language == Language::Rust && handle.ends_with(PUSH_HANDLE_SUFFIX);
    match result {
        Err(refusal) if !hides_invalid_handle || refusal.code != code::INVALID_RECEIPT_HANDLE => {
            refusal.status()
        }
        _ => ok(),
    }
}

fn charge_receipts(count: usize, charge: &mut RequestCharge) -> Result<()> {
    if !(1..=MAX_ACK_ENTRIES).contains(&count) {
        return Err(Refusal::new(
            code::BAD_REQUEST,
            format!("one call acknowledges 1 to {MAX_ACK_ENTRIES} messages"),
        ));
    }
    charge.add(count * ACKNOWLEDGEMENT_BYTES)
}

/// Settles the messages of an HTTP request, and returns a result for each. Settles none if a handle is malformed.
pub(crate) async fn settle_all(
    call: &Call,
    group: &Option<Resource>,
    topic: &Option<Resource>,
    handles: &[String],
    settlement: &Settlement,
    charge: &mut RequestCharge,
) -> Result<Vec<Result<()>>> {
    charge_receipts(handles.len(), charge)?;
    let receipts = handles
        .iter()
        .map(|handle| Receipt::new(call, group, topic, handle));
    let receipts = receipts.collect::<Result<Vec<_>>>()?;
    let batches = &AckBatches::default();
    let results = receipts
        .iter()
        .map(|receipt| receipt.settle(call, settlement, batches));
    Ok(join_all(results).await)
}

pub(crate) async fn acknowledge(
    call: &Call,
    request: AckMessageRequest,
    charge: &mut RequestCharge,
) -> Result<AckMessageResponse> {
    let AckMessageRequest {
        group,
        topic,
        entries,
    } = request;
    charge_receipts(entries.len(), charge)?;
    let batches = call.slot.as_ref().map(|slot| &slot.ack_batches);
    let group = &group;
    let topic = &topic;
    let entries = join_all(entries.into_iter().map(|entry| async move {
        let result = match Receipt::new(call, group, topic, &entry.receipt_handle) {
            Ok(receipt) => receipt.acknowledge(call, batches).await,
            Err(refusal) => Err(refusal),
        };
        AckResult {
            status: status_of(call, &entry.receipt_handle, result),
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
        }
    }))
    .await;
    let status = if entries
        .iter()
        .all(|entry| code_of(&entry.status) == code_of(&entries[0].status))
    {
        entries[0].status.clone()
    } else {
        Refusal::new(code::MULTIPLE_RESULTS, "each message has its own result").status()
    };
    Ok(AckMessageResponse { status, entries })
}

/// Handles `ChangeInvisibleDuration`, which SDKs use for three purposes:
///
/// - With `suspend`, to give the message back without counting an attempt.
/// - In most push consumers, to report that the handler has failed. The duration is then the retry delay.
/// - Otherwise, to get more time for the message.
///
/// The receipt handle does not change. It is returned even on failure, because most SDKs always overwrite their handle
/// with the one in the response.
pub(crate) async fn change_invisible_duration(
    call: &Call,
    request: ChangeInvisibleDurationRequest,
) -> ChangeInvisibleDurationResponse {
    let changed = async {
        let receipt = Receipt::new(
            call,
            &request.group,
            &request.topic,
            &request.receipt_handle,
        )?;
        let ms = request.invisible_duration.as_ref().map_or(0, Time::ms);
        let suspends = request.suspend == Some(true);
        let may_be_nack = request.receipt_handle.ends_with(PUSH_HANDLE_SUFFIX) && !suspends;
        let command = match (may_be_nack, call.session.member.language) {
            // The Node.js SDK mistakes the delay's seconds for milliseconds, so let the broker choose the delay.
            (true, Language::NodeJs) => receipt.nack_request(Backoff::GroupPolicy),
            // The push consumers of these SDKs make this call only when the handler has failed, so report a failed
            // delivery. The broker can then dead-letter the message immediately after its last attempt.
            (
                true,
                Language::Java
                | Language::Python
                | Language::Cpp
                | Language::Dotnet
                | Language::Rust,
            ) => receipt.nack_request(Backoff::Millis(ms.clamp(0, LONGEST_INVISIBLE_MS))),
            // Go and any other SDK. A Go handler may also make this call to get more time, so only extend the invisible
            // time. The delivery fails if that time runs out.
            (true, _) => receipt.extend_request(ms.clamp(0, LONGEST_INVISIBLE_MS)),
            _ if !(0..=LONGEST_INVISIBLE_MS).contains(&ms) => {
                return Err(Refusal::new(
                    code::ILLEGAL_INVISIBLE_TIME,
                    "the invisible duration must be from 0 to 12 h",
                ));
            }
            _ if suspends => receipt.release_request(ms),
            _ => receipt.extend_request(ms),
        };
        receipt.send_to_broker(call, command).await
    };
    let status = status_of(call, &request.receipt_handle, changed.await);
    ChangeInvisibleDurationResponse {
        status,
        receipt_handle: request.receipt_handle,
    }
}

pub(crate) async fn forward_to_dead_letters(
    call: &Call,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> Result<Outcome> {
    let forwarded = async {
        let receipt = Receipt::new(
            call,
            &request.group,
            &request.topic,
            &request.receipt_handle,
        )?;
        let command = receipt.dead_letter_request(DEAD_LETTER_REASON);
        receipt.send_to_broker(call, command).await
    };
    match forwarded.await {
        // Push consumers retry this call after any failure, so an invalid handle is reported as success. A message with
        // an invalid handle is either acknowledged already, or will be redelivered.
        Err(refusal) if refusal.code != code::INVALID_RECEIPT_HANDLE => Err(refusal),
        _ => Ok(success()),
    }
}
