//! Metrics of the process, named as in Prometheus' own client libraries.

use std::fmt;

use crate::memory::Memory;
use crate::system;

use super::{Series, Total};

/// Leaves out what the kernel does not report.
pub(super) fn write_metrics(writer: &mut Series<'_>) -> fmt::Result {
    if let Ok(memory) = Memory::of_self() {
        let bytes = i64::try_from(memory.rss).unwrap_or(i64::MAX);
        writer.one("process_resident_memory_bytes", "Resident memory", bytes)?;
        let bytes = i64::try_from(memory.rss_anon).unwrap_or(i64::MAX);
        let help = "Resident memory without mapped files";
        writer.one("process_resident_anonymous_memory_bytes", help, bytes)?;
    }
    let help = "Processor time of the program and of the kernel for it";
    writer.one(
        "process_cpu_seconds",
        help,
        Total(system::cpu_time().as_secs_f64()),
    )?;
    if let Some(files) = system::open_files() {
        let open = i64::try_from(files).unwrap_or(i64::MAX);
        writer.one("process_open_fds", "Open files and connections", open)?;
    }
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let limit = limit.map_or(f64::INFINITY, |limit| limit as f64);
    writer.one(
        "process_max_fds",
        "Files and connections that may be open",
        limit,
    )
}
