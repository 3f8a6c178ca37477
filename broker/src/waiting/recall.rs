//! Recalls a timer before it is due. Success guarantees that the message is never delivered.
//!
//! One message can have several records in the timer queue, from retried sends and from moves. This file calls all of
//! them its *copies*. A recall finds them through the key index, and marks them as finished.
//!
//! The journal records that a timer is finished, but not why. The only way to tell whether it was delivered is to
//! search the destination topic. A delivered message has the timer's queue offset as its `Origin`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::RecallMessageRequest;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::{RecallHandle, Wish as TimerProperty, stored_due_ms};
use minimq_protocol::name::TIMER_TOPIC;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{Blocking, PhysicalOffset, ReadError, StoreError};

use super::Waiting;
use super::queue::WaitQueue;
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::journal::{Origin, StoreLog, Writer};
use crate::state::{Change, TIMERS_PER_BLOCK};

/// How long a request waits for the queues or the key index to catch up with the commit log.
const INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of records with one key that are examined. In the timer queue, the limit spans all topics.
const MAX_RECORDS_PER_KEY: usize = 1_000_000;
/// Maximum number of records with the same topic and id that a recall considers.
const MAX_COPIES: usize = 1024;
/// A producer is assumed to retry a send within this time.
const SEND_RETRY_WINDOW_MS: u64 = 60_000;

#[derive(PartialEq)]
struct CopyState {
    queue_offset: i64,
    is_finished: bool,
}

fn recall_refusal(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(response::ILLEGAL_OPERATION, format!("recall failed, {why}"))
}

