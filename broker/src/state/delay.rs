//! The delivery progress of delayed messages: the next queue offset of each delay level. Also wakes the delivery thread
//! when a new delayed message is stored.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use minimq_protocol::body::DelayOffsetWrapper;
use minimq_store::signal::Signal;
use tokio::sync::watch;

use crate::base::Mutex;

/// The next offset to deliver for each delay level.
#[derive(Debug, Default)]
pub struct DelayQueue {
    offsets: Mutex<BTreeMap<i32, i64>>,
    arrival: Signal,
    arrivals: AtomicU64,
    /// The value of `arrivals` at the start of the last finished round of delivery.
    finished: watch::Sender<u64>,
}

impl DelayQueue {
    /// Signals that a delayed message was stored.
    pub fn arrived(&self) {
        self.arrivals.fetch_add(1, Ordering::Release);
        self.arrival.notify();
    }

    /// Wakes the delivery thread, and returns when it has gone through all levels.
    pub(crate) async fn next_round(&self) {
        self.arrived();
        let target = self.arrivals();
        let mut finished = self.finished.subscribe();
        // `self` owns the sender, so this cannot fail.
        let _ = finished.wait_for(|seen| *seen >= target).await;
    }

    /// Records that the round that began after `seen` arrivals has gone through all levels.
    pub(crate) fn round_finished(&self, seen: u64) {
        self.finished.send_replace(seen);
    }

    /// The table as the body of `GET_ALL_DELAY_OFFSET` and of `delayOffset.json`.
    pub fn to_wrapper(&self) -> DelayOffsetWrapper {
        DelayOffsetWrapper {
            offset_table: self.offsets.lock().clone(),
        }
    }

    /// Replaces all offsets, with those of a file or of another table.
    pub(crate) fn replace(&self, table: DelayOffsetWrapper) {
        *self.offsets.lock() = table.offset_table;
    }

    /// Reduces offsets beyond the end of their queue to that end. A file may be newer than the log, and such an offset
    /// would skip the next delayed messages.
    pub(crate) fn lower_to_ends(&self, end_of_queue: impl Fn(i32) -> i64) {
        let mut has_lowered = false;
        for (level, offset) in self.offsets.lock().iter_mut() {
            let end = end_of_queue(level.saturating_sub(1));
            has_lowered |= *offset > end;
            *offset = end.min(*offset);
        }
        if has_lowered {
            tracing::warn!(
                "offsets of delayed messages lay beyond the ends of their queues: delivery goes on with the next messages"
            );
        }
    }

    /// The offset of a level's next message; `None` if the level has delivered nothing yet.
    pub(crate) fn offset(&self, level: i32) -> Option<i64> {
        self.offsets.lock().get(&level).copied()
    }

    /// Raises a level's offset to at least `next`.
    pub(crate) fn raise(&self, level: i32, next: i64) {
        let mut offsets = self.offsets.lock();
        let known = offsets.entry(level).or_insert(next);
        *known = next.max(*known);
    }

    /// How many delayed messages have arrived since the start.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Acquire)
    }

    /// Sleeps until `is_done` returns true, for at most `timeout`. Checks it after each new message.
    pub(crate) fn wait(&self, timeout: Duration, is_done: impl FnMut() -> bool) {
        self.arrival.wait(timeout, is_done);
    }
}
