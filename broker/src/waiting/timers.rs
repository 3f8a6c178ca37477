//! Delivers and moves timers on a master.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use minimq_store::PhysicalOffset;

use crate::base::{Mutex, Refusal, rank};
use crate::state::TIMERS_PER_BLOCK;

use super::Waiting;
use super::copy::CopyTarget;
use super::listings::ListingCache;
use super::queue::WaitQueue;
use super::schedule::{Schedule, Timer, TimerEntries};

/// Maximum number of timers in one append. Kept small because sends wait during the append, and each timer may hold one
/// of the store's read buffers.
const MAX_BATCH_SIZE: usize = 48;
const MAX_BATCH_BYTES: i64 = 256 << 10;

/// The upper bounds of the histogram of how late timers are delivered.
pub(crate) const LATENESS_BUCKETS_MS: [i64; 8] = [2, 5, 10, 50, 250, 1_000, 10_000, 60_000];

/// The part of the timers' state that is not in the journal, but only in memory.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// The waiting timers by due time. Empty on a slave.
    pub(super) schedule: Mutex<Schedule, { rank::SCHEDULE }>,
    pub(super) listings_by_time: ListingCache<Schedule>,
    pub(super) listings_by_key: ListingCache<BTreeSet<Timer>>,
    /// The Unix time in ms at which the delivery thread will wake by itself. It need not be woken for a later timer.
    pub(crate) wakes_at: AtomicI64,
    /// The number of deliveries in each lateness bucket, plus an overflow bucket.
    pub(crate) lateness_counts: [AtomicU64; LATENESS_BUCKETS_MS.len() + 1],
    pub(crate) lateness_sum_ms: AtomicU64,
    pub(crate) recalled: AtomicU64,
}

impl Timers {
    pub(crate) fn count_lateness(&self, ms: i64) {
        let bucket = LATENESS_BUCKETS_MS.partition_point(|end| *end < ms);
        self.lateness_counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.lateness_sum_ms
            .fetch_add(ms.max(0) as u64, Ordering::Relaxed);
    }
}

impl Waiting {
    /// Delivers and moves one batch. Returns the Unix time in ms at which to call again (`i64::MIN` for at once), or
    /// `None` if no timer waits.
    pub(crate) fn serve_timers(&self, now_ms: i64) -> Result<Option<i64>, Refusal> {
        let Some(queue) = WaitQueue::timers(&self.store) else {
            return Ok(None);
        };
        self.timers.listings_by_time.expire();
        self.timers.listings_by_key.expire();
        let mut schedule = self.timers.schedule.lock();
        let finished_timers = &self.log.tables().timers;
        schedule.reset_if_corrected(self.store.reader().corrected_entries());
        schedule.load_new(&queue, finished_timers)?;
        let due = schedule.take_due(now_ms, MAX_BATCH_SIZE, &queue, finished_timers)?;
        let delivery = self.copy_timers(&queue, &due, CopyTarget::Topic);
        if delivery.is_err() {
            // Put the timers back one by one, because `add` takes only timers of the same block.
            due.chunks(1).for_each(|timer| schedule.add(timer));
        }
        // Move the timers that keep the oldest log file from being deleted. If the log consists mostly of waiting
        // timers, a move would copy much and free little, so it happens only after a failed delivery. The disk may then
        // be full, and only deleting the oldest file helps.
        if delivery.is_err() || self.has_enough_other_data(schedule.bytes()) {
            let mut to_move = self.oldest_timers(&queue)?;
            let is_worth_moving =
                |oldest: &&Timer| self.is_move_worth_its_space(schedule.bytes(), oldest.log_offset);
            if let Some(block) = to_move.first().filter(is_worth_moving).map(Timer::block) {
                // If the delivery above has failed, some of these timers may be due. Deliver them instead of moving
                // them. This attempt may succeed, because a batch with only timers of the oldest file may use the
                // reserved disk space.
                let is_overdue = |timer: &mut Timer| delivery.is_err() && timer.due_ms < now_ms;
                let mut overdue: Vec<_> = to_move.extract_if(.., is_overdue).collect();
                overdue.sort_unstable();
                self.copy_timers(&queue, &overdue, CopyTarget::Topic)?;
                self.copy_timers(&queue, &to_move, CopyTarget::EndOfLog)?;
                schedule.refresh(block, &queue, finished_timers);
                return Ok(Some(i64::MIN));
            }
        }
        delivery?;
        // Due times are whole milliseconds, so wait for the following millisecond to be sure that the delivery is not
        // early.
        Ok(schedule.next_due_ms().map(|due| due.saturating_add(1)))
    }

    /// Frees the schedule and the cached listings, which only a master needs.
    pub(crate) fn forget_timers(&self) {
        *self.timers.schedule.lock() = Schedule::default();
        self.timers.listings_by_time.clear();
        self.timers.listings_by_key.clear();
    }

    /// The bytes that the waiting timers take in the log.
    pub(crate) fn timer_bytes(&self) -> i64 {
        self.timers.schedule.lock().bytes()
    }

    pub(crate) fn waiting_timers(&self) -> i64 {
        WaitQueue::timers(&self.store).map_or(0, |queue| {
            self.log.tables().timers.count_waiting(&queue.offsets())
        })
    }

    pub(crate) fn waiting_in_levels(&self) -> i64 {
        WaitQueue::levels(&self.store)
            .map(|(_, queue)| queue.waiting_offsets(self.log.tables()))
            .map(|offsets| (offsets.end - offsets.start).max(0))
            .sum()
    }

    /// Returns the oldest waiting timers, if their log file is to be deleted. The result has only timers of that file,
    /// and of one block.
    fn oldest_timers(&self, queue: &WaitQueue<'_>) -> Result<Vec<Timer>, Refusal> {
        let Some(below) = self.moves_below() else {
            return Ok(Vec::new());
        };
        let tables = self.log.tables();
        let log = self.store.log();
        let offsets = queue.waiting_offsets(tables);
        let block = offsets.start / TIMERS_PER_BLOCK;
        let mut timers = queue.read(block, tables.timers.waiting_bits(block, &offsets))?;
        let first = PhysicalOffset(timers.first().map_or(0, |timer| timer.log_offset));
        let below = below.min(log.next_file_start(first).get());
        timers.retain(|timer| timer.log_offset < below);
        Ok(timers)
    }

    /// Copies timers in batches within `MAX_BATCH_SIZE` and `MAX_BATCH_BYTES`. A larger timer forms its own batch.
    fn copy_timers(
        &self,
        queue: &WaitQueue<'_>,
        mut timers: &[Timer],
        target: CopyTarget,
    ) -> Result<(), Refusal> {
        while !timers.is_empty() {
            let cumulative_bytes = timers.iter().take(MAX_BATCH_SIZE).scan(0, |bytes, timer| {
                *bytes += timer.size;
                Some(*bytes)
            });
            let batch_len = cumulative_bytes
                .take_while(|bytes| *bytes <= MAX_BATCH_BYTES)
                .count()
                .max(1);
            let (batch, rest) = timers.split_at(batch_len);
            self.copy_waiting(queue, batch, target)?;
            timers = rest;
        }
        Ok(())
    }
}
