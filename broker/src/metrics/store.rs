//! Metrics of the store: its content, its lag, and the number and duration of its operations.

use std::collections::HashSet;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use minimq_common::monitoring::Series;
use minimq_store::internal::all_counters;
use minimq_store::io::Space;

use crate::services::Broker;
use crate::waiting::WaitQueue;

use super::{count, flag};

/// The labels that RocketMQ 5.x gives to a store on a local disk.
const STORAGE_LABELS: [(&str, &str); 2] = [("storage_type", "local"), ("storage_medium", "disk")];

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let store = &broker.store;
    let log = broker.store.log();
    disks(broker, series)?;
    let mut gauge = |name, help, value| series.family(name, help)?.add(STORAGE_LABELS, value);
    let behind = (log.max_offset().get() - log.flushed_offset().get()).max(0);
    let help = "Bytes of the log that are not synced to the disk";
    gauge("rocketmq_storage_flush_behind_bytes", help, behind)?;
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

    let report = store.log_store().report();
    let mut family = series.family(
        "minimq_recovery_seconds",
        "How long the last start looked at the log",
    )?;
    family.add(
        [("clean", flag(report.clean))],
        report.elapsed.as_secs_f64(),
    )?;
    drop(family);
    let damaged = count(store.log_store().damage().ranges().len());
    let help = "Parts of the log that are damaged and not served";
    series.one("minimq_damaged_parts", help, damaged)?;
    let backed_up = broker.log.last_backup_ms.load(Ordering::Relaxed) / 1000;
    let help = "When a backup of this broker last succeeded; 0 if none has since its start";
    series.one(
        "minimq_backup_last_success_timestamp_seconds",
        help,
        backed_up,
    )?;
    let help = "Bytes of the log that the scrub has still to check in its present pass";
    series.one(
        "minimq_scrub_remaining_bytes",
        help,
        broker.scrub.remaining_bytes(),
    )?;
    delayed(broker, series)
}

/// Used and free space of each disk of the store. The commit log's first disk has only the labels of RocketMQ 5.x;
/// further disks also have their path.
fn disks(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let config = broker.config.get().store_config();
    let mut folders = config.commit_log_paths();
    folders.extend([
        config.store_path_root_dir.join("consumequeue"),
        config.store_path_root_dir,
    ]);
    // Keep one folder for each device.
    let mut devices = HashSet::new();
    folders.retain(|folder| {
        folder
            .metadata()
            .map_or(true, |status| devices.insert(status.dev()))
    });
    let space = |folder: PathBuf| {
        Some((
            broker.store.log_store().disk().space(&folder).ok()?,
            folder.display().to_string(),
        ))
    };
    let disks: Vec<_> = folders.into_iter().filter_map(space).collect();
    type Bytes = fn(&Space) -> u64;
    let gauges: [(&str, &str, Bytes); 2] = [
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
    for (name, help, bytes) in gauges {
        let mut family = series.family(name, help)?;
        for (index, (space, path)) in disks.iter().enumerate() {
            let bytes = i64::try_from(bytes(space)).unwrap_or(i64::MAX);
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

/// The number of pending delayed messages, by delay level.
fn delayed(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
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

/// How long the stages of sends take, and the counters of the store. Request 28 returns them as `send.…` and `store.…`.
pub(super) fn stages(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let sends = broker.stats.send.snapshot();
    let store_counters = all_counters(&broker.store);
    let named = |part, list: &[(&str, u64)]| -> Vec<(String, u64)> {
        let name = |(name, value): &(&str, u64)| (format!("minimq_{part}_{name}"), *value);
        list.iter().map(name).collect()
    };
    for (name, value) in named("send", &sends)
        .into_iter()
        .chain(named("store", &store_counters))
    {
        let help = name.replace('_', " ");
        series.one(&name, &help, value)?;
    }
    Ok(())
}
