//! The task that talks to the archive. A slave only checks the marker.

use std::sync::Arc;
use std::time::Duration;

use crate::base::Refusal;
use crate::state::Tenure;

use super::Archiver;
use super::expiry::Expiry;
use super::upload::Uploads;

/// The pause between two rounds. It doubles with each failure.
const PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// An idle member reads the marker this often, so an outage is known long before an upload is due.
const MARKER_CHECK: Duration = Duration::from_secs(10);

impl Archiver {
    /// Ends when the broker stops.
    pub(crate) async fn keep_archive(self: Arc<Self>) {
        if self.place.is_none() {
            return;
        }
        let mut uploads = Uploads::default();
        let mut expiry = Expiry::default();
        let mut pause = PAUSE;
        while self
            .stopping
            .run_until_cancelled(tokio::time::sleep(pause))
            .await
            .is_some()
        {
            let outcome = self.round(&mut uploads, &mut expiry).await;
            // A master that hands over or stops does not fail.
            let failure = outcome.err().filter(|refusal| !refusal.is_transient());
            pause = if failure.is_some() {
                (pause * 2).min(LONGEST_PAUSE)
            } else {
                PAUSE
            };
            self.findings.lock().failures += u64::from(failure.is_some());
            self.show_failure(failure);
        }
    }

    async fn round(
        self: &Arc<Self>,
        uploads: &mut Uploads,
        expiry: &mut Expiry,
    ) -> Result<(), Refusal> {
        if self.archived.is_empty() {
            return Ok(());
        }
        if self
            .archived
            .owner()
            .is_none_or(|owner| owner.tenure == Tenure::Claimed)
        {
            if !self.is_leading() {
                return Ok(());
            }
            self.claim().await?;
        }
        if self.is_marker_check_due() {
            self.check_owner().await?;
        }
        if !self.is_leading() {
            return Ok(());
        }
        // Neither may stop the other: an account may lack the right to delete, and a full archive needs its deletions.
        let uploaded = self.upload_due(uploads).await;
        uploaded.and(self.expire(expiry).await)
    }

    fn is_marker_check_due(&self) -> bool {
        let owner = self.archived.owner();
        let is_in_doubt = !self.has_seen_own_marker();
        let findings = self.findings.lock();
        is_in_doubt
            || findings.failure.is_some()
            || findings
                .marker_read
                .is_none_or(|(at, then)| then != owner || at.elapsed() >= MARKER_CHECK)
    }

    /// Of several failures in a row, only the first is logged.
    pub(super) fn show_failure(&self, failure: Option<Refusal>) {
        let failure = failure.map(|refusal| refusal.remark.into_owned());
        let mut findings = self.findings.lock();
        match (&findings.failure, &failure) {
            (None, Some(why)) => tracing::error!("the archive fails: {why}"),
            (Some(_), None) => tracing::info!("the archive no longer fails"),
            _ => {}
        }
        findings.failure = failure;
    }
}
