//! Copies timers and delayed messages to their topics when they are due, or to the end of the log when their file is to
//! be deleted. Each copy carries an `Origin`, so one append both stores the copy and marks the original as finished.
//!
//! Throughout this file, the argument `level` is a delayed message's delay level, and `None` for a timer. The struct
//! `Timer` stands for a waiting message of either kind.

use minimq_protocol::code::response;
use minimq_protocol::message::properties::{MAX_PROPERTIES_LEN, PropertiesBuf, name as property};
use minimq_protocol::message::{BLANK_LEN, MessageView};
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC};
use minimq_store::{AppendMessage, Store};

use super::Waiting;
use super::queue::{WaitKind, WaitQueue, WaitingRecord};
use super::schedule::Timer;
use crate::base::Refusal;
use crate::log::is_target_topic_deleted;
use crate::log::journal::Origin;
use crate::log::records::{copy_of, with_properties};
use crate::state::Tables;
use crate::statistics::MessageType;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyTarget {
    Topic,
    /// The message is moved. A delayed message becomes a timer, because its level's queue is ordered by due time, and
    /// at the end of that queue it would be out of order.
    EndOfLog,
}

/// Whether a copy of a record can be stored under this topic with properties of this length.
pub(crate) fn copy_fits(
    record: &MessageView,
    topic: &str,
    properties_len: usize,
    store: &Store,
) -> bool {
    let other_bytes = record.size() - record.topic().len() - record.stored_properties().len();
    // The record must fit into one log file, together with the file's end mark (`BLANK_LEN`).
    let len = other_bytes + topic.len() + properties_len + BLANK_LEN;
    properties_len <= MAX_PROPERTIES_LEN && len as i64 <= store.log().file_size()
}

struct PendingCopy<'t> {
    timer: &'t Timer,
    message: WaitingRecord,
    /// The copy's properties, if the message is moved to the end of the log.
    moved_properties: Option<PropertiesBuf>,
}

impl Waiting {
    /// Copies messages of a queue in one batch, and drops those that can never be delivered.
    ///
    /// Delayed messages must be passed one at a time. Within a batch, one append may fail while a later one succeeds,
    /// and a delay level's progress is a single offset, which cannot record such an outcome.
    pub(crate) fn copy_waiting(
        &self,
        queue: &WaitQueue<'_>,
        timers: &[Timer],
        target: CopyTarget,
    ) -> Result<(), Refusal> {
        let level = match queue.kind {
            WaitKind::DelayLevel(level) => Some(level),
            WaitKind::Timers | WaitKind::HalfMessages | WaitKind::DeadLetters => None,
        };
        debug_assert!(queue.kind == WaitKind::Timers || level.is_some() && timers.len() == 1);
        let now_ms = self.clock.now_ms();
        let mut delivery_properties = PropertiesBuf::new();
        if level.is_none() {
            delivery_properties.push(property::TIMER_DEQUEUE_MS, &now_ms.to_string());
        }
        // Read the records before locking the journal.
        let (mut pending, mut dropped) = self.read_for_copying(queue, timers, level, target)?;
        let mut writer = self.log.journal.writer()?;
        // Since the messages were read, they may have been recalled, another master may have delivered them, or their
        // topic may have been deleted.
        pending.retain(|copy| !is_done(level, copy.timer, self.log.tables()));
        let is_deleted =
            |copy: &mut PendingCopy<'_>| is_target_topic_deleted(&copy.message.record, &self.store);
        dropped.extend(pending.extract_if(.., is_deleted).map(|copy| copy.timer));
        if let Some(first) = dropped.first() {
            tracing::warn!(
                at = first.log_offset,
                "{} timed or delayed messages are dropped: their topic was deleted, or their records are damaged",
                dropped.len()
            );
        }
        let copies: Vec<_> = pending
            .iter()
            .map(|copy| AppendMessage {
                prepared_transaction_offset: origin(level, copy.timer).encode(),
                ..match &copy.moved_properties {
                    Some(moved) => self.build_moved_copy(level, &copy.message.record, moved),
                    None => self.build_topic_copy(&copy.message, &delivery_properties),
                }
            })
            .collect();
        // Only copies out of the oldest log file may use the reserved disk space. If the newest original is in that
        // file, so are all the others.
        let newest_log_offset = timers
            .iter()
            .map(|timer| timer.log_offset)
            .max()
            .unwrap_or(0);
        let outcomes = self.log.append_copies_with_allowance(
            self.disk_allowance_for_copy(newest_log_offset),
            &mut writer,
            &copies,
        )?;
        // Drop a message that the store rejects as illegal. After any other error it keeps waiting.
        let mut failure = None;
        for (PendingCopy { timer, .. }, outcome) in pending.iter().zip(&outcomes) {
            match outcome
                .as_ref()
                .map_err(|error| Refusal::from_append_error(&self.store, error))
            {
                Ok(_) if target == CopyTarget::Topic => self.count_delivery(level, timer, now_ms),
                Ok(_) => {}
                Err(refusal) if refusal.code == response::MESSAGE_ILLEGAL => {
                    tracing::error!(
                        at = timer.log_offset,
                        "a timed or delayed message is dropped: {}",
                        refusal.remark
                    );
                    dropped.push(timer);
                }
                Err(refusal) => failure = Some(refusal),
            }
        }
        // A dropped message has no copy that marks it as finished, so record that explicitly.
        writer.record_progress(
            dropped
                .iter()
                .filter_map(|timer| origin(level, timer).completion()),
        );
        drop(writer);
        if target == CopyTarget::Topic && self.config.get().store.enable_schedule_message_stats {
            self.stats
                .stored_by_broker_as(MessageType::Delay, &copies, &outcomes);
        }
        failure.map_or(Ok(()), Err)
    }

