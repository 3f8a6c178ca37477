//! Asks one broker for messages of one topic (200050), and unpacks them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{join_all, try_join_all};
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    BEGIN_ONLY, MOST_RECEIVED, POLLING_FULL, POLLING_TIMEOUT, PopMessageRequest, PopMessageResponse,
};
use minimq_protocol::internal::QUEUE_ENDS_FIELD;
use minimq_protocol::message::split_records;
use minimq_protocol::{Command, sys_flag};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::receipt::{Change, Receipt, Settler};
use super::taken::Taken;
use crate::Delivery;
use crate::clock::now_ms;
use crate::consumer::health::HealthIndicator;
use crate::consumer::liveness::LongPoll;
use crate::consumer::membership::Membership;
use crate::consumer::settings::{ReceiveSettings, StartFrom};
use crate::consumer::status::ConsumerPart;
use crate::core::header_of;
use crate::delivery::Recipient;
use crate::error::{Error, Result};
use crate::filter::Subscription;
use crate::queue_offsets;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceName {
    pub(super) topic: String,
    pub(super) broker_name: String,
}

#[derive(Clone, Copy)]
pub(super) enum Demand {
    /// Shows whether the source works, and fixes where a new group begins. A broker that does not know this hands out one message.
    BeginOnly,
    Messages {
        max: usize,
        until: Instant,
    },
}

pub(super) struct Source {
    pub(super) name: SourceName,
    pub(super) indicator: HealthIndicator,
    settler: Arc<Settler>,
    receiving: ReceiveSettings,
    /// Holds only for the first request. At any later time, the end would be behind messages that were sent after the start.
    begins_at_end: AtomicBool,
    /// The id of a request that got no answer. The next request repeats the id, and so gets its messages.
    unanswered: Mutex<Option<String>>,
}

#[derive(Default)]
pub(super) struct Answer {
    pub(super) messages: Vec<Taken>,
    pub(super) leftovers: Vec<Leftover>,
}

/// A message that the application does not get.
pub(super) enum Leftover {
    /// The broker compares only the hashes of tags.
    OtherTag(Receipt),
    /// Another member may be able to read it. If none can, it becomes a dead letter.
    Unreadable(Receipt, String),
    OverBudget(Receipt),
}

impl Source {
    pub(super) fn new(
        settler: Arc<Settler>,
        receiving: ReceiveSettings,
        name: SourceName,
        from: StartFrom,
    ) -> Arc<Self> {
        let SourceName { topic, broker_name } = name.clone();
        Arc::new(Self {
            name,
            indicator: settler
                .membership
                .health
                .indicator(ConsumerPart::Broker { topic, broker_name }),
            settler,
            receiving,
            begins_at_end: AtomicBool::new(from == StartFrom::End),
            unanswered: Mutex::default(),
        })
    }

    /// The consumer's start is over, so the application may be sending already.
    pub(super) fn miss_start(&self) {
        self.begins_at_end.store(false, Ordering::Relaxed);
    }

