//! Sends the `POP_MESSAGE` requests for one topic at one broker, and decodes the answers.
//!
//! With `StartFrom::End`, a new group skips old messages, but must get all that are sent after the consumer has
//! started. So the first `fetch` looks up the queues' end offsets and passes them to the broker. If that lookup fails
//! or comes too late, a new group reads from the beginning instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ANNOUNCES_TRIALS, BEGIN_ONLY, FETCH_AHEAD, MOST_FETCHED_AHEAD, MOST_RECEIVED, POLLING_FULL,
    POLLING_TIMEOUT, PopMessageRequest, PopMessageResponse, QUEUE_ENDS_FIELD, STRICT_END_FIELD,
    TRIAL,
};
use minimq_protocol::message::{split_records, sys_flag};
use minimq_protocol::refusal::RefusalKind;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ack_queue::AckQueue;
use super::receipt::{Receipt, SourceKey, VisibilityChange};
use super::taken::Taken;
use crate::connection::queue_offsets;
use crate::consumer::health::HealthIndicator;
use crate::consumer::liveness::LongPoll;
use crate::consumer::membership::Membership;
use crate::consumer::settings::{ReceiveSettings, StartFrom};
use crate::consumer::status::ConsumerPart;
use crate::error::answers::header_of;
use crate::error::{Error, Result};
use crate::message::delivery::{Delivery, Recipient};
use crate::message::filter::Subscription;
use crate::message::job::Job;
use crate::system::clock::now_ms;

#[derive(Clone, Copy)]
pub(super) enum FetchKind {
    /// Checks that the source works, and makes the broker record a new group's start offsets. It asks for one message,
    /// with a flag that tells a mini-MQ broker to return none. Other brokers return the message.
    BeginOnly,
    Messages {
        max: usize,
        /// The broker may hold the request until this time.
        until: Instant,
        /// Whether the consumer may work on other messages beside those of this answer.
        announces_trials: bool,
    },
}

pub(super) struct MessageSource {
    pub(super) key: Arc<SourceKey>,
    pub(super) health: HealthIndicator,
    acks: Arc<AckQueue>,
    receiving: ReceiveSettings,
    /// Whether a new group may still start at the queues' ends. Cleared by the first lookup of the ends, or by
    /// `cancel_start_at_end`.
    begins_at_end: AtomicBool,
    /// The id of a request that got no answer. The next request reuses the id, so that the broker sends the messages of
    /// the lost answer again.
    unanswered_attempt_id: Mutex<Option<String>>,
}

#[derive(Default)]
pub(super) struct FetchedMessages {
    pub(super) messages: Vec<Taken>,
    pub(super) skipped: Vec<SkippedMessage>,
    /// The answer has no message for the application, but one may still be waiting.
    pub(super) is_searching: bool,
}

/// A message that the application does not get.
pub(super) enum SkippedMessage {
    /// The tag does not match the subscription. The broker has sent the message because it compares only tag hashes.
    TagMismatch(Receipt),
    /// The body cannot be decoded. The message is retried, since another member may be able to read it; if none can, it
    /// becomes a dead letter.
    Unreadable(Receipt, Delivery),
    /// The consumer's memory budget has no room for the decompressed body.
    OverBudget(Receipt),
}

impl MessageSource {
    pub(super) fn new(
        acks: Arc<AckQueue>,
        receiving: ReceiveSettings,
        key: SourceKey,
        from: StartFrom,
    ) -> Arc<Self> {
        let SourceKey { topic, broker_name } = key.clone();
        Arc::new(Self {
            key: Arc::new(key),
            health: acks
                .settler
                .membership
                .health
                .indicator(ConsumerPart::Broker { topic, broker_name }),
            acks,
            receiving,
            begins_at_end: AtomicBool::new(from == StartFrom::End),
            unanswered_attempt_id: Mutex::default(),
        })
    }

    /// Makes a new group read from the beginning. Call this if the consumer finishes starting before this source has
    /// looked up the queues' ends.
    pub(super) fn cancel_start_at_end(&self) {
        self.begins_at_end.store(false, Ordering::Relaxed);
    }

