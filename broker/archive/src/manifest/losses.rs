//! The queue offsets whose messages are missing from a topic's archive. Readers skip these offsets.

use std::collections::BTreeMap;
use std::ops::Range;

/// The limit for all queues together. Further ranges are discarded, to keep the manifest small.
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

/// Sorted ranges of lost offsets, by queue id. The ranges of a queue neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses(BTreeMap<i32, Vec<Range<i64>>>);

impl Losses {
    /// Marks a range as lost, merging it with its neighbours. Does nothing once `MAX_RANGES` is reached.
    pub fn insert(&mut self, range: QueueRange) {
        let QueueRange {
            queue_id,
            mut offsets,
        } = range;
        if offsets.is_empty() || self.0.values().map(Vec::len).sum::<usize>() >= MAX_RANGES {
            return;
        }
        let ranges = self.0.entry(queue_id).or_default();
        let first = ranges.partition_point(|lost_range| lost_range.end < offsets.start);
        let end = ranges.partition_point(|lost_range| lost_range.start <= offsets.end);
        for lost_range in ranges.drain(first..end) {
            offsets = offsets.start.min(lost_range.start)..offsets.end.max(lost_range.end);
        }
        ranges.insert(first, offsets);
    }

    /// Marks a range as no longer lost.
    pub fn remove(&mut self, range: &QueueRange) {
        let QueueRange {
            queue_id,
            offsets: Range { start, end },
        } = *range;
        for lost_range in self.0.remove(&queue_id).unwrap_or_default() {
            for offsets in [
                lost_range.start..lost_range.end.min(start),
                lost_range.start.max(end)..lost_range.end,
            ] {
                self.insert(QueueRange { queue_id, offsets });
            }
        }
    }

    /// All ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = QueueRange> {
        self.0.keys().flat_map(|&queue_id| {
            self.ranges_of(queue_id)
                .map(move |offsets| QueueRange { queue_id, offsets })
        })
    }

    /// The parts of these offsets that are lost.
    pub fn within(&self, queue_id: i32, offsets: Range<i64>) -> impl Iterator<Item = QueueRange> {
        self.ranges_of(queue_id)
            .map(move |lost_range| QueueRange {
                queue_id,
                offsets: lost_range.start.max(offsets.start)..lost_range.end.min(offsets.end),
            })
            .filter(|part| part.count() > 0)
    }

    /// How many of these offsets are not lost.
    #[must_use]
    pub fn count_not_lost(&self, queue_id: i32, offsets: Range<i64>) -> i64 {
        let all = (offsets.end - offsets.start).max(0);
        all - self
            .within(queue_id, offsets)
            .map(|part| part.count())
            .sum::<i64>()
    }

    /// The first offset from this one on that is not lost.
    #[must_use]
    pub fn skip_lost(&self, queue_id: i32, offset: i64) -> i64 {
        self.ranges_of(queue_id)
            .find(|lost_range| lost_range.contains(&offset))
            .map_or(offset, |lost_range| lost_range.end)
    }

    fn ranges_of(&self, queue_id: i32) -> impl Iterator<Item = Range<i64>> {
        self.0.get(&queue_id).into_iter().flatten().cloned()
    }
}
