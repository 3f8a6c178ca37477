//! What a consumer says about a message: AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue.

use std::borrow::Cow;

use futures_util::future::join_all;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    self, ChangeInvisibleTimeRequest, LAST_ERROR, LONGEST_INVISIBLE_MS, ReceiptHandle,
    SDK_PASSED_ON, STALE,
};
use minimq_protocol::{Command, Language};

use crate::calls::call::Call;
use crate::sessions::ack_batches::Ack;
use crate::wire::memory::Pending;
use crate::wire::status::{Refusal, Result, code, code_of, ok, success};
use crate::wire::{
    AckMessageRequest, AckMessageResponse, AckResult, ChangeInvisibleDurationRequest,
    ChangeInvisibleDurationResponse, ForwardMessageToDeadLetterQueueRequest, Outcome, Resource,
    Status, Time,
};

/// The end of the handles that push consumers get.
pub(crate) const RENEWED: &str = " renewed";
const MOST_ACKNOWLEDGED: usize = 1024;
/// Roughly what each of them takes while it waits for its broker.
const ACKNOWLEDGEMENT_BYTES: usize = 2 << 10;

/// When a message that has failed comes again.
pub(crate) enum Backoff {
    GroupPolicy,
    Millis(i64),
}

/// One delivery of a message to a group.
pub(crate) struct Receipt<'a> {
    pub(crate) group: Cow<'a, str>,
    pub(crate) topic: Cow<'a, str>,
    pub(crate) handle: ReceiptHandle<'a>,
}

