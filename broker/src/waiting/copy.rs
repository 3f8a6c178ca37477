//! Copies timed and delayed messages: to their topics when they are due, and to the end of the log when their file is to be deleted.
//! The copy names the message as its origin, so that message is done exactly if the log has the copy.

use minimq_protocol::code::response;
use minimq_protocol::message::{BLANK_LEN, MessageView};
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC};
use minimq_protocol::properties::{MAX_PROPERTIES_LEN, PropertiesBuf, name as property};
use minimq_store::{AppendMessage, Store};

use crate::base::Refusal;
use crate::log::is_topic_deleted;
use crate::log::journal::Origin;
use crate::log::records::{copy_of, with_properties};
use crate::state::Tables;
use crate::statistics::MessageType;

use super::Waiting;
use super::queue::{Kind, WaitQueue, WaitingRecord};
use super::schedule::Timer;

/// Where a message is copied to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum To {
    Topic,
    /// It goes on waiting as a timer, since a level's queue is in the order of due times.
    EndOfLog,
}

/// Whether a copy of a record can be stored under this topic with properties of this length.
pub(crate) fn fits(
    record: &MessageView,
    topic: &str,
    properties_len: usize,
    store: &Store,
) -> bool {
    let rest = record.size() - record.topic().len() - record.stored_properties().len();
    let len = rest + topic.len() + properties_len + BLANK_LEN;
    properties_len <= MAX_PROPERTIES_LEN && len as i64 <= store.log().file_size()
}

/// A message that is about to be copied.
struct Found<'t> {
    timer: &'t Timer,
    message: WaitingRecord,
    /// Its properties at the end of the log.
    moved: Option<PropertiesBuf>,
}

impl Waiting {
    /// Copies messages of a queue at once, and drops those that can never be delivered. Any of them may be refused, so those of a
    /// level, whose progress has no gaps, must come one by one.
    pub(crate) fn copy_waiting(
        &self,
        queue: &WaitQueue<'_>,
        timers: &[Timer],
        to: To,
    ) -> Result<(), Refusal> {
        let level = match queue.kind {
            Kind::Level(level) => Some(level),
            Kind::Timers | Kind::Halves => None,
        };
        debug_assert!(queue.kind == Kind::Timers || level.is_some() && timers.len() == 1);
        let now_ms = self.clock.now_ms();
        let mut dequeued = PropertiesBuf::new();
        if level.is_none() {
            dequeued.push(property::TIMER_DEQUEUE_MS, &now_ms.to_string());
        }
        let mut found = Vec::with_capacity(timers.len());
        let mut dropped = Vec::new();
        for (timer, message) in timers.iter().zip(queue.messages(timers)?) {
            let Some(message) = message else {
                dropped.push(timer);
                continue;
            };
            self.metadata.keep_topic_of_lost_master(
                &message.record,
                &message.topic,
                message.queue_id,
            );
            found.push(Found {
                timer,
                moved: (to == To::EndOfLog).then(|| moved(level, timer, &message.record)),
                message,
            });
        }
        let mut writer = self.log.journal.writer()?;
        // A recall, a deletion or another master may have come since they were read.
        found.retain(|one| !is_done(level, one.timer, self.log.tables()));
        let is_deleted = |one: &mut Found<'_>| is_topic_deleted(&one.message.record, &self.store);
        dropped.extend(found.extract_if(.., is_deleted).map(|one| one.timer));
        if let Some(first) = dropped.first() {
            tracing::warn!(
                at = first.at,
                "{} timed or delayed messages are dropped: their topic was deleted, or their records are damaged",
                dropped.len()
            );
        }
        let copies: Vec<_> = found
            .iter()
            .map(|one| AppendMessage {
                prepared_transaction_offset: origin(level, one.timer).mark(),
                ..match &one.moved {
                    Some(moved) => self.copy_at_end(level, &one.message.record, moved),
                    None => self.copy_in_topic(&one.message, &dequeued),
                }
            })
            .collect();
        let newest = timers.iter().map(|timer| timer.at).max().unwrap_or(0);
        let outcomes =
            self.log
                .append_copies_as(self.room_for_copy(newest), &mut writer, &copies)?;
        let mut failure = None;
        for (Found { timer, .. }, outcome) in found.iter().zip(&outcomes) {
            match outcome
                .as_ref()
                .map_err(|error| Refusal::of_store(&self.store, error))
            {
                Ok(_) if to == To::Topic => self.count_delivery(level, timer, now_ms),
                Ok(_) => {}
                Err(refusal) if refusal.code == response::MESSAGE_ILLEGAL => {
                    tracing::error!(
                        at = timer.at,
                        "a timed or delayed message is dropped: {}",
                        refusal.remark
                    );
                    dropped.push(timer);
                }
                Err(refusal) => failure = Some(refusal),
            }
        }
        writer.note(
            dropped
                .iter()
                .filter_map(|timer| origin(level, timer).done()),
        );
        drop(writer);
        if to == To::Topic && self.config.get().store.enable_schedule_message_stats {
            self.stats
                .stored_by_broker_as(MessageType::Delay, &copies, &outcomes);
        }
        failure.map_or(Ok(()), Err)
    }

