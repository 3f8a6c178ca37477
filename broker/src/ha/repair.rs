//! A background task that repairs corrupt parts of the commit log with copies from the other members of the broker set
//! (a master and its slaves).
//!
//! A reader that meets an invalid record only reports its offset. Each round verifies those reports, and the store
//! lists the confirmed parts in `damage()`, together with those that recovery found at startup. For each part that is
//! still *undecided*, the round looks for an intact copy, with one of three results:
//!
//! - `Copy`: there is one, and the log is repaired with it.
//! - `Wait`: a member that may have one has not answered, or the local disk may yet recover. The next round tries
//!   again.
//! - `GiveUp`: no member has one, or the operator has set `skipDamagedRecords`. Readers skip the part.

use std::sync::Arc;
use std::time::Duration;

use minimq_store::internal::{DamageState, DamagedPart};
use minimq_store::{PhysicalOffset, StoreError, internal};

use crate::base::may_block;

use super::repair_sources::{RepairAction, RepairSources};
use super::{Replication, blocking};

/// Interval between checks for reported corruption.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Backoff after a round that has left corruption unrepaired.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// Number of bytes verified when a slave connects. This is more than the slave receives at once.
const VERIFY_LEN: i64 = 2 << 20;
/// How long a connecting slave waits for a repair. The wait is bounded, because a set that is short of replicas needs
/// the slave more than the corrupt record.
const SLAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

impl Replication {
    /// Runs repair rounds until the broker stops.
    pub(crate) async fn run_repair_loop(self: Arc<Self>) {
        let rounds = async {
            loop {
                let problem = self.repair_round().await.unwrap_or_else(|error| {
                    Some(format!(
                        "the log is damaged and cannot be repaired: {error}"
                    ))
                });
                let pause = if problem.is_some() {
                    RETRY_BACKOFF
                } else {
                    CHECK_INTERVAL
                };
                *self.repair_problem.lock() = problem;
                tokio::time::sleep(pause).await;
            }
        };
        self.stopping.run_until_cancelled(rounds).await;
    }

    /// Called on a master when a slave connects. A slave checks the records that it receives, and after a corrupt one
    /// reconnects at an offset a little before it. So the master verifies its log from the slave's start offset `from`
    /// on, and waits briefly for any repair, in order not to send the same corrupt record again.
    pub(super) async fn repair_for_slave(&self, from: i64) {
        // Recent bytes are sent from memory, so corruption on the disk cannot affect them.
        if self.store.log().is_hot(PhysicalOffset(from)) {
            return;
        }
        let store = self.store.clone();
        // An error can be ignored: the slave checks the records too, and reports any corruption.
        let _ = blocking(move || internal::find_damage(&store, from..from + VERIFY_LEN)).await;
        // Wait until each corrupt part that the slave will read is repaired or given up.
        let is_ahead = |part: &DamagedPart| part.log_range().end > from;
        let decided = async {
            while self
                .store
                .log_store()
                .damage()
                .undecided()
                .iter()
                .any(is_ahead)
            {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(SLAVE_WAIT_TIMEOUT, decided).await;
    }

    /// Runs one repair round. Returns a message for the operator if corruption remains.
    async fn repair_round(&self) -> Result<Option<String>, StoreError> {
        let corruption = self.store.log_store().damage();
        // Forget corruption in files that retention has deleted.
        corruption.remove(&(0..self.store.log().min_offset().get()));
        // Verify the offsets at which readers have reported an invalid record.
        if corruption.has_reports() {
            let store = self.store.clone();
            blocking(move || internal::check_reports(&store)).await?;
        }
        let parts = corruption.undecided();
        if parts.is_empty() {
            return Ok(None);
        }
        let config = self.config.to_arc();
        let local_address = Some(self.identity.address.as_str());
        let last_master = self.role.files.last_master();
        let mut sources = RepairSources::find(
            &config,
            &*self.peers,
            &self.store,
            local_address,
            last_master,
        )
        .await;
        let mut problem = None;
        for part in parts {
            match sources.decide(&part).await {
                RepairAction::Copy(copy) => {
                    may_block(|| internal::repair(&self.store, &part, &copy.patch))?;
                    tracing::warn!("{copy}");
                    // The state `Waiting` means that the part was found while the store was open, so the consume queues
                    // have its messages. Any other part was found by startup recovery, which built the queues without
                    // them. Request a restart of the broker to add them, and wait for it.
                    if part.state != DamageState::Waiting {
                        tracing::warn!(
                            "this broker starts again to add the repaired messages to its queues"
                        );
                        self.start_again.cancel();
                        return std::future::pending().await;
                    }
                }
                RepairAction::Wait(reason) => problem = problem.or(Some(reason)),
                RepairAction::GiveUp => {
                    // The part may hold records of metadata changes (topics, offsets and so on), which a restart could
                    // no longer replay. The changes are still in memory, so write a full snapshot of the metadata.
                    self.log.request_snapshot();
                    may_block(|| internal::give_up(&self.store, &part))?;
                }
            }
        }
        Ok(problem)
    }
}
