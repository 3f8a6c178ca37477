//! Reads the internal queues in which messages wait: one for timers, one for each delay level, and one for half
//! messages. The queue of a dead-letter topic is read in the same way.
//!
//! For timers and delay levels, a queue entry's tags code holds the due time. The type `Timer` stands for an entry of
//! any of these queues.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use minimq_journal::{LETTER_MOVER_GROUP, LETTER_QUEUE_ID};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::{added, stored_due_ms};
use minimq_protocol::name;
use minimq_protocol::name::{JOURNAL_TOPIC, SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_store::consume_queue::usage::QueueUsage;
use minimq_store::consume_queue::{ConsumeQueue, QueueEntry};
use minimq_store::{Blocking, PhysicalOffset, ReadError, Store, StoreError};

use super::schedule::{Timer, TimerEntries};
use crate::log::is_target_topic_deleted;
use crate::state::{TIMERS_PER_BLOCK, Tables};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WaitKind {
    Timers,
    DelayLevel(i32),
    HalfMessages,
    DeadLetters,
}

/// One internal queue of waiting messages. The store has no such queue before its first message.
pub(crate) struct WaitQueue<'s> {
    pub(crate) kind: WaitKind,
    store: &'s Store,
    queue: Arc<ConsumeQueue>,
}

impl<'s> WaitQueue<'s> {
    pub(crate) fn timers(store: &'s Store) -> Option<Self> {
        let kind = WaitKind::Timers;
        let queue = store.queues().get(TIMER_TOPIC, 0)?;
        Some(Self { kind, store, queue })
    }

    pub(crate) fn half_messages(store: &'s Store) -> Option<Self> {
        let kind = WaitKind::HalfMessages;
        let queue = store.queues().get(TRANS_HALF_TOPIC, 0)?;
        Some(Self { kind, store, queue })
    }

    pub(crate) fn dead_letters(store: &'s Store, topic: &str) -> Option<Self> {
        let kind = WaitKind::DeadLetters;
        let queue = store.queues().get(topic, LETTER_QUEUE_ID)?;
        Some(Self { kind, store, queue })
    }

    /// The queues of all delay levels, each with its level, including levels that `messageDelayLevel` no longer
    /// defines.
    pub(crate) fn levels(store: &'s Store) -> impl Iterator<Item = (i32, Self)> {
        let queues = store.queues().of_topic(SCHEDULE_TOPIC).into_iter();
        queues
            .filter(|queue| (0..u16::MAX.into()).contains(&queue.queue_id()))
            .map(move |queue| {
                let level = queue.queue_id() + 1;
                let kind = WaitKind::DelayLevel(level);
                (level, Self { kind, store, queue })
            })
    }

    /// The internal queues, without those of dead letters.
    pub(crate) fn all(store: &'s Store) -> impl Iterator<Item = Self> {
        let levels = Self::levels(store).map(|(_, queue)| queue);
        levels
            .chain(Self::timers(store))
            .chain(Self::half_messages(store))
    }

    /// The offsets from the first message that may still wait to the end of the queue.
    pub(crate) fn waiting_offsets(&self, tables: &Tables) -> Range<i64> {
        let Range { start, end } = self.offsets();
        let first = match self.kind {
            WaitKind::Timers => Some(tables.timers.first_waiting(start)),
            WaitKind::DelayLevel(level) => tables.delay.offset(level),
            WaitKind::HalfMessages => {
                tables
                    .offsets
                    .get(name::TRANS_CONSUMER_GROUP, TRANS_HALF_TOPIC, 0)
            }
            WaitKind::DeadLetters => {
                tables
                    .offsets
                    .get(LETTER_MOVER_GROUP, self.topic(), LETTER_QUEUE_ID)
            }
        };
        first.unwrap_or(start).max(start)..end
    }

    pub(crate) fn topic(&self) -> &str {
        self.queue.topic()
    }

    /// Estimates the mean size of the queue's records from a sample.
    pub(crate) fn mean_record_size(&self) -> Result<i64, StoreError> {
        let mut usage = QueueUsage::from_memory(&self.queue);
        usage
            .refine(&self.queue)
            .map_err(ReadError::into_store_error)?;
        let Range { start, end } = self.offsets();
        Ok(usage.bytes / (end - start).max(1))
    }

    /// The log offset of the message at this queue offset. `None` if its record is lost, so that its entry is a filler.
    pub(crate) fn log_offset(&self, offset: i64) -> Result<Option<i64>, StoreError> {
        let entry = self.store.reader().checked_entry(&self.queue, offset)?;
        Ok((!entry.is_filler()).then_some(entry.physical_offset))
    }

    /// The entries at these offsets, each with its due time. That of a half message or a letter is meaningless.
    pub(crate) fn range(
        &self,
        offsets: Range<i64>,
    ) -> Result<impl Iterator<Item = Result<Timer, StoreError>>, StoreError> {
        let entries = self.entries(offsets.clone())?;
        Ok(offsets
            .zip(entries)
            .map(|(offset, entry)| self.timer_from_entry(offset, &entry)))
    }

    /// Reads the record of each timer. An item is `None` if the record is lost, or its topic was deleted.
    pub(crate) fn messages(
        &self,
        timers: &[Timer],
    ) -> Result<Vec<Option<WaitingRecord>>, StoreError> {
        let records = self.records(timers)?.into_iter();
        Ok(records
            .map(|record| WaitingRecord::of(record?, self.store))
            .collect())
    }

