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
    AckMessageRequest, LAST_ERROR, PopMessageResponse, ReceiptHandle, STALE, error_text,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::unsettled::UnsettledMessages;
use crate::Delivery;
use crate::consumer::membership::Membership;
use crate::consumer::settings::MAX_INVISIBLE;
use crate::effects::SideEffects;
use crate::error::{Error, Result};
use crate::timers::ms_text;

/// How long a request is repeated while its broker has no master. An election takes some seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Identifies one delivery. The fields are ordered so that sorting brings together the receipts that fit into one
/// `BatchAck`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receipt {
    pub(super) queue: Arc<MessageQueue>,
    /// When the broker handed out the message, in ms.
    pub(super) pop_time: i64,
    /// A check value from the broker, which must be echoed. It travels in RocketMQ's field `revive_qid`.
    pub(super) checksum: i32,
    pub(super) offset: i64,
}

impl Receipt {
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
}

/// Shared by every `Taken` of a consumer.
pub(super) struct Settler {
    pub(super) membership: Arc<Membership>,
    /// How many received messages this consumer or the application still holds.
    pub(super) held: AtomicUsize,
    /// Tracked to detect stalled queues.
    pub(super) unsettled: Mutex<UnsettledMessages>,
    /// Cancelled when a stopping consumer has finished waiting for its handlers. From then on no request is retried,
    /// and no handler runs.
    pub(super) drained: CancellationToken,
}

impl Settler {
    /// Sends one request to each broker.
    pub(super) async fn acknowledge(&self, mut receipts: Vec<&Receipt>) -> Result<()> {
        for receipt in &receipts {
            self.unsettled.lock().forget(&receipt.queue, receipt.offset);
        }
        receipts.sort_unstable();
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
        let mut requests = Vec::new();
        for (broker_name, acks) in by_broker {
            let body = BatchAckRequest {
                broker_name: broker_name.to_owned(),
                acks,
            };
            requests.push(Box::pin(async move {
                let request =
                    Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_wire());
                self.send(&body.acks[0].topic, &body.broker_name, request)
                    .await
                    .map(drop)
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
            VisibilityChange::Retry | VisibilityChange::Reject => "-1".to_owned(),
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
        let answer = self.send(&queue.topic, &queue.broker_name, request).await?;
        if let Some(delivery) = delivery.filter(|_| is_failure && shows_no_redelivery(&answer)) {
            self.membership.report_dead_letter(delivery);
        }
        Ok(())
    }

    fn update_unsettled(&self, receipt: &Receipt, change: VisibilityChange, error: Option<&str>) {
        let (queue, offset) = (&receipt.queue, receipt.offset);
        let mut unsettled = self.unsettled.lock();
        match change {
            VisibilityChange::Extend(_) => {}
            VisibilityChange::Retry | VisibilityChange::RetryAfter(_) => {
                unsettled.record_failed(queue, offset, error)
            }
            VisibilityChange::Reject => unsettled.forget(queue, offset),
            VisibilityChange::GiveBack => unsettled.record_returned(queue, offset),
        }
    }

    /// Retries transient errors for up to `FAILOVER_TIMEOUT`. Fails with `StaleReceipt` if a receipt does not belong to
    /// its message's current delivery.
    async fn send(&self, topic: &str, broker_name: &str, request: Command) -> Result<Command> {
        let core = &self.membership.core;
        let started = Instant::now();
        let mut effects = SideEffects::None;
        loop {
            let attempt = async {
                let addr = core.master(topic, broker_name).await?;
                core.call(&addr, request.clone(), core.settings.request_timeout)
                    .await
            };
            match effects.track(attempt.await) {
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
                | Error::NoQueue { .. }
        )
}
