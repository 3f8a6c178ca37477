//! The archiver's upload loop, and its error reporting. The expiry loop is started here too.
//!
//! In each round, every member of the set checks the marker if a check is due. A master then audits the archive, and
//! uploads new messages.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Refusal, sleep_unless_stopping};
use crate::state::Ownership;

use super::Archiver;
use super::audit::Audit;
use super::upload::Uploads;

/// The delay between two rounds. It doubles with each consecutive failure.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// An idle broker reads the marker this often, so an outage is detected long before an upload is due.
const MARKER_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Work that can fail for one topic alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Upload,
    Audit,
    Expiry,
    Deletion,
}

#[derive(Default)]
pub(super) struct Backoff {
    delay: Duration,
    until: Option<Instant>,
}

impl Backoff {
    pub(super) fn record_failure(&mut self) {
        self.delay = (self.delay * 2).clamp(ROUND_INTERVAL, MAX_BACKOFF);
        self.until = Some(Instant::now() + self.delay);
    }

    pub(super) fn has_elapsed(&self) -> bool {
        self.until.is_none_or(|until| until <= Instant::now())
    }
}

impl Archiver {
    pub(crate) async fn run(self: Arc<Self>) {
        if self.storage.is_some() {
            // The loops are independent, so that a failure of one does not block the other. Uploads must continue if
            // the storage account may not delete, and expiry must continue if uploads fail because the storage is full.
            tokio::join!(self.run_upload_loop(), self.run_expiry_loop());
        }
    }

    async fn run_upload_loop(self: &Arc<Self>) {
        let mut uploads = Uploads::default();
        let mut audit = Audit::default();
        let mut delay = ROUND_INTERVAL;
        while sleep_unless_stopping(&self.stopping, delay).await {
            let outcome = self.run_round(&mut uploads, &mut audit).await;
            // Transient refusals, as during a handover or a shutdown, are not archive failures.
            let failure = outcome.err().filter(|refusal| !refusal.is_transient());
            delay = if failure.is_some() {
                (delay * 2).min(MAX_BACKOFF)
            } else {
                ROUND_INTERVAL
            };
            self.state.lock().failure_count += u64::from(failure.is_some());
            self.set_round_failure(failure);
        }
    }

    async fn run_round(
        self: &Arc<Self>,
        uploads: &mut Uploads,
        audit: &mut Audit,
    ) -> Result<(), Refusal> {
        self.forget_repaired_holes();
        if self.config.get().is_slave() {
            *audit = Audit::default();
        }
        if self.config.get().is_slave() || self.archived.is_empty() {
            let keep_none = |_: &str| false;
            self.retain_job_errors(Job::Upload, keep_none);
            self.retain_job_errors(Job::Audit, keep_none);
        }
        if self.archived.is_empty() {
            self.audit_without_archived_topics(audit).await;
            return Ok(());
        }
        if self.is_writable_master() && !self.topics_without_purge_watermark().is_empty() {
            self.run_blocking(Self::init_purge_watermarks).await?;
        }
        // Claim the archive, or complete an unfinished claim (`Claimed`). Only the master can do it.
        if self
            .archived
            .owner()
            .is_none_or(|owner| owner.ownership == Ownership::Claimed)
        {
            if !self.is_writable_master() {
                return Ok(());
            }
            self.claim().await?;
        }
        if self.is_marker_check_due() {
            self.check_owner().await?;
        }
        if !self.is_writable_master() {
            return Ok(());
        }
        self.audit_if_due(audit).await?;
        self.upload_due(uploads).await
    }

    fn is_marker_check_due(&self) -> bool {
        let owner = self.archived.owner();
        let is_ownership_unverified = !self.has_seen_own_marker();
        let state = self.state.lock();
        is_ownership_unverified
            || state.last_failure.is_some()
            || state.marker_read.is_none_or(|(read_at, owner_at_read)| {
                owner_at_read != owner || read_at.elapsed() >= MARKER_CHECK_INTERVAL
            })
    }

    /// Keeps a job's error for the health check until the job succeeds. Only the first of consecutive errors is logged.
    pub(super) fn record_job_outcome(&self, job: Job, topic: &str, outcome: Result<(), Refusal>) {
        let key = (job, topic.to_owned());
        let mut state = self.state.lock();
        match outcome {
            Ok(()) => _ = state.topic_errors.remove(&key),
            Err(refusal) if refusal.is_transient() => {}
            Err(Refusal { remark, .. }) => {
                state.failure_count += 1;
                if state.topic_errors.insert(key, remark.to_string()).is_none() {
                    tracing::error!(topic, ?job, "the archive fails: {remark}");
                }
            }
        }
    }

    pub(super) fn retain_job_errors(&self, job: Job, is_needed: impl Fn(&str) -> bool) {
        let errors = &mut self.state.lock().topic_errors;
        errors.retain(|(failed_job, topic), _| *failed_job != job || is_needed(topic));
    }

    /// Only the first of consecutive failures is logged.
    pub(super) fn set_round_failure(&self, failure: Option<Refusal>) {
        let failure = failure.map(|refusal| refusal.remark.into_owned());
        let mut state = self.state.lock();
        match (&state.last_failure, &failure) {
            (None, Some(why)) => tracing::error!("the archive fails: {why}"),
            (Some(_), None) => tracing::info!("the archive no longer fails"),
            _ => {}
        }
        state.last_failure = failure;
    }
}
