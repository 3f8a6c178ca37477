//! Exports the tables to their files, from time to time and at a stop.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::DataVersion;
use minimq_protocol::json::Flavour::{self, Fastjson};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::log::exports::{DELAYS, GROUPS, OFFSETS, TOPICS};
use crate::state::Tables;

use super::Log;

/// Exporting a table takes at most this fraction of the time.
const REST: u32 = 20;

/// When a file is exported next, and the version of its table at the last export.
#[derive(Clone, Copy)]
struct Schedule {
    name: &'static str,
    rested: Instant,
    last: Instant,
    exported: Option<DataVersion>,
}

impl Log {
    /// Exports the tables that have changed, until the broker stops.
    pub(crate) async fn export_periodically(
        self: &Arc<Self>,
        stopping: &CancellationToken,
        settings_changed: &Notify,
    ) {
        let now = Instant::now();
        let mut files = [TOPICS, GROUPS, OFFSETS, DELAYS].map(|name| Schedule {
            name,
            rested: now,
            last: now,
            exported: None,
        });
        loop {
            let first = files.iter().map(|file| self.next_export(file)).min();
            tokio::select! {
                () = stopping.cancelled() => return,
                () = settings_changed.notified() => continue,
                () = tokio::time::sleep_until(first.unwrap_or(now)) => {}
            }
            let log = self.clone();
            let exporting = tokio::task::spawn_blocking(move || {
                files.iter_mut().for_each(|file| log.export_if_due(file));
                log.save_filters();
                files
            });
            match exporting.await {
                Ok(later) => files = later,
                Err(error) => return tracing::error!(%error, "the tables are no longer exported"),
            }
        }
    }

    fn next_export(&self, file: &Schedule) -> Instant {
        let keys = self.config.get();
        let period = match file.name {
            DELAYS => keys.store.flush_delay_offset_interval,
            _ => keys.broker.flush_consumer_offset_interval,
        };
        file.rested
            .max(file.last + Duration::from_millis(period.max(100) as u64))
    }

    fn export_if_due(&self, file: &mut Schedule) {
        let begun = Instant::now();
        if self.next_export(file) > begun {
            return;
        }
        let counted = |counter| DataVersion {
            counter,
            timestamp: 0,
        };
        let version = Some(match file.name {
            TOPICS => self.tables().topics.version(),
            GROUPS => self.tables().groups.version(),
            OFFSETS => counted(self.tables().offsets.changes()),
            _ => counted(self.tables().delay.to_wrapper().offset_table.values().sum()),
        });
        if file.exported != version && self.export(file.name) {
            file.exported = version;
        }
        file.last = begun;
        file.rested = begun + begun.elapsed() * REST;
    }

    /// Writes a file. A failure is logged.
    fn export(&self, name: &'static str) -> bool {
        // A repair needs the files as they were before the gap was found.
        if self.journal.gap().is_some() {
            return false;
        }
        let content = || {
            let content = table_json(self.tables(), name, Fastjson);
            // RocketMQ would trust a progress whose messages a power cut has removed. The store logs a failed sync.
            if matches!(name, OFFSETS | DELAYS) {
                let _ = self.store.log_store().flush();
            }
            content
        };
        let written = self.journal.log().exports.write(name, content);
        written
            .inspect_err(|error| tracing::error!(%error, "cannot save"))
            .is_ok()
    }

    /// Exports everything, for a stop.
    pub(crate) fn export_all(&self) {
        for name in [TOPICS, GROUPS, OFFSETS, DELAYS] {
            self.export(name);
        }
        if let Err(error) = self.journal.log().exports.finish() {
            tracing::error!(%error, "cannot save");
        }
        self.save_filters();
    }

    fn save_filters(&self) {
        let keep_ms = self.config.get().broker.filter_data_clean_time_span;
        self.tables().filters.save(self.clock.now_ms(), keep_ms);
    }
}

/// The content of the file with this name.
pub(super) fn table_json(tables: &Tables, name: &str, flavour: Flavour) -> Vec<u8> {
    match name {
        TOPICS => tables.topics.to_body().to_json_pretty(flavour),
        GROUPS => tables.groups.to_body().to_json_pretty(flavour),
        OFFSETS => tables.offsets.to_wrapper().to_json_pretty(flavour),
        _ => tables.delay.to_wrapper().to_json_pretty(flavour),
    }
}
