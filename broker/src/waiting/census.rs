//! Counts the waiting messages by kind and topic, for the report of what would be lost if this broker were retired now.

use std::collections::{BTreeMap, HashMap, HashSet};

use minimq_protocol::name;
use minimq_protocol::report::remains::{RemainingMessages, RemainsKind};

use super::Waiting;
use super::queue::{WaitKind, WaitQueue, WaitingRecord};
use super::schedule::Timer;
use crate::base::Refusal;
use crate::log::journal::first_half_offset;
use crate::state::TIMERS_PER_BLOCK;

/// Limit on the record bytes read from one queue. A message's topic is only in its record, so messages beyond the limit
/// are counted without a topic.
///
/// The limit does not apply to half messages, because only the record shows whether the transaction is still open.
/// Reading them all is affordable, since the next round of checks does so too.
const MAX_READ_BYTES: i64 = 16 << 20;

#[derive(Default)]
pub(crate) struct Census {
    items: BTreeMap<(RemainsKind, Option<String>), RemainingMessages>,
    /// How far each queue was counted.
    counted_to: HashMap<WaitKind, i64>,
    /// The transactions already counted, by the queue offset of their first half message. Each transaction check
    /// appends another copy of that message, and these must not be counted again.
    transactions: HashSet<i64>,
}

impl Census {
    /// `ends_ms` is when the message stops waiting.
    fn add(&mut self, kind: RemainsKind, topic: Option<String>, ends_ms: Option<i64>) {
        let item = self
            .items
            .entry((kind, topic))
            .or_insert_with_key(|(_, topic)| {
                let mut remainder = RemainingMessages::default();
                remainder.kind = kind;
                remainder.topic = topic.clone();
                remainder
            });
        item.count += 1;
        item.ends_ms = item.ends_ms.max(ends_ms);
    }

    pub(crate) fn into_items(self) -> impl Iterator<Item = RemainingMessages> {
        self.items.into_values()
    }
}

impl Waiting {
    /// The number of timed and delayed messages that wait for a topic. Of those beyond `MAX_READ_BYTES`, the topic is
    /// assumed to have the same share as of the others.
    pub(crate) fn estimate_timed(&self, topic: &str) -> Result<i64, Refusal> {
        let mut census = Census::default();
        self.extend_census(&mut census, &|_, _| true)?;
        let (mut own, mut read, mut unread) = (0, 0, 0);
        for item in census.into_items() {
            match (item.kind, item.topic.as_deref()) {
                (RemainsKind::Timers | RemainsKind::Delays, None) => unread += item.count,
                (RemainsKind::Timers | RemainsKind::Delays, Some(target)) => {
                    read += item.count;
                    own += if target == topic { item.count } else { 0 };
                }
                _ => {}
            }
        }
        Ok(own + unread * own / read.max(1))
    }

    /// Adds the messages that have begun to wait since `census` was last extended. `is_included` selects them by target
    /// topic and queue id.
    pub(crate) fn extend_census(
        &self,
        census: &mut Census,
        is_included: &dyn Fn(&str, i32) -> bool,
    ) -> Result<(), Refusal> {
        let tables = self.log.tables();
        for queue in WaitQueue::all(&self.store) {
            let offsets = queue.waiting_offsets(tables);
            let previous_end = census
                .counted_to
                .insert(queue.kind, offsets.end)
                .unwrap_or(0);
            let kind = match queue.kind {
                WaitKind::Timers => RemainsKind::Timers,
                WaitKind::DelayLevel(_) => RemainsKind::Delays,
                WaitKind::HalfMessages => RemainsKind::Transactions,
                WaitKind::DeadLetters => RemainsKind::DeadLetters,
            };
            let mut read_bytes = 0;
            for start in
                (offsets.start.max(previous_end)..offsets.end).step_by(TIMERS_PER_BLOCK as usize)
            {
                // A `Timer` is the queue entry of any kind of waiting message.
                for timer in queue.range(start..offsets.end.min(start + TIMERS_PER_BLOCK))? {
                    let timer = timer?;
                    if self.is_finished(queue.kind, &timer) {
                        continue;
                    }
                    read_bytes += timer.size;
                    if read_bytes > MAX_READ_BYTES && queue.kind != WaitKind::HalfMessages {
                        census.add(kind, None, Some(timer.due_ms));
                    } else if let Some(waiting) = queue.messages(&[timer])?.pop().flatten()
                        && is_included(&waiting.topic, waiting.queue_id)
                    {
                        self.count_record(census, kind, waiting, timer.due_ms);
                    }
                }
            }
        }
        Ok(())
    }

    fn is_finished(&self, kind: WaitKind, timer: &Timer) -> bool {
        match kind {
            WaitKind::Timers => self.log.tables().timers.contains(timer.offset),
            // A delay level is delivered in order, so all its entries in the waiting range still wait.
            //
            // A half message cannot be judged by its own offset. It may be a copy made by a check, and a copy's offset
            // is marked as ended even while its transaction is open. `count_record` checks the original's offset
            // instead.
            WaitKind::HalfMessages | WaitKind::DelayLevel(_) | WaitKind::DeadLetters => false,
        }
    }

    fn count_record(
        &self,
        census: &mut Census,
        kind: RemainsKind,
        waiting: WaitingRecord,
        due_ms: i64,
    ) {
        let WaitingRecord { record, topic, .. } = waiting;
        if kind == RemainsKind::Transactions {
            let first_offset = first_half_offset(&record);
            if !self.log.tables().ended_transactions.contains(first_offset)
                && census.transactions.insert(first_offset)
            {
                census.add(kind, Some(topic), None);
            }
        } else if topic.starts_with(name::RETRY_PREFIX) {
            census.add(RemainsKind::Retries, Some(topic), Some(due_ms));
        } else {
            census.add(kind, Some(topic), Some(due_ms));
        }
    }
}
