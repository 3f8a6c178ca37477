//! Prometheus metrics of faults of the broker's machine (a hung disk, a slow disk, an unreachable master), and the disk
//! timings behind them. They need no disk I/O, so they work while the disk hangs.

use std::fmt;

use minimq_common::monitoring::Series;

use crate::ha::MachineFault;
use crate::services::Broker;

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let replication = &broker.replication;
    let found = replication.machine_fault();
    for (sickness, name, help) in [
        (
            MachineFault::HungDisk,
            "minimq_disk_hung",
            "1 while a write or sync has waited for over 3 s",
        ),
        (
            MachineFault::SlowDisk,
            "minimq_disk_slow",
            "1 while the name servers find this disk much slower than those of the other members",
        ),
        (
            MachineFault::Unreachable,
            "minimq_replication_unreachable",
            "1 for 30 s after this master was replaced because its slaves could not reach it",
        ),
    ] {
        series.one(name, help, i64::from(found == Some(sickness)))?;
    }
    let help = "How long the oldest unfinished write or sync of the log has waited";
    let stall = replication.disk_stall_ms() as f64 / 1e3;
    series.one("minimq_disk_stall_seconds", help, stall)?;
    let help = "The usual time of the log's recent syncs; 0 if there were too few";
    let median = replication.sync_times().unwrap_or_default().median_us as f64 / 1e6;
    series.one("minimq_disk_sync_seconds", help, median)
}