    /// The queues' end offsets at the consumer's start, formatted for [`QUEUE_ENDS_FIELD`]. `None` makes a new group
    /// read from the beginning.
    async fn ends_at_start(&self) -> Result<Option<String>> {
        let core = &self.acks.settler.membership.core;
        let SourceKey { topic, broker_name } = &*self.key;
        if !self.begins_at_end.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let route = core.routes.get(topic);
        let ends = route
            .iter()
            .flat_map(|route| route.readable.iter())
            .filter(|queue| queue.broker_name == *broker_name)
            .map(|queue| {
                core.max_offset(
                    queue_offsets::OffsetSource::Master,
                    queue,
                    core.settings.request_timeout,
                )
            });
        let ends = try_join_all(Vec::from_iter(ends)).await;
        // Clear the flag even if the lookup has failed, because a later lookup could skip messages sent since the
        // start. For the same reason, discard the ends if `cancel_start_at_end` has cleared the flag meanwhile.
        let is_in_time = self.begins_at_end.swap(false, Ordering::Relaxed);
        let ends = Vec::from_iter(ends?.iter().map(i64::to_string));
        Ok((is_in_time && !ends.is_empty()).then(|| ends.join(",")))
    }

    /// Sends one request. Stopping the consumer does not cancel it, because the messages of a discarded answer would
    /// stay hidden. Instead, the broker ends the request when this member leaves the group.
    pub(super) async fn fetch(&self, kind: FetchKind) -> Result<FetchedMessages> {
        let membership = &*self.acks.settler.membership;
        let Membership { core, stopping, .. } = membership;
        let SourceKey { topic, broker_name } = &*self.key;
        stopping
            .run_until_cancelled(self.acks.wait_for_room(&self.key))
            .await;
        let ends = self.ends_at_start().await?;
        let addr = core.master(topic, broker_name).await?;
        let Some(subscription) = membership
            .subscription(topic)
            .filter(|_| !stopping.is_cancelled())
        else {
            return Ok(FetchedMessages::default());
        };
        let started = Instant::now();
        let (max, until) = match kind {
            FetchKind::BeginOnly => (1, started),
            FetchKind::Messages { max, until, .. } => (max, until),
        };
        let poll_time = until.saturating_duration_since(started);
        let attempt_id = self
            .unanswered_attempt_id
            .lock()
            .get_or_insert_with(|| core.unique_keys.next(now_ms()))
            .clone();
        let header = PopMessageRequest {
            consumer_group: &membership.group,
            topic,
            // -1 means all queues.
            queue_id: -1,
            max_msg_nums: max.clamp(1, MOST_RECEIVED as usize) as i32,
            invisible_time: self.receiving.invisible_time.as_millis() as i64,
            poll_time: poll_time.as_micros().div_ceil(1000) as i64,
            born_time: now_ms(),
            // Where a new group starts: 1 at the end, 0 at the beginning.
            init_mode: ends.is_some().into(),
            exp_type: Some(subscription.expression_type()),
            exp: Some(subscription.expression()),
            order: self.receiving.in_order,
            attempt_id: Some(&attempt_id),
            auto_renew: self.receiving.auto_renew,
            max_reconsume_times: membership.settings.max_retries,
        };
        let mut request = Command::request_with(request::POP_MESSAGE, &header);
        match kind {
            FetchKind::BeginOnly => request = request.with_ext(BEGIN_ONLY, "true"),
            FetchKind::Messages {
                announces_trials: true,
                ..
            } => request = request.with_ext(ANNOUNCES_TRIALS, "true"),
            FetchKind::Messages { .. } => {}
        }
        if max > MOST_RECEIVED as usize {
            let max = max.min(MOST_FETCHED_AHEAD as usize);
            request = request.with_ext(FETCH_AHEAD, &max.to_string());
        }
        if let Some(ends) = &ends {
            request = request
                .with_ext(QUEUE_ENDS_FIELD, ends)
                .with_ext(STRICT_END_FIELD, "true");
        }
        let poll = LongPoll {
            addr: &addr,
            topic,
            hold: poll_time,
            indicator: &self.health,
        };
        let may_give_up = || {
            stopping.is_cancelled()
                || core
                    .routes
                    .master(broker_name)
                    .is_some_and(|master| master != addr)
        };
        let Some(answer) = membership.liveness.call(poll, request, may_give_up).await? else {
            return Ok(FetchedMessages::default());
        };
        let unpacked = match answer.code {
            response::SUCCESS => self.unpack(&addr, &answer, &subscription)?,
            POLLING_TIMEOUT => FetchedMessages {
                is_searching: RefusalKind::of(&answer) == Some(RefusalKind::Searching),
                ..FetchedMessages::default()
            },
            POLLING_FULL => {
                return Err(Error::ReceiveLimit {
                    reason: answer.remark().to_owned(),
                    addr,
                });
            }
            _ => return Err(Error::refused(&addr, &answer)),
        };
        *self.unanswered_attempt_id.lock() = None;
        self.health.report_healthy();
        if !unpacked.messages.is_empty() {
            membership
                .stats
                .record_pull(topic, unpacked.messages.len(), started.elapsed());
        }
        Ok(unpacked)
    }

