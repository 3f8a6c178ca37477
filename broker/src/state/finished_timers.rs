//! The timers that no longer wait, by their queue offsets: they were delivered, recalled or moved.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::base::Mutex;

use super::change::Change;
use super::ranges::Ranges;

/// Timers in a block. Each has one bit of a `u128`, the first one the lowest.
pub(crate) const BLOCK: i64 = u128::BITS as i64;

/// The bits of a block for these offsets.
pub(crate) fn bits_of(block: i64, offsets: &Range<i64>) -> u128 {
    let from = |offset: i64| {
        let bit = offset.saturating_sub(block * BLOCK).clamp(0, BLOCK);
        u128::MAX.checked_shl(bit as u32).unwrap_or(0)
    };
    from(offsets.start) & !from(offsets.end)
}

/// Only a block in which some timers are done and others wait takes memory.
#[derive(Debug, Default)]
pub(crate) struct FinishedTimers(Mutex<Blocks>);

#[derive(Debug, Default)]
struct Blocks {
    whole: Ranges,
    partly: BTreeMap<i64, u128>,
}

impl Blocks {
    fn bits(&self, block: i64) -> u128 {
        match self.partly.get(&block) {
            Some(bits) => *bits,
            None if self.whole.contains(block) => u128::MAX,
            None => 0,
        }
    }
}

impl FinishedTimers {
    /// Adds the timers with these bits in each of the blocks.
    pub(crate) fn insert(&self, blocks: Range<i64>, bits: u128) {
        let all = &mut *self.0.lock();
        if bits == u128::MAX {
            all.partly
                .extract_if(blocks.clone(), |_, _| true)
                .for_each(drop);
            return all.whole.insert(blocks);
        }
        for block in blocks {
            match all.bits(block) | bits {
                u128::MAX => {
                    all.partly.remove(&block);
                    all.whole.insert(block..block + 1);
                }
                bits => _ = all.partly.insert(block, bits),
            }
        }
    }

    /// The bits of the timers among `offsets` that wait in a block.
    pub(crate) fn waiting(&self, block: i64, offsets: &Range<i64>) -> u128 {
        bits_of(block, offsets) & !self.0.lock().bits(block)
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.waiting(offset / BLOCK, &(offset..offset + 1)) == 0
    }

    /// The first offset from `from` on that is not done.
    pub(crate) fn first_waiting(&self, mut from: i64) -> i64 {
        let all = self.0.lock();
        loop {
            let block = from / BLOCK;
            from = match bits_of(block, &(from..i64::MAX)) & !all.bits(block) {
                0 => all.whole.end_of(block).unwrap_or(block + 1) * BLOCK,
                waiting => return block * BLOCK + i64::from(waiting.trailing_zeros()),
            };
        }
    }

    /// How many of these offsets are not done.
    pub(crate) fn count_waiting(&self, offsets: &Range<i64>) -> i64 {
        let all = self.0.lock();
        let whole = all.whole.ranges().into_iter();
        let whole = whole.map(|blocks| {
            (offsets.end.min(blocks.end * BLOCK) - offsets.start.max(blocks.start * BLOCK)).max(0)
        });
        let partly = all
            .partly
            .iter()
            .map(|(block, bits)| i64::from((bits & bits_of(*block, offsets)).count_ones()));
        (offsets.end - offsets.start).max(0) - whole.chain(partly).sum::<i64>()
    }

    /// The offset after the last one that is done.
    pub(crate) fn end(&self) -> i64 {
        let all = self.0.lock();
        let partly = all.partly.last_key_value();
        let partly = partly.map_or(0, |(block, bits)| {
            (block + 1) * BLOCK - i64::from(bits.leading_zeros())
        });
        partly.max(all.whole.end() * BLOCK)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end() == 0
    }

    /// The changes that make this table.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let all = self.0.lock();
        let whole = all
            .whole
            .ranges()
            .into_iter()
            .map(|blocks| (blocks, u128::MAX));
        let partly = all
            .partly
            .iter()
            .map(|(block, bits)| (*block..block + 1, *bits));
        whole
            .chain(partly)
            .map(|(blocks, bits)| Change::TimersDone { blocks, bits })
            .collect()
    }

    /// Exchanges the content with that of a table that nobody else uses.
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
        let mut offsets: Vec<i64> = (0..5 * BLOCK).collect();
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
