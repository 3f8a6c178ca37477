//! Once a second, a master writes its retention periods and corrections to the journal, if they differ from the
//! recorded ones. Otherwise a later master with other settings or another clock could expire messages early.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::base::{Refusal, in_thread};
use crate::log::Log;
use crate::state::{Change, ExpiryEdit, topic_retention_hours};

const TICK_INTERVAL: Duration = Duration::from_secs(1);

impl Log {
    pub(crate) async fn run_expiry_clock(self: Arc<Self>, stopping: CancellationToken) {
        let recording_loop = async {
            loop {
                if !self.pending_expiry_edits().is_empty() {
                    let log = self.clone();
                    // Ignore errors: the next tick retries, and a failing journal reports itself to the health check.
                    let _ = in_thread(move || log.write_expiry_edits()).await;
                }
                tokio::time::sleep(TICK_INTERVAL).await;
            }
        };
        tokio::join!(
            self.expiry_clock.clone().run_monitor(stopping.clone()),
            stopping.run_until_cancelled(recording_loop)
        );
    }

    /// Called after an admin request has set `fileReservedTime`. The new value overrides the recorded periods at once,
    /// even if writing it to the journal fails. A later tick repeats the write.
    pub(crate) fn on_retention_set_by_request(&self) {
        let recorded = self.tables().expiry.retention_periods();
        self.expiry_clock.retention_origin.lock().overridden = Some(recorded);
        let _ = self.write_expiry_edits();
    }

    /// The earlier `fileReservedTime` that still applies to a topic's oldest messages. Returns 0 if that time is not
    /// above the current setting, or if the topic has a retention of its own.
    pub(crate) fn former_retention_hours(&self, topic: &str) -> i64 {
        let topic_hours = self
            .tables()
            .topics
            .get(topic)
            .as_deref()
            .and_then(topic_retention_hours);
        let former = self
            .expiry_clock
            .extended_retention_hours(self.store.log().min_offset().get());
        former.filter(|_| topic_hours.is_none()).unwrap_or(0)
    }

    fn pending_expiry_edits(&self) -> Vec<ExpiryEdit> {
        if self.config.get().is_slave() {
            return Vec::new();
        }
        let recorded = &self.tables().expiry;
        let periods = self.expiry_clock.retention_periods();
        let periods_edit = (periods != recorded.retention_periods())
            .then_some(ExpiryEdit::RetentionPeriods(periods));
        let corrections = recorded.corrections();
        let corrections_edit = self.expiry_clock.monitor.lock().pending_edit(corrections);
        periods_edit.into_iter().chain(corrections_edit).collect()
    }

    /// Blocks on disk I/O.
    pub(crate) fn write_expiry_edits(&self) -> Result<(), Refusal> {
        let mut writer = self.writer()?;
        for edit in self.pending_expiry_edits() {
            if !writer.is_from_log() {
                // The journal has no snapshot yet, because a broker that was never used keeps its log empty. Change
                // only the table, and the first snapshot will include the edit.
                self.tables().expiry.apply(edit);
                continue;
            }
            writer.write([Change::Expiry(edit.clone())])?;
            match edit {
                ExpiryEdit::Corrections { .. } => {
                    // While the clock is behind, even the record just written extends the last correction. Recording
                    // that extension would extend the correction again, without end. So the monitor asks for no new
                    // record while the log still ends at this offset.
                    self.expiry_clock.monitor.lock().recorded_end = writer.end()
                }
                ExpiryEdit::RetentionPeriods(periods) if periods.len() > 1 => tracing::warn!(
                    hours = periods[0].hours,
                    "older messages keep the longer fileReservedTime that they had: to end that, set the key with \
                     `mqadmin broker alter`"
                ),
                ExpiryEdit::RetentionPeriods(_) => {}
            }
        }
        Ok(())
    }
}
