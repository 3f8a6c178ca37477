//! The loop that pulls a queue while there is room, and unpacks its messages (`DefaultMQPushConsumerImpl` of RocketMQ 4.9.8).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::code::response;
use minimq_protocol::compression::CompressionError;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::message::{MessageError, MessageView, split_records};
use minimq_protocol::sys_flag;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::filter_servers::FilterServers;
use super::queue::AssignedQueue;
use super::request::{Pull, Pulled};
use super::send_back::SendBack;
use super::slot::Slot;
use crate::Delivery;
use crate::clock::now_ms;
use crate::consumer::budget::MemoryCharge;
use crate::consumer::membership::Membership;
use crate::consumer::settings::MIN_PERIOD;
use crate::delivery::Recipient;
use crate::error::{Error, Result};
use crate::filter::Subscription;
use crate::process_queue::ProcessQueue;

/// Pause after a failed pull.
const AFTER_ERROR: Duration = Duration::from_secs(1);
/// Pause while the broker cannot be reached.
const WHILE_AWAY: Duration = Duration::from_millis(250);
/// Pause if there is no filter server to pull from.
const WITHOUT_FILTER_SERVER: Duration = Duration::from_secs(3);
/// Pause after a pull that reached the broker before the heartbeat with the subscription, and how often this may
/// happen before it is treated like other errors.
const AFTER_EARLY_PULL: Duration = Duration::from_millis(50);
const EARLY_PULLS: u32 = 10;
const BEFORE_TRYING_AGAIN: Duration = Duration::from_millis(20);
/// Pause at a message that cannot be read. A new filter may leave it out.
const AFTER_UNREADABLE: Duration = Duration::from_secs(30);
/// A queue that has used up its part of the budget gets more when other queues free theirs.
const CHECK_BUDGET_EVERY: Duration = Duration::from_secs(1);
/// A broker that hangs must not keep a part of the budget from the other queues.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(1);

/// What the loops of all queues share.
#[derive(Default)]
pub(super) struct Fetching {
    pub(super) filter_servers: FilterServers,
    /// Notified when any queue has messages to hand out.
    pub(super) arrived: Notify,
    /// How many queues share the budget.
    pub(super) queue_count: AtomicUsize,
}

pub(super) struct Fetcher {
    shared: Arc<Fetching>,
    slot: Arc<Slot>,
    queue: Arc<AssignedQueue>,
    is_polled: bool,
    suggested_broker: i64,
    /// Room for the message at which the last answer was cut off. Without it, all queues would pull for the same free bytes.
    reservation: Option<MemoryCharge>,
}

/// Why the rest of an answer was not unpacked.
enum Obstacle {
    NoRoom { record_bytes: usize },
    Body(MessageView, CompressionError),
    Record(MessageError),
}

impl Fetcher {
    pub(super) fn new(
        shared: Arc<Fetching>,
        slot: Arc<Slot>,
        queue: Arc<AssignedQueue>,
        is_polled: bool,
    ) -> Self {
        Self {
            shared,
            slot,
            queue,
            is_polled,
            suggested_broker: 0,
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
            let pause = if error.is_early() && early_pulls < EARLY_PULLS {
                early_pulls += 1;
                AFTER_EARLY_PULL
            } else {
                self.slot.indicator.report_failure(&error);
                pause_after(&error)
            };
            self.recover_from(&error).await;
            sleep(pause).await;
        }
    }

    async fn wait_while_paused(&mut self) {
        let switches = [&self.queue.membership.suspended, &self.slot.paused];
        while let Some(switch) = switches.iter().find(|switch| *switch.borrow()) {
            self.reservation = None;
            self.slot.indicator.report_healthy();
            _ = switch.subscribe().wait_for(|is_on| !is_on).await;
        }
    }

    /// Whether the budget allows more for this queue, if it holds so many bytes. Beside other queues it takes no more than it leaves
    /// free, so that they go on when it is stuck.
    fn may_grow_from(&self, bytes: usize) -> bool {
        let is_alone = self.shared.queue_count.load(Ordering::Relaxed) <= 1;
        self.queue.membership.budget.available() > if is_alone { 0 } else { bytes }
    }

