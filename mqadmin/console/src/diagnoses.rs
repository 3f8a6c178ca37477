//! Caches the last diagnosis, which is too slow to repeat for each page.

use std::cell::{Cell, Ref, RefCell};
use std::time::Duration;

use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::diagnosis::Diagnosis;
use tokio::sync::Notify;

/// How long a page waits for a running diagnosis.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(1);
const MAX_AGE_MS: i64 = 60_000;
/// A diagnosis that has failed is repeated after this time.
const RETRY_MS: i64 = 10_000;

/// When a diagnosis finished, in ms since 1970, and its result.
pub(super) type FinishedDiagnosis = (i64, Result<Diagnosis, Failure>);

#[derive(Default)]
pub(super) struct DiagnosisCache {
    pub(super) is_running: Cell<bool>,
    /// Whether the cluster is known to have changed since the last diagnosis began.
    pub(super) is_outdated: Cell<bool>,
    pub(super) last: RefCell<Option<FinishedDiagnosis>>,
    pub(super) ended: Notify,
}

impl DiagnosisCache {
    pub(super) fn invalidate(&self) {
        self.is_outdated.set(true);
    }

    pub(super) fn needs_refresh(&self) -> bool {
        match &*self.last.borrow() {
            Some((ended_ms, Ok(_))) => {
                self.is_outdated.get() || text::now_ms() - ended_ms > MAX_AGE_MS
            }
            Some((ended_ms, Err(_))) => text::now_ms() - ended_ms > RETRY_MS,
            None => true,
        }
    }

    /// The last result, if it is at most twice `MAX_AGE_MS` old. The margin lets an auto-refreshing page keep showing
    /// the old findings while the next diagnosis runs.
    pub(super) fn recent(&self) -> Option<Ref<'_, FinishedDiagnosis>> {
        let oldest_ms = text::now_ms() - 2 * MAX_AGE_MS;
        Ref::filter_map(self.last.borrow(), |last| {
            last.as_ref().filter(|(ended_ms, _)| *ended_ms >= oldest_ms)
        })
        .ok()
    }

    pub(super) async fn wait(&self) {
        if self.is_running.get() {
            let _ = tokio::time::timeout(MAX_REQUEST_WAIT, self.ended.notified()).await;
        }
    }
}