    /// Where the queues end at the consumer's start, as [`QUEUE_ENDS_FIELD`] has it. `None`: a new group reads from the beginning.
    async fn ends_at_start(&self) -> Result<Option<String>> {
        let core = &self.settler.membership.core;
        let SourceName { topic, broker_name } = &self.name;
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
                    queue_offsets::Source::Master,
                    queue,
                    core.settings.request_timeout,
                )
            });
        let ends = try_join_all(Vec::from_iter(ends)).await;
        let is_in_time = self.begins_at_end.swap(false, Ordering::Relaxed);
        let ends = Vec::from_iter(ends?.iter().map(i64::to_string));
        Ok((is_in_time && !ends.is_empty()).then(|| ends.join(",")))
    }

    /// A stop does not end the request: the broker does, when this member leaves. So no message is left hidden.
    pub(super) async fn ask(&self, demand: Demand) -> Result<Answer> {
        let membership = &*self.settler.membership;
        let Membership { core, stopping, .. } = membership;
        let SourceName { topic, broker_name } = &self.name;
        let ends = self.ends_at_start().await?;
        let addr = core.master(topic, broker_name).await?;
        let Some(subscription) = membership
            .subscription(topic)
            .filter(|_| !stopping.is_cancelled())
        else {
            return Ok(Answer::default());
        };
        let begun = Instant::now();
        let (max, until) = match demand {
            Demand::BeginOnly => (1, begun),
            Demand::Messages { max, until } => (max, until),
        };
        let hold = until.saturating_duration_since(begun);
        let id = self
            .unanswered
            .lock()
            .get_or_insert_with(|| core.unique_keys.next(now_ms()))
            .clone();
        let header = PopMessageRequest {
            consumer_group: &membership.group,
            topic,
            queue_id: -1,
            max_msg_nums: max.clamp(1, MOST_RECEIVED as usize) as i32,
            invisible_time: self.receiving.invisible_time.as_millis() as i64,
            poll_time: hold.as_micros().div_ceil(1000) as i64,
            born_time: now_ms(),
            init_mode: ends.is_some().into(),
            exp_type: Some(subscription.expression_type()),
            exp: Some(subscription.expression()),
            order: self.receiving.in_order,
            attempt_id: Some(&id),
            auto_renew: self.receiving.auto_renew,
            max_reconsume_times: membership.settings.max_retries,
        };
        let mut request = Command::request_with(request::POP_MESSAGE, &header);
        if matches!(demand, Demand::BeginOnly) {
            request = request.with_ext(BEGIN_ONLY, "true");
        }
        if let Some(ends) = &ends {
            request = request.with_ext(QUEUE_ENDS_FIELD, ends);
        }
        let poll = LongPoll {
            addr: &addr,
            topic,
            hold,
            indicator: &self.indicator,
        };
        let may_give_up = || {
            stopping.is_cancelled()
                || core
                    .routes
                    .master(broker_name)
                    .is_some_and(|master| master != addr)
        };
        let Some(answer) = membership.liveness.call(poll, request, may_give_up).await? else {
            return Ok(Answer::default());
        };
        let unpacked = match answer.code {
            response::SUCCESS => self.unpack(&addr, &answer, &subscription)?,
            POLLING_TIMEOUT => Answer::default(),
            POLLING_FULL => {
                return Err(Error::ReceiveLimit {
                    reason: answer.remark().to_owned(),
                    addr,
                });
            }
            _ => return Err(Error::refused(&addr, &answer)),
        };
        *self.unanswered.lock() = None;
        self.indicator.report_healthy();
        if !unpacked.messages.is_empty() {
            membership
                .stats
                .record_pull(topic, unpacked.messages.len(), begun.elapsed());
        }
        Ok(unpacked)
    }

    fn unpack(&self, addr: &str, answer: &Command, subscription: &Subscription) -> Result<Answer> {
        let Membership {
            core,
            group,
            budget,
            ..
        } = &*self.settler.membership;
        let header: PopMessageResponse<'_> = header_of(addr, answer)?;
        let recipient = Recipient::new(&core.settings, group);
        let mut unpacked = Answer::default();
        let mut queue = None::<Arc<MessageQueue>>;
        for record in split_records(answer.body.clone()) {
            let record = record.map_err(|error| Error::bad_answer(addr, error))?;
            queue.take_if(|queue| queue.queue_id != record.queue_id());
            let queue = queue.get_or_insert_with(|| {
                Arc::new(MessageQueue::new(
                    &self.name.topic,
                    &self.name.broker_name,
                    record.queue_id(),
                ))
            });
            let receipt = Receipt {
                queue: queue.clone(),
                pop_time: header.pop_time,
                checksum: header.revive_qid,
                offset: record.queue_offset(),
            };
            // Plain bodies share the memory of their answer. The first message was asked for when there was room.
            let needs_room = sys_flag::message::is_compressed(record.sys_flag())
                && !unpacked.messages.is_empty();
            if !subscription.takes(record.tags()) {
                unpacked.leftovers.push(Leftover::OtherTag(receipt));
            } else if needs_room && budget.available() == 0 {
                unpacked.leftovers.push(Leftover::OverBudget(receipt));
            } else {
                match Delivery::new(&core.settings, record, Some(queue), 0, 0) {
                    Ok(delivery) => unpacked.messages.push(Taken::new(
                        self.settler.clone(),
                        delivery.for_recipient(&recipient),
                        receipt,
                    )),
                    Err(error) => {
                        tracing::error!(%queue, %error, "a message cannot be read");
                        unpacked
                            .leftovers
                            .push(Leftover::Unreadable(receipt, error.to_string()));
                    }
                }
            }
        }
        Ok(unpacked)
    }

    pub(super) async fn settle(&self, leftovers: Vec<Leftover>) {
        let requests = leftovers.into_iter().map(|leftover| async move {
            match leftover {
                Leftover::OtherTag(receipt) => self.settler.acknowledge(vec![&receipt]).await,
                Leftover::Unreadable(receipt, error) => {
                    self.settler
                        .change(&receipt, Change::Retry, Some(error))
                        .await
                }
                Leftover::OverBudget(receipt) => {
                    self.settler.change(&receipt, Change::GiveBack, None).await
                }
            }
        });
        warn_unless_returned(join_all(requests).await);
    }
}

pub(super) fn warn_unless_returned(results: Vec<Result<()>>) {
    if let Some(error) = results.into_iter().find_map(Result::err) {
        tracing::warn!(%error, "messages that the application has not seen could not be returned to their broker");
    }
}
