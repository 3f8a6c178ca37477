//! Recalls a timed message. Success means that the message will never come.

use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::RecallMessageRequest;
use minimq_protocol::message::MessageView;
use minimq_protocol::name::TIMER_TOPIC;
use minimq_protocol::properties::name as property;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::timer::{RecallHandle, Wish as TimerProperty, stored_due_ms};
use minimq_store::{Blocking, PhysicalOffset, ReadError, StoreError};

use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::journal::Origin;
use crate::state::{BLOCK, Change};

use super::Waiting;
use super::queue::WaitQueue;

/// How long a request waits until the index has the whole log.
const INDEX_WAIT: Duration = Duration::from_secs(2);
/// The most records with one key that are looked at. Timers of all topics share the keys of the index.
const MOST_WITH_KEY: usize = 1_000_000;
/// The most records of one topic with one id that a recall considers.
const MOST_RECORDS: usize = 1024;
/// A producer repeats a send within this time, ms.
const REPEATED_WITHIN: u64 = 60_000;
/// The clocks of two masters are taken to differ by less than this, ms.
const MOST_CLOCK_ERROR: i64 = 24 * 3_600_000;

fn failed(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(response::ILLEGAL_OPERATION, format!("recall failed, {why}"))
}

impl Waiting {
    /// Returns the id of the message.
    pub(crate) fn recall(
        &self,
        header: &RecallMessageRequest<'_>,
    ) -> Result<(PendingChange, String), Refusal> {
        let durability = self.log.begin_change().synced();
        if !self.config.get().timers.recall_enable {
            let remark = "recall failed, operation is forbidden (recallMessageEnable=false)";
            return Err(Refusal::new(response::NO_PERMISSION, remark));
        }
        drop(self.log.writer()?);
        if !self.topics.contains(header.topic) {
            let remark = format!("recall failed, the topic[{}] not exist", header.topic);
            return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
        }
        let handle: RecallHandle = header.recall_handle.parse().map_err(failed)?;
        if handle.topic != header.topic || handle.broker_name != self.identity.name {
            return Err(failed(format!(
                "the handle is for topic {} at {}",
                handle.topic, handle.broker_name
            )));
        }
        let done = &self.log.tables().timers;
        let is_done = |copies: &[MessageView]| -> Vec<(i64, bool)> {
            copies
                .iter()
                .map(|copy| (copy.queue_offset(), done.contains(copy.queue_offset())))
                .collect()
        };
        let mut before = is_done(&self.copies(&handle)?);
        // The index has what became of each copy that was done before the search. If another one ends meanwhile, the search is repeated.
        let (mut writer, waiting) = loop {
            if self.clock.now_ms() > handle.due_ms {
                return Err(failed("timestamp invalid: the message is due already"));
            }
            let copies = self.copies(&handle)?;
            // A master with a faster clock may have delivered it, and retention may have deleted every trace of that.
            let may_have_been_due = handle.due_ms - self.clock.now_ms() < MOST_CLOCK_ERROR;
            if copies.is_empty() && may_have_been_due && self.store.log().min_offset().get() > 0 {
                return Err(failed(
                    "the message does not wait at this broker, and retention has deleted the part of the log that tells whether it was delivered",
                ));
            }
            let is_of_a_copy = |message: &MessageView| match Origin::of(message) {
                Some(Origin::Timed(origin)) => {
                    let properties = message.properties();
                    let is_named = properties.get(property::UNIQ_KEY) == Some(&handle.id)
                        && stored_due_ms(properties) == Some(handle.due_ms);
                    is_named || before.iter().any(|(offset, _)| *offset == origin)
                }
                _ => false,
            };
            for message in self.by_key(&handle.topic, &handle.id)? {
                if is_of_a_copy(&message?) {
                    return Err(failed("the message has been delivered"));
                }
            }
            let writer = self.log.writer()?;
            let now = is_done(&copies);
            if now == std::mem::replace(&mut before, now.clone()) {
                break (
                    writer,
                    now.into_iter()
                        .filter(|(_, is_done)| !is_done)
                        .map(|(offset, _)| offset)
                        .collect::<Vec<_>>(),
                );
            }
        };
        writer.write(waiting.iter().copied().map(Change::timer_done))?;
        let end = writer.end();
        drop(writer);
        self.timers
            .recalled
            .fetch_add(waiting.len() as u64, Ordering::Relaxed);
        if let (Some(queue), Some(mut schedule)) = (
            WaitQueue::timers(&self.store),
            self.timers.schedule.try_lock(),
        ) {
            waiting
                .iter()
                .for_each(|offset| schedule.refresh(offset / BLOCK, &queue, done));
        }
        Ok((durability.until(end), handle.id))
    }

