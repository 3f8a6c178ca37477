//! The fetch loop of one queue: pulls messages, decompresses them and adds them to the queue's buffer
//! (`DefaultMQPushConsumerImpl` of RocketMQ 4.9.8). It pauses while the buffer is full or the budget is used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::message::compression::CompressionError;
use minimq_protocol::message::{MessageError, MessageView, split_records, sys_flag};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::filter_servers::FilterServers;
use super::queue::AssignedQueue;
use super::request::{Pull, PullOutcome};
use super::send_back::SendBack;
use super::slot::QueueSlot;
use crate::consumer::budget::MemoryCharge;
use crate::consumer::membership::Membership;
use crate::consumer::process_queue::ProcessQueue;
use crate::consumer::settings::MIN_PERIOD;
use crate::error::{Error, Result};
use crate::message::delivery::{Delivery, Recipient};
use crate::message::filter::Subscription;
use crate::system::clock::now_ms;

const ERROR_BACKOFF: Duration = Duration::from_secs(1);
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(250);
/// The pause after an *early* pull, which reached the broker before the heartbeat that registers the subscription.
const EARLY_PULL_BACKOFF: Duration = Duration::from_millis(50);
/// After this many early pulls in a row, they are treated like other errors.
const MAX_EARLY_PULLS: u32 = 10;
/// Pause after `PullOutcome::TryAgain`.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// Pause before an unreadable message is pulled again. A changed filter may exclude it by then.
const UNREADABLE_BACKOFF: Duration = Duration::from_secs(30);
/// How often a queue that waits for room rechecks the budget, which other queues may have freed.
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a pull keeps its budget reservation, so that a hung broker cannot starve the other queues.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SharedFetchState {
    pub(super) filter_servers: FilterServers,
    /// Notified when any queue has messages to hand out.
    pub(super) arrived: Notify,
    /// How many queues share the budget.
    pub(super) queue_count: AtomicUsize,
}

pub(super) struct Fetcher {
    shared: Arc<SharedFetchState>,
    slot: Arc<QueueSlot>,
    queue: Arc<AssignedQueue>,
    is_polled: bool,
    /// The id of the broker that the last answer suggested pulling from.
    suggested_broker: i64,
    /// Budget reserved for the next pull, because a message of the last answer did not fit and was discarded. Without
    /// reservations, all waiting queues would pull as soon as some budget is free, and most would have to discard their
    /// answers again.
    reservation: Option<MemoryCharge>,
}

/// Why the rest of an answer was not unpacked.
enum UnpackError {
    OverBudget { record_bytes: usize },
    UnreadableBody(MessageView, CompressionError),
    MalformedRecord(MessageError),
}

impl Fetcher {
    pub(super) fn new(
        shared: Arc<SharedFetchState>,
        slot: Arc<QueueSlot>,
        queue: Arc<AssignedQueue>,
        is_polled: bool,
    ) -> Self {
        Self {
            shared,
            slot,
            queue,
            is_polled,
            suggested_broker: MASTER_ID,
            reservation: None,
        }
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        let mut early_pulls = 0;
        loop {
            self.wait_for_room().await;
            self.wait_while_paused().await;
            let Err(error) = self.fetch().await else {
                early_pulls = 0;
                continue;
            };
            let pause = if error.is_subscription_unknown() && early_pulls < MAX_EARLY_PULLS {
                early_pulls += 1;
                EARLY_PULL_BACKOFF
            } else {
                self.slot.indicator.report_failure(&error);
                backoff_for(&error)
            };
            self.recover_from(&error).await;
            sleep(pause).await;
        }
    }

    async fn wait_while_paused(&mut self) {
        let pause_flags = [&self.queue.membership.suspended, &self.slot.paused];
        while let Some(flag) = pause_flags.iter().find(|flag| *flag.borrow()) {
            // A paused queue must neither hold on to budget nor count as failing.
            self.reservation = None;
            self.slot.indicator.report_healthy();
            _ = flag.subscribe().wait_for(|is_on| !is_on).await;
        }
    }

    /// If there are other queues, this one may grow only while it holds less than the unused part of the budget. So a
    /// queue whose messages are not consumed cannot take the whole budget.
    fn may_grow_from(&self, held_bytes: usize) -> bool {
        let is_only_queue = self.shared.queue_count.load(Ordering::Relaxed) <= 1;
        let must_stay_free = if is_only_queue { 0 } else { held_bytes };
        self.queue.membership.budget.available() > must_stay_free
    }

    /// Waits for room in the buffer and in the budget. An empty queue ignores the budget, and a queue with a
    /// reservation does not wait at all.
    async fn wait_for_room(&self) {
        let settings = &self.queue.membership.settings;
        let has_room = || {
            self.reservation.is_some()
                || self.queue.with_buffer(|messages| {
                    !messages.is_full(&settings.limits)
                        && (messages.len() == 0 || self.may_grow_from(messages.bytes()))
                })
        };
        while !has_room() {
            _ = timeout(BUDGET_CHECK_INTERVAL, self.queue.room_freed.notified()).await;
        }
    }

