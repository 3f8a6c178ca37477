//! Prometheus metrics of the store.

use std::collections::HashSet;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::Series;
use minimq_store::io::Space;

use crate::services::Broker;
use crate::waiting::WaitQueue;

use super::{bool_label, gauge_value};

/// The labels that RocketMQ 5.x gives to a store on a local disk.
const STORAGE_LABELS: [(&str, &str); 2] = [("storage_type", "local"), ("storage_medium", "disk")];

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let store = &broker.store;
    let log = broker.store.log();
    write_disk_space(broker, series)?;
    let mut gauge = |name, help, value| series.family(name, help)?.add(STORAGE_LABELS, value);
    let unflushed_bytes = (log.max_offset().get() - log.flushed_offset().get()).max(0);
    let help = "Bytes of the log that are not synced to the disk";
    gauge("rocketmq_storage_flush_behind_bytes", help, unflushed_bytes)?;
    let help = "Bytes of the log that are not in the queues";
    gauge(
        "rocketmq_storage_dispatch_behind_bytes",
        help,
        store.dispatch_behind_bytes(),
    )?;
    if let Ok(Some(earliest)) = store.reader().earliest_time_of_all() {
        let age = (broker.clock.now_ms() - earliest).max(0);
        let name = "rocketmq_storage_message_reserve_time_milliseconds";
        gauge(name, "Age of the oldest message", age)?;
    }
    let writable = i64::from(broker.write_problem().is_none());
    let help = "1 while messages are taken, of producers or of the master; /readyz says why not";
    gauge("minimq_storage_writable", help, writable)?;

    let recovery = store.log_store().report();
    let mut family = series.family(
        "minimq_recovery_seconds",
        "How long the last start looked at the log",
    )?;
    family.add(
        [("clean", bool_label(recovery.clean))],
        recovery.elapsed.as_secs_f64(),
    )?;
    drop(family);
    let damaged = gauge_value(store.log_store().damage().ranges().len());
    let help = "Parts of the log that are damaged and not served";
    series.one("minimq_damaged_parts", help, damaged)?;
    let last_backup_seconds = broker.log.last_backup_ms.load(Ordering::Relaxed) / 1000;
    let help = "When a backup of this broker last succeeded; 0 if none has since its start";
    series.one(
        "minimq_backup_last_success_timestamp_seconds",
        help,
        last_backup_seconds,
    )?;
    let lag = broker.log.standby_lag().unwrap_or_default();
    let help = "Age of the standby's copy; 0 on a slave, and without a standby";
    series.one("minimq_standby_lag_seconds", help, lag.as_secs_f64())?;
    let help = "Bytes of the log that the scrub has still to check in its present pass";
    series.one(
        "minimq_scrub_remaining_bytes",
        help,
        broker.scrub.remaining_bytes(),
    )?;
    write_delayed_counts(broker, series)
}

/// Used and free space of each disk of the store. The commit log's first disk has only the labels of RocketMQ 5.x;
/// further disks also have their path.
fn write_disk_space(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let config = broker.config.get().store_config();
    let mut folders = config.commit_log_paths();
    folders.extend([
        config.store_path_root_dir.join("consumequeue"),
        config.store_path_root_dir,
    ]);
    // Keep only the first folder on each disk.
    let mut devices = HashSet::new();
    folders.retain(|folder| {
        folder
            .metadata()
            .map_or(true, |status| devices.insert(status.dev()))
    });
    let space_and_path = |folder: PathBuf| {
        Some((
            broker.store.log_store().disk().space(&folder).ok()?,
            folder.display().to_string(),
        ))
    };
    let disks: Vec<_> = folders.into_iter().filter_map(space_and_path).collect();
    type SpaceGetter = fn(&Space) -> u64;
    let gauges: [(&str, &str, SpaceGetter); 2] = [
        (
            "rocketmq_storage_size_bytes",
            "Bytes used of the store's disk",
            |space| space.total.saturating_sub(space.free),
        ),
        (
            "minimq_storage_free_bytes",
            "Bytes free on the store's disk",
            |space| space.usable,
        ),
    ];
    for (name, help, bytes_of) in gauges {
        let mut family = series.family(name, help)?;
        for (index, (space, path)) in disks.iter().enumerate() {
            let bytes = i64::try_from(bytes_of(space)).unwrap_or(i64::MAX);
            match index {
                0 => family.add(STORAGE_LABELS, bytes)?,
                _ => family.add(
                    [STORAGE_LABELS[0], STORAGE_LABELS[1], ("storage_path", path)],
                    bytes,
                )?,
            }
        }
    }
    Ok(())
}

fn write_delayed_counts(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let mut family = series.family(
        "minimq_delayed_messages",
        "Messages that wait for their time",
    )?;
    for (level, queue) in WaitQueue::levels(&broker.store) {
        let waiting = queue.waiting_offsets(broker.log.tables());
        let level = level.to_string();
        family.add([("level", &level)], (waiting.end - waiting.start).max(0))?;
    }
    Ok(())
}

/// Writes the timings of each stage of a send, and the store's counters. `GET_BROKER_RUNTIME_INFO` returns the same
/// values as `send.…` and `store.…`.
pub(super) fn write_send_and_store_counters(
    broker: &Broker,
    series: &mut Series<'_>,
) -> fmt::Result {
    let sends = broker.stats.send.snapshot();
    let store_counters = broker.store.log_store().counters().snapshot();
    let with_metric_names = |subsystem, list: &[(&str, u64)]| -> Vec<(String, u64)> {
        let name = |(name, value): &(&str, u64)| (format!("minimq_{subsystem}_{name}"), *value);
        list.iter().map(name).collect()
    };
    for (name, value) in with_metric_names("send", &sends)
        .into_iter()
        .chain(with_metric_names("store", &store_counters))
    {
        let help = name.replace('_', " ");
        series.one(&name, &help, value)?;
    }
    Ok(())
}
