//! A consumer's buffer for one queue (`ProcessQueue` of RocketMQ 4.9.8). It uses no clocks or I/O.
//!
//! An unfinished message is *waiting* until it is taken for consumption. The committed offset never passes an
//! unfinished message.

use std::collections::{BTreeMap, VecDeque};

/// Limits on a queue's unfinished messages. Pulling pauses when one is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BufferLimits {
    pub(crate) messages: usize,
    /// The total size of the bodies.
    pub(crate) bytes: usize,
    /// The maximum offset distance between the first and the last unfinished message. `None` means no limit.
    pub(crate) span: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct ProcessQueue<M> {
    /// Each message with its offset, in offset order.
    waiting: VecDeque<(i64, M)>,
    /// The size of each unfinished message, by offset.
    unfinished: BTreeMap<i64, usize>,
    bytes: usize,
    next_offset: i64,
}

impl<M> ProcessQueue<M> {
    pub(crate) fn new(start: i64) -> Self {
        Self {
            waiting: VecDeque::new(),
            unfinished: BTreeMap::new(),
            bytes: 0,
            next_offset: start,
        }
    }

    /// Adds pulled messages (offset, size, message) in offset order. The next pull starts at `next`. Ignores messages
    /// below `next_offset`, which were already added.
    pub(crate) fn put(&mut self, messages: impl IntoIterator<Item = (i64, usize, M)>, next: i64) {
        for (offset, size, message) in messages {
            if offset < self.next_offset {
                continue;
            }
            self.unfinished.insert(offset, size);
            self.bytes += size;
            self.waiting.push_back((offset, message));
            self.next_offset = offset + 1;
        }
        self.next_offset = self.next_offset.max(next);
    }

    pub(crate) fn take(&mut self, max: usize) -> Vec<(i64, M)> {
        let count = self.waiting.len().min(max);
        self.waiting.drain(..count).collect()
    }

    /// Makes taken messages wait again, in offset order. Ignores those that are finished.
    pub(crate) fn put_back(&mut self, messages: Vec<(i64, M)>) {
        for (offset, message) in messages.into_iter().rev() {
            if self.unfinished.contains_key(&offset) {
                let at = self.waiting.partition_point(|(other, _)| *other < offset);
                self.waiting.insert(at, (offset, message));
            }
        }
    }

    pub(crate) fn finish(&mut self, offset: i64) {
        if let Some(size) = self.unfinished.remove(&offset) {
            self.bytes -= size;
        }
    }

    pub(crate) fn committable_offset(&self) -> i64 {
        self.unfinished
            .keys()
            .next()
            .copied()
            .unwrap_or(self.next_offset)
    }

