//! The state of one receiving group in one queue.
//!
//! A pending run may be delivered after its *due time*, normally the end of its invisible time. In ordered consumption,
//! each run is a single message, and only the first pending message of each message group (ordering key) may be
//! delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use minimq_journal::{PendingRun, Step};

/// Debug builds check a queue after each step, which reads all its runs. Larger queues would take quadratic time.
const MAX_CHECKED_RUNS: usize = 32;

/// The current status of the delivery that a consumer's receipt handle names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiptStatus {
    /// The handle belongs to the last delivery of a pending message.
    Current(PendingRun),
    Ended,
    /// The message has been retried or delivered again since.
    Stale,
    /// The message was not delivered, or a reset or a failover has made the broker forget the delivery.
    Unknown,
}

#[derive(Debug, Default)]
pub(crate) struct InFlightQueue {
    cursor: i64,
    /// The pending runs, keyed by their first offset.
    runs: BTreeMap<i64, PendingRun>,
    /// (Due time, first offset) of each run, except those that wait for an earlier message of their message group.
    due: BTreeSet<(i64, i64)>,
    /// (Message group hash, offset) of each ordered run. Unordered runs, whose hash is 0, are not listed.
    by_message_group: BTreeSet<(u32, i64)>,
    pending_count: i64,
    /// The number of pending messages with no delivery attempt, such as ordered ones that wait for their turn.
    untried_count: i64,
}

