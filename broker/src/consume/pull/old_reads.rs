//! Throttles pulls of old messages. A consumer that catches up reads as fast as it can, and takes CPU time from sends.
//! So while messages are arriving, these pulls run one at a time on a thread that serves no connection, with a delay
//! after each.
//!
//! The delay grows with the duration of the read, so these pulls slow down further when the CPUs are busy. Time spent
//! waiting for the disk does not count. Appends to the log earn *credit*, a number of bytes that may be read without
//! the delay.

use std::sync::Arc;
use std::time::Duration;

use minimq_remoting::Responder;
use minimq_store::{Blocking, QueueOffset};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::config::BrokerConfig;

use super::Pulls;
use super::plan::PullPlan;

/// Pulls of old messages may use `1 / CPU_SHARE_DIVISOR` of the time of all worker threads. Writing their answers is
/// not counted.
const CPU_SHARE_DIVISOR: u32 = 6;
/// Throttling ends when no message has arrived for this long.
const QUIET_MS: i64 = 100;
/// How late a timer may fire.
const TIMER_SLACK: Duration = Duration::from_millis(1);
/// Caps the delay, since a read that the OS has preempted appears to take very long.
const MAX_DELAY: Duration = Duration::from_millis(10);
/// For each appended byte, this many bytes may be read without a delay. Otherwise a consumer might never catch up.
const CREDIT_PER_APPENDED_BYTE: i64 = 2;
const MAX_CREDIT_BYTES: i64 = 4 << 20;
/// The assumed CPU cost of one byte from the archive. Other threads fetch and decompress it, so the pull cannot measure
/// that time.
const ARCHIVED_BYTE_NS: u64 = 5;

/// The lock that a throttled pull holds during its delay and its read. Pulls acquire it in arrival order.
pub(crate) type OldReads = Mutex<Budget>;

/// The state of the throttle.
#[derive(Debug, Default)]
pub struct Budget {
    next_read_at: Option<Instant>,
    credit: i64,
    /// The end of the commit log at the previous read.
    log_end: i64,
}

impl Budget {
    /// Adds credit for newly appended bytes. Returns the time until which the read must wait, if any.
    fn begin_read(&mut self, log_end: i64) -> Option<Instant> {
        let appended = log_end - std::mem::replace(&mut self.log_end, log_end);
        self.credit =
            (self.credit + CREDIT_PER_APPENDED_BYTE * appended.max(0)).min(MAX_CREDIT_BYTES);
        self.next_read_at.filter(|_| self.credit <= 0)
    }

    /// Charges a finished read to the credit, or else sets the next delay. `threads` is the runtime's number of worker
    /// threads.
    fn end_read(&mut self, bytes: usize, (started, took): (Instant, Duration), threads: u32) {
        if self.credit > 0 {
            self.credit -= bytes as i64;
            return;
        }
        // The delay counts from the time for which this read was scheduled, because a late timer would otherwise
        // lengthen every delay. At most `TIMER_SLACK` of lateness is made up for.
        let from = self.next_read_at.map_or(started, |next_read_at| {
            next_read_at.max(started - TIMER_SLACK)
        });
        self.next_read_at = Some(from + (took * CPU_SHARE_DIVISOR / threads).min(MAX_DELAY));
    }
}

impl PullPlan {
    pub(crate) fn is_throttled(&self, pulls: &Pulls, config: &BrokerConfig) -> bool {
        let ms_since_last_append = pulls.clock.now_ms() - pulls.store.log().last_store_timestamp();
        let reader = pulls.store.reader();
        config.broker.cold_data_flow_control_enable
            && ms_since_last_append.abs() < QUIET_MS
            && (reader.is_far_behind(&self.topic, self.queue_id, QueueOffset(self.offset))
                || self.needs_archive(pulls))
    }

    pub(crate) async fn read_throttled(self, pulls: Arc<Pulls>, responder: Responder) {
        let mut budget = pulls.old_reads.lock().await;
        let next_read_at = budget.begin_read(pulls.store.log().max_offset().get());
        if let Some(next_read_at) =
            next_read_at.filter(|next_read_at| *next_read_at > Instant::now())
        {
            tokio::time::sleep_until(next_read_at).await;
        }
        let started = Instant::now();
        let is_archived = self.needs_archive(&pulls);
        let read = if is_archived {
            self.read(&pulls, Blocking::Refused)
        } else {
            // The read uses only the page cache, but still runs on a blocking thread: it makes the kernel allocate
            // memory for read-ahead, which can take milliseconds.
            let plan = self.clone();
            let pulls_for_thread = pulls.clone();
            let reading = tokio::task::spawn_blocking(move || {
                plan.read(&pulls_for_thread, Blocking::Refused)
            });
            let Ok(read) = reading.await else { return };
            read
        };
        let bytes = read.as_ref().map_or(0, |read| read.result.bytes);
        let mut took = started.elapsed();
        if is_archived {
            took = took.max(Duration::from_nanos(bytes as u64 * ARCHIVED_BYTE_NS));
        }
        let threads = tokio::runtime::Handle::current().metrics().num_workers() as u32;
        budget.end_read(bytes, (started, took), threads);
        drop(budget);
        self.respond_or_read_from_disk(&pulls, responder, read);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_rest_grows_with_the_read_and_shrinks_with_the_number_of_threads() {
        let now = Instant::now();
        for (took, threads, delay) in [
            (MS, 2, 3 * MS),
            (2 * MS, 2, 6 * MS),
            (2 * MS, 6, 2 * MS),
            (900 * MS, 2, MAX_DELAY),
        ] {
            let mut budget = Budget::default();
            assert_eq!(budget.begin_read(0), None);
            budget.end_read(1000, (now, took), threads);
            assert_eq!(budget.begin_read(0), Some(now + delay));
            // After a long pause, the delay counts from `TIMER_SLACK` before the start of the read.
            budget.end_read(1000, (now + 1000 * MS, took), threads);
            assert_eq!(budget.begin_read(0), Some(now + 999 * MS + delay));
        }
    }

    #[test]
    fn twice_as_much_as_is_appended_is_read_without_a_rest() {
        let mut budget = Budget::default();
        let now = Instant::now();
        budget.end_read(0, (now, MS), 2);
        let mut free_reads = |log_end| {
            let read = || {
                budget
                    .begin_read(log_end)
                    .is_none()
                    .then(|| budget.end_read(1024, (now, MS), 2))
            };
            std::iter::from_fn(read).count()
        };
        assert_eq!(free_reads(0), 0);
        assert_eq!(free_reads(5 * 1024), 10);
        assert_eq!(free_reads(1 << 40), 4096, "capped at MAX_CREDIT_BYTES");
    }
}