    pub(crate) fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// The number of unfinished messages.
    pub(crate) fn len(&self) -> usize {
        self.unfinished.len()
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// First and last unfinished offset.
    pub(crate) fn bounds(&self) -> Option<(i64, i64)> {
        Some((
            *self.unfinished.keys().next()?,
            *self.unfinished.keys().next_back()?,
        ))
    }

    pub(crate) fn is_full(&self, limits: &BufferLimits) -> bool {
        let Some((first, last)) = self.bounds() else {
            return false;
        };
        self.len() >= limits.messages.max(1)
            || self.bytes >= limits.bytes.max(1)
            || limits.span.is_some_and(|span| last - first > span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const BODY_SIZE: usize = 7;
    const LIMITS: BufferLimits = BufferLimits {
        messages: 5,
        bytes: 1000,
        span: Some(20),
    };

    #[test]
    fn a_stuck_message_holds_the_commit_and_the_others_go_on() {
        let mut queue = ProcessQueue::new(10);
        queue.put((10..14).map(|offset| (offset, 1, offset)), 14);
        assert_eq!(queue.take(10).len(), 4);
        for offset in [11, 12, 13] {
            queue.finish(offset);
        }
        assert_eq!(queue.committable_offset(), 10);
        queue.finish(10);
        assert_eq!((queue.committable_offset(), queue.bytes()), (14, 0));
    }

    #[test]
    fn a_stretch_without_matches_can_be_committed() {
        let mut queue = ProcessQueue::<()>::new(0);
        queue.put([], 100);
        assert_eq!(
            (queue.committable_offset(), queue.next_offset()),
            (100, 100)
        );
    }

    #[test]
    fn messages_put_back_come_first_and_in_order() {
        let mut queue = ProcessQueue::new(0);
        queue.put((0..6).map(|offset| (offset, 1, offset)), 6);
        let first = queue.take(2);
        let second = queue.take(2);
        queue.put_back(second);
        queue.put_back(first);
        let order: Vec<i64> = queue
            .take(9)
            .into_iter()
            .map(|(offset, _)| offset)
            .collect();
        assert_eq!(order, [0, 1, 2, 3, 4, 5]);
    }

    #[derive(Debug, Clone)]
    enum Step {
        /// The number of messages, and the number of offsets skipped before them.
        Pull(u8, u8),
        /// The number of messages.
        Take(u8),
        /// The value selects one of the messages in progress, here and in `PutBack`.
        Finish(u8),
        PutBack(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..6u8, 0..5u8).prop_map(|(count, gap)| Step::Pull(count, gap)),
            (1..4u8).prop_map(Step::Take),
            any::<u8>().prop_map(Step::Finish),
            any::<u8>().prop_map(Step::PutBack),
        ]
    }

    proptest! {
        /// Whatever the order of events: no commit passes an unfinished message, no message is taken twice at the
        /// same time, and when all are finished, pulling can continue.
        #[test]
        fn the_commit_never_passes_an_unfinished_message(steps in proptest::collection::vec(step(), 0..200)) {
            let mut queue = ProcessQueue::new(3);
            let mut unfinished = BTreeSet::new();
            let mut in_progress: Vec<(i64, i64)> = Vec::new();
            for step in steps {
                match step {
                    Step::Pull(count, gap) if !queue.is_full(&LIMITS) => {
                        let start = queue.next_offset() + i64::from(gap);
                        let end = start + i64::from(count);
                        queue.put((start..end).map(|offset| (offset, BODY_SIZE, offset)), end);
                        unfinished.extend(start..end);
                    }
                    Step::Pull(..) => prop_assert!(!unfinished.is_empty(), "full although nothing is unfinished"),
                    Step::Take(count) => {
                        let taken = queue.take(count.into());
                        for (offset, _) in &taken {
                            prop_assert!(in_progress.iter().all(|(other, _)| other != offset));
                            prop_assert!(unfinished.contains(offset));
                        }
                        in_progress.extend(taken);
                    }
                    Step::Finish(which) if !in_progress.is_empty() => {
                        let (offset, _) = in_progress.remove(usize::from(which) % in_progress.len());
                        queue.finish(offset);
                        unfinished.remove(&offset);
                    }
                    Step::PutBack(which) if !in_progress.is_empty() => {
                        let message = in_progress.remove(usize::from(which) % in_progress.len());
                        queue.put_back(vec![message]);
                    }
                    Step::Finish(_) | Step::PutBack(_) => {}
                }
                prop_assert_eq!(queue.committable_offset(), unfinished.first().copied().unwrap_or(queue.next_offset()));
                prop_assert_eq!(queue.len(), unfinished.len());
                prop_assert_eq!(queue.waiting_count() + in_progress.len(), unfinished.len());
                prop_assert_eq!(queue.bytes(), unfinished.len() * BODY_SIZE);
            }
        }

        /// With any limits, batches and order of finishing, all messages are finally consumed: if the queue is full,
        /// there is a message to take or to finish, which makes room.
        #[test]
        fn flow_control_never_stops_for_good(
            messages in 1usize..8,
            bytes in 1usize..40,
            span in proptest::option::of(0i64..12),
            batch in 1usize..6,
            gaps in proptest::collection::vec(0i64..5, 60),
            picks in proptest::collection::vec(any::<u8>(), 400),
        ) {
            let limits = BufferLimits { messages, bytes, span };
            let mut offset = 0;
            let offsets: Vec<i64> = gaps.iter().map(|gap| { offset += 1 + gap; offset }).collect();
            let end = offset + 1;
            let (mut queue, mut in_progress, mut done) = (ProcessQueue::new(0), Vec::new(), 0);
            for pick in picks.iter().cycle().take(4000) {
                if !queue.is_full(&limits) && queue.next_offset() < end {
                    let pulled: Vec<i64> =
                        offsets.iter().copied().filter(|at| *at >= queue.next_offset()).take(batch).collect();
                    let next = pulled.last().map_or(end, |last| last + 1);
                    queue.put(pulled.into_iter().map(|at| (at, BODY_SIZE, at)), next);
                }
                match pick % 2 {
                    0 => in_progress.extend(queue.take(1)),
                    _ if in_progress.is_empty() => {}
                    _ => {
                        let (at, _) = in_progress.remove(usize::from(*pick) / 2 % in_progress.len());
                        queue.finish(at);
                        done += 1;
                    }
                }
                if done == offsets.len() {
                    break;
                }
            }
            // In rare cases the random picks leave messages unfinished. Then take and finish them in turn.
            while done < offsets.len() {
                let before = (queue.next_offset(), queue.waiting_count(), in_progress.len(), done);
                if !queue.is_full(&limits) && queue.next_offset() < end {
                    let pulled: Vec<i64> =
                        offsets.iter().copied().filter(|at| *at >= queue.next_offset()).take(batch).collect();
                    let next = pulled.last().map_or(end, |last| last + 1);
                    queue.put(pulled.into_iter().map(|at| (at, BODY_SIZE, at)), next);
                }
                in_progress.extend(queue.take(1));
                if let Some((at, _)) = in_progress.pop() {
                    queue.finish(at);
                    done += 1;
                }
                let after = (queue.next_offset(), queue.waiting_count(), in_progress.len(), done);
                prop_assert_ne!(before, after, "the queue is stuck");
            }
            prop_assert_eq!((queue.len(), queue.bytes()), (0, 0));
        }

        /// Ordered consumption takes one message and no other until it is finished or put back. So the offsets are
        /// finished in order, and never two messages are taken at the same time.
        #[test]
        fn ordered_messages_are_never_out_two_at_a_time(fails in proptest::collection::vec(any::<bool>(), 0..200)) {
            let mut queue = ProcessQueue::new(0);
            queue.put((0..30).map(|offset| (offset, 1, offset)), 30);
            let mut ended = Vec::new();
            for has_failed in fails.into_iter().chain(std::iter::repeat_n(false, 30)) {
                let Some((offset, message)) = queue.take(1).pop() else { break };
                prop_assert_eq!(queue.len() - queue.waiting_count(), 1);
                prop_assert_eq!(queue.committable_offset(), offset);
                match has_failed {
                    true => queue.put_back(vec![(offset, message)]),
                    false => {
                        queue.finish(offset);
                        ended.push(offset);
                    }
                }
            }
            prop_assert_eq!(ended, (0..30).collect::<Vec<i64>>());
        }
    }
}
