//! [`Taken`]: a message that was received, and what becomes of it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest, MessageQueue};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{AckMessageRequest, LAST_ERROR, ReceiptHandle, STALE, error_text};
use tokio::time::Instant;

use super::engine::Engine;
use super::inbox::may_pass;
use crate::Delivery;
use crate::error::{Error, Result};

/// How long a request is repeated while its broker has no master. An election takes some seconds.
const PATIENCE: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(200);
/// The longest time for which a broker hides a message.
pub(super) const LONGEST: Duration =
    Duration::from_millis(minimq_protocol::header::LONGEST_INVISIBLE_MS as u64);

/// One delivery: queue, offset, and the time and the checksum that the broker gave.
pub(super) type Place = (Arc<MessageQueue>, i64, i64, i32);

pub(super) struct Slip {
    pub(super) delivery: Delivery,
    pub(super) place: Place,
    /// When its invisible time ends, unless the broker renews it.
    pub(super) until: Option<Instant>,
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    Extend(Duration),
    /// `None`: by the group's policy.
    Retry(Option<Duration>),
    Reject,
    GiveBack,
}

/// A message from a [`Receiver`](crate::Receiver). The group does not get it again until its invisible time ends, or at all once it is
/// acknowledged.
///
/// Each call returns when the broker has made it durable, and is repeated for up to 30 s during a failover. It fails with
/// [`Error::StaleReceipt`] if the message was handed out again meanwhile.
pub struct Taken {
    engine: Arc<Engine>,
    slip: Slip,
}

impl Taken {
    pub(super) fn new(engine: Arc<Engine>, slip: Slip) -> Self {
        engine.inbox.handed_out.fetch_add(1, Ordering::Relaxed);
        Self { engine, slip }
    }

    pub(super) fn place(&self) -> &Place {
        &self.slip.place
    }

    /// The message was consumed. After `Ok` it never comes again.
    pub async fn ack(&self) -> Result<()> {
        self.engine.acknowledge([self.place()].into_iter()).await
    }

    /// It has failed, and comes again after the pause of the group's retry policy. After its last attempt it becomes a dead letter
    /// instead, with the text of [`explain`](Delivery::explain).
    pub async fn retry(&self) -> Result<()> {
        self.change(Change::Retry(None)).await
    }

    /// As [`retry`](Self::retry), after this time: 12 hours at most.
    pub async fn retry_after(&self, delay: Duration) -> Result<()> {
        self.change(Change::Retry(Some(delay))).await
    }

    /// Makes it a dead letter at once.
    pub async fn reject(&self) -> Result<()> {
        self.change(Change::Reject).await
    }

    /// Its invisible time now ends after this time: 12 hours at most. The broker no longer renews it.
    pub async fn extend(&self, time: Duration) -> Result<()> {
        self.change(Change::Extend(time)).await
    }

    pub(super) async fn change(&self, change: Change) -> Result<()> {
        self.engine
            .change(self.place(), change, self.new_error())
            .await
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.engine.inbox.handed_out.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Deref for Taken {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.slip.delivery
    }
}

impl std::fmt::Debug for Taken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.slip.delivery.fmt(f)
    }
}