    fn unpack(
        &self,
        addr: &str,
        answer: &Command,
        subscription: &Subscription,
    ) -> Result<FetchedMessages> {
        let Membership {
            core,
            group,
            budget,
            ..
        } = &*self.acks.settler.membership;
        let header: PopMessageResponse<'_> = header_of(addr, answer)?;
        let recipient = Recipient::new(&core.settings, group);
        let mut unpacked = FetchedMessages::default();
        let mut queue = None::<Arc<MessageQueue>>;
        for record in split_records(answer.body.clone()) {
            let record = record.map_err(|error| Error::bad_answer(addr, error))?;
            // Consecutive records of one queue share its `MessageQueue`.
            queue.take_if(|queue| queue.queue_id != record.queue_id());
            let queue = queue.get_or_insert_with(|| {
                Arc::new(MessageQueue::new(
                    &self.key.topic,
                    &self.key.broker_name,
                    record.queue_id(),
                ))
            });
            let receipt = Receipt {
                queue: queue.clone(),
                pop_time: header.pop_time,
                checksum: header.revive_qid,
                offset: record.queue_offset(),
                job: Job::begin(&self.acks.settler.jobs),
            };
            // Only decompression takes additional memory, since uncompressed bodies share the answer's buffer. The
            // first message is always accepted, because the budget had room when it was requested.
            let needs_room = sys_flag::message::is_compressed(record.sys_flag())
                && !unpacked.messages.is_empty();
            if !subscription.matches_tag(record.tags()) {
                unpacked.skipped.push(SkippedMessage::TagMismatch(receipt));
            } else if needs_room && budget.available() == 0 {
                unpacked.skipped.push(SkippedMessage::OverBudget(receipt));
            } else {
                let body = Delivery::decompressed_body(&core.settings, &record);
                // Unlike a pull, a receive does not report the queue's minimum and maximum offsets.
                let (min_offset, max_offset) = (0, 0);
                let with_body = |body| {
                    Delivery::with_body(
                        &core.settings,
                        record,
                        body,
                        Some(queue),
                        min_offset,
                        max_offset,
                    )
                };
                match body {
                    Ok(body) => unpacked.messages.push(Taken::new(
                        self.acks.clone(),
                        self.key.clone(),
                        with_body(body)
                            .for_recipient(&recipient)
                            .in_order(header.in_order == Some(true)),
                        receipt,
                        answer.ext.contains(TRIAL),
                    )),
                    Err(error) => {
                        tracing::error!(%queue, %error, "a message cannot be read");
                        let delivery = with_body(Bytes::new());
                        // The retry passes this error to the broker.
                        delivery.explain(error);
                        unpacked
                            .skipped
                            .push(SkippedMessage::Unreadable(receipt, delivery));
                    }
                }
            }
        }
        unpacked.is_searching = unpacked.messages.is_empty() && !unpacked.skipped.is_empty();
        Ok(unpacked)
    }

    pub(super) async fn settle_skipped(&self, skipped: Vec<SkippedMessage>) {
        let requests = skipped.into_iter().map(|message| async move {
            match message {
                SkippedMessage::TagMismatch(receipt) => {
                    self.acks.settler.acknowledge(vec![&receipt]).await
                }
                SkippedMessage::Unreadable(receipt, delivery) => {
                    self.acks
                        .settler
                        .change(&receipt, VisibilityChange::Retry, Some(&delivery))
                        .await
                }
                SkippedMessage::OverBudget(receipt) => {
                    self.acks
                        .settler
                        .change(&receipt, VisibilityChange::GiveBack, None)
                        .await
                }
            }
        });
        warn_if_return_failed(join_all(requests).await);
    }
}

pub(super) fn warn_if_return_failed(results: Vec<Result<()>>) {
    if let Some(error) = results.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "messages that the application has not seen could not be returned to their broker");
    }
}