    async fn fetch(&mut self) -> Result<()> {
        let queue = self.queue.clone();
        let Membership {
            settings,
            stats,
            budget,
            ..
        } = &*queue.membership;
        let started = Instant::now();
        queue.last_pull_ms.store(now_ms(), Ordering::Relaxed);
        let subscription = queue.membership.subscription(&queue.queue.topic);
        let pulled = self.pull(subscription.as_ref()).await;
        let reservation = self.reservation.take();
        let (header, records) = match pulled? {
            PullOutcome::Records(header, records) => (header, records),
            PullOutcome::OffsetMoved(header) => {
                queue.correct_offset(header.next_begin_offset, header.min_offset);
                (header, Bytes::new())
            }
            PullOutcome::TryAgain => {
                sleep(RETRY_BACKOFF).await;
                return Ok(());
            }
        };
        self.suggested_broker = header.suggest_which_broker_id;
        let requested_offset = queue.with_buffer(ProcessQueue::next_offset);
        let (count, unpack_error) =
            self.unpack(&header, records, subscription.as_deref(), reservation);
        stats.record_pull(&queue.queue.topic, count, started.elapsed());
        match unpack_error {
            Some(UnpackError::MalformedRecord(error)) => return Err(self.unreadable_error(error)),
            Some(UnpackError::UnreadableBody(record, error)) => {
                Box::pin(self.dead_letter(record, error)).await?
            }
            Some(UnpackError::OverBudget { record_bytes }) => {
                // Reserve room for the first discarded record, which the next pull fetches again.
                self.slot.indicator.report_healthy();
                sleep(settings.pull_pause).await;
                self.wait_for_room().await;
                self.reservation = Some(budget.reserve(record_bytes).await);
                return Ok(());
            }
            None => {}
        }
        self.slot.indicator.report_healthy();
        if count > 0 && !settings.pull_pause.is_zero() {
            sleep(settings.pull_pause).await;
        } else if queue.with_buffer(ProcessQueue::next_offset) == requested_offset {
            // Avoid a busy loop with a server that answers an empty pull at once.
            sleep_until(started + MIN_PERIOD).await;
        }
        Ok(())
    }

    async fn pull(&mut self, subscription: Option<&Arc<Subscription>>) -> Result<PullOutcome> {
        let pull = Pull {
            queue: &self.queue,
            subscription,
            broker_id: self.suggested_broker,
            is_polled: self.is_polled,
            indicator: &self.slot.indicator,
            filter_servers: &self.shared.filter_servers,
        };
        let mut answer = std::pin::pin!(pull.send());
        if self.reservation.is_some() {
            match timeout(RESERVATION_TIMEOUT, &mut answer).await {
                Ok(pulled) => return pulled,
                Err(_) => self.reservation = None,
            }
        }
        answer.await
    }

    /// Returns the number of messages added to the buffer, and the reason for stopping early.
    fn unpack(
        &self,
        header: &PullMessageResponse,
        records: Bytes,
        subscription: Option<&Subscription>,
        reservation: Option<MemoryCharge>,
    ) -> (usize, Option<UnpackError>) {
        let Membership {
            core,
            group,
            budget,
            ..
        } = &*self.queue.membership;
        let recipient = Recipient::new(&core.settings, group);
        let held_bytes = self.queue.with_buffer(ProcessQueue::bytes);
        let mut resume_offset = self.queue.with_buffer(ProcessQueue::next_offset);
        let mut messages = Vec::new();
        // Counts decompressed bodies against the budget until the queue's buffer takes them over.
        let mut decompressed_charge = budget.charge(0);
        let result = split_records(records).try_for_each(|record| {
            let record = record.map_err(UnpackError::MalformedRecord)?;
            resume_offset = record.queue_offset();
            if subscription.is_none_or(|subscription| subscription.matches_tag(record.tags())) {
                let is_compressed = sys_flag::message::is_compressed(record.sys_flag());
                // The first message needs free budget, unless room was reserved for it. Later messages need budget only
                // if they are compressed: uncompressed bodies share the answer's buffer, which is already in memory.
                let needs_room = if messages.is_empty() {
                    reservation.is_none()
                } else {
                    is_compressed
                };
                if needs_room && !self.may_grow_from(held_bytes + decompressed_charge.bytes()) {
                    return Err(UnpackError::OverBudget {
                        record_bytes: record.size(),
                    });
                }
                let body = match Delivery::decompressed_body(&core.settings, &record) {
                    Ok(body) => body,
                    Err(error) => return Err(UnpackError::UnreadableBody(record, error)),
                };
                if is_compressed {
                    decompressed_charge.resize(decompressed_charge.bytes() + body.len());
                }
                let message = Delivery::with_body(
                    &core.settings,
                    record,
                    body,
                    Some(&self.queue.queue),
                    header.min_offset,
                    header.max_offset,
                );
                messages.push(
                    message
                        .for_recipient(&recipient)
                        .in_order(self.queue.is_ordered),
                );
            }
            resume_offset += 1;
            Ok(())
        });
        let count = messages.len();
        let next_offset = if result.is_ok() {
            header.next_begin_offset
        } else {
            resume_offset
        };
        self.queue.put(messages, next_offset);
        if count > 0 && self.is_polled {
            self.shared.arrived.notify_waiters();
        }
        (count, result.err())
    }