    /// Waits until the queue is below its own limits. An empty one always is.
    async fn wait_for_room(&self) {
        let settings = &self.queue.membership.settings;
        let has_room = || {
            self.reservation.is_some()
                || self.queue.read(|messages| {
                    !messages.is_full(&settings.limits)
                        && (messages.len() == 0 || self.may_grow_from(messages.bytes()))
                })
        };
        while !has_room() {
            _ = timeout(CHECK_BUDGET_EVERY, self.queue.freed.notified()).await;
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
        let begun = Instant::now();
        queue.last_pull_ms.store(now_ms(), Ordering::Relaxed);
        let subscription = queue.membership.subscription(&queue.queue.topic);
        let pulled = self.pull(subscription.as_ref()).await;
        let reservation = self.reservation.take();
        let (header, records) = match pulled? {
            Pulled::Records(header, records) => (header, records),
            Pulled::OffsetMoved(header) => {
                queue.correct_offset(header.next_begin_offset, header.min_offset);
                (header, Bytes::new())
            }
            Pulled::TryAgain => {
                sleep(BEFORE_TRYING_AGAIN).await;
                return Ok(());
            }
        };
        self.suggested_broker = header.suggest_which_broker_id;
        let asked_for = queue.read(ProcessQueue::next);
        let (count, obstacle) = self.unpack(&header, records, subscription.as_deref(), reservation);
        stats.record_pull(&queue.queue.topic, count, begun.elapsed());
        match obstacle {
            Some(Obstacle::Record(error)) => return Err(self.unreadable(error)),
            Some(Obstacle::Body(record, error)) => Box::pin(self.bury(record, error)).await?,
            Some(Obstacle::NoRoom { record_bytes }) => {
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
        } else if queue.read(ProcessQueue::next) == asked_for {
            // Not every server holds a pull that finds nothing.
            sleep_until(begun + MIN_PERIOD).await;
        }
        Ok(())
    }

    async fn pull(&mut self, subscription: Option<&Arc<Subscription>>) -> Result<Pulled> {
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

    /// Adds the records to the queue, up to the first obstacle. Returns how many it has added.
    fn unpack(
        &self,
        header: &PullMessageResponse,
        records: Bytes,
        subscription: Option<&Subscription>,
        reservation: Option<MemoryCharge>,
    ) -> (usize, Option<Obstacle>) {
        let Membership {
            core,
            group,
            budget,
            ..
        } = &*self.queue.membership;
        let recipient = Recipient::new(&core.settings, group);
        let held_bytes = self.queue.read(ProcessQueue::bytes);
        let mut next = self.queue.read(ProcessQueue::next);
        let mut messages = Vec::new();
        let mut unpacked = budget.charge(0);
        let result = split_records(records).try_for_each(|record| {
            let record = record.map_err(Obstacle::Record)?;
            next = record.queue_offset();
            if subscription.is_none_or(|subscription| subscription.takes(record.tags())) {
                let is_compressed = sys_flag::message::is_compressed(record.sys_flag());
                // Plain bodies share the memory of their answer, so only the first one needs room.
                let needs_room = if messages.is_empty() {
                    reservation.is_none()
                } else {
                    is_compressed
                };
                if needs_room && !self.may_grow_from(held_bytes + unpacked.bytes()) {
                    return Err(Obstacle::NoRoom {
                        record_bytes: record.size(),
                    });
                }
                let body = match Delivery::plain_body(&core.settings, &record) {
                    Ok(body) => body,
                    Err(error) => return Err(Obstacle::Body(record, error)),
                };
                if is_compressed {
                    unpacked.resize(unpacked.bytes() + body.len());
                }
                let message = Delivery::with_body(
                    &core.settings,
                    record,
                    body,
                    Some(&self.queue.queue),
                    header.min_offset,
                    header.max_offset,
                );
                messages.push(message.for_recipient(&recipient));
            }
            next += 1;
            Ok(())
        });
        let count = messages.len();
        self.queue.put(
            messages,
            if result.is_ok() {
                header.next_begin_offset
            } else {
                next
            },
        );
        if count > 0 && self.is_polled {
            self.shared.arrived.notify_waiters();
        }
        (count, result.err())
    }

    /// Makes an unreadable message a dead letter, if a failing handler would lead to one too. Otherwise the queue stops at it. So it
    /// does if a build with another feature could read the message.
    async fn bury(&self, record: MessageView, error: CompressionError) -> Result<()> {
        let Membership {
            core,
            group,
            settings,
            ..
        } = &*self.queue.membership;
        let retries_for_ever = settings.is_ordered && settings.max_retries.is_none();
        if self.is_polled || settings.broadcast || retries_for_ever || error.is_missing_feature() {
            return Err(self.unreadable(error));
        }
        let offset = record.queue_offset();
        let message = Delivery::with_body(
            &core.settings,
            record,
            Bytes::new(),
            Some(&self.queue.queue),
            0,
            0,
        );
        message.explain(&error);
        SendBack::of(&self.queue.membership).bury(&message).await?;
        tracing::error!(queue = %self.queue.queue, group, offset, %error, "a message cannot be read, and is now a dead letter");
        self.queue.put(Vec::new(), offset + 1);
        Ok(())
    }

    fn unreadable(&self, reason: impl ToString) -> Error {
        Error::Unreadable {
            queue: (*self.queue.queue).clone(),
            offset: self.queue.read(ProcessQueue::next),
            reason: reason.to_string(),
        }
    }

    /// If the error shows that routes or heartbeats are outdated, refreshes them at once.
    async fn recover_from(&self, error: &Error) {
        let core = &self.queue.membership.core;
        match error {
            _ if error.is_early() => core.want_heartbeat(),
            Error::Call(_)
            | Error::BrokerNotFound { .. }
            | Error::NoFilterServer { .. }
            | Error::NoQueue { .. }
            | Error::Refused {
                code: response::TOPIC_NOT_EXIST | response::NO_PERMISSION,
                ..
            } => core.doubt_route(&self.queue.queue.topic).await,
            _ => {}
        }
    }
}

fn pause_after(error: &Error) -> Duration {
    match error {
        Error::Unreadable { .. } => AFTER_UNREADABLE,
        Error::NoFilterServer { .. } => WITHOUT_FILTER_SERVER,
        // Nothing was sent, and connections and routes have their own limits.
        Error::BrokerNotFound { .. } => WHILE_AWAY,
        Error::Call(call) if call.never_sent() => WHILE_AWAY,
        _ => AFTER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;
    use crate::consumer::liveness::LONG_POLL_MARGIN;
    use crate::consumer::settings::Settings;

    /// Adds up all the waits that can delay a queue with a client's default settings.
    #[tokio::test]
    async fn no_queue_is_left_unpulled_for_more_than_35_seconds() {
        let most = Duration::from_secs(35);
        let client = Client::connect("127.0.0.1:1;127.0.0.1:2").await.unwrap();
        let (shared, own) = (&client.core.settings, Settings::default());
        let connect = minimq_remoting::ClientConfig::default();
        // The broker has disappeared without closing its connection. The connection ends, both name servers are asked
        // without success, and then a pull to another address starts, after the longest pause of a failed connection.
        let lookup = 2 * shared.request_timeout.min(connect.connect_timeout);
        let noticed = connect.silence.max(own.pull_hold + LONG_POLL_MARGIN);
        let silent = noticed + lookup + AFTER_ERROR + connect.backoff_max;
        assert!(silent <= most, "{silent:?}");
        // A change of a route or of the group's members that caused neither an error nor a notification.
        let unnoticed = shared.route_refresh.max(own.rebalance_every) + shared.request_timeout;
        assert!(unnoticed <= most, "{unnoticed:?}");
        // The broker has lost its list of clients.
        let beat = shared.heartbeat + shared.request_timeout;
        assert!(beat <= most, "{beat:?}");
        let waits = [
            AFTER_ERROR,
            WITHOUT_FILTER_SERVER,
            AFTER_EARLY_PULL * EARLY_PULLS,
        ];
        assert!(waits.iter().all(|wait| *wait <= Duration::from_secs(3)));
    }
}
