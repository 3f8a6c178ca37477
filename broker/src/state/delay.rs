//! The delivery progress of delayed messages. Each delay level has its own queue, with queue id `level - 1`. The table
//! also wakes the delivery thread when a delayed message is stored.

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
    arrival_signal: Signal,
    arrivals: AtomicU64,
    /// The value of `arrivals` when the last finished round began.
    processed_arrivals: watch::Sender<u64>,
}

impl DelayQueue {
    /// Signals that a delayed message was stored.
    pub fn arrived(&self) {
        self.arrivals.fetch_add(1, Ordering::Release);
        self.arrival_signal.notify();
    }

    /// Wakes the delivery thread, and returns when it has gone through all levels.
    pub(crate) async fn wait_for_next_round(&self) {
        self.arrived();
        let target = self.arrivals();
        let mut processed = self.processed_arrivals.subscribe();
        // `self` owns the sender, so this cannot fail.
        let _ = processed.wait_for(|arrivals| *arrivals >= target).await;
    }

    pub(crate) fn round_finished(&self, arrivals_at_start: u64) {
        self.processed_arrivals.send_replace(arrivals_at_start);
    }

    /// The table as the body of `GET_ALL_DELAY_OFFSET` and of `delayOffset.json`.
    pub fn to_wrapper(&self) -> DelayOffsetWrapper {
        DelayOffsetWrapper {
            offset_table: self.offsets.lock().clone(),
        }
    }

    pub(crate) fn replace(&self, table: DelayOffsetWrapper) {
        *self.offsets.lock() = table.offset_table;
    }

    /// Caps each offset at the end of its queue. After a crash, the saved offsets may be ahead of the recovered commit
    /// log, and delivery would then skip the next delayed messages.
    pub(crate) fn clamp_to_queue_ends(&self, end_of_queue: impl Fn(i32) -> i64) {
        let mut has_lowered = false;
        for (level, offset) in self.offsets.lock().iter_mut() {
            let queue_id = level.saturating_sub(1);
            let end = end_of_queue(queue_id);
            has_lowered |= *offset > end;
            *offset = end.min(*offset);
        }
        if has_lowered {
            tracing::warn!(
                "offsets of delayed messages lay beyond the ends of their queues: delivery goes on with the next \
                 messages"
            );
        }
    }

    /// The offset of a level's next message; `None` if the level has delivered nothing yet.
    pub(crate) fn offset(&self, level: i32) -> Option<i64> {
        self.offsets.lock().get(&level).copied()
    }

    pub(crate) fn raise(&self, level: i32, next: i64) {
        let mut offsets = self.offsets.lock();
        let offset = offsets.entry(level).or_insert(next);
        *offset = next.max(*offset);
    }

    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Acquire)
    }

    /// Sleeps until `is_done` returns true, for at most `timeout`. Each new message triggers a call of `is_done`.
    pub(crate) fn wait(&self, timeout: Duration, is_done: impl FnMut() -> bool) {
        self.arrival_signal.wait(timeout, is_done);
    }
}