    /// Returns the messages to copy, and the timers to drop because their record is lost or their topic was deleted.
    fn read_for_copying<'t>(
        &self,
        queue: &WaitQueue<'_>,
        timers: &'t [Timer],
        level: Option<i32>,
        target: CopyTarget,
    ) -> Result<(Vec<PendingCopy<'t>>, Vec<&'t Timer>), Refusal> {
        let mut pending = Vec::with_capacity(timers.len());
        let mut dropped = Vec::new();
        for (timer, message) in timers.iter().zip(queue.messages(timers)?) {
            let Some(message) = message else {
                dropped.push(timer);
                continue;
            };
            self.metadata.recreate_topic_lost_in_failover(
                &message.record,
                &message.topic,
                message.queue_id,
            );
            pending.push(PendingCopy {
                timer,
                moved_properties: (target == CopyTarget::EndOfLog)
                    .then(|| properties_for_move(level, timer, &message.record)),
                message,
            });
        }
        Ok((pending, dropped))
    }

    /// The `added` properties are omitted if they do not fit.
    fn build_topic_copy<'m>(
        &self,
        message: &'m WaitingRecord,
        added: &'m PropertiesBuf,
    ) -> AppendMessage<'m> {
        let WaitingRecord {
            record,
            topic,
            queue_id,
        } = message;
        let original = record.properties().as_bytes();
        let added = added.as_str().as_bytes();
        // One more byte is for a separator.
        let has_room = copy_fits(record, topic, original.len() + 1 + added.len(), &self.store);
        AppendMessage {
            appended_properties: if has_room { added } else { &[] },
            ..copy_of(
                record,
                topic,
                self.metadata.delivery_queue(topic, *queue_id),
                original,
            )
        }
    }

    /// If `moved_properties` do not fit, the copy keeps the original properties. A delayed message then has no due
    /// time, so it rejoins its level's queue and waits for the whole delay again.
    fn build_moved_copy<'m>(
        &self,
        level: Option<i32>,
        record: &'m MessageView,
        moved_properties: &'m PropertiesBuf,
    ) -> AppendMessage<'m> {
        let original = record.properties().as_bytes();
        let moved_properties = moved_properties.as_str().as_bytes();
        if copy_fits(record, TIMER_TOPIC, moved_properties.len(), &self.store) {
            return copy_of(record, TIMER_TOPIC, 0, moved_properties);
        }
        match level {
            // Levels begin at 1, and their queue ids at 0.
            Some(level) => copy_of(record, SCHEDULE_TOPIC, level - 1, original),
            None => copy_of(record, TIMER_TOPIC, 0, original),
        }
    }

    fn count_delivery(&self, level: Option<i32>, timer: &Timer, now_ms: i64) {
        match level {
            Some(level) => {
                let (queue_id, count) = (level - 1, 1);
                self.stats.delivered(queue_id, count, timer.size as usize)
            }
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
        // `tables.timers` holds only the finished timers.
        None => tables.timers.contains(timer.offset),
    }
}

/// A delayed message gets its due time as a property, and so becomes a timer. A timer counts its moves in
/// `TIMER_ROLL_TIMES`.
fn properties_for_move(level: Option<i32>, timer: &Timer, record: &MessageView) -> PropertiesBuf {
    let properties = record.properties();
    if level.is_some() {
        // A timer is delivered 1 ms after its `TIMER_OUT_MS`. Subtract that, so that the delivery time does not
        // change.
        let due = (timer.due_ms - 1).to_string();
        return with_properties(properties, &[(property::TIMER_OUT_MS, &due)]);
    }
    let times = properties
        .get(property::TIMER_ROLL_TIMES)
        .and_then(|times| times.parse().ok());
    let times = times.unwrap_or(0_u32).saturating_add(1).to_string();
    with_properties(properties, &[(property::TIMER_ROLL_TIMES, &times)])
}