    /// A message without room for the added properties does without them.
    fn copy_in_topic<'m>(
        &self,
        message: &'m WaitingRecord,
        added: &'m PropertiesBuf,
    ) -> AppendMessage<'m> {
        let WaitingRecord {
            record,
            topic,
            queue_id,
        } = message;
        let own = record.properties().as_bytes();
        let added = added.as_str().as_bytes();
        let has_room = fits(record, topic, own.len() + 1 + added.len(), &self.store);
        AppendMessage {
            appended_properties: if has_room { added } else { &[] },
            ..copy_of(
                record,
                topic,
                self.metadata.queue_now(topic, *queue_id),
                own,
            )
        }
    }

    /// A delayed message without room for its due time waits for its whole level again.
    fn copy_at_end<'m>(
        &self,
        level: Option<i32>,
        record: &'m MessageView,
        moved: &'m PropertiesBuf,
    ) -> AppendMessage<'m> {
        let own = record.properties().as_bytes();
        let moved = moved.as_str().as_bytes();
        if fits(record, TIMER_TOPIC, moved.len(), &self.store) {
            return copy_of(record, TIMER_TOPIC, 0, moved);
        }
        match level {
            Some(level) => copy_of(record, SCHEDULE_TOPIC, level - 1, own),
            None => copy_of(record, TIMER_TOPIC, 0, own),
        }
    }

    fn count_delivery(&self, level: Option<i32>, timer: &Timer, now_ms: i64) {
        match level {
            Some(level) => self.stats.delivered(level - 1, 1, timer.size as usize),
            None => self.timers.count_lateness(now_ms - timer.due_ms),
        }
    }
}

fn origin(level: Option<i32>, &Timer { offset, .. }: &Timer) -> Origin {
    match level {
        Some(level) => Origin::Delayed { level, offset },
        None => Origin::Timed(offset),
    }
}

fn is_done(level: Option<i32>, timer: &Timer, tables: &Tables) -> bool {
    match level {
        Some(level) => tables.delay.offset(level) > Some(timer.offset),
        None => tables.timers.contains(timer.offset),
    }
}

/// The properties of a message that is moved.
fn moved(level: Option<i32>, timer: &Timer, record: &MessageView) -> PropertiesBuf {
    let properties = record.properties();
    if level.is_some() {
        // A timer comes in the millisecond after its time, a delayed message in that millisecond.
        let due = (timer.due_ms - 1).to_string();
        return with_properties(properties, &[(property::TIMER_OUT_MS, &due)]);
    }
    let times = properties
        .get(property::TIMER_ROLL_TIMES)
        .and_then(|times| times.parse().ok());
    let times = times.unwrap_or(0_u32).saturating_add(1).to_string();
    with_properties(properties, &[(property::TIMER_ROLL_TIMES, &times)])
}