impl Waiting {
    /// Returns the pending change, and the message's id. A recall may be repeated until the due time, while the log
    /// has the message.
    pub(crate) fn recall(
        &self,
        header: &RecallMessageRequest<'_>,
    ) -> Result<(PendingChange, String), Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        if !self.config.get().timers.recall_enable {
            let remark = "recall failed, operation is forbidden (recallMessageEnable=false)";
            return Err(Refusal::new(response::NO_PERMISSION, remark));
        }
        // Fail early if this broker cannot write to the journal.
        drop(self.log.writer()?);
        let handle = self.parse_handle(header)?;
        let (writer, unfinished_offsets) = self.lock_undelivered(&handle)?;
        let end = self.finish_timers(writer, &unfinished_offsets)?;
        Ok((durability.for_change_ending_at(end), handle.id))
    }

    /// Recalls all timers of a topic. The caller writes a change of its own afterwards, and waits until that is durable.
    pub(crate) fn recall_all(&self, topic: &str) -> Result<(), Refusal> {
        // A timer that is moved during the first pass continues at the queue's end, where the second pass finds it.
        let end = self.recall_from(topic, 0)?;
        self.recall_from(topic, end).map(drop)
    }

    /// Recalls the topic's timers from this offset of the timer queue on. Returns the end of that queue.
    fn recall_from(&self, topic: &str, from: i64) -> Result<i64, Refusal> {
        if !self
            .store
            .dispatcher()
            .wait_for(self.store.log().max_offset(), INDEX_TIMEOUT)
        {
            let why = "The newest messages still wait for the slaves or the disk: try again";
            return Err(Refusal::unavailable(RefusalKind::TooFewInSync, why));
        }
        let Some(queue) = WaitQueue::timers(&self.store) else {
            return Ok(from);
        };
        let offsets = queue.waiting_offsets(self.log.tables());
        for start in (offsets.start.max(from)..offsets.end).step_by(TIMERS_PER_BLOCK as usize) {
            let mut recalled = Vec::new();
            for timer in queue.range(start..offsets.end.min(start + TIMERS_PER_BLOCK))? {
                let timer = timer?;
                if !self.log.tables().timers.contains(timer.offset)
                    && (queue.messages(&[timer])?.pop().flatten())
                        .is_some_and(|waiting| waiting.topic == topic)
                {
                    recalled.push(timer.offset);
                }
            }
            if !recalled.is_empty() {
                self.finish_timers(self.log.writer()?, &recalled)?;
            }
        }
        Ok(offsets.end)
    }

    /// Marks timers as finished without delivering them. Returns the log offset at which that change ends.
    fn finish_timers(
        &self,
        mut writer: Writer<'_, StoreLog>,
        queue_offsets: &[i64],
    ) -> Result<i64, Refusal> {
        writer.write(queue_offsets.iter().copied().map(Change::timer_done))?;
        let end = writer.end();
        drop(writer);
        (self.timers.recalled).fetch_add(queue_offsets.len() as u64, Ordering::Relaxed);
        self.unschedule(queue_offsets);
        Ok(end)
    }

    fn parse_handle(&self, header: &RecallMessageRequest<'_>) -> Result<RecallHandle, Refusal> {
        if !self.topics.contains(header.topic) {
            let remark = format!("recall failed, the topic[{}] not exist", header.topic);
            return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
        }
        let handle: RecallHandle = header.recall_handle.parse().map_err(recall_refusal)?;
        if handle.topic != header.topic || handle.broker_name != self.identity.name {
            return Err(recall_refusal(format!(
                "the handle is for topic {} at {}",
                handle.topic, handle.broker_name
            )));
        }
        Ok(handle)
    }

    /// Fails if any copy has been delivered. Otherwise returns the queue offsets of the unfinished copies, with the
    /// journal's lock, which keeps them from being delivered.
    ///
    /// The search for a delivery reads the disk, so it runs without that lock. It may miss the delivery of a copy that
    /// appears or finishes meanwhile, and is then repeated.
    fn lock_undelivered(
        &self,
        handle: &RecallHandle,
    ) -> Result<(Writer<'_, StoreLog>, Vec<i64>), Refusal> {
        let mut previous_states = self.states_of(&self.find_copies(handle)?);
        loop {
            if self.clock.now_ms() > handle.due_ms {
                return Err(recall_refusal(
                    "timestamp invalid: the message is due already",
                ));
            }
            let copies = self.find_copies(handle)?;
            if self.is_delivered(handle, &previous_states)? {
                return Err(recall_refusal("the message has been delivered"));
            }
            // Success would be a false promise for a handle that was cut short, or for a message that a former master
            // with a faster clock has delivered.
            if copies.is_empty() {
                return Err(recall_refusal(
                    "this broker has no such timed message: give the handle whole, as the send has returned it. If it \
                     is, the message waits no longer, and retention has deleted its record",
                ));
            }
            let writer = self.log.writer()?;
            let current_states = self.states_of(&copies);
            if current_states == previous_states {
                let unfinished = current_states.iter().filter(|copy| !copy.is_finished);
                return Ok((writer, unfinished.map(|copy| copy.queue_offset).collect()));
            }
            previous_states = current_states;
        }
    }

    fn states_of(&self, copies: &[MessageView]) -> Vec<CopyState> {
        let finished = &self.log.tables().timers;
        let state_of = |copy: &MessageView| CopyState {
            queue_offset: copy.queue_offset(),
            is_finished: finished.contains(copy.queue_offset()),
        };
        copies.iter().map(state_of).collect()
    }

    /// Whether the destination topic has a message that matches the handle, or that came from one of the copies.
    fn is_delivered(&self, handle: &RecallHandle, copies: &[CopyState]) -> Result<bool, Refusal> {
        for message in self.records_by_key(&handle.topic, &handle.id)? {
            let message = message?;
            let Some(Origin::Timed(origin)) = Origin::of(&message) else {
                continue;
            };
            let properties = message.properties();
            let matches_handle = properties.get(property::UNIQ_KEY) == Some(&handle.id)
                && stored_due_ms(properties) == Some(handle.due_ms);
            if matches_handle || copies.iter().any(|copy| copy.queue_offset == origin) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes finished timers from the in-memory schedule by reloading their blocks. Does nothing if the schedule is
    /// locked, because finished timers are dropped anyway when they become due.
    fn unschedule(&self, queue_offsets: &[i64]) {
        if let (Some(queue), Some(mut schedule)) = (
            WaitQueue::timers(&self.store),
            self.timers.schedule.try_lock(),
        ) {
            for block in
                BTreeSet::from_iter(queue_offsets.iter().map(|offset| offset / TIMERS_PER_BLOCK))
            {
                schedule.refresh(block, &queue, &self.log.tables().timers);
            }
        }
    }

    /// Whether a timer was recalled: it is finished, but its message has not reached `topic`. May wait for the disk and
    /// for the index.
    pub(crate) fn is_recalled(&self, timer: &MessageView, topic: &str) -> Result<bool, Refusal> {
        // A recall needs both a unique id and the key index.
        let (Some(id), Some(_)) = (timer.unique_key(), self.store.indexer()) else {
            return Ok(false);
        };
        // Finds the record in `topic` that was copied from this offset of the timer queue.
        let copy_in = |topic: &str, offset: i64| -> Result<Option<MessageView>, Refusal> {
            for record in self.records_by_key(topic, id)? {
                let record = record?;
                if record.topic() == topic && Origin::of(&record) == Some(Origin::Timed(offset)) {
                    return Ok(Some(record));
                }
            }
            Ok(None)
        };
        let mut offset = timer.queue_offset();
        // While this timer is finished, follow it to its moved copy. A finished timer that was neither moved nor
        // delivered was recalled.
        while self.log.tables().timers.contains(offset) {
            match copy_in(TIMER_TOPIC, offset)? {
                Some(moved) if moved.queue_offset() > offset => offset = moved.queue_offset(),
                _ => return Ok(copy_in(topic, offset)?.is_none()),
            }
        }
        Ok(false)
    }

    /// The timer records of the message that `handle` names, including those of retried sends and of moves. The id
    /// alone is not enough, because a program that reuses a message object gives the same id to different messages.
    fn find_copies(&self, handle: &RecallHandle) -> Result<Vec<MessageView>, Refusal> {
        let matches_handle = |record: &MessageView| {
            let has = |name, value: &str| record.properties().get(name) == Some(value);
            has(property::UNIQ_KEY, &handle.id) && has(property::REAL_TOPIC, &handle.topic)
        };
        let records = self.records_by_key(TIMER_TOPIC, &handle.id)?;
        // Keep read errors, so that `collect` returns them.
        let matching = records.filter(|record| record.as_ref().map_or(true, matches_handle));
        let mut copies: Vec<_> = matching.take(MAX_COPIES).collect::<Result<_, _>>()?;
        let is_complete = copies.len() < MAX_COPIES;
        let due = |record: &MessageView| stored_due_ms(record.properties());
        let Some(exact_match) = copies
            .iter()
            .find(|record| due(record) == Some(handle.due_ms))
            .cloned()
        else {
            return if is_complete {
                Ok(Vec::new())
            } else {
                Err(recall_refusal(format!(
                    "more than {MAX_COPIES} later messages have its id"
                )))
            };
        };
        // A retried send has the same body and timer property. If that property is a delay, the due time differs
        // slightly.
        copies.retain(|record| {
            let is_retried_send = || {
                due(record).is_some_and(|due| due.abs_diff(handle.due_ms) <= SEND_RETRY_WINDOW_MS)
                    && TimerProperty::of(record.properties())
                        == TimerProperty::of(exact_match.properties())
                    && record.body() == exact_match.body()
            };
            due(record) == Some(handle.due_ms) || is_retried_send()
        });
        Ok(copies)
    }

    /// All records of a topic that may have this key, the newest first. The records are read lazily.
    pub(super) fn records_by_key(
        &self,
        topic: &str,
        key: &str,
    ) -> Result<impl Iterator<Item = Result<MessageView, StoreError>> + use<'_>, Refusal> {
        let Some(indexer) = self.store.indexer() else {
            return Err(Refusal::error(
                "timed messages are found through the index: set messageIndexEnable=true",
            ));
        };
        if !indexer.wait_for(self.store.log().max_offset(), INDEX_TIMEOUT) {
            let why =
                "The index lacks the newest messages, or slaves have not confirmed them: try again";
            return Err(Refusal::unavailable(RefusalKind::TooFewInSync, why));
        }
        let reader = self.store.reader();
        let mut offsets = self.store.reader().offsets_with_key(
            topic,
            key,
            0..=i64::MAX,
            MAX_RECORDS_PER_KEY + 1,
        )?;
        if offsets.len() > MAX_RECORDS_PER_KEY {
            return Err(Refusal::error(format!(
                "more than {MAX_RECORDS_PER_KEY} messages have this key or id: list the timed messages without a key, \
                 and give messages ids of their own"
            )));
        }
        // The index lists a record several times if the record has the same key more than once.
        offsets.dedup();
        Ok(offsets.into_iter().filter_map(move |at| {
            match reader.record(PhysicalOffset(at), Blocking::Allowed) {
                Ok(record) => MessageView::parse(record?).ok().map(Ok),
                Err(error) => Some(Err(ReadError::into_store_error(error))),
            }
        }))
    }
}
