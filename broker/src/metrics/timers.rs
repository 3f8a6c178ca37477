//! Prometheus metrics of timers.

use std::fmt;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::{Histogram, Series};

use crate::services::Broker;
use crate::waiting::LATENESS_BUCKETS_MS;

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    // Only the master reports these, because dashboards sum over all brokers.
    if broker.config.get().is_slave() {
        return Ok(());
    }
    let timers = &broker.waiting.timers;
    series.one(
        "minimq_timer_waiting_messages",
        "Timed messages that wait",
        broker.waiting.waiting_timers(),
    )?;
    series.one(
        "minimq_timer_recalled_messages",
        "Timed messages recalled",
        timers.recalled.load(Ordering::Relaxed),
    )?;
    let seconds = |ms: f64| ms / 1000.0;
    let upper_bounds = LATENESS_BUCKETS_MS
        .iter()
        .map(|bound_ms| seconds(*bound_ms as f64))
        .chain([f64::INFINITY]);
    let lateness = Histogram {
        sum: seconds(timers.lateness_sum_ms.load(Ordering::Relaxed) as f64),
        classes: upper_bounds
            .zip(
                timers
                    .lateness_counts
                    .iter()
                    .map(|count| count.load(Ordering::Relaxed)),
            )
            .collect(),
    };
    series.one(
        "minimq_timer_lateness_seconds",
        "How long after their time timed messages were delivered",
        lateness,
    )
}