    /// Dead-letters a message that cannot be decompressed. In two cases it returns an error instead, which stops the
    /// queue at the message:
    /// - The consumer never makes dead letters by itself, because it is polled, broadcasts, or retries for ever.
    /// - The message may be intact, and this build only lacks its compression format.
    async fn dead_letter(&self, record: MessageView, error: CompressionError) -> Result<()> {
        let Membership {
            core,
            group,
            settings,
            ..
        } = &*self.queue.membership;
        let retries_for_ever = self.queue.is_ordered && settings.max_retries.is_none();
        if self.is_polled || settings.broadcast || retries_for_ever || error.is_missing_feature() {
            return Err(self.unreadable_error(error));
        }
        let offset = record.queue_offset();
        // A dead letter does not need the queue's bounds.
        let (min_offset, max_offset) = (0, 0);
        let message = Delivery::with_body(
            &core.settings,
            record,
            Bytes::new(),
            Some(&self.queue.queue),
            min_offset,
            max_offset,
        );
        message.explain(&error);
        SendBack::of(&self.queue.membership)
            .dead_letter(&message)
            .await?;
        tracing::error!(queue = %self.queue.queue, group, offset, %error, "a message cannot be read");
        self.queue.put(Vec::new(), offset + 1);
        Ok(())
    }

    fn unreadable_error(&self, reason: impl ToString) -> Error {
        Error::Unreadable {
            queue: (*self.queue.queue).clone(),
            offset: self.queue.with_buffer(ProcessQueue::next_offset),
            reason: reason.to_string(),
        }
    }

    async fn recover_from(&self, error: &Error) {
        let core = &self.queue.membership.core;
        match error {
            _ if error.is_subscription_unknown() => core.request_heartbeat(),
            Error::Call(_)
            | Error::BrokerNotFound { .. }
            | Error::NoFilterServer { .. }
            | Error::NoQueue { .. }
            // `SYSTEM_ERROR` is the answer of a filter server that has lost its broker.
            | Error::Refused {
                code: response::TOPIC_NOT_EXIST | response::NO_PERMISSION | response::SYSTEM_ERROR,
                ..
            } => {
                core.refresh_route_after_error(&self.queue.queue.topic)
                    .await
            }
            _ => {}
        }
    }
}

fn backoff_for(error: &Error) -> Duration {
    match error {
        Error::Unreadable { .. } => UNREADABLE_BACKOFF,
        // A short pause is enough: nothing was sent, and reconnects and route refreshes have their own rate limits.
        Error::BrokerNotFound { .. } => UNREACHABLE_BACKOFF,
        Error::Call(call) if call.never_sent() => UNREACHABLE_BACKOFF,
        _ => ERROR_BACKOFF,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::liveness::LONG_POLL_MARGIN;
    use crate::consumer::settings::Settings;

    /// Adds up all the waits that can delay a queue with a client's default settings.
    #[test]
    fn no_queue_is_left_unpulled_for_more_than_35_seconds() {
        let limit = Duration::from_secs(35);
        let (client_settings, consumer_settings) =
            (crate::settings::Settings::default(), Settings::default());
        let connect = minimq_remoting::ClientConfig::default();
        // The broker has disappeared without closing its connection. The connection ends, both name servers are asked
        // without success, and then a pull to another address starts, after the longest pause of a failed connection.
        let lookup = 2 * client_settings.request_timeout.min(connect.connect_timeout);
        let until_connection_ends = connect
            .silence
            .max(consumer_settings.pull_hold + LONG_POLL_MARGIN);
        let after_silent_broker =
            until_connection_ends + lookup + ERROR_BACKOFF + connect.backoff_max;
        assert!(after_silent_broker <= limit, "{after_silent_broker:?}");
        // A change of a route or of the group's members that caused neither an error nor a notification.
        let after_unannounced_change = client_settings
            .route_refresh_interval
            .max(consumer_settings.rebalance_every)
            + client_settings.request_timeout;
        assert!(
            after_unannounced_change <= limit,
            "{after_unannounced_change:?}"
        );
        // The broker has lost its list of clients.
        let until_next_heartbeat =
            client_settings.heartbeat_interval + client_settings.request_timeout;
        assert!(until_next_heartbeat <= limit, "{until_next_heartbeat:?}");
        let waits = [ERROR_BACKOFF, EARLY_PULL_BACKOFF * MAX_EARLY_PULLS];
        assert!(waits.iter().all(|wait| *wait <= Duration::from_secs(3)));
    }
}
