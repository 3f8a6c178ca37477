//! Pagination for admin requests that list timers by due time. A *listing* is a series of such requests, one for each
//! page. Its remaining timers are cached between the requests, so that a page need not read all earlier timers again.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Mutex, Refusal};
use crate::state::FinishedTimers;

use super::schedule::{Schedule, Timer, TimerEntries};

/// Maximum number of cached listings. A listing that is not cached finds its position by reading the timer queue.
const MAX_CACHED_LISTINGS: usize = 8;
const CACHE_TTL: Duration = Duration::from_secs(60);

/// The parameters with which the next page will be requested. Used as the cache key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PageCursor {
    pub(super) topic: String,
    pub(super) key: Option<String>,
    /// The due time and queue offset of the last timer of the previous page.
    pub(super) after: (i64, i64),
}

/// The cached listings, newest first, each as (cursor of its next page, time of caching, remaining timers).
#[derive(Debug, Default)]
pub(super) struct ListingCache<T>(Mutex<VecDeque<(PageCursor, Instant, T)>>);

impl<T> ListingCache<T> {
    pub(super) fn insert(&self, page: PageCursor, remaining: T) {
        let mut listings = self.0.lock();
        listings.retain(|(cached, ..)| *cached != page);
        listings.truncate(MAX_CACHED_LISTINGS - 1);
        listings.push_front((page, Instant::now(), remaining));
    }

    pub(super) fn take(&self, page: &PageCursor) -> Option<T> {
        let mut listings = self.0.lock();
        let index = listings.iter().position(|(cached, ..)| cached == page)?;
        listings.remove(index).map(|(.., remaining)| remaining)
    }

    pub(super) fn expire(&self) {
        self.0
            .lock()
            .retain(|(_, since, _)| since.elapsed() < CACHE_TTL);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl ListingCache<Schedule> {
    /// Passes the timers after `page.after` to `ends_page`, in order, until it returns true. Returns the last timer's
    /// (due time, queue offset) as the cursor of the next page, or `None` if the timers run out. `full_schedule`
    /// supplies all timers if the listing is not cached.
    pub(super) fn visit_page(
        &self,
        page: PageCursor,
        full_schedule: impl FnOnce() -> Schedule,
        entries: &impl TimerEntries,
        finished: &FinishedTimers,
        mut ends_page: impl FnMut(Timer) -> Result<bool, Refusal>,
    ) -> Result<Option<(i64, i64)>, Refusal> {
        let mut remaining = self.take(&page).unwrap_or_else(full_schedule);
        remaining.load_new(entries, finished)?;
        remaining.skip_to(page.after, entries, finished)?;
        loop {
            // Take the next timers, whatever their due time. The call may return more than the one requested.
            let timers = remaining.take_due(i64::MAX, 1, entries, finished)?;
            if timers.is_empty() {
                return Ok(None);
            }
            for (index, timer) in timers.iter().enumerate() {
                if ends_page(*timer)? {
                    let after = (timer.due_ms, timer.offset);
                    // Put the other timers back for the next page, one at a time: `add` takes timers of one block only.
                    timers[index + 1..]
                        .chunks(1)
                        .for_each(|later| remaining.add(later));
                    self.insert(PageCursor { after, ..page }, remaining);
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

    /// A timer queue (the due times by offset), and the number of blocks read from it.
    struct CountedReads(Vec<i64>, Cell<usize>);

    impl TimerEntries for CountedReads {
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
        let finished = FinishedTimers::default();
        let mut full_schedule = Schedule::default();
        full_schedule.load_new(&queue.0, &finished).unwrap();
        let listings = ListingCache::default();
        let mut listed = Vec::new();
        let before_first_timer = (-1, 0);
        let mut next = Some(before_first_timer);
        while let Some(after) = next {
            let page = PageCursor {
                topic: "T".into(),
                key: None,
                after,
            };
            let ends_page = |timer: Timer| {
                listed.push(timer.due_ms);
                Ok(listed.len() % 100 == 0)
            };
            next = listings
                .visit_page(page, || full_schedule.clone(), &queue, &finished, ends_page)
                .unwrap();
            // A page of 100 timers spans at most two blocks of 128.
            let blocks_read = queue.1.take();
            assert!(blocks_read <= 2);
        }
        assert_eq!(listed, queue.0);
    }
}