impl Engine {
    /// One request for each broker.
    pub(super) async fn acknowledge(&self, places: impl Iterator<Item = &Place>) -> Result<()> {
        let mut items = BTreeMap::<_, Vec<i64>>::new();
        for (queue, offset, pop_time, sum) in places {
            items
                .entry((
                    &*queue.broker_name,
                    &**queue,
                    *pop_time,
                    *sum,
                    offset / BatchAck::SPAN,
                ))
                .or_default()
                .push(*offset);
        }
        let (items, mut result) = (Vec::from_iter(items), Ok(()));
        for items in items.chunk_by(|a, b| a.0.0 == b.0.0) {
            let (broker_name, queue, ..) = items[0].0;
            let mut body = BatchAckRequest {
                broker_name: broker_name.to_owned(),
                acks: Vec::new(),
            };
            for ((_, queue, pop_time, revive_qid, _), offsets) in items {
                let (group, topic) = (self.group.clone(), queue.topic.clone());
                let mut item = BatchAck {
                    group,
                    topic,
                    queue_id: queue.queue_id,
                    pop_time: *pop_time,
                    revive_qid: *revive_qid,
                    ..BatchAck::default()
                };
                let mut offsets = offsets.clone();
                offsets.sort_unstable();
                item.set_offsets(&offsets);
                self.stats
                    .consumed(&queue.topic, [offsets.len(), 0], Duration::ZERO);
                body.acks.push(item);
            }
            let request = Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_wire());
            result = result.and(self.settle(queue, request).await);
        }
        result
    }

    pub(super) async fn change(
        &self,
        (queue, offset, pop_time, revive_qid): &Place,
        change: Change,
        error: Option<String>,
    ) -> Result<()> {
        let handle = ReceiptHandle {
            pop_time: *pop_time,
            invisible_time: 0,
            revive_qid: *revive_qid,
            broker_name: &queue.broker_name,
            queue_id: queue.queue_id,
            offset: *offset,
        };
        let header = AckMessageRequest {
            consumer_group: &self.group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            offset: *offset,
            extra_info: &handle.to_string(),
        };
        if let Change::Extend(time) | Change::Retry(Some(time)) = change
            && time > LONGEST
        {
            return Err(Error::invalid(
                "time",
                "a message is hidden for 12 hours at most",
            ));
        }
        let (time, field) = match change {
            Change::Extend(time) => (Some(time), None),
            Change::Retry(time) => (time, Some(("outcome", "retry"))),
            Change::Reject => (None, Some(("outcome", "reject"))),
            Change::GiveBack => (Some(Duration::ZERO), Some(("suspend", "true"))),
        };
        if matches!(change, Change::Retry(_) | Change::Reject) {
            self.stats.consumed(&queue.topic, [0, 1], Duration::ZERO);
        }
        let ms = time.map_or("-1".to_owned(), crate::timers::ms_text);
        let (retries, error) = (
            self.settings.max_retries.map(|most| most.to_string()),
            error.as_deref().map(error_text),
        );
        let fields = [
            Some(("invisibleTime", &*ms)),
            field,
            Some("maxReconsumeTimes").zip(retries.as_deref()),
            Some(LAST_ERROR).zip(error.as_deref()),
        ];
        let request = Command::request_with(request::CHANGE_MESSAGE_INVISIBLETIME, &header);
        self.settle(
            queue,
            fields
                .into_iter()
                .flatten()
                .fold(request, |request, (name, value)| {
                    request.with_ext(name, value)
                }),
        )
        .await
    }

    async fn settle(&self, queue: &MessageQueue, request: Command) -> Result<()> {
        let begun = Instant::now();
        loop {
            let called = async {
                let addr = self.core.master(&queue.topic, &queue.broker_name).await?;
                self.core
                    .call(&addr, request.clone(), self.core.settings.request_timeout)
                    .await
            };
            match called.await {
                Ok(answer) if answer.ext.contains(STALE) => {
                    return Err(Error::StaleReceipt {
                        reason: answer.remark().to_owned(),
                    });
                }
                Ok(_) => return Ok(()),
                Err(Error::Refused {
                    code: response::NO_MESSAGE,
                    remark: reason,
                    ..
                }) => return Err(Error::StaleReceipt { reason }),
                Err(error)
                    if may_pass(&error)
                        && begun.elapsed() < PATIENCE
                        && !self.stopping.is_cancelled() =>
                {
                    tokio::join!(
                        self.core.doubt_route(&queue.topic),
                        tokio::time::sleep(AGAIN)
                    );
                }
                Err(error) => return Err(error),
            }
        }
    }
}
