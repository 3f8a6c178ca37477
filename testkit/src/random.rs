//! Seeds and a pseudo-random number generator, for reproducible tests.

use std::ops::Range;

/// A xorshift64 generator.
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed always gives the same sequence.
    pub fn new(seed: u64) -> Self {
        // The multiplication spreads small seeds over all bits. `| 1` avoids the state 0, which xorshift never leaves.
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    /// The next number.
    pub fn number(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// A number from 0 to `limit` − 1.
    pub fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.number() % limit as u64).unwrap()
    }

    /// Picks a random element. Panics if the slice is empty.
    pub fn one_of<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

/// The seeds that a simulation runs: those of `MINIMQ_SEEDS=FIRST..END`, or else `default`.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("MINIMQ_SEEDS") else {
        return default;
    };
    let range = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range| !range.is_empty())
        .unwrap_or_else(|| panic!("MINIMQ_SEEDS is \"{text}\", but must be a range such as 7..8"))
}
