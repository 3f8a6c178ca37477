//! Prometheus gauges for faults of the broker's machine, and for its disk timings. Collecting them needs no disk I/O,
//! so it works while the disk hangs.

use std::fmt;

use minimq_common::monitoring::Series;

use crate::ha::MachineFault;
use crate::services::Broker;

pub(super) fn write_metrics(broker: &Broker, writer: &mut Series<'_>) -> fmt::Result {
    let replication = &broker.replication;
    let current_fault = replication.machine_fault();
    for (fault, name, help) in [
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
        writer.one(name, help, i64::from(current_fault == Some(fault)))?;
    }
    let help = "How long the oldest unfinished write or sync of the log has waited";
    let stall_seconds = replication.disk_stall_ms() as f64 / 1e3;
    writer.one("minimq_disk_stall_seconds", help, stall_seconds)?;
    let help = "The usual time of the log's recent syncs; 0 if there were too few";
    let median_seconds = replication.sync_times().unwrap_or_default().median_us as f64 / 1e6;
    writer.one("minimq_disk_sync_seconds", help, median_seconds)
}
