//! The queue offsets of a topic whose messages are counted as lost.

use std::collections::BTreeMap;
use std::ops::Range;

/// Further ranges are not kept, so that a note stays a small object.
const MAX_RANGES: usize = 5_000;

/// Consecutive offsets of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRange {
    /// The queue.
    pub queue_id: i32,
    /// The offsets.
    pub offsets: Range<i64>,
}

impl QueueRange {
    /// The number of offsets.
    #[must_use]
    pub fn count(&self) -> i64 {
        (self.offsets.end - self.offsets.start).max(0)
    }
}

/// The ranges of each queue. They neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses(BTreeMap<i32, Vec<Range<i64>>>);

impl Losses {
    /// Adds offsets.
    pub fn insert(&mut self, range: QueueRange) {
        let QueueRange {
            queue_id,
            mut offsets,
        } = range;
        if offsets.is_empty() || self.0.values().map(Vec::len).sum::<usize>() >= MAX_RANGES {
            return;
        }
        let ranges = self.0.entry(queue_id).or_default();
        let first = ranges.partition_point(|known| known.end < offsets.start);
        let end = ranges.partition_point(|known| known.start <= offsets.end);
        for known in ranges.drain(first..end) {
            offsets = offsets.start.min(known.start)..offsets.end.max(known.end);
        }
        ranges.insert(first, offsets);
    }

    /// Takes offsets out.
    pub fn remove(&mut self, range: &QueueRange) {
        let QueueRange {
            queue_id,
            offsets: Range { start, end },
        } = *range;
        for known in self.0.remove(&queue_id).unwrap_or_default() {
            for offsets in [
                known.start..known.end.min(start),
                known.start.max(end)..known.end,
            ] {
                self.insert(QueueRange { queue_id, offsets });
            }
        }
    }

    /// All ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = QueueRange> {
        self.0.keys().flat_map(|&queue_id| {
            self.of(queue_id)
                .map(move |offsets| QueueRange { queue_id, offsets })
        })
    }

    /// The parts of these offsets that are lost.
    pub fn within(&self, queue_id: i32, offsets: Range<i64>) -> impl Iterator<Item = QueueRange> {
        self.of(queue_id)
            .map(move |known| QueueRange {
                queue_id,
                offsets: known.start.max(offsets.start)..known.end.min(offsets.end),
            })
            .filter(|part| part.count() > 0)
    }

    /// How many of these offsets are not lost.
    #[must_use]
    pub fn count_others(&self, queue_id: i32, offsets: Range<i64>) -> i64 {
        let all = (offsets.end - offsets.start).max(0);
        all - self
            .within(queue_id, offsets)
            .map(|part| part.count())
            .sum::<i64>()
    }

    /// The first offset from this one on that is not lost.
    #[must_use]
    pub fn skip(&self, queue_id: i32, offset: i64) -> i64 {
        self.of(queue_id)
            .find(|known| known.contains(&offset))
            .map_or(offset, |known| known.end)
    }

    fn of(&self, queue_id: i32) -> impl Iterator<Item = Range<i64>> {
        self.0.get(&queue_id).into_iter().flatten().cloned()
    }
}