    /// Whether a timer has ended without reaching its topic. May wait for the disk and for the index.
    pub(crate) fn is_recalled(&self, timer: &MessageView, topic: &str) -> Result<bool, Refusal> {
        // A recall needs both.
        let (Some(id), Some(_)) = (timer.unique_key(), self.store.indexer()) else {
            return Ok(false);
        };
        let copy_in = |topic: &str, offset: i64| -> Result<Option<MessageView>, Refusal> {
            for record in self.by_key(topic, id)? {
                let record = record?;
                if record.topic() == topic && Origin::of(&record) == Some(Origin::Timed(offset)) {
                    return Ok(Some(record));
                }
            }
            Ok(None)
        };
        let mut offset = timer.queue_offset();
        while self.log.tables().timers.contains(offset) {
            match copy_in(TIMER_TOPIC, offset)? {
                Some(moved) if moved.queue_offset() > offset => offset = moved.queue_offset(),
                _ => return Ok(copy_in(topic, offset)?.is_none()),
            }
        }
        Ok(false)
    }

    /// The records of the handle's message: those of a repeated send, and those from which it was moved. A program may also give one
    /// id to different messages, by sending one object again.
    fn copies(&self, handle: &RecallHandle) -> Result<Vec<MessageView>, Refusal> {
        let is_own = |record: &MessageView| {
            let has = |name, value: &str| record.properties().get(name) == Some(value);
            has(property::UNIQ_KEY, &handle.id) && has(property::REAL_TOPIC, &handle.topic)
        };
        let records = self.by_key(TIMER_TOPIC, &handle.id)?;
        let own = records.filter(|record| record.as_ref().map_or(true, is_own));
        let mut all: Vec<_> = own.take(MOST_RECORDS).collect::<Result<_, _>>()?;
        let is_complete = all.len() < MOST_RECORDS;
        let due = |record: &MessageView| stored_due_ms(record.properties());
        let Some(named) = all
            .iter()
            .find(|record| due(record) == Some(handle.due_ms))
            .cloned()
        else {
            return if is_complete {
                Ok(Vec::new())
            } else {
                Err(failed(format!(
                    "more than {MOST_RECORDS} later messages have its id"
                )))
            };
        };
        all.retain(|record| {
            let is_repeated = || {
                due(record).is_some_and(|due| due.abs_diff(handle.due_ms) <= REPEATED_WITHIN)
                    && TimerProperty::of(record.properties())
                        == TimerProperty::of(named.properties())
                    && record.body() == named.body()
            };
            due(record) == Some(handle.due_ms) || is_repeated()
        });
        Ok(all)
    }

    /// All records of a topic that may have this key, the newest first. Each is read when it is asked for.
    pub(super) fn by_key(
        &self,
        topic: &str,
        key: &str,
    ) -> Result<impl Iterator<Item = Result<MessageView, StoreError>> + use<'_>, Refusal> {
        let Some(indexer) = self.store.indexer() else {
            return Err(Refusal::error(
                "timed messages are found through the index: set messageIndexEnable=true",
            ));
        };
        if !indexer.wait_for(self.store.log().max_offset(), INDEX_WAIT) {
            let why =
                "The index lacks the newest messages, or slaves have not confirmed them: try again";
            return Err(Refusal::unavailable(RefusalKind::TooFewInSync, why));
        }
        let reader = self.store.reader();
        let mut offsets = minimq_store::internal::offsets_with_key(
            &self.store,
            topic,
            key,
            0..=i64::MAX,
            MOST_WITH_KEY + 1,
        )?;
        if offsets.len() > MOST_WITH_KEY {
            return Err(Refusal::error(format!(
                "more than {MOST_WITH_KEY} messages have this key or id: list the timed messages without a key, and give \
                 messages ids of their own"
            )));
        }
        // A record is in the index once for each time that it has the key.
        offsets.dedup();
        Ok(offsets.into_iter().filter_map(move |at| {
            match reader.record(PhysicalOffset(at), Blocking::Allowed) {
                Ok(record) => MessageView::parse(record?).ok().map(Ok),
                Err(error) => Some(Err(ReadError::into_store_error(error))),
            }
        }))
    }
}