    /// An item is `None` if the record is lost.
    pub(crate) fn records(&self, timers: &[Timer]) -> Result<Vec<Option<MessageView>>, StoreError> {
        // A size of 0 marks a lost record. It is not read, and so has no item in `records`.
        let locations = timers.iter().filter(|timer| timer.size > 0);
        let locations: Vec<_> = locations
            .map(|timer| (PhysicalOffset(timer.log_offset), timer.size as usize))
            .collect();
        let mut records = self.store.reader().intact_records(&locations)?.into_iter();
        let next_message = |timer: &Timer| {
            let found = (timer.size > 0).then(|| records.next()?).flatten();
            let record = self.checked_record(timer, found)?;
            Ok(record.and_then(|record| MessageView::parse(record).ok()))
        };
        timers.iter().map(next_message).collect()
    }

    /// Verifies the queue entry of `timer` against `found`, the record that was read for it, and repairs a damaged
    /// entry. If the repair changes the due time, the call fails, so that the caller retries with the right time.
    fn checked_record(
        &self,
        timer: &Timer,
        found: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let reader = self.store.reader();
        let Some(record) = reader.checked_record(&self.queue, timer.offset, found)? else {
            return Ok(None);
        };
        // A due time of 0 means that the record could not be read when `timer` was built.
        let is_doubtful = timer.due_ms == 0 || !reader.may_be_due_at(&record, timer.due_ms);
        if matches!(self.kind, WaitKind::Timers | WaitKind::DelayLevel(_)) && is_doubtful {
            let entry = reader.checked_entry(&self.queue, timer.offset)?;
            if self.timer_from_entry(timer.offset, &entry)?.due_ms != timer.due_ms {
                let why = std::io::Error::other("a damaged due time has been corrected. Try again");
                return Err(StoreError::io(self.queue.topic(), "read the queue", why));
            }
        }
        Ok(Some(record))
    }

    fn entries(&self, offsets: Range<i64>) -> Result<Vec<QueueEntry>, StoreError> {
        self.store.reader().entries(&self.queue, offsets)
    }

    fn timer_from_entry(&self, offset: i64, entry: &QueueEntry) -> Result<Timer, StoreError> {
        // If the record is lost, make the timer due at once. It is then soon finished, and does not hold back the
        // deletion of log files.
        if entry.physical_end().is_none() {
            return Ok(Timer {
                due_ms: 0,
                offset,
                log_offset: -1,
                size: 0,
            });
        }
        Ok(Timer {
            due_ms: self.due_ms(entry).map_err(ReadError::into_store_error)?,
            offset,
            log_offset: entry.physical_offset,
            size: entry.size.into(),
        })
    }

    fn due_ms(&self, entry: &QueueEntry) -> Result<i64, ReadError> {
        // The tags code may be the address of an extension unit, which then holds the real value.
        let unit = self.queue.ext_unit(entry.tags_code, Blocking::Allowed)?;
        let code = unit.map_or(entry.tags_code, |unit| unit.tags_code);
        // Normally the code is the due time. But RocketMQ 4.9.8 puts the tag's hash into a timer's entry, and the due
        // time must then be read from the record. A code that fits into 32 bits is such a hash.
        if self.kind != WaitKind::Timers || code > i32::MAX.into() {
            return Ok(code);
        }
        let at = PhysicalOffset(entry.physical_offset);
        let record = self.store.reader().record(at, Blocking::Allowed)?;
        let record = record.and_then(|record| MessageView::parse(record).ok());
        let due_ms = record.and_then(|record| stored_due_ms(record.properties()));
        Ok(due_ms.unwrap_or(0))
    }
}

impl TimerEntries for WaitQueue<'_> {
    fn offsets(&self) -> Range<i64> {
        self.queue.min_offset()..self.queue.max_offset()
    }

    fn read(&self, block: i64, bits: u128) -> Result<Vec<Timer>, StoreError> {
        let start = block * TIMERS_PER_BLOCK;
        let first_selected = start + i64::from(bits.trailing_zeros());
        let after_last_selected = start + TIMERS_PER_BLOCK - i64::from(bits.leading_zeros());
        let offsets = first_selected..after_last_selected;
        let entries = self.entries(offsets.clone())?;
        offsets
            .zip(entries)
            .filter(|(offset, _)| bits >> (offset - start) & 1 == 1)
            .map(|(offset, entry)| self.timer_from_entry(offset, &entry))
            .collect()
    }
}

/// The record of a waiting message, and the topic and queue to which it will be delivered.
pub(crate) struct WaitingRecord {
    pub(crate) record: MessageView,
    pub(crate) topic: String,
    pub(crate) queue_id: i32,
}

impl WaitingRecord {
    /// Returns `None` if the record names no valid destination, or its topic was deleted.
    pub(crate) fn of(record: MessageView, store: &Store) -> Option<Self> {
        let topic = added(record.properties(), property::REAL_TOPIC)?.to_owned();
        let queue_id = added(record.properties(), property::REAL_QID)?
            .parse()
            .ok()?;
        let is_internal = [TRANS_HALF_TOPIC, JOURNAL_TOPIC, TIMER_TOPIC].contains(&&*topic);
        (!is_internal && !is_target_topic_deleted(&record, store)).then_some(Self {
            record,
            topic,
            queue_id,
        })
    }
}
