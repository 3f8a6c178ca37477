//! The master puts its corrections and its `fileReservedTime` into the journal.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::base::{Refusal, in_thread};
use crate::log::Log;
use crate::state::{Change, ExpiryEdit, own_hours};

const TICK: Duration = Duration::from_secs(1);

impl Log {
    /// Watches the clock, until the broker stops.
    pub(crate) async fn keep_expiry_terms(self: Arc<Self>, stopping: CancellationToken) {
        let record = async {
            loop {
                if !self.unrecorded_terms().is_empty() {
                    let log = self.clone();
                    // The next tick tries again, and a journal that fails tells health by itself.
                    let _ = in_thread(move || log.record_expiry_terms()).await;
                }
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::join!(
            self.expiry_clock.clone().keep_watching(stopping.clone()),
            stopping.run_until_cancelled(record)
        );
    }

    /// After a request has set `fileReservedTime`. It counts at once, even if the journal takes it only later.
    pub(crate) fn note_requested_time(&self) {
        let recorded = self.tables().expiry.log_times();
        self.expiry_clock.key_origin.lock().overridden = Some(recorded);
        let _ = self.record_expiry_terms();
    }

    /// The `fileReservedTime` of a topic's oldest messages, if that is above the key and the topic has no time of its own. Otherwise 0.
    pub(crate) fn former_hours(&self, topic: &str) -> i64 {
        let own = self
            .tables()
            .topics
            .entry(topic)
            .as_ref()
            .and_then(own_hours);
        let former = self
            .expiry_clock
            .longer_hours(self.store.log().min_offset().get());
        former.filter(|_| own.is_none()).unwrap_or(0)
    }

    fn unrecorded_terms(&self) -> Vec<ExpiryEdit> {
        if self.config.get().is_slave() {
            return Vec::new();
        }
        let recorded = &self.tables().expiry;
        let times = self.expiry_clock.log_times();
        let times = (times != recorded.log_times()).then_some(ExpiryEdit::LogTimes(times));
        let corrections = recorded.corrections();
        let corrections = self.expiry_clock.watch.lock().unrecorded(corrections);
        times.into_iter().chain(corrections).collect()
    }

    /// Waits for the disk.
    pub(crate) fn record_expiry_terms(&self) -> Result<(), Refusal> {
        let mut writer = self.writer()?;
        for edit in self.unrecorded_terms() {
            if !writer.is_from_log() {
                // A broker that was never used writes nothing. Its first snapshot will have this.
                self.tables().expiry.apply(edit);
                continue;
            }
            writer.write([Change::Expiry(edit.clone())])?;
            match edit {
                ExpiryEdit::Corrections { .. } => {
                    self.expiry_clock.watch.lock().recorded_end = writer.end()
                }
                ExpiryEdit::LogTimes(times) if times.len() > 1 => tracing::warn!(
                    hours = times[0].hours,
                    "older messages keep the longer fileReservedTime that they had: to end that, set the key with `mqadmin broker alter`"
                ),
                ExpiryEdit::LogTimes(_) => {}
            }
        }
        Ok(())
    }
}
