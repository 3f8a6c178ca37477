//! Delivery of delayed messages: one thread for all levels, which sleeps until the next message is due or one arrives.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_protocol::message::MessageView;
use minimq_protocol::name;
use minimq_protocol::properties::name as property;
use minimq_store::consume_queue::ExtUnit;
use minimq_store::{AppendError, AppendMessage, Blocking, GetRequest, MessageFilter, QueueOffset};

use crate::broker::Broker;
use crate::send::copy_of;
use crate::stats::MessageType;

/// Messages delivered at once.
const BATCH: usize = 32;
/// Pause after a failure.
const RETRY: Duration = Duration::from_millis(100);
/// Longest sleep, so that a change of the clock is noticed.
const LONGEST: Duration = Duration::from_secs(1);

/// Lets due entries pass and remembers when the first other one is.
struct DueFilter {
    now_ms: i64,
    /// A message due later than this was stored before the clock was set back: it is due now.
    furthest_ms: i64,
    next_due: Option<i64>,
}

impl MessageFilter for DueFilter {
    fn matches_entry(&mut self, tags_code: Option<i64>, _unit: Option<&ExtUnit>) -> bool {
        // The order within a level is kept: if a message is not due, no later one is delivered.
        if self.next_due.is_some() {
            return false;
        }
        let due = tags_code.unwrap_or(0);
        let is_due = due <= self.now_ms || due > self.now_ms + self.furthest_ms;
        if !is_due {
            self.next_due = Some(due);
        }
        is_due
    }
}

enum Level {
    /// Nothing waits.
    Empty,
    /// The next is due then, ms since 1970.
    Waits(i64),
    /// There may be more right now.
    More,
    /// Something failed.
    Failed,
}

impl Broker {
    /// Delivers delayed messages until the broker stops. Runs on its own thread.
    pub(crate) fn deliver_delayed(self: &Arc<Self>) {
        let mut saved = Instant::now();
        let levels: Vec<(i32, i64)> = self.delay_levels.iter().collect();
        while !self.stopping.is_cancelled() {
            let seen = self.delay.arrivals();
            let mut sleep = LONGEST;
            for (level, delay_ms) in &levels {
                loop {
                    match self.deliver_level(*level, *delay_ms) {
                        Level::More => continue,
                        Level::Empty => {}
                        Level::Waits(due) => {
                            let left = (due - self.clock.now_ms()).max(0) as u64;
                            sleep = sleep.min(Duration::from_millis(left));
                        }
                        Level::Failed => sleep = sleep.min(RETRY),
                    }
                    break;
                }
            }
            self.delay.round_finished(seen);
            let period = self.config.get().store.flush_delay_offset_interval.max(1) as u64;
            if saved.elapsed() >= Duration::from_millis(period) {
                saved = Instant::now();
                self.save_delay_offsets();
            }
            let stopping = || self.stopping.is_cancelled() || self.delay.arrivals() != seen;
            self.delay
                .wait(sleep.max(Duration::from_millis(1)), stopping);
        }
    }

    /// Syncs the log first. If the offsets reached the disk before the delivered messages, a power cut would lose these.
    pub(crate) fn save_delay_offsets(&self) {
        let has_delivered = !self.delay.to_wrapper().offset_table.is_empty();
        if has_delivered && let Err(error) = self.store.log_store().flush() {
            tracing::error!(%error, "the progress of delayed messages is not saved; a restart delivers them again");
            return;
        }
        self.delay.save();
    }

    /// Ends the waiting of the delivery thread.
    pub(crate) fn stop_delivery(&self) {
        self.delay.arrived();
    }

