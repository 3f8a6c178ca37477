//! Per-topic transaction metrics (`BrokerMetricsManager` of RocketMQ 5.3.3). A transaction starts when its half message
//! is stored.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Upper bounds of the buckets of the commit latency histogram, in seconds. One more bucket has all longer times.
pub(crate) const FINISH_ENDS_S: [u64; 6] = [5, 60, 600, 3600, 43_200, 86_400];

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The message was committed, and can be consumed.
    Commit,
    /// The message was rolled back.
    Rollback,
    /// The broker abandoned the transaction, because its producer never reported an outcome.
    GivenUp,
}

/// Counts of one topic since the broker started.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    open: AtomicI64,
    /// The number of transactions that were rolled back.
    pub rolled_back: AtomicU64,
    /// The commit latency histogram: the number of committed transactions in each bucket of `FINISH_ENDS_S`.
    pub committed: [AtomicU64; FINISH_ENDS_S.len() + 1],
    /// The sum of all commit latencies, in seconds.
    pub seconds: AtomicU64,
}

impl Transactions {
    /// Records the start of a transaction.
    pub(crate) fn begun(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the end of a transaction that started `age_ms` ago. `was_counted_open` is false if the transaction
    /// started before this broker did.
    pub(crate) fn ended(&self, ending: Ending, age_ms: i64, was_counted_open: bool) {
        if was_counted_open {
            self.open.fetch_sub(1, Ordering::Relaxed);
        }
        match ending {
            Ending::GivenUp => {}
            Ending::Rollback => {
                self.rolled_back.fetch_add(1, Ordering::Relaxed);
            }
            Ending::Commit => {
                let seconds = u64::try_from(age_ms / 1000).unwrap_or(0);
                let bucket = FINISH_ENDS_S
                    .iter()
                    .filter(|upper_bound| seconds > **upper_bound)
                    .count();
                if let Some(count) = self.committed.get(bucket) {
                    count.fetch_add(1, Ordering::Relaxed);
                }
                self.seconds.fetch_add(seconds, Ordering::Relaxed);
            }
        }
    }

    /// The number of transactions that have not ended.
    pub(crate) fn open(&self) -> i64 {
        self.open.load(Ordering::Relaxed).max(0)
    }
}
