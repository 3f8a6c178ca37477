//! Which timers are copied next: to their topics when they are due, and to the end of the log when their file is to be deleted.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use minimq_store::PhysicalOffset;

use crate::base::{Mutex, Refusal, rank};
use crate::state::BLOCK;

use super::Waiting;
use super::copy::To;
use super::listings::Listings;
use super::queue::WaitQueue;
use super::schedule::{Entries, Schedule, Timer};

/// So many timers, or so many bytes, are appended at once. Sends wait meanwhile, and each timer may hold a buffer of the store.
const BATCH: usize = 48;
const BATCH_BYTES: i64 = 256 << 10;
/// Timers are not moved if less than this fraction of the log is anything else. That would copy much, and free little.
const LEAST_GAIN: i64 = 8;

/// Upper ends of the classes of lateness, ms.
pub(crate) const LATE_ENDS_MS: [i64; 8] = [2, 5, 10, 50, 250, 1_000, 10_000, 60_000];

/// What a broker knows of its timers beside the journal.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// Only a master has one.
    pub(super) schedule: Mutex<Schedule, { rank::SCHEDULE }>,
    pub(super) listings_by_time: Listings<Schedule>,
    pub(super) listings_by_key: Listings<BTreeSet<Timer>>,
    /// When the delivery thread wakes by itself, ms since 1970. It need not be woken for a later timer.
    pub(crate) wakes_at: AtomicI64,
    /// Deliveries in each class of lateness, and beyond the last.
    pub(crate) late: [AtomicU64; LATE_ENDS_MS.len() + 1],
    pub(crate) late_ms: AtomicU64,
    pub(crate) recalled: AtomicU64,
}

impl Timers {
    pub(crate) fn count_lateness(&self, ms: i64) {
        let class = LATE_ENDS_MS.partition_point(|end| *end < ms);
        self.late[class].fetch_add(1, Ordering::Relaxed);
        self.late_ms.fetch_add(ms.max(0) as u64, Ordering::Relaxed);
    }
}

impl Waiting {
    /// Delivers and moves one batch. Returns when there is more to do, ms since 1970.
    pub(crate) fn serve_timers(&self, now_ms: i64) -> Result<Option<i64>, Refusal> {
        let Some(queue) = WaitQueue::timers(&self.store) else {
            return Ok(None);
        };
        self.timers.listings_by_time.expire();
        self.timers.listings_by_key.expire();
        let mut schedule = self.timers.schedule.lock();
        let done = &self.log.tables().timers;
        schedule.follow_corrections(self.store.reader().corrected_entries());
        schedule.learn(&queue, done)?;
        let due = schedule.take_due(now_ms, BATCH, &queue, done)?;
        let delivered = self.copy_timers(&queue, &due, To::Topic);
        if delivered.is_err() {
            due.chunks(1).for_each(|timer| schedule.add(timer));
        }
        let log = self.store.log();
        let stored = log.max_offset().get() - log.min_offset().get();
        // If deliveries find no room, only the deletion of the oldest file makes some, however little it is.
        if delivered.is_err() || schedule.bytes() < stored - stored / LEAST_GAIN {
            let mut old = self.oldest_timers(&queue)?;
            // Moves for a slave free nothing on this disk, so they must free at least as much of the slave's as they write.
            let is_worth_moving = |first: &&Timer| {
                self.log.wants_to_delete().is_some()
                    || schedule.bytes() * 2 <= self.log.end() - first.at
            };
            if let Some(block) = old.first().filter(is_worth_moving).map(Timer::block) {
                let is_refused = |timer: &mut Timer| delivered.is_err() && timer.due_ms < now_ms;
                let mut refused: Vec<_> = old.extract_if(.., is_refused).collect();
                refused.sort_unstable();
                self.copy_timers(&queue, &refused, To::Topic)?;
                self.copy_timers(&queue, &old, To::EndOfLog)?;
                schedule.refresh(block, &queue, done);
                return Ok(Some(i64::MIN));
            }
        }
        delivered?;
        // The due time is a whole millisecond, and only the next one is surely not early.
        Ok(schedule.next_due_ms().map(|due| due.saturating_add(1)))
    }

    /// Frees the memory of a broker that is no longer master.
    pub(crate) fn forget_timers(&self) {
        *self.timers.schedule.lock() = Schedule::default();
        self.timers.listings_by_time.clear();
        self.timers.listings_by_key.clear();
    }

    /// How many timers wait.
    pub(crate) fn waiting_timers(&self) -> i64 {
        WaitQueue::timers(&self.store).map_or(0, |queue| {
            self.log.tables().timers.count_waiting(&queue.offsets())
        })
    }

    /// How many messages wait in all delay levels.
    pub(crate) fn waiting_in_levels(&self) -> i64 {
        WaitQueue::levels(&self.store)
            .map(|(_, queue)| queue.waiting(self.log.tables()))
            .map(|offsets| (offsets.end - offsets.start).max(0))
            .sum()
    }

    /// The first waiting timers, of one block and one log file, if that file is to be deleted.
    fn oldest_timers(&self, queue: &WaitQueue<'_>) -> Result<Vec<Timer>, Refusal> {
        let Some(below) = self.moves_below() else {
            return Ok(Vec::new());
        };
        let tables = self.log.tables();
        let log = self.store.log();
        let offsets = queue.waiting(tables);
        let block = offsets.start / BLOCK;
        let mut old = queue.read(block, tables.timers.waiting(block, &offsets))?;
        let first = PhysicalOffset(old.first().map_or(0, |timer| timer.at));
        let below = below.min(log.next_file_start(first).get());
        old.retain(|timer| timer.at < below);
        Ok(old)
    }

    fn copy_timers(
        &self,
        queue: &WaitQueue<'_>,
        mut timers: &[Timer],
        to: To,
    ) -> Result<(), Refusal> {
        while !timers.is_empty() {
            let ends = timers.iter().take(BATCH).scan(0, |bytes, timer| {
                *bytes += timer.size;
                Some(*bytes)
            });
            let (batch, rest) =
                timers.split_at(ends.take_while(|end| *end <= BATCH_BYTES).count().max(1));
            self.copy_waiting(queue, batch, to)?;
            timers = rest;
        }
        Ok(())
    }
}