#[cfg(test)]
thread_local! {
    /// How often this thread has asked a queue for its number of pending messages.
    pub(super) static QUEUES_COUNTED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl InFlightQueue {
    pub(crate) fn cursor(&self) -> i64 {
        self.cursor
    }

    /// The offset of the first message that has not ended.
    pub(crate) fn consumer_offset(&self) -> i64 {
        self.runs
            .first_key_value()
            .map_or(self.cursor, |(start, _)| *start)
    }

    pub(crate) fn pending(&self) -> i64 {
        #[cfg(test)]
        QUEUES_COUNTED.set(QUEUES_COUNTED.get() + 1);
        self.pending_count
    }

    pub(crate) fn untried(&self) -> i64 {
        self.untried_count
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = (i64, PendingRun)> {
        self.runs.iter().map(|(start, run)| (*start, *run))
    }

    pub(crate) fn pending_below(&self, end: i64) -> impl Iterator<Item = (Range<i64>, PendingRun)> {
        self.runs
            .range(..end)
            .map(move |(start, run)| (*start..end.min(start + i64::from(run.len)), *run))
    }

    /// The runs that may be delivered now, in the order of their due times.
    pub(crate) fn due(&self, now_ms: i64) -> impl Iterator<Item = (i64, PendingRun)> {
        self.due_within(i64::MIN..now_ms)
    }

    pub(crate) fn due_within(&self, times: Range<i64>) -> impl Iterator<Item = (i64, PendingRun)> {
        let due = self
            .due
            .range((times.start, i64::MIN)..(times.end, i64::MIN));
        due.map(|(_, start)| (*start, self.runs[start]))
    }

    /// The next time after `now_ms` at which a run becomes deliverable.
    pub(crate) fn next_due_ms(&self, now_ms: i64) -> Option<i64> {
        let (due_ms, _) = self.due.range((now_ms, i64::MIN)..).next()?;
        // A run becomes deliverable strictly after its due time.
        Some(due_ms.saturating_add(1))
    }

    pub(crate) fn has_pending_in_group(&self, group_hash: u32) -> bool {
        self.by_message_group
            .range((group_hash, i64::MIN)..=(group_hash, i64::MAX))
            .next()
            .is_some()
    }

    pub(crate) fn run_from(&self, start: i64) -> Option<PendingRun> {
        self.runs.get(&start).copied()
    }

    pub(crate) fn pending_at(&self, offset: i64) -> Option<PendingRun> {
        let (start, run) = self.runs.range(..=offset).next_back()?;
        (offset < start + i64::from(run.len)).then_some(*run)
    }

    /// A receipt handle names a message by its `offset`, and a delivery by its time, `pop_ms`.
    pub(crate) fn receipt_status(&self, offset: i64, pop_ms: i64) -> ReceiptStatus {
        match self.pending_at(offset) {
            Some(run) if !run.was_delivered() => ReceiptStatus::Unknown,
            Some(run) if run.delivered_ms == 0 || pop_ms < run.delivered_ms => ReceiptStatus::Stale,
            // The handle is newer than this message's last delivery. A broker whose clock was ahead may have issued it
            // for another message, which had this offset before a topic deletion or a failover.
            Some(run) if pop_ms > run.delivered_ms => ReceiptStatus::Unknown,
            Some(run) => ReceiptStatus::Current(run),
            None if (0..self.cursor).contains(&offset) => ReceiptStatus::Ended,
            None => ReceiptStatus::Unknown,
        }
    }

    pub(crate) fn apply(&mut self, step: Step) {
        match step {
            Step::Reset(cursor) => {
                *self = Self {
                    cursor,
                    ..Self::default()
                }
            }
            Step::Advance(cursor) => self.cursor = self.cursor.max(cursor),
            Step::AddPending(start, run) => {
                let end = start + i64::from(run.len);
                self.remove_range(start..end);
                self.insert(start, run);
                self.cursor = self.cursor.max(end);
            }
            Step::Delay {
                offsets,
                due_ms,
                attempts,
                holder,
            } => {
                for (start, run) in self.remove_range(offsets) {
                    let blame = if attempts < run.attempts {
                        run.blame.given_back()
                    } else {
                        run.blame
                    };
                    self.insert(
                        start,
                        PendingRun {
                            due_ms,
                            attempts,
                            holder,
                            blame,
                            ..run
                        },
                    );
                }
            }
            Step::End(offsets) => _ = self.remove_range(offsets),
        }
        self.assert_states();
    }

    /// Checks in debug builds that each message is in one state: not yet taken, ended, due at some time, or held back
    /// by its message group.
    fn assert_states(&self) {
        if !cfg!(debug_assertions) || self.runs.len() > MAX_CHECKED_RUNS {
            return;
        }
        let (mut previous_end, mut pending, mut untried, mut due_count) = (i64::MIN, 0, 0, 0);
        let mut message_groups = BTreeSet::new();
        for (start, run) in self.runs() {
            let len = i64::from(run.len);
            assert!(
                previous_end <= start && start + len <= self.cursor,
                "the run at {start} overlaps another, or passes the cursor: {self:?}"
            );
            let is_ordered = run.group_hash != 0;
            assert!(
                len == 1 || len > 1 && !is_ordered,
                "the run at {start} is empty, or has several ordered messages: {self:?}"
            );
            let is_first = !is_ordered || message_groups.insert(run.group_hash);
            assert_eq!(
                self.due.contains(&(run.due_ms, start)),
                is_first,
                "only the first run of a message group becomes due, at {start}: {self:?}"
            );
            previous_end = start + len;
            pending += len;
            untried += if run.attempts == 0 { len } else { 0 };
            due_count += usize::from(is_first);
        }
        assert_eq!(
            (self.pending_count, self.untried_count, self.due.len()),
            (pending, untried, due_count),
            "the counts differ from the runs: {self:?}"
        );
    }

    /// The steps that rebuild this state.
    pub(crate) fn steps(&self) -> impl Iterator<Item = Step> {
        let runs = self.runs().map(|(start, run)| Step::AddPending(start, run));
        [Step::Reset(self.cursor)].into_iter().chain(runs)
    }

    /// Removes the pending messages among these offsets, and returns them.
    fn remove_range(&mut self, offsets: Range<i64>) -> Vec<(i64, PendingRun)> {
        let mut removed = Vec::new();
        while let Some((&start, &run)) = self.runs.range(..offsets.end).next_back() {
            let end = start + i64::from(run.len);
            if end <= offsets.start || offsets.is_empty() {
                break;
            }
            self.remove(start, run);
            let sub_run = |range: Range<i64>| {
                (
                    range.start,
                    PendingRun {
                        len: (range.end - range.start) as u32,
                        ..run
                    },
                )
            };
            removed.push(sub_run(start.max(offsets.start)..end.min(offsets.end)));
            for kept in [start..offsets.start, offsets.end..end] {
                if !kept.is_empty() {
                    let (start, run) = sub_run(kept);
                    self.insert(start, run);
                }
            }
        }
        removed
    }

    /// Locates the run at `start` within its message group:
    /// - `None`: an earlier pending message holds it back.
    /// - `Some(None)`: it is first, and no message follows.
    /// - `Some(Some((due_ms, offset)))`: it is first, and this message follows.
    fn successor_if_first(&self, start: i64, group_hash: u32) -> Option<Option<(i64, i64)>> {
        // An unordered run is always first, and holds back no other.
        if group_hash == 0 {
            return Some(None);
        }
        let others = self
            .by_message_group
            .range((group_hash, i64::MIN)..=(group_hash, i64::MAX));
        match others
            .map(|(_, offset)| *offset)
            .find(|offset| *offset != start)
        {
            Some(earlier) if earlier < start => None,
            next => Some(next.map(|offset| (self.runs[&offset].due_ms, offset))),
        }
    }

    fn insert(&mut self, start: i64, run: PendingRun) {
        // Only the first message of a message group is in `due`, so a new first one displaces the previous one.
        if let Some(next) = self.successor_if_first(start, run.group_hash) {
            self.due.insert((run.due_ms, start));
            next.map(|next| self.due.remove(&next));
        }
        self.runs.insert(start, run);
        self.by_message_group
            .extend((run.group_hash != 0).then_some((run.group_hash, start)));
        self.adjust_counts(run, 1);
    }

    fn remove(&mut self, start: i64, run: PendingRun) {
        // Removing the first message of a message group makes the next one deliverable.
        if let Some(next) = self.successor_if_first(start, run.group_hash) {
            self.due.remove(&(run.due_ms, start));
            self.due.extend(next);
        }
        self.runs.remove(&start);
        self.by_message_group.remove(&(run.group_hash, start));
        self.adjust_counts(run, -1);
    }

    fn adjust_counts(&mut self, run: PendingRun, sign: i64) {
        self.pending_count += sign * i64::from(run.len);
        self.untried_count += sign * i64::from(run.len) * i64::from(run.attempts == 0);
    }
}

/// Steps for the queues of one group and topic, by queue id.
#[derive(Debug, Default)]
pub(crate) struct Steps(pub(crate) Vec<(i32, Step)>);

impl Steps {
    /// Adds a step, or merges it into the last step if both do the same to adjacent offsets.
    pub(crate) fn push(&mut self, queue_id: i32, step: Step) {
        let last = self.0.last_mut().filter(|(id, _)| *id == queue_id);
        match (last.map(|(_, last)| last), &step) {
            (Some(Step::End(last)), Step::End(next)) if last.end == next.start => {
                last.end = next.end
            }
            (Some(Step::AddPending(start, last)), Step::AddPending(at, next))
                if *start + i64::from(last.len) == *at
                    && last.group_hash == 0
                    && PendingRun {
                        len: last.len,
                        ..*next
                    } == *last =>
            {
                last.len += next.len
            }
            _ => self.0.push((queue_id, step)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The model has an entry for each message.
        #[test]
        fn runs_behave_as_single_messages(
            steps in prop::collection::vec((0..3, 0..40_i64, 1..9_i64, 0..3_u32, 0..9_i64), 0..60)
        ) {
            let mut queue = InFlightQueue::default();
            let mut model = BTreeMap::<i64, PendingRun>::new();
            for (kind, start, len, group_hash, due_ms) in steps {
                let offsets = start..start + if group_hash == 0 { len } else { 1 };
                let attempts = due_ms as u32 % 2;
                let len = (offsets.end - start) as u32;
                let run = PendingRun { len: 1, attempts, group_hash, delivered_ms: 1, due_ms, ..Default::default() };
                match kind {
                    0 => {
                        model.extend(offsets.map(|offset| (offset, run)));
                        queue.apply(Step::AddPending(start, PendingRun { len, ..run }));
                    }
                    1 => {
                        model
                            .range_mut(offsets.clone())
                            .for_each(|(_, run)| (run.due_ms, run.attempts) = (due_ms, attempts));
                        queue.apply(Step::Delay { offsets, due_ms, attempts, holder: 0 });
                    }
                    _ => {
                        model.retain(|offset, _| !offsets.contains(offset));
                        queue.apply(Step::End(offsets));
                    }
                }
                let mut rebuilt = InFlightQueue::default();
                queue.steps().for_each(|step| rebuilt.apply(step));
                let is_first = |offset: i64, run: &PendingRun| {
                    run.group_hash == 0 || model.range(..offset).all(|(_, other)| other.group_hash != run.group_hash)
                };
                let now_ms = 5;
                let due = model.iter().filter(|(offset, run)| run.due_ms < now_ms && is_first(**offset, run));
                let due: BTreeSet<_> = due.map(|(offset, _)| *offset).collect();
                for queue in [&queue, &rebuilt] {
                    let found = queue.due(now_ms).flat_map(|(start, run)| start..start + i64::from(run.len));
                    prop_assert_eq!(&found.into_iter().collect::<BTreeSet<_>>(), &due);
                    prop_assert_eq!(queue.pending() as usize, model.len());
                    prop_assert_eq!(
                        queue.untried() as usize,
                        model.values().filter(|run| run.attempts == 0).count()
                    );
                    prop_assert_eq!(
                        queue.consumer_offset(),
                        model.keys().next().copied().unwrap_or(queue.cursor())
                    );
                }
            }
        }
    }
}
