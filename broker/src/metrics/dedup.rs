//! Prometheus metrics of send deduplication.

use std::fmt;

use minimq_common::monitoring::Series;

use crate::services::Broker;

use super::gauge_value;

pub(super) fn write_metrics(broker: &Broker, writer: &mut Series<'_>) -> fmt::Result {
    let dedup = &broker.sends.dedup;
    let windows = dedup.stats();
    let mut family = writer.family(
        "minimq_dedup_window_seconds",
        "Age up to which a repeat of any message is recognised",
    )?;
    for window in &windows {
        family.add([("topic", &window.topic)], window.covered_s)?;
    }
    drop(family);
    let mut family = writer.family(
        "minimq_dedup_configured_seconds",
        "The attribute dedup.window, or the default window for deduplication ids",
    )?;
    for window in &windows {
        family.add([("topic", &window.topic)], window.configured_s)?;
    }
    drop(family);
    let mut family = writer.family(
        "minimq_dedup_duplicate_messages",
        "Messages that were sent again, and not stored again",
    )?;
    for window in &windows {
        family.add([("topic", &window.topic)], window.duplicates)?;
    }
    drop(family);
    writer.one(
        "minimq_dedup_memory_bytes",
        "Memory that counts to maxDedupBytes",
        gauge_value(dedup.bytes()),
    )
}
