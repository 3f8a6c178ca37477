//! The budget for pulls of old messages. A consumer that catches up reads as fast as it can, and takes the processors from
//! sends. So while messages arrive, these pulls take turns on a thread that serves no connection, and a rest follows each.
//!
//! A rest grows with the time that the read took, so the budget shrinks when the processors are busy. Waiting for the disk does not
//! count.

use std::sync::Arc;
use std::time::Duration;

use minimq_remoting::Responder;
use minimq_store::{Blocking, QueueOffset};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::config::BrokerConfig;

use super::Pulls;
use super::plan::Plan;

/// Old reads get one of this many parts of the threads' time. Writing their answers comes on top.
const PARTS: u32 = 6;
/// The budget holds until no message has arrived for this long, ms.
const QUIET_MS: i64 = 100;
/// A timer fires up to this much late. That time counts as rest.
const LATE: Duration = Duration::from_millis(1);
/// The longest rest, for a read that the system has interrupted.
const LONGEST: Duration = Duration::from_millis(10);
/// For each byte that is appended, this many may be read without a rest. Otherwise a consumer might never catch up.
const CATCH_UP: i64 = 2;
/// At most this many such bytes are saved up.
const MOST_CREDIT: i64 = 4 << 20;
/// What a byte from the archive counts, ns. Other threads fetch and unpack it, so its pull cannot measure that time.
const ARCHIVED_BYTE_NS: u64 = 5;

/// Pulls wait for the lock in the order of their arrival.
pub(crate) type OldReads = Mutex<Budget>;

/// What old reads have spent.
#[derive(Debug, Default)]
pub struct Budget {
    /// When the last rest ends.
    rested: Option<Instant>,
    /// Bytes that may be read without a rest.
    credit: i64,
    /// Where the log ended at the last turn.
    log_end: i64,
}

impl Budget {
    /// Begins a turn. Returns until when it must wait.
    fn begin(&mut self, log_end: i64) -> Option<Instant> {
        let appended = log_end - std::mem::replace(&mut self.log_end, log_end);
        self.credit = (self.credit + CATCH_UP * appended.max(0)).min(MOST_CREDIT);
        self.rested.filter(|_| self.credit <= 0)
    }

    /// Ends a turn that has read `bytes` in the time `took`, on a machine with so many `threads`.
    fn end(&mut self, bytes: usize, (begun, took): (Instant, Duration), threads: u32) {
        if self.credit > 0 {
            self.credit -= bytes as i64;
            return;
        }
        let from = self.rested.map_or(begun, |rested| rested.max(begun - LATE));
        self.rested = Some(from + (took * PARTS / threads).min(LONGEST));
    }
}

impl Plan {
    /// Whether this pull has to wait for the budget.
    pub(crate) fn takes_turns(&self, pulls: &Pulls, config: &BrokerConfig) -> bool {
        let since_ms = pulls.clock.now_ms() - pulls.store.log().last_store_timestamp();
        let reader = pulls.store.reader();
        config.broker.cold_data_flow_control_enable
            && since_ms.abs() < QUIET_MS
            && (reader.is_far_behind(&self.topic, self.queue_id, QueueOffset(self.offset))
                || self.needs_archive(pulls))
    }

    pub(crate) async fn read_in_turn(self, pulls: Arc<Pulls>, responder: Responder) {
        let mut budget = pulls.old_reads.lock().await;
        let rested = budget.begin(pulls.store.log().max_offset().get());
        if let Some(rested) = rested.filter(|rested| *rested > Instant::now()) {
            tokio::time::sleep_until(rested).await;
        }
        let begun = Instant::now();
        let is_archived = self.needs_archive(&pulls);
        let got = if is_archived {
            self.read(&pulls, Blocking::Refused)
        } else {
            // Even a read that does not wait makes the kernel find memory for reading ahead, which can take milliseconds.
            let plan = self.clone();
            let shared = pulls.clone();
            let reading =
                tokio::task::spawn_blocking(move || plan.read(&shared, Blocking::Refused));
            let Ok(got) = reading.await else { return };
            got
        };
        let bytes = got.as_ref().map_or(0, |got| got.result.bytes);
        let mut took = begun.elapsed();
        if is_archived {
            took = took.max(Duration::from_nanos(bytes as u64 * ARCHIVED_BYTE_NS));
        }
        let threads = tokio::runtime::Handle::current().metrics().num_workers() as u32;
        budget.end(bytes, (begun, took), threads);
        drop(budget);
        self.respond_or_read_from_disk(&pulls, responder, got);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_rest_grows_with_the_read_and_shrinks_with_the_number_of_threads() {
        let now = Instant::now();
        for (took, threads, next) in [
            (MS, 2, 3 * MS),
            (2 * MS, 2, 6 * MS),
            (2 * MS, 6, 2 * MS),
            (900 * MS, 2, LONGEST),
        ] {
            let mut budget = Budget::default();
            assert_eq!(budget.begin(0), None);
            budget.end(1000, (now, took), threads);
            assert_eq!(budget.begin(0), Some(now + next));
            // A pause earns no more than a timer loses.
            budget.end(1000, (now + 1000 * MS, took), threads);
            assert_eq!(budget.begin(0), Some(now + 999 * MS + next));
        }
    }

    #[test]
    fn twice_as_much_as_is_appended_is_read_without_a_rest() {
        let mut budget = Budget::default();
        let now = Instant::now();
        budget.end(0, (now, MS), 2);
        let mut free_reads = |log_end| {
            let read = || {
                budget
                    .begin(log_end)
                    .is_none()
                    .then(|| budget.end(1024, (now, MS), 2))
            };
            std::iter::from_fn(read).count()
        };
        assert_eq!(free_reads(0), 0);
        assert_eq!(free_reads(5 * 1024), 10);
        assert_eq!(free_reads(1 << 40), 4096);
    }
}
