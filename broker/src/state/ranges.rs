//! A set of integers stored as half-open ranges, so that a run of consecutive numbers takes a single entry.

use std::collections::BTreeMap;
use std::ops::Range;

/// Maps each range's start to its exclusive end. No two ranges overlap or are adjacent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(BTreeMap<i64, i64>);

impl FromIterator<Range<i64>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<i64>>>(ranges: I) -> Self {
        let mut all = Self::default();
        ranges.into_iter().for_each(|range| all.insert(range));
        all
    }
}

impl Ranges {
    /// The exclusive end of the range that contains `number`, if any.
    pub(crate) fn end_of(&self, number: i64) -> Option<i64> {
        let (_, end) = self.0.range(..=number).next_back()?;
        (number < *end).then_some(*end)
    }

    pub(crate) fn contains(&self, number: i64) -> bool {
        self.end_of(number).is_some()
    }

    pub(crate) fn insert(&mut self, Range { mut start, mut end }: Range<i64>) {
        // Absorb each range that overlaps or is adjacent to the new one.
        while let Some((&from, &to)) = self
            .0
            .range(..=end)
            .next_back()
            .filter(|(_, to)| **to >= start)
        {
            self.0.remove(&from);
            start = start.min(from);
            end = end.max(to);
        }
        self.0.insert(start, end);
    }

    /// The parts of `start..end` that are not in the set.
    pub(crate) fn gaps(&self, Range { start, end }: Range<i64>) -> Vec<Range<i64>> {
        let mut gaps = Vec::new();
        let mut next = self.end_of(start).unwrap_or(start);
        for (&from, &to) in self.0.range(next..).take_while(|(from, _)| **from < end) {
            gaps.push(next..from);
            next = to;
        }
        gaps.extend((next < end).then_some(next..end));
        gaps
    }

    /// Removes the ranges that lie entirely below `number`. A range that contains `number` is kept whole.
    pub(crate) fn forget_below(&mut self, number: i64) {
        self.0.retain(|_, end| *end > number);
    }

    /// Removes `number` and all that are larger.
    pub(crate) fn remove_from(&mut self, number: i64) {
        self.0.split_off(&number);
        if let Some(end) = self.0.values_mut().next_back() {
            *end = number.min(*end);
        }
    }

    /// The end of the last range, or 0.
    pub(crate) fn end(&self) -> i64 {
        self.0.last_key_value().map_or(0, |(_, end)| *end)
    }

    pub(crate) fn ranges(&self) -> Vec<Range<i64>> {
        self.0.iter().map(|(start, end)| *start..*end).collect()
    }
}
