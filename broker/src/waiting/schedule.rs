//! Orders timers by due time, whereas their queue has them in arrival order. Memory holds only the earliest timer of
//! each block. When that timer is due, the block's other timers are read from the queue. So ten million timers take a
//! few megabytes, however their times are spread.
//!
//! Each round of delivery goes like this:
//!
//! 1. `load_new` adds the timers that have arrived.
//! 2. `take_due` reads the block of the earliest timer, returns the due timers, and keeps the earliest of the rest. It
//!    repeats that while timers are due. The returned timers are *taken*: out of the schedule, but not finished yet.
//! 3. The caller delivers them. If that fails, it puts them back with `add`.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use minimq_store::StoreError;

use crate::state::{FinishedTimers, TIMERS_PER_BLOCK};

/// A waiting message. Timers are ordered by due time, and then by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    pub(crate) due_ms: i64,
    /// The message's offset in its internal queue.
    pub(crate) offset: i64,
    pub(crate) log_offset: i64,
    /// The record's size, or 0 if the record is lost.
    pub(crate) size: i64,
}

impl Timer {
    pub(super) fn block(&self) -> i64 {
        self.offset / TIMERS_PER_BLOCK
    }
}

/// Read access to the timer queue. It is a trait so that the simulation can supply its own queue.
pub(crate) trait TimerEntries {
    /// The offsets that can be read.
    fn offsets(&self) -> Range<i64>;

    /// Reads the timers of a block that the bitmask selects: bit `i` stands for the block's `i`-th offset.
    fn read(&self, block: i64, bits: u128) -> Result<Vec<Timer>, StoreError>;
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    /// The timers below this queue offset have been loaded.
    loaded_to: i64,
    /// The earliest timer of each block. It may have finished since it was added.
    earliest: BTreeSet<Timer>,
    /// By block number: the block's earliest timer, and the total size of its timers' records.
    blocks: HashMap<i64, (Timer, i64)>,
    bytes: i64,
    /// How many queue entries the store had repaired when this schedule was last reset.
    corrected_entries: u64,
}

impl Schedule {
    /// Resets the schedule if the store has repaired queue entries, since a damaged entry may have supplied a wrong due
    /// time.
    pub(super) fn reset_if_corrected(&mut self, corrected_entries: u64) {
        if self.corrected_entries != corrected_entries {
            *self = Self {
                corrected_entries,
                ..Self::default()
            };
        }
    }

    pub(crate) fn load_new(
        &mut self,
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
    ) -> Result<(), StoreError> {
        let offsets = entries.offsets();
        loop {
            let first = finished.first_waiting(self.loaded_to.max(offsets.start));
            if first >= offsets.end {
                self.loaded_to = self.loaded_to.max(offsets.end);
                return Ok(());
            }
            let block = first / TIMERS_PER_BLOCK;
            let waiting_bits = finished.waiting_bits(block, &(first..offsets.end));
            self.add(&entries.read(block, waiting_bits)?);
            self.loaded_to = offsets.end.min((block + 1) * TIMERS_PER_BLOCK);
        }
    }

    /// Adds timers of one block.
    pub(super) fn add(&mut self, timers: &[Timer]) {
        let Some(&first) = timers.iter().min() else {
            return;
        };
        debug_assert!(timers.iter().all(|timer| timer.block() == first.block()));
        let bytes = timers.iter().map(|timer| timer.size).sum::<i64>();
        let (first, bytes) = match self.remove(first.block()) {
            Some((existing_first, existing_bytes)) => {
                (first.min(existing_first), bytes + existing_bytes)
            }
            None => (first, bytes),
        };
        self.earliest.insert(first);
        self.blocks.insert(first.block(), (first, bytes));
        self.bytes += bytes;
    }

    fn remove(&mut self, block: i64) -> Option<(Timer, i64)> {
        let (first, bytes) = self.blocks.remove(&block)?;
        self.earliest.remove(&first);
        self.bytes -= bytes;
        Some((first, bytes))
    }

    /// Removes a block from the schedule, and reads those of its timers that are waiting and not yet taken.
    fn take_block(
        &mut self,
        block: i64,
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
    ) -> Result<Vec<Timer>, StoreError> {
        let mut timers = entries.read(
            block,
            finished.waiting_bits(block, &(entries.offsets().start..self.loaded_to)),
        )?;
        let first = self.remove(block).map(|(first, _)| first);
        // Timers before the block's recorded earliest one were already taken, even if they are not finished yet.
        timers.retain(|timer| first.is_some_and(|first| *timer >= first));
        Ok(timers)
    }

    /// Reloads a block, to drop timers that have finished early (recalled or moved).
    pub(super) fn refresh(
        &mut self,
        block: i64,
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
    ) {
        // If the read fails, the finished timers are dropped when they become due.
        if let Ok(timers) = self.take_block(block, entries, finished) {
            self.add(&timers);
        }
    }