impl<'a> Receipt<'a> {
    fn new(
        call: &Call,
        group: &'a Option<Resource>,
        topic: &'a Option<Resource>,
        handle: &'a str,
    ) -> Result<Self> {
        let damaged = || {
            Refusal::new(
                code::INVALID_RECEIPT_HANDLE,
                "the receipt handle is damaged: use it as it came with the message",
            )
        };
        Ok(Self {
            topic: call.topic(topic)?,
            group: call.group(group)?,
            handle: ReceiptHandle::parse(handle).ok_or_else(damaged)?,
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

    pub(crate) fn acknowledgement(&self) -> Command {
        self.request(request::ACK_MESSAGE)
    }

    /// Says that the client has got the answer that began with this message. It has no invisible time, so an older broker refuses it.
    pub(crate) fn passed_on(&self) -> Command {
        self.request(request::CHANGE_MESSAGE_INVISIBLETIME)
            .with_ext(SDK_PASSED_ON, "true")
    }

    /// The delivery has failed, which costs an attempt.
    pub(crate) fn nack(&self, backoff: Backoff) -> Command {
        let invisible_ms = match backoff {
            Backoff::GroupPolicy => -1,
            Backoff::Millis(ms) => ms,
        };
        self.change(invisible_ms, false, Some("retry"))
    }

    /// Makes the message a dead letter.
    pub(crate) fn reject(&self, reason: &str) -> Command {
        self.change(0, false, Some("reject"))
            .with_ext(LAST_ERROR, reason)
    }

    /// Lets the message come again after a pause, without costing an attempt.
    pub(crate) fn give_back(&self, pause_ms: i64) -> Command {
        self.change(pause_ms, true, None)
    }

    /// Gives the consumer this much time from now on.
    fn extend(&self, invisible_ms: i64) -> Command {
        self.change(invisible_ms, false, None)
    }

    fn change(&self, invisible_time: i64, suspend: bool, outcome: Option<&str>) -> Command {
        let header = ChangeInvisibleTimeRequest {
            invisible_time,
            suspend,
            outcome,
            max_reconsume_times: None,
        };
        self.request(request::CHANGE_MESSAGE_INVISIBLETIME)
            .with_header(&header)
    }

    async fn acknowledge(&self, call: &Call) -> Result<()> {
        let ack = Ack {
            group: &self.group,
            topic: &self.topic,
            handle: self.handle,
            signed: &call.signed,
            deadline: call.deadline,
        };
        let ask_for_batch = |request, deadline| async move {
            let mut call = call.clone();
            call.deadline = deadline;
            call.ask_master(&self.topic, self.handle.broker_name, request)
                .await
                .ok()
        };
        if let Some(place) = &call.place
            && place.ack_batches.acknowledge(ack, ask_for_batch).await
        {
            return Ok(());
        }
        Box::pin(self.ask(call, self.acknowledgement())).await
    }

    /// Push consumers repeat a failed call without end, unless it says that the handle is invalid.
    async fn ask(&self, call: &Call, request: Command) -> Result<()> {
        let invalid = |why: &str| Refusal::new(code::INVALID_RECEIPT_HANDLE, why);
        match call
            .ask_master(&self.topic, self.handle.broker_name, request)
            .await
        {
            Ok(answer) if answer.ext.contains(STALE) => Err(invalid(answer.remark())),
            Ok(_) => Ok(()),
            Err(Refusal {
                remoting: Some(response::NO_MESSAGE | response::MESSAGE_ILLEGAL),
                message,
                ..
            }) => Err(invalid(&message)),
            Err(refusal) if refusal.code == code::TOPIC_NOT_FOUND => Err(invalid(&refusal.message)),
            Err(refusal) => Err(refusal),
        }
    }
}

/// The push consumer of the SDK for Rust repeats even a call with an invalid handle, and its later calls wait behind it.
fn status_of(call: &Call, handle: &str, result: Result<()>) -> Option<Status> {
    let must_pass = call.session.member.language == Language::Rust && handle.ends_with(RENEWED);
    match result {
        Err(refusal) if !must_pass || refusal.code != code::INVALID_RECEIPT_HANDLE => {
            refusal.status()
        }
        _ => ok(),
    }
}

pub(crate) async fn acknowledge(
    call: &Call,
    request: AckMessageRequest,
    pending: &mut Pending,
) -> Result<AckMessageResponse> {
    let AckMessageRequest {
        group,
        topic,
        entries,
    } = request;
    if !(1..=MOST_ACKNOWLEDGED).contains(&entries.len()) {
        return Err(Refusal::new(
            code::BAD_REQUEST,
            format!("one call acknowledges 1 to {MOST_ACKNOWLEDGED} messages"),
        ));
    }
    pending.add(entries.len() * ACKNOWLEDGEMENT_BYTES)?;
    let group = &group;
    let topic = &topic;
    let entries = join_all(entries.into_iter().map(|entry| async move {
        let result = match Receipt::new(call, group, topic, &entry.receipt_handle) {
            Ok(receipt) => receipt.acknowledge(call).await,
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

/// A handle stays valid after a change. It is returned in any case, because most SDKs replace theirs even after a failure.
pub(crate) async fn change(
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
        let is_push = request.receipt_handle.ends_with(RENEWED) && !suspends;
        let command = match (is_push, call.session.member.language) {
            // That SDK takes the seconds of a pause for ms, so the broker chooses the pause.
            (true, Language::NodeJs) => receipt.nack(Backoff::GroupPolicy),
            // These make the call only for a failure. After its last attempt, the message becomes a dead letter at once.
            (
                true,
                Language::Java
                | Language::Python
                | Language::Cpp
                | Language::Dotnet
                | Language::Rust,
            ) => receipt.nack(Backoff::Millis(ms.clamp(0, LONGEST_INVISIBLE_MS))),
            // In Go, a handler also makes it to get more time. The message has failed only if that time ends.
            (true, _) => receipt.extend(ms.clamp(0, LONGEST_INVISIBLE_MS)),
            _ if !(0..=LONGEST_INVISIBLE_MS).contains(&ms) => {
                return Err(Refusal::new(
                    code::ILLEGAL_INVISIBLE_TIME,
                    "the invisible duration must be from 0 to 12 h",
                ));
            }
            _ if suspends => receipt.give_back(ms),
            _ => receipt.extend(ms),
        };
        receipt.ask(call, command).await
    };
    let status = status_of(call, &request.receipt_handle, changed.await);
    ChangeInvisibleDurationResponse {
        status,
        receipt_handle: request.receipt_handle,
    }
}

pub(crate) async fn forward(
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
        let command = receipt.reject("the consumer has given up on it");
        receipt.ask(call, command).await
    };
    match forwarded.await {
        // Push consumers repeat this call after every failure. The message is acknowledged, or comes again.
        Err(refusal) if refusal.code != code::INVALID_RECEIPT_HANDLE => Err(refusal),
        _ => Ok(success()),
    }
}
