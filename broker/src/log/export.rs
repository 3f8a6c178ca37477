//! Writes the exports of topics, groups, consumer offsets and delay offsets, periodically and at shutdown.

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

/// If an export takes time `t`, the table's next export starts at least `THROTTLE_FACTOR * t` after this one began.
const THROTTLE_FACTOR: u32 = 20;

#[derive(Clone, Copy)]
struct ExportSchedule {
    name: &'static str,
    throttled_until: Instant,
    last_check: Instant,
    exported_version: Option<DataVersion>,
}

impl Log {
    pub(crate) async fn export_periodically(
        self: &Arc<Self>,
        stopping: &CancellationToken,
        settings_changed: &Notify,
    ) {
        let now = Instant::now();
        let mut files = [TOPICS, GROUPS, OFFSETS, DELAYS].map(|name| ExportSchedule {
            name,
            throttled_until: now,
            last_check: now,
            exported_version: None,
        });
        loop {
            let earliest_export = files.iter().map(|file| self.next_export(file)).min();
            tokio::select! {
                () = stopping.cancelled() => return,
                () = settings_changed.notified() => continue,
                () = tokio::time::sleep_until(earliest_export.unwrap_or(now)) => {}
            }
            let log = self.clone();
            let exporting = tokio::task::spawn_blocking(move || {
                files.iter_mut().for_each(|file| log.export_if_due(file));
                log.save_filters();
                files
            });
            match exporting.await {
                Ok(updated) => files = updated,
                Err(error) => return tracing::error!(%error, "the tables are no longer exported"),
            }
        }
    }

    fn next_export(&self, file: &ExportSchedule) -> Instant {
        let config = self.config.get();
        let period = match file.name {
            DELAYS => config.store.flush_delay_offset_interval,
            _ => config.broker.flush_consumer_offset_interval,
        };
        file.throttled_until
            .max(file.last_check + Duration::from_millis(period.max(100) as u64))
    }

    fn export_if_due(&self, file: &mut ExportSchedule) {
        let started = Instant::now();
        if self.next_export(file) > started {
            return;
        }
        // The offset tables have no version. The consumer offsets use their count of changes instead, and the delay
        // offsets use their sum.
        let version_from_counter = |counter| DataVersion {
            counter,
            timestamp: 0,
        };
        let version = Some(match file.name {
            TOPICS => self.tables().topics.version(),
            GROUPS => self.tables().groups.version(),
            OFFSETS => version_from_counter(self.tables().offsets.change_count()),
            _ => version_from_counter(self.tables().delay.to_wrapper().offset_table.values().sum()),
        });
        if file.exported_version != version && self.export(file.name) {
            file.exported_version = version;
        }
        file.last_check = started;
        file.throttled_until = started + started.elapsed() * THROTTLE_FACTOR;
    }

    /// Writes a file, and returns whether that succeeded. A failure is logged.
    fn export(&self, name: &'static str) -> bool {
        // With a gap in the journal, the tables may be incomplete, so keep the earlier exports, which a repair of the
        // journal needs.
        if self.journal.gap().is_some() {
            return false;
        }
        let content = || {
            let content = table_json(self.tables(), name, Fastjson);
            // Fsync the log before exporting offsets. Otherwise, after a power cut, the file could have offsets beyond
            // the surviving messages, and a RocketMQ broker started on this store would trust them. The store itself
            // logs a failed fsync.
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

    /// Writes the last exports, before the store is closed.
    pub(crate) fn export_all(&self) {
        for name in [TOPICS, GROUPS, OFFSETS, DELAYS] {
            self.export(name);
        }
        if let Err(error) = self.journal.log().exports.forget_previous_checksums() {
            tracing::error!(%error, "cannot save");
        }
        self.save_filters();
    }

    /// Saves the SQL filters, except those that have had no consumer for `filterDataCleanTimeSpan`.
    fn save_filters(&self) {
        let keep_ms = self.config.get().broker.filter_data_clean_time_span;
        self.tables().filters.save(self.clock.now_ms(), keep_ms);
    }
}

pub(super) fn table_json(tables: &Tables, name: &str, flavour: Flavour) -> Vec<u8> {
    match name {
        TOPICS => tables.topics.to_body().to_json_pretty(flavour),
        GROUPS => tables.groups.to_body().to_json_pretty(flavour),
        OFFSETS => tables.offsets.to_wrapper().to_json_pretty(flavour),
        _ => tables.delay.to_wrapper().to_json_pretty(flavour),
    }
}