    /// Removes the next timers that are due before `now_ms`, and returns them in order. Reads no further block once it
    /// has `enough` timers.
    pub(crate) fn take_due(
        &mut self,
        now_ms: i64,
        enough: usize,
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
    ) -> Result<Vec<Timer>, StoreError> {
        let mut due = Vec::new();
        while let Some(first) = self
            .earliest
            .first()
            .filter(|first| first.due_ms < now_ms && due.len() < enough)
        {
            let mut timers = match self.take_block(first.block(), entries, finished) {
                Ok(timers) => timers,
                Err(error) if due.is_empty() => return Err(error),
                // Return the timers already removed. The next call retries this block.
                Err(_) => break,
            };
            // To keep the order across blocks, take only the timers before the earliest one of any other block, and put
            // the rest back.
            let earliest_other = self.earliest.first();
            let sorted_len = due.len();
            due.extend(timers.extract_if(.., |timer| {
                timer.due_ms < now_ms && earliest_other.is_none_or(|other| *timer < *other)
            }));
            due[sorted_len..].sort_unstable();
            self.add(&timers);
        }
        debug_assert!(due.is_sorted());
        Ok(due)
    }

    /// Drops all timers up to and including `last`, which is `(due_ms, offset)`.
    pub(super) fn skip_to(
        &mut self,
        last: (i64, i64),
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
    ) -> Result<(), StoreError> {
        let is_later = |timer: &Timer| (timer.due_ms, timer.offset) > last;
        while let Some(first) = self.earliest.first().filter(|first| !is_later(first)) {
            let mut timers = self.take_block(first.block(), entries, finished)?;
            timers.retain(is_later);
            self.add(&timers);
        }
        Ok(())
    }

    /// A lower bound for the next due time, or `None` if the schedule is empty.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        self.earliest.first().map(|first| first.due_ms)
    }

    /// The bytes that the timers take in the log.
    pub(super) fn bytes(&self) -> i64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The due times, by offset.
    impl TimerEntries for Vec<i64> {
        fn offsets(&self) -> Range<i64> {
            0..self.len() as i64
        }

        fn read(&self, block: i64, bits: u128) -> Result<Vec<Timer>, StoreError> {
            let offsets = (0..TIMERS_PER_BLOCK)
                .filter(|bit| bits >> bit & 1 == 1)
                .map(|bit| block * TIMERS_PER_BLOCK + bit);
            Ok(offsets
                .map(|offset| Timer {
                    due_ms: self[offset as usize],
                    offset,
                    log_offset: offset,
                    size: 1,
                })
                .collect())
        }
    }

    #[test]
    fn timers_come_once_and_in_order_and_never_early() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut queue = Vec::new();
            let finished = FinishedTimers::default();
            let mut schedule = Schedule::default();
            let finish = |offset: i64| {
                finished.insert(
                    offset / TIMERS_PER_BLOCK..offset / TIMERS_PER_BLOCK + 1,
                    1 << (offset % TIMERS_PER_BLOCK),
                )
            };
            let mut waiting = BTreeSet::new();
            let mut now = 0;
            for round in 0..300 {
                // No timers arrive in the last 100 rounds, so that the schedule becomes empty.
                for _ in 0..rng.usize(..20) * usize::from(round < 200) {
                    let due = now + rng.i64(0..50);
                    waiting.insert((due, queue.len() as i64));
                    queue.push(due);
                }
                if let Some(recalled) = rng.choice(waiting.clone()) {
                    waiting.remove(&recalled);
                    finish(recalled.1);
                }
                // The clock steps back at times, and the broker restarts.
                now += rng.i64(-2..6);
                if rng.u8(..20) == 0 {
                    schedule = Schedule::default();
                }
                schedule.load_new(&queue, &finished).unwrap();
                let enough = rng.usize(1..100);
                let due = schedule.take_due(now, enough, &queue, &finished).unwrap();
                // Sometimes the delivery fails, and the timers are put back.
                if rng.u8(..10) == 0 {
                    due.chunks(1).for_each(|timer| schedule.add(timer));
                    continue;
                }
                for timer in &due {
                    assert_eq!(
                        waiting.pop_first(),
                        Some((timer.due_ms, timer.offset)),
                        "seed {seed}"
                    );
                    assert!(timer.due_ms < now);
                    finish(timer.offset);
                }
                assert!(due.len() >= enough || waiting.first().is_none_or(|(due, _)| *due >= now));
                assert!(
                    schedule.earliest.len() as i64 <= queue.len() as i64 / TIMERS_PER_BLOCK + 1
                );
            }
            assert_eq!((waiting.len(), schedule.bytes()), (0, 0), "seed {seed}");
        }
    }
}
