//! Where the last listings of timers have stopped. Without that, each page would read all earlier timers again.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Mutex, Refusal};
use crate::state::FinishedTimers;

use super::schedule::{Entries, Schedule, Timer};

/// So many listings are kept, for so long. Any other one finds its place by reading.
const MOST_KEPT: usize = 8;
const LIFE: Duration = Duration::from_secs(60);

/// What the request for the next page will name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NextPage {
    pub(super) topic: String,
    pub(super) key: Option<String>,
    /// Due time and offset.
    pub(super) after: (i64, i64),
}

/// The timers that each listing has still to show, as `T`.
#[derive(Debug, Default)]
pub(super) struct Listings<T>(Mutex<VecDeque<(NextPage, Instant, T)>>);

impl<T> Listings<T> {
    pub(super) fn keep(&self, page: NextPage, rest: T) {
        let mut all = self.0.lock();
        all.retain(|(known, ..)| *known != page);
        all.truncate(MOST_KEPT - 1);
        all.push_front((page, Instant::now(), rest));
    }

    pub(super) fn take(&self, page: &NextPage) -> Option<T> {
        let mut all = self.0.lock();
        let at = all.iter().position(|(known, ..)| known == page)?;
        all.remove(at).map(|(.., rest)| rest)
    }

    pub(super) fn expire(&self) {
        self.0.lock().retain(|(_, since, _)| since.elapsed() < LIFE);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Listings<Schedule> {
    /// Shows the timers of a page to `ends_page`, in order, until that returns true. Returns the place of that timer, or `None` at
    /// the end of all. `whole` gives the schedule of all timers.
    pub(super) fn walk(
        &self,
        page: NextPage,
        whole: impl FnOnce() -> Schedule,
        entries: &impl Entries,
        done: &FinishedTimers,
        mut ends_page: impl FnMut(Timer) -> Result<bool, Refusal>,
    ) -> Result<Option<(i64, i64)>, Refusal> {
        let mut rest = self.take(&page).unwrap_or_else(whole);
        rest.learn(entries, done)?;
        rest.skip_to(page.after, entries, done)?;
        loop {
            let timers = rest.take_due(i64::MAX, 1, entries, done)?;
            if timers.is_empty() {
                return Ok(None);
            }
            for (at, timer) in timers.iter().enumerate() {
                if ends_page(*timer)? {
                    let after = (timer.due_ms, timer.offset);
                    timers[at + 1..].chunks(1).for_each(|later| rest.add(later));
                    self.keep(NextPage { after, ..page }, rest);
                    return Ok(Some(after));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::Range;

    use minimq_store::StoreError;

    use super::*;

    struct CountedReads(Vec<i64>, Cell<usize>);

    impl Entries for CountedReads {
        fn offsets(&self) -> Range<i64> {
            self.0.offsets()
        }

        fn read(&self, block: i64, bits: u128) -> Result<Vec<Timer>, StoreError> {
            self.1.set(self.1.get() + 1);
            self.0.read(block, bits)
        }
    }

    #[test]
    fn a_page_of_timers_reads_no_earlier_ones() {
        let queue = CountedReads((0..10_000).collect(), Cell::new(0));
        let done = FinishedTimers::default();
        let mut whole = Schedule::default();
        whole.learn(&queue.0, &done).unwrap();
        let listings = Listings::default();
        let mut listed = Vec::new();
        let mut next = Some((-1, 0));
        while let Some(after) = next {
            let page = NextPage {
                topic: "T".into(),
                key: None,
                after,
            };
            let list = |timer: Timer| {
                listed.push(timer.due_ms);
                Ok(listed.len() % 100 == 0)
            };
            next = listings
                .walk(page, || whole.clone(), &queue, &done, list)
                .unwrap();
            assert!(queue.1.take() <= 2);
        }
        assert_eq!(listed, queue.0);
    }
}
