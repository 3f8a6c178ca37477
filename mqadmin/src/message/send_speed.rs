//! Collects the throughput and latency percentiles that `mqadmin topic produce --count` reports.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use serde_json::json;

const BUCKET_MICROS: u128 = 10;

/// Measures the sends that have succeeded.
#[derive(Default)]
pub(crate) struct SendSpeed {
    /// The number of sends for each latency in microseconds, rounded up to a multiple of `BUCKET_MICROS`.
    latency_histogram: BTreeMap<u128, u64>,
    count: u64,
    bytes: u64,
}

impl SendSpeed {
    pub(crate) fn record(&mut self, body_len: usize, latency: Duration) {
        let bucket = latency.as_micros().next_multiple_of(BUCKET_MICROS);
        *self.latency_histogram.entry(bucket).or_default() += 1;
        self.count += 1;
        self.bytes += body_len as u64;
    }

    fn percentile_ms(&self, percent: u64) -> f64 {
        let mut seen = 0;
        let bucket = self.latency_histogram.iter().find(|(_, sends)| {
            seen += **sends;
            seen * 100 >= self.count * percent
        });
        bucket.map_or(0.0, |(micros, _)| *micros as f64 / 1000.0)
    }

    pub(crate) fn add_to(&self, report: Report, elapsed: Duration) -> Report {
        let [rate, byte_rate] =
            [self.count, self.bytes].map(|total| (total as f64 / elapsed.as_secs_f64()) as u64);
        let [p50, p99, max] = [50, 99, 100].map(|percent| self.percentile_ms(percent));
        let json = json!({
            "messagesPerSecond": rate,
            "bytesPerSecond": byte_rate,
            "p50Ms": p50,
            "p99Ms": p99,
            "maxMs": max,
        });
        report.with_field("speed", json).line(format!(
            "{rate} messages/s, {}/s; latency p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.2} ms",
            text::size(byte_rate)
        ))
    }
}
