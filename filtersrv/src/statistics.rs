//! The statistics of one filter. They are updated once for each batch, and reported on request and in the log.

use hdrhistogram::Histogram;

#[derive(Debug, Default)]
pub(crate) struct BatchCounts {
    pub(crate) kept: u64,
    pub(crate) dropped: u64,
    pub(crate) failed: u64,
    /// The number of consecutive failures at the end of the batch.
    pub(crate) trailing_failures: u64,
    pub(crate) error: Option<String>,
    /// Time for each message, ns.
    pub(crate) nanos: Vec<u64>,
}

impl BatchCounts {
    pub(crate) fn evaluated(&self) -> u64 {
        self.kept + self.dropped + self.failed
    }
}

/// The sums over all batches.
#[derive(Debug)]
pub(crate) struct Statistics {
    pub(crate) kept: u64,
    pub(crate) dropped: u64,
    pub(crate) failed: u64,
    pub(crate) consecutive_failures: u64,
    pub(crate) last_error: Option<String>,
    /// The time per message, from 1 ns to 10 s, with one significant digit. `None` only if the library rejects those
    /// bounds.
    times: Option<Histogram<u32>>,
    /// The number of received messages when the statistics were last logged.
    received_at_last_log: u64,
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            kept: 0,
            dropped: 0,
            failed: 0,
            consecutive_failures: 0,
            last_error: None,
            times: Histogram::new_with_bounds(1, 10_000_000_000, 1).ok(),
            received_at_last_log: 0,
        }
    }
}

impl Statistics {
    pub(crate) fn add(&mut self, counts: BatchCounts) {
        self.kept += counts.kept;
        self.dropped += counts.dropped;
        self.failed += counts.failed;
        if counts.kept + counts.dropped > 0 {
            self.consecutive_failures = 0;
        }
        self.consecutive_failures += counts.trailing_failures;
        if counts.error.is_some() {
            self.last_error = counts.error;
        }
        if let Some(times) = &mut self.times {
            for nanos in counts.nanos {
                times.saturating_record(nanos);
            }
        }
    }

    pub(crate) fn received(&self) -> u64 {
        self.kept + self.dropped + self.failed
    }

    /// A quantile of the time for one message, ns.
    pub(crate) fn quantile(&self, quantile: f64) -> u64 {
        self.times
            .as_ref()
            .map_or(0, |times| times.value_at_quantile(quantile))
    }

    /// Whether messages were received since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        let received = self.received();
        std::mem::replace(&mut self.received_at_last_log, received) != received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_quantiles_and_failures_in_a_row() {
        let mut sums = Statistics::default();
        let failing = || BatchCounts {
            failed: 2,
            trailing_failures: 2,
            error: Some("why".into()),
            ..BatchCounts::default()
        };
        sums.add(failing());
        sums.add(failing());
        assert_eq!(sums.consecutive_failures, 4);
        let nanos = (1..=100).map(|n| n * 1000).collect();
        sums.add(BatchCounts {
            kept: 60,
            dropped: 40,
            nanos,
            ..BatchCounts::default()
        });
        assert_eq!(sums.consecutive_failures, 0);
        assert_eq!(sums.received(), 4 + 60 + 40);
        assert_eq!(sums.last_error.as_deref(), Some("why"));
        // The exact quantiles are 50,000 and 99,000 ns, but the histogram keeps only one significant digit.
        assert!(
            (45_000..=56_000).contains(&sums.quantile(0.5)),
            "{}",
            sums.quantile(0.5)
        );
        assert!(
            (92_000..=110_000).contains(&sums.quantile(0.99)),
            "{}",
            sums.quantile(0.99)
        );
        assert!(sums.take_changed());
        assert!(!sums.take_changed());
    }
}
