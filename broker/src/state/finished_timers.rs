//! A compressed bitmap of the timers that are done: delivered, recalled or moved. A timer is identified by its offset
//! in the timer queue, and offsets are grouped in blocks of 128.

use std::collections::BTreeMap;
use std::ops::Range;

use minimq_journal::{Change, TIMERS_PER_BLOCK};

use crate::base::Mutex;

use super::ranges::Ranges;

/// The mask of the bits in `block` that belong to `offsets`.
pub(crate) fn block_mask(block: i64, offsets: &Range<i64>) -> u128 {
    let bits_from = |offset: i64| {
        let bit = offset
            .saturating_sub(block * TIMERS_PER_BLOCK)
            .clamp(0, TIMERS_PER_BLOCK);
        u128::MAX.checked_shl(bit as u32).unwrap_or(0)
    };
    bits_from(offsets.start) & !bits_from(offsets.end)
}

/// Only a block in which some timers are done and others wait needs a bitmap.
#[derive(Debug, Default)]
pub(crate) struct FinishedTimers(Mutex<Blocks>);

#[derive(Debug, Default)]
struct Blocks {
    /// The numbers of the blocks whose timers are all done.
    full: Ranges,
    /// The bitmap of each partly finished block. A set bit means done.
    partial: BTreeMap<i64, u128>,
}

impl Blocks {
    fn bits(&self, block: i64) -> u128 {
        match self.partial.get(&block) {
            Some(bits) => *bits,
            None if self.full.contains(block) => u128::MAX,
            None => 0,
        }
    }
}

impl FinishedTimers {
    /// Marks as done, in each of the `blocks`, the timers whose bit is set in `bits`.
    pub(crate) fn insert(&self, blocks: Range<i64>, bits: u128) {
        let done = &mut *self.0.lock();
        if bits == u128::MAX {
            done.partial
                .extract_if(blocks.clone(), |_, _| true)
                .for_each(drop);
            return done.full.insert(blocks);
        }
        for block in blocks {
            match done.bits(block) | bits {
                u128::MAX => {
                    done.partial.remove(&block);
                    done.full.insert(block..block + 1);
                }
                bits => _ = done.partial.insert(block, bits),
            }
        }
    }

    /// The bitmap of the timers in `block` that lie in `offsets` and are not done.
    pub(crate) fn waiting_bits(&self, block: i64, offsets: &Range<i64>) -> u128 {
        block_mask(block, offsets) & !self.0.lock().bits(block)
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.waiting_bits(offset / TIMERS_PER_BLOCK, &(offset..offset + 1)) == 0
    }

    /// The first offset at or after `from` that is not done.
    pub(crate) fn first_waiting(&self, mut from: i64) -> i64 {
        let done = self.0.lock();
        loop {
            let block = from / TIMERS_PER_BLOCK;
            from = match block_mask(block, &(from..i64::MAX)) & !done.bits(block) {
                // No timer waits in the rest of this block. Skip the block, or the whole run of full blocks around it.
                0 => done.full.end_of(block).unwrap_or(block + 1) * TIMERS_PER_BLOCK,
                waiting => return block * TIMERS_PER_BLOCK + i64::from(waiting.trailing_zeros()),
            };
        }
    }

    pub(crate) fn count_waiting(&self, offsets: &Range<i64>) -> i64 {
        let done = self.0.lock();
        let full = done.full.ranges().into_iter();
        let done_in_full = full.map(|blocks| {
            (offsets.end.min(blocks.end * TIMERS_PER_BLOCK)
                - offsets.start.max(blocks.start * TIMERS_PER_BLOCK))
            .max(0)
        });
        let done_in_partial = done
            .partial
            .iter()
            .map(|(block, bits)| i64::from((bits & block_mask(*block, offsets)).count_ones()));
        (offsets.end - offsets.start).max(0) - done_in_full.chain(done_in_partial).sum::<i64>()
    }

    /// The offset after the last one that is done.
    pub(crate) fn end(&self) -> i64 {
        let done = self.0.lock();
        let last_partial = done.partial.last_key_value();
        let partial_end = last_partial.map_or(0, |(block, bits)| {
            (block + 1) * TIMERS_PER_BLOCK - i64::from(bits.leading_zeros())
        });
        partial_end.max(done.full.end() * TIMERS_PER_BLOCK)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end() == 0
    }

    /// The journal changes that rebuild this bitmap.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let done = self.0.lock();
        let full = done
            .full
            .ranges()
            .into_iter()
            .map(|blocks| (blocks, u128::MAX));
        let partial = done
            .partial
            .iter()
            .map(|(block, bits)| (*block..block + 1, *bits));
        full.chain(partial)
            .map(|(blocks, bits)| Change::TimersDone { blocks, bits })
            .collect()
    }

    pub(crate) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn apply(done: &FinishedTimers, change: Change) {
        let Change::TimersDone { blocks, bits } = change else {
            panic!("{change:?}")
        };
        done.insert(blocks, bits);
    }

    #[test]
    fn the_table_is_a_set_of_offsets_and_shrinks_when_blocks_are_done() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut offsets: Vec<i64> = (0..5 * TIMERS_PER_BLOCK).collect();
        // The first 200 timers finish in order, and the others in random order.
        rng.shuffle(&mut offsets[200..]);
        let done = FinishedTimers::default();
        let mut set = BTreeSet::new();
        for offset in offsets {
            apply(&done, Change::timer_done(offset));
            set.insert(offset);
            let copy = FinishedTimers::default();
            done.changes()
                .into_iter()
                .for_each(|change| apply(&copy, change));
            let from = rng.i64(0..400);
            let to = rng.i64(400..700);
            let mut waiting = (from..).filter(|offset| !set.contains(offset));
            assert_eq!(copy.contains(from), set.contains(&from));
            assert_eq!(
                copy.count_waiting(&(from..to)),
                to - from - set.range(from..to).count() as i64
            );
            assert_eq!(Some(copy.first_waiting(from)), waiting.next());
            assert_eq!(copy.end(), set.last().unwrap() + 1);
        }
        assert_eq!(
            done.changes(),
            [Change::TimersDone {
                blocks: 0..5,
                bits: u128::MAX
            }]
        );
    }
}
