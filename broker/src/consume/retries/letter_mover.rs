//! Keeps dead letters beyond the retention of the commit log. When a log file is to be deleted, the master moves its
//! unhandled letters to the end of their queues, except those that are older than a time that the operator has set.
//!
//! The letters of a queue are moved in order, so one offset per queue, that of `LETTER_MOVER_GROUP`, says how far the
//! mover has come. Masters and slaves retain the log from there (see `waiting`). Each copy carries an `Origin`, so one
//! append both stores the copy and advances that offset, whatever crash or failover follows.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_journal::{FirstStored, properties_of_moved_letter};
use minimq_protocol::message::MessageView;
use minimq_store::{AppendError, AppendMessage, AppendResult, PhysicalOffset};

use crate::base::{Refusal, in_thread, sleep_unless_stopping};
use crate::log::PendingChange;
use crate::log::journal::{Origin, StoreLog, Writer};
use crate::log::records::copy_of;
use crate::state::{Change, requested_retention_hours};
use crate::waiting::{Timer, WaitQueue, Waiting, Work, copy_fits};

use super::dead_letters::{DeadLetterQueue, first_unmoved};
use super::{LETTER_QUEUE_ID, Retries};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A batch is small, because other changes of the tables wait while it is appended.
const MAX_BATCH_SIZE: usize = 48;
const MAX_BATCH_BYTES: i64 = 256 << 10;
/// The most queue offsets that are searched for the unhandled letters of one batch.
const MAX_BATCH_SPAN: i64 = 4096;
const DISPATCH_WAIT: Duration = Duration::from_secs(2);
const HOUR_MS: i64 = 3_600_000;

#[derive(Default)]
pub(crate) struct LastMove {
    /// The log offset at which its last copy ends.
    end: i64,
}

impl LastMove {
    /// A moved letter is at neither offset until its copy is dispatched. A list without it could get a set retired.
    pub(super) fn wait_for_copies(&self, retries: &Retries) -> Result<(), Refusal> {
        let dispatcher = retries.store.dispatcher();
        let end = PhysicalOffset(self.end.min(retries.log.end()));
        if dispatcher.position() >= end || dispatcher.wait_for(end, DISPATCH_WAIT) {
            return Ok(());
        }
        Err(Refusal::error(
            "dead letters were just moved out of an old log file, and still wait for the slaves or the disk: try again",
        ))
    }
}

/// The work on the oldest log file that has letters.
#[derive(Clone, Copy)]
struct Round {
    /// The log offset below which letters have to go.
    below: i64,
    /// False if the log consists mostly of waiting messages, so that moves would copy much and free little. The round
    /// then passes only letters that need no copy.
    may_copy: bool,
}

#[derive(Clone)]
pub(crate) struct LetterMover {
    pub(crate) retries: Arc<Retries>,
    pub(crate) waiting: Arc<Waiting>,
}

impl LetterMover {
    pub(crate) async fn run(self) {
        let stopping = &self.waiting.stopping;
        while sleep_unless_stopping(stopping, POLL_INTERVAL).await {
            let outcome = stopping.run_until_cancelled(self.move_due_letters()).await;
            let failure = outcome.and_then(Result::err);
            let state = &self.waiting.state;
            state.record_outcome(Work::MovingDeadLetters, failure.as_ref());
        }
    }