    fn deliver_level(self: &Arc<Self>, level: i32, delay_ms: i64) -> Level {
        let queue_id = level - 1;
        let reader = self.store.reader();
        let (min, max) = (
            reader.min_offset(name::SCHEDULE_TOPIC, queue_id).get(),
            reader.max_offset(name::SCHEDULE_TOPIC, queue_id).get(),
        );
        let stored = self.delay.offset(level);
        let offset = stored.unwrap_or(0).clamp(min, max.max(min));
        if offset >= max {
            return Level::Empty;
        }
        let request = GetRequest {
            topic: name::SCHEDULE_TOPIC,
            queue_id,
            offset: QueueOffset(offset),
            max_count: BATCH,
            max_bytes: usize::MAX,
        };
        let mut filter = DueFilter {
            now_ms: self.clock.now_ms(),
            furthest_ms: delay_ms,
            next_due: None,
        };
        let mut records = Vec::new();
        let got = match reader.get(&request, &mut filter, Blocking::Allowed, &mut records) {
            Ok(got) => got,
            Err(error) => {
                tracing::error!(level, offset, %error, "delayed messages cannot be read");
                return Level::Failed;
            }
        };
        let (done, failure) = self.deliver(&records);
        let done = records.get(..done).unwrap_or_default();
        let bytes = done.iter().map(Bytes::len).sum();
        self.stats.delivered(queue_id, done.len(), bytes);
        let last = done.iter().rev().find_map(queue_offset_of);
        let delivered = last.map(|last| last + 1);
        if let Some(error) = failure {
            tracing::warn!(level, offset, %error, "a delayed message was not delivered, tried again");
            // Those before it are not delivered again.
            if let Some(next) = delivered {
                self.delay.set_offset(level, next);
            }
            return Level::Failed;
        }
        let next = match filter.next_due {
            Some(_) => delivered.unwrap_or(offset),
            None => got.next_begin_offset.get().max(delivered.unwrap_or(offset)),
        };
        if stored != Some(next) {
            self.delay.set_offset(level, next);
        }
        match filter.next_due {
            Some(due) => Level::Waits(due),
            None if next > offset && next < max => Level::More,
            None if next > offset => Level::Empty,
            None => Level::Failed,
        }
    }

    /// Stores due messages under their own topics, in order. Returns how many are done, and why the others are not.
    fn deliver(&self, records: &[Bytes]) -> (usize, Option<AppendError>) {
        for (done, record) in records.iter().enumerate() {
            match self.deliver_one(record) {
                Ok(()) => {}
                // These messages can never be stored and must not block later ones.
                Err(
                    error @ (AppendError::BodyTooLong { .. }
                    | AppendError::TopicIllegal { .. }
                    | AppendError::PropertiesTooLong { .. }
                    | AppendError::PropertiesIllegal { .. }
                    | AppendError::LargerThanFile { .. }),
                ) => tracing::error!(%error, "a delayed message cannot be stored, dropped"),
                Err(error) => return (done, Some(error)),
            }
        }
        (records.len(), None)
    }

    /// One append a message: of several in one, a later and smaller one may be stored where an earlier one finds no room.
    fn deliver_one(&self, record: &Bytes) -> Result<(), AppendError> {
        let Ok(message) = MessageView::parse(record.clone()) else {
            return Ok(());
        };
        let at = message.physical_offset();
        let properties = message.properties();
        let topic = properties.get(property::REAL_TOPIC);
        let queue_id = properties
            .get(property::REAL_QID)
            .and_then(|id| id.parse().ok());
        let (Some(topic), Some(queue_id)) = (topic, queue_id) else {
            tracing::error!(at, "a delayed message names no topic, dropped");
            return Ok(());
        };
        if topic == name::TRANS_HALF_TOPIC {
            tracing::error!(at, "a delayed half message, dropped");
            return Ok(());
        }
        self.keep_topic_of_lost_master(&message, topic, queue_id);
        let queue_id = self.queue_now(topic, queue_id);
        let append = [AppendMessage {
            prepared_transaction_offset: message.prepared_transaction_offset(),
            ..copy_of(&message, topic, queue_id, properties.as_bytes())
        }];
        let mut outcomes = Vec::with_capacity(1);
        self.store.append_blocking(&append, &mut outcomes);
        if self.config.get().store.enable_schedule_message_stats {
            self.stats
                .stored_by_broker_as(MessageType::Delay, &append, &outcomes);
        }
        outcomes
            .into_iter()
            .try_for_each(|outcome| outcome.map(drop))
    }
}

fn queue_offset_of(record: &Bytes) -> Option<i64> {
    MessageView::parse(record.clone())
        .ok()
        .map(|message| message.queue_offset())
}
