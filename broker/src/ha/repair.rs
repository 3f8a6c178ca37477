//! A background task that repairs damaged parts of the commit log with copies from the other members of the set.
//!
//! A reader that meets an invalid record only reports its offset, and each round of the task verifies those reports.
//! The store's `damage()` lists the parts that really are damaged, including those that recovery found at startup.
//! Each round looks for an intact copy of every undecided part.

use std::sync::Arc;
use std::time::Duration;

use minimq_store::damage::list::{DamageState, DamagedPart};
use minimq_store::repair::check::{check_reports, find_damage, give_up, repair};
use minimq_store::{PhysicalOffset, StoreError};

use super::repair_sources::{RepairAction, RepairSources};
use super::{Replication, blocking};
use crate::base::may_block;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How many bytes of its own log a master verifies when a slave connects. This is more than the slave receives at once.
const VERIFY_LEN: i64 = 2 << 20;
/// How long a connecting slave waits for a repair. The wait is bounded, because a set that is short of replicas needs
/// the slave more than the damaged record.
const SLAVE_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

impl Replication {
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

    /// Verifies this master's log from a connecting slave's start offset `from` on, and waits briefly for any repair. A
    /// slave that receives a damaged record reconnects with a start offset a little before that record, and would
    /// otherwise get it again.
    pub(super) async fn repair_for_slave(&self, from: i64) {
        // Recent bytes are sent from memory, so damage on the disk cannot affect them.
        if self.store.log().is_hot(PhysicalOffset(from)) {
            return;
        }
        let store = self.store.clone();
        // An error can be ignored: the slave checks the records too, and reports any damage.
        let _ = blocking(move || find_damage(&store, from..from + VERIFY_LEN)).await;
        let is_ahead_of_slave = |part: &DamagedPart| part.log_range().end > from;
        let decided = async {
            while self
                .store
                .log_store()
                .damage()
                .undecided()
                .iter()
                .any(is_ahead_of_slave)
            {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(SLAVE_WAIT_TIMEOUT, decided).await;
    }

    /// Returns a message for the operator if damage remains.
    async fn repair_round(&self) -> Result<Option<String>, StoreError> {
        let damage = self.store.log_store().damage();
        let deleted_by_retention = 0..self.store.log().min_offset().get();
        damage.remove(&deleted_by_retention);
        if damage.has_reports() {
            let store = self.store.clone();
            blocking(move || check_reports(&store)).await?;
        }
        let parts = damage.undecided();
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
                    may_block(|| repair(&self.store, &part, &copy.patch))?;
                    tracing::warn!("{copy}");
                    // A `Waiting` part was found while the store was open, so the consume queues already have its
                    // messages. Any other part was found at startup, and only a restart adds its messages to the
                    // queues.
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
                    // The part may hold journal records, which a restart could no longer replay. Their changes are
                    // still in memory, so write a snapshot.
                    self.log.request_snapshot();
                    may_block(|| give_up(&self.store, &part))?;
                }
            }
        }
        Ok(problem)
    }
}
