//! Sends the requests that settle a message or extend its invisible time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest, MessageQueue};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    AckMessageRequest, BEGIN_TRIAL, LAST_ERROR, PopMessageResponse, ReceiptHandle, STALE,
    error_text,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::pace::Pace;
use super::unsettled::UnsettledMessages;
use crate::consumer::membership::Membership;
use crate::consumer::settings::MAX_INVISIBLE;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::job::Job;
use crate::system::clock::ms_text;

/// How long a request is repeated while its broker has no master. An election takes some seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A *source* is one topic at one broker set.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceKey {
    pub(super) topic: String,
    pub(super) broker_name: String,
}

/// Identifies one delivery.
pub(super) struct Receipt {
    pub(super) queue: Arc<MessageQueue>,
    /// When the broker handed out the message, in ms.
    pub(super) pop_time: i64,
    /// A check value from the broker, which must be echoed. It travels in RocketMQ's field `revive_qid`.
    pub(super) checksum: i32,
    pub(super) offset: i64,
    /// Ends when the message is settled.
    pub(super) job: Job,
}

impl Receipt {
    /// Returns a copy that takes over the job, to settle the message in the background.
    pub(super) fn hand_over(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            job: self.job.hand_over(),
            ..*self
        }
    }

    /// Sorting by this brings together the receipts that fit into one `BatchAck`.
    fn sort_key(&self) -> (&MessageQueue, i64, i32, i64) {
        (&self.queue, self.pop_time, self.checksum, self.offset)
    }

    /// After any other error the message is still the application's, to settle again or to drop.
    fn end_job_if_settled<T>(&self, result: &Result<T>) {
        if matches!(result, Ok(_) | Err(Error::StaleReceipt { .. })) {
            self.job.end();
        }
    }

    fn fits_same_batch_ack(&self, other: &Self) -> bool {
        self.queue == other.queue
            && self.pop_time == other.pop_time
            && self.checksum == other.checksum
            && self.offset / BatchAck::SPAN == other.offset / BatchAck::SPAN
    }
}

/// What to do with a delivered message, other than acknowledging it.
#[derive(Clone, Copy)]
pub(super) enum VisibilityChange {
    Extend(Duration),
    /// Redeliver after the delay of the group's retry policy.
    Retry,
    RetryAfter(Duration),
    Reject,
    /// Redeliver at once, without counting an attempt.
    GiveBack,
    /// Blame this message if the consumer dies or hangs.
    BeginTrial,
}

/// Shared by every `Taken` of a consumer.
pub(super) struct Settler {
    pub(super) membership: Arc<Membership>,
    /// How many received messages this consumer or the application still holds.
    pub(super) held: AtomicUsize,
    /// Has a `Job` for each of those messages that is not settled.
    pub(super) jobs: TaskTracker,
    /// Tracked to detect stalled queues.
    pub(super) unsettled: Mutex<UnsettledMessages>,
    /// Measured on the messages that are settled in the background. Others wait for the brokers anyway.
    pub(super) pace: Mutex<Pace>,
    /// Cancelled when a stopping consumer has finished waiting for its jobs. From then on no request is retried,
    /// and no handler runs.
    pub(super) drained: CancellationToken,
}

impl Settler {
    /// Settles a message for an application that does not wait for the result. If that fails for good, a lost commit is
    /// reported, and the broker redelivers the message.
    pub(super) async fn settle_or_report<F>(&self, receipt: &Receipt, settle: impl Fn() -> F)
    where
        F: Future<Output = Result<()>>,
    {
        let Membership {
            stopping, health, ..
        } = &*self.membership;
        while let Err(error) = settle().await {
            // Retry a transient error. Giving up would strand the message: the broker may keep extending its invisible
            // time, so no other consumer would get it.
            if !is_transient(&error) || stopping.is_cancelled() {
                return health.report_lost_commit(&receipt.queue, receipt.offset, error);
            }
        }
    }

