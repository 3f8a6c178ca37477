//! What replication needs of a store: the confirmed offset, truncation, holes, and gates that it shuts.

use std::path::PathBuf;
use std::sync::Arc;

use super::Store;
use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::{Appended, Author, Notify};
use crate::damage::list::DamageState;
use crate::error::{Refusal, ReplicaError, StoreError};
use crate::log_store::truncation::QuarantineKind;
use crate::offset::PhysicalOffset;
use crate::sync_monitor::SyncMonitor;

impl Store {
    #[must_use]
    pub fn sync_monitor(&self) -> &SyncMonitor {
        &self.log().syncs
    }

    /// For a simulated store without threads: answers all senders that wait for a flush as if `syncFlushTimeout` were over.
    pub fn time_out_flush_waiters(&self) {
        self.log_store().time_out_flush_waiters();
    }

    /// Makes the store refuse producers with `refusal`, because the disk hangs. `None` admits them again.
    pub fn set_disk_hung(&self, refusal: Option<Refusal>) {
        self.log_store().gate().set_disk_hung(refusal);
    }

    /// Appends messages without waking the threads that wait for new records. The caller must then call
    /// [`Store::dispatch_appended`].
    pub fn append_without_notify(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.log_store()
            .appender()
            .append(author, messages, outcomes, Notify::ByCaller)
    }

    /// On a slave, appends a range that is damaged in the master's log, and lists it as damaged before a reader can see it.
    /// The range must lie within one log file.
    ///
    /// # Errors
    /// As [`crate::LogStore::append_records`].
    pub fn append_hole(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
        state: DamageState,
    ) -> Result<Appended, ReplicaError> {
        let log_store = self.log_store();
        log_store
            .appender()
            .append_hole(at, bytes, log_store.damage(), state)
    }

    /// Makes the next recovery truncate the log at `point`, as `LogStore::cut` does. The discarded records are copied to a
    /// quarantine file, whose path is returned. `kind` decides whether the health check reports that file.
    ///
    /// # Errors
    /// When the copy or the file `epochs` cannot be written.
    pub fn schedule_log_truncation(
        &self,
        point: PhysicalOffset,
        kind: QuarantineKind,
    ) -> Result<Option<PathBuf>, StoreError> {
        self.log_store().schedule_truncation(point, kind)
    }

    /// Records that the broker set has confirmed the log up to `offset`, capped at the local end. The next checkpoint
    /// persists the value.
    pub fn raise_confirmed(&self, offset: i64) {
        let offset = offset.min(self.log().max_offset().get());
        self.log_store().checkpoint().raise_confirmed(offset);
    }

    /// The offset up to which this store knows its log to be confirmed. After a crash, this is the value that the last
    /// checkpoint has saved.
    #[must_use]
    pub fn confirmed(&self) -> i64 {
        self.log_store().checkpoint().confirmed()
    }

    /// Whether the log may have lost its last records before this start. That is possible after a restore from a backup, a
    /// power cut without `SYNC_FLUSH`, or a crash that may have been a power cut.
    #[must_use]
    pub fn may_have_lost_its_end(&self) -> bool {
        self.log_store().last_run.may_have_lost_end()
    }

    /// Installs the fence, which keeps messages out of the log while a cluster at a second site takes over. While the
    /// flag `is_up` is set, the store appends only journal records.
    pub fn install_fence(&self, is_up: Arc<std::sync::atomic::AtomicBool>, refusal: Refusal) {
        self.log_store().gate().install_fence(is_up, refusal);
    }

    #[must_use]
    pub fn is_from_fence(&self, refusal: &Arc<Refusal>) -> bool {
        self.log_store().gate().is_from_fence(refusal)
    }
}
