//! Runs the store's scrub at the configured rate. The scrub checks the commit log, the consume queues and the index for
//! damage. A *pass* checks the whole store once, in small steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use minimq_common::config::Config;
use minimq_store::Store;
use minimq_store::scrub::ScrubPass;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, in_new_thread, in_thread};
use crate::config::BrokerConfig;

/// Interval for rereading the configured rate while the scrub is idle. The first pass also begins this long after the
/// start.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Bytes checked in one step. The store reads 1 MiB at a time. A step is slightly smaller, so that the same read also
/// covers a record that crosses the step's end.
const STEP_BYTES: u64 = 960 << 10;
/// Two passes start at least as far apart as it takes to scrub this many log files. That keeps a small log from being
/// scrubbed continuously.
const MIN_FILES_PER_PASS: i64 = 16;

#[derive(Debug, Default)]
pub(crate) struct Scrub {
    remaining_bytes: AtomicI64,
    /// The fault count at the end of the last pass that found nothing new. Only faults beyond it cause a warning.
    cleared_faults: AtomicU64,
    /// The last error. Cleared by a pass without errors.
    error: Mutex<Option<String>>,
}

impl Scrub {
    /// Runs passes until the broker stops. A running step is always awaited, since it may write to the store.
    pub(crate) async fn run(
        &self,
        store: &Arc<Store>,
        config: &Config<BrokerConfig>,
        stopping: &CancellationToken,
    ) {
        let rate = || config.get().scrub_bytes_per_second.0;
        let min_pass_bytes = (store.log().file_size() * MIN_FILES_PER_PASS) as u64;
        let mut last_start: Option<Instant> = None;
        while stopping
            .run_until_cancelled(sleep(IDLE_INTERVAL))
            .await
            .is_some()
        {
            if rate() > 0
                && last_start
                    .is_none_or(|started| started.elapsed() >= time_for(min_pass_bytes, rate()))
            {
                last_start = Some(Instant::now());
                if let Err(error) = self.run_pass(store, rate, stopping).await {
                    *self.error.lock() = Some(error.to_string());
                }
            }
        }
    }

    /// Sleeps after each step to keep to `rate`, in bytes per second. A rate of 0 pauses the pass.
    async fn run_pass(
        &self,
        store: &Arc<Store>,
        rate: impl Fn() -> u64,
        stopping: &CancellationToken,
    ) -> Result<(), JoinError> {
        let (faults_before, mut last_error) = (fault_count(store), None);
        let store_for_thread = store.clone();
        let mut pass = in_thread(move || ScrubPass::begin(&store_for_thread)).await?;
        // Bytes that were checked, and for which the pass has yet to sleep.
        let mut debt_bytes = 0;
        while !pass.is_finished() && !stopping.is_cancelled() {
            let rate = rate();
            if rate == 0 {
                stopping.run_until_cancelled(sleep(IDLE_INTERVAL)).await;
            } else if debt_bytes > 0 {
                // Sleep for at most a second, so that a new rate applies soon.
                let repaid_bytes = rate.min(debt_bytes);
                stopping
                    .run_until_cancelled(sleep(time_for(repaid_bytes, rate)))
                    .await;
                debt_bytes -= repaid_bytes;
            } else {
                let (store, bytes) = (store.clone(), rate.min(STEP_BYTES));
                let checked_bytes;
                (checked_bytes, pass) =
                    in_new_thread(move || (pass.advance(&store, bytes), pass)).await?;
                self.remaining_bytes
                    .store(pass.remaining_bytes(), Ordering::Relaxed);
                debt_bytes = checked_bytes.unwrap_or_else(|error| {
                    tracing::error!(%error, "the scrub cannot check or correct a part of the store");
                    last_error = Some(error.to_string());
                    self.error.lock().clone_from(&last_error);
                    // After an error, sleep for a second: `rate` is one second's worth of bytes.
                    rate
                });
            }
        }
        *self.error.lock() = last_error;
        // A pass without new faults clears the warning. The first pass is an exception, because it may end before
        // anybody has seen the warning about faults found at startup.
        let passes = store
            .log_store()
            .counters()
            .scrub_passes
            .load(Ordering::Relaxed);
        if fault_count(store) == faults_before && passes > 1 {
            self.cleared_faults.store(faults_before, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(crate) fn remaining_bytes(&self) -> i64 {
        self.remaining_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn error(&self) -> Option<String> {
        let error = self.error.lock().clone()?;
        Some(format!(
            "the scrub cannot check or correct a part of the store: {error}"
        ))
    }

    /// A warning if damage was recently found in the consume queues or the index.
    pub(crate) fn warning(&self, store: &Store) -> Option<String> {
        let recent = fault_count(store).saturating_sub(self.cleared_faults.load(Ordering::Relaxed));
        (recent > 0).then(|| {
            format!(
                "queues or index were damaged and are rebuilt from the log (faults: {recent}; the scrub has {} bytes \
                 left in its pass). Check the disk; the broker's log has the details",
                self.remaining_bytes()
            )
        })
    }
}

fn time_for(bytes: u64, rate: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64)
}

/// The number of faults that startup, readers and the scrub have found in consume queues and index. Damage to the
/// commit log is tracked separately.
fn fault_count(store: &Store) -> u64 {
    let counters = store.log_store().counters();
    [
        &counters.corrected_entries,
        &counters.rebuilt_queues,
        &counters.index_rebuilds,
    ]
    .iter()
    .map(|counter| counter.load(Ordering::Relaxed))
    .sum()
}