    /// Sends one request to each broker.
    pub(super) async fn acknowledge(&self, mut receipts: Vec<&Receipt>) -> Result<()> {
        for receipt in &receipts {
            self.unsettled.lock().forget(&receipt.queue, receipt.offset);
        }
        receipts.sort_unstable_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        let mut by_broker = BTreeMap::<&str, Vec<BatchAck>>::new();
        for batch in receipts.chunk_by(|a, b| a.fits_same_batch_ack(b)) {
            let Receipt {
                queue,
                pop_time,
                checksum,
                ..
            } = batch[0];
            let mut batch_ack = BatchAck {
                group: self.membership.group.clone(),
                topic: queue.topic.clone(),
                queue_id: queue.queue_id,
                pop_time: *pop_time,
                revive_qid: *checksum,
                ..BatchAck::default()
            };
            batch_ack.set_offsets(&Vec::from_iter(batch.iter().map(|receipt| receipt.offset)));
            self.membership
                .stats
                .record_consumed(&queue.topic, batch.len(), Duration::ZERO);
            by_broker
                .entry(&queue.broker_name)
                .or_default()
                .push(batch_ack);
        }
        let (receipts, mut requests) = (&receipts, Vec::new());
        for (broker_name, acks) in by_broker {
            let body = BatchAckRequest {
                broker_name: broker_name.to_owned(),
                acks,
            };
            requests.push(Box::pin(async move {
                let request =
                    Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_wire());
                let effects = &mut SideEffects::None;
                let result = self
                    .send(&body.acks[0].topic, &body.broker_name, request, effects)
                    .await;
                for receipt in receipts
                    .iter()
                    .filter(|receipt| receipt.queue.broker_name == body.broker_name)
                {
                    receipt.end_job_if_settled(&result);
                }
                result.map(drop)
            }));
        }
        let results = join_all(requests).await;
        // If any broker may have got its request, the error must not claim that nothing was sent.
        let mut effects = SideEffects::from_results(&results);
        results
            .into_iter()
            .try_for_each(|result| effects.track(result))
    }

    /// For a retry or a rejection, pass `delivery`. It supplies the error text for the broker, and is reported if
    /// the message becomes a dead letter.
    pub(super) async fn change(
        &self,
        receipt: &Receipt,
        change: VisibilityChange,
        delivery: Option<&Delivery>,
    ) -> Result<()> {
        let Membership {
            group,
            settings,
            stats,
            ..
        } = &*self.membership;
        let queue = &receipt.queue;
        let invisible_ms = match change {
            VisibilityChange::Extend(time) | VisibilityChange::RetryAfter(time)
                if time > MAX_INVISIBLE =>
            {
                return Err(Error::invalid(
                    "time",
                    "a message is hidden for 12 hours at most",
                ));
            }
            VisibilityChange::Extend(time) | VisibilityChange::RetryAfter(time) => ms_text(time),
            // -1 leaves the time to the broker, and 0 makes the message visible at once.
            VisibilityChange::Retry | VisibilityChange::Reject | VisibilityChange::BeginTrial => {
                "-1".to_owned()
            }
            VisibilityChange::GiveBack => "0".to_owned(),
        };
        let error = delivery.and_then(Delivery::error_to_report);
        self.update_unsettled(receipt, change, error.as_deref());
        let handle = ReceiptHandle {
            pop_time: receipt.pop_time,
            invisible_time: 0,
            revive_qid: receipt.checksum,
            broker_name: &queue.broker_name,
            queue_id: queue.queue_id,
            offset: receipt.offset,
        };
        let header = AckMessageRequest {
            consumer_group: group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            offset: receipt.offset,
            extra_info: &handle.to_string(),
        };
        let request = Command::request_with(request::CHANGE_MESSAGE_INVISIBLETIME, &header)
            .with_ext("invisibleTime", &invisible_ms);
        let mut request = match change {
            VisibilityChange::Extend(_) => request,
            VisibilityChange::Retry | VisibilityChange::RetryAfter(_) => {
                request.with_ext("outcome", "retry")
            }
            VisibilityChange::Reject => request.with_ext("outcome", "reject"),
            VisibilityChange::BeginTrial => request.with_ext("outcome", BEGIN_TRIAL),
            // `suspend` keeps the broker from counting the delivery as an attempt.
            VisibilityChange::GiveBack => request.with_ext("suspend", "true"),
        };
        if let Some(retries) = settings.max_retries {
            request = request.with_ext("maxReconsumeTimes", &retries.to_string());
        }
        if let Some(error) = error {
            request = request.with_ext(LAST_ERROR, &error_text(&error));
        }
        let is_failure = matches!(
            change,
            VisibilityChange::Retry | VisibilityChange::RetryAfter(_) | VisibilityChange::Reject
        );
        if is_failure {
            stats.record_failure(&queue.topic, Duration::ZERO);
        }
        let mut effects = SideEffects::None;
        let result = self
            .send(&queue.topic, &queue.broker_name, request, &mut effects)
            .await;
        if !matches!(
            change,
            VisibilityChange::Extend(_) | VisibilityChange::BeginTrial
        ) {
            receipt.end_job_if_settled(&result);
        }
        let answer = match result {
            // A try whose answer was lost has ended the receipt. Or else the message was redelivered, as a retry wants.
            Err(Error::StaleReceipt { .. })
                if effects == SideEffects::Possible
                    && matches!(
                        change,
                        VisibilityChange::Retry | VisibilityChange::RetryAfter(_)
                    ) =>
            {
                return Ok(());
            }
            answer => answer?,
        };
        if let Some(delivery) = delivery.filter(|_| is_failure && shows_no_redelivery(&answer)) {
            self.membership.report_dead_letter(delivery);
        }
        Ok(())
    }

    fn update_unsettled(&self, receipt: &Receipt, change: VisibilityChange, error: Option<&str>) {
        let (queue, offset) = (&receipt.queue, receipt.offset);
        let mut unsettled = self.unsettled.lock();
        match change {
            VisibilityChange::Extend(_) | VisibilityChange::BeginTrial => {}
            VisibilityChange::Retry | VisibilityChange::RetryAfter(_) => {
                unsettled.record_failed(queue, offset, error)
            }
            VisibilityChange::Reject => unsettled.forget(queue, offset),
            VisibilityChange::GiveBack => unsettled.record_returned(queue, offset),
        }
    }

    /// Retries transient errors for up to `FAILOVER_TIMEOUT`. Fails with `StaleReceipt` if a receipt does not belong to
    /// its message's current delivery. `effects` records the tries before the last one.
    async fn send(
        &self,
        topic: &str,
        broker_name: &str,
        request: Command,
        effects: &mut SideEffects,
    ) -> Result<Command> {
        let core = &self.membership.core;
        let started = Instant::now();
        loop {
            let attempt = async {
                let addr = core.master(topic, broker_name).await?;
                core.call(&addr, request.clone(), core.settings.request_timeout)
                    .await
            };
            match attempt.await.map_err(|error| effects.wrap_error(error)) {
                Ok(answer) if answer.ext.contains(STALE) => {
                    return Err(Error::StaleReceipt {
                        reason: answer.remark().to_owned(),
                    });
                }
                Ok(answer) => return Ok(answer),
                Err(Error::Refused {
                    code: response::NO_MESSAGE,
                    remark: reason,
                    ..
                }) => return Err(Error::StaleReceipt { reason }),
                Err(error)
                    if is_transient(&error)
                        && started.elapsed() < FAILOVER_TIMEOUT
                        && !self.drained.is_cancelled() =>
                {
                    effects.record::<()>(&Err(error));
                    tokio::join!(
                        core.refresh_route_after_error(topic),
                        tokio::time::sleep(RETRY_BACKOFF)
                    );
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The broker issues no new receipt for a message that will not come again, so `pop_time` is 0.
fn shows_no_redelivery(answer: &Command) -> bool {
    answer
        .header()
        .is_ok_and(|header: PopMessageResponse<'_>| header.pop_time == 0)
}

pub(super) fn is_transient(error: &Error) -> bool {
    if let Error::Interrupted { source } = error {
        return is_transient(source);
    }
    // `refusal_kind` is `Some` if the broker refused because of its current state, such as a change of master, so a
    // later attempt may succeed.
    error.refusal_kind().is_some()
        || matches!(
            error,
            Error::Call(_)
                | Error::NameServers { .. }
                | Error::BrokerNotFound { .. }
                | Error::TopicNotFound { .. }
                | Error::RoutePending { .. }
                | Error::NoQueue { .. }
        )
}