    async fn move_due_letters(&self) -> Result<(), Refusal> {
        let log = &self.retries.log;
        // A broker that has not caught up with the catalog may have yet to delete a topic, or to learn a longer time.
        if log.config().is_slave() || !log.catch_up.serves() || log.awaits_messages() {
            return Ok(());
        }
        let topics = self.waiting.letter_topics();
        for topic in topics.iter().filter(|topic| self.lags_behind_start(topic)) {
            let (mover, topic) = (self.clone(), topic.clone());
            in_thread(move || mover.skip_to_start(&topic)).await??;
        }
        while !topics.is_empty() && self.waiting.moves_below().is_some() {
            let mover = self.clone();
            let Some(round) = in_thread(move || mover.plan_round()).await?? else {
                break;
            };
            if !self.run_round(round, &topics).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether any topic has made progress. A topic that fails does not stop the others.
    async fn run_round(&self, round: Round, topics: &[String]) -> Result<bool, Refusal> {
        let mut outcome = Ok(false);
        for topic in topics {
            loop {
                let (mover, topic) = (self.clone(), topic.clone());
                match in_thread(move || mover.move_batch(&topic, round)).await? {
                    Ok(Some(batch)) => {
                        // The wait only sets the pace. Retention itself keeps the originals until the copies are safe.
                        let _ = batch.wait(&self.retries.log).await;
                        outcome = outcome.map(|_| true);
                    }
                    Ok(None) => break,
                    Err(refusal) => {
                        outcome = Err(refusal);
                        break;
                    }
                }
            }
        }
        outcome
    }

    fn queue_start(&self, topic: &str) -> i64 {
        let reader = self.retries.store.reader();
        reader.min_offset(topic, LETTER_QUEUE_ID).get()
    }

    fn lags_behind_start(&self, topic: &str) -> bool {
        first_unmoved(&self.retries, topic) < self.queue_start(topic)
    }

    /// A slave may still have letters that this master has not, as when a master of an earlier release has let them
    /// expire. Nobody would move those, so the slave would keep its log for ever.
    fn skip_to_start(&self, topic: &str) -> Result<(), Refusal> {
        let mut writer = self.retries.log.writer()?;
        if self.lags_behind_start(topic) {
            writer.record_progress([Change::letters_moved(topic, self.queue_start(topic))]);
        }
        Ok(())
    }

    /// `None` if no letter lies in a file that is to be deleted.
    fn plan_round(&self) -> Result<Option<Round>, Refusal> {
        let Retries { store, log, .. } = &*self.retries;
        let topics = self.waiting.letter_topics();
        let queues = topics
            .iter()
            .filter_map(|topic| WaitQueue::dead_letters(store, topic));
        let queues: Vec<_> = queues
            .map(|queue| (queue.waiting_offsets(log.tables()), queue))
            .filter(|(offsets, _)| !offsets.is_empty())
            .collect();
        let mut oldest = i64::MAX;
        for (offsets, queue) in &queues {
            // A lost record holds back retention until the mover has passed it.
            let first = queue.log_offset(offsets.start)?;
            oldest = oldest.min(first.unwrap_or(store.log().min_offset().get()));
        }
        let Some(below) = self.waiting.moves_below().filter(|below| oldest < *below) else {
            return Ok(None);
        };
        let mut waiting_bytes = self.waiting.timer_bytes();
        for (offsets, queue) in &queues {
            let _guard = self.retries.dead_letter_lock.lock();
            let unhandled = self.unhandled(queue, offsets)?.into_iter();
            let count: i64 = unhandled.map(|range| range.end - range.start).sum();
            waiting_bytes += count * queue.mean_record_size()?;
        }
        Ok(Some(Round {
            below: below.min(store.log().next_file_start(PhysicalOffset(oldest)).get()),
            may_copy: self.waiting.has_enough_other_data(waiting_bytes)
                && self.waiting.is_move_worth_its_space(waiting_bytes, oldest),
        }))
    }

    fn unhandled(
        &self,
        queue: &WaitQueue<'_>,
        among: &Range<i64>,
    ) -> Result<Vec<Range<i64>>, Refusal> {
        Ok(DeadLetterQueue::open(&self.retries, queue.topic().to_owned())?.unhandled(among))
    }

    /// Passes the next letters of a topic, and copies those that are still needed. `None` if the round has no more work
    /// in this topic.
    fn move_batch(&self, topic: &str, round: Round) -> Result<Option<PendingChange>, Refusal> {
        let Retries { store, log, .. } = &*self.retries;
        let durability = log.capture_durability();
        // The lock keeps a replay or a discard from coming between the choice of a letter and its copy.
        let mut last_move = self.retries.dead_letter_lock.lock();
        // Read under the journal's lock, so that no deletion of the topic is half done.
        let log_end_before = log.writer().map(|_writer| log.end())?;
        let Some(queue) = WaitQueue::dead_letters(store, topic) else {
            return Ok(None);
        };
        let Range { start, end } = queue.waiting_offsets(log.tables());
        if start >= end {
            return Ok(None);
        }
        let (entries, mut next) =
            self.choose_batch(&queue, start..end.min(start + MAX_BATCH_SPAN), round.below)?;
        let is_expired = self.expiry_test(topic);
        let letters = entries.iter().zip(queue.records(&entries)?);
        let letters = letters.filter_map(|(entry, letter)| {
            if letter.is_none() {
                tracing::warn!(
                    topic,
                    offset = entry.offset,
                    "a damaged dead letter is dropped"
                );
            }
            letter
        });
        let mut letters: Vec<_> = letters.filter(|letter| !is_expired(letter)).collect();
        if let Some(first) = letters.first().filter(|_| !round.may_copy) {
            next = first.queue_offset();
            letters.clear();
        }
        let mut writer = log.writer()?;
        // Since the letters were read, their topic may have been deleted or purged.
        if next == start
            || store.is_deleted(topic, PhysicalOffset(log_end_before))
            || queue.waiting_offsets(log.tables()).start != start
        {
            return Ok(None);
        }
        let readers = self.retries.offsets.groups_of(topic);
        // One at a time, because a single offset could not record that a copy has failed and a later one has not.
        for letter in &letters {
            let copy = self.append_copy(&mut writer, letter)?;
            last_move.end = copy.end().get();
            self.retries
                .skip_copy(&readers, topic, copy.queue_offset.get());
        }
        writer.record_progress([Change::letters_moved(topic, next)]);
        Ok(Some(durability.for_change_ending_at(log.end())))
    }

    /// Returns the first unhandled letters among these queue offsets that lie below the log offset `below`, and the
    /// queue offset at which the next batch begins.
    fn choose_batch(
        &self,
        queue: &WaitQueue<'_>,
        among: Range<i64>,
        below: i64,
    ) -> Result<(Vec<Timer>, i64), Refusal> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for range in self.unhandled(queue, &among)? {
            // One more than fits, so that a longer range always ends the batch.
            let end = range.end.min(range.start + MAX_BATCH_SIZE as i64 + 1);
            for entry in queue.range(range.start..end)? {
                let entry = entry?;
                let is_full = entries.len() == MAX_BATCH_SIZE || bytes >= MAX_BATCH_BYTES;
                if is_full || entry.log_offset >= below {
                    return Ok((entries, entry.offset));
                }
                bytes += entry.size;
                entries.push(entry);
            }
        }
        Ok((entries, among.end))
    }

    /// Tells whether a letter is older than the time that the operator has set for its topic. No letter is, while the
    /// clock or the settings are in doubt.
    fn expiry_test(&self, topic: &str) -> impl Fn(&MessageView) -> bool + use<> {
        let Retries {
            log,
            topics,
            config,
            ..
        } = &*self.retries;
        let hours = topics
            .get(topic)
            .and_then(|entry| requested_retention_hours(&config.to_arc(), &entry))
            .filter(|_| log.catch_up.is_current());
        let limit = hours.and_then(|hours| Some((hours, log.expiry_clock.ages().ok()?)));
        move |letter: &MessageView| {
            limit.as_ref().is_some_and(|(hours, ages)| {
                let first = FirstStored::of(letter);
                let at = first.offset_id.physical_offset;
                ages.age_ms(at..at + 1, first.at_ms) >= hours.saturating_mul(HOUR_MS)
            })
        }
    }

    fn append_copy(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        letter: &MessageView,
    ) -> Result<AppendResult, Refusal> {
        let Retries { store, log, .. } = &*self.retries;
        let topic = letter.topic();
        let properties =
            properties_of_moved_letter(letter, |len| copy_fits(letter, topic, len, store));
        let copy = AppendMessage {
            prepared_transaction_offset: Origin::MovedLetter(letter.queue_offset()).encode(),
            ..copy_of(
                letter,
                topic,
                LETTER_QUEUE_ID,
                properties.as_str().as_bytes(),
            )
        };
        let allowance = self
            .waiting
            .disk_allowance_for_copy(letter.physical_offset());
        let mut outcomes = log.append_copies_with_allowance(allowance, writer, &[copy])?;
        let stored = outcomes.pop().unwrap_or(Err(AppendError::Closed));
        stored.map_err(|error| Refusal::from_append_error(store, &error))
    }
}
