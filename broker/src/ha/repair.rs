//! Repairs damaged parts of a running broker's log with copies from the other members of its set.

use std::sync::Arc;
use std::time::Duration;

use minimq_store::internal::{DamageState, DamagedPart};
use minimq_store::{PhysicalOffset, StoreError, internal};

use crate::base::may_block;

use super::members::{Members, Remedy};
use super::{Replication, blocking};

/// Interval between looks for damage.
const INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a round that has left damage.
const RETRY: Duration = Duration::from_secs(2);
/// So many bytes are checked for a slave that connects. That is more than it receives at once.
const CHECKED: i64 = 2 << 20;
/// How long that slave waits for a repair. A set that is short of members needs it more than the damaged record.
const SLAVE_PATIENCE: Duration = Duration::from_secs(3);

impl Replication {
    /// Ends when the broker stops.
    pub(crate) async fn keep_repairing(self: Arc<Self>) {
        let rounds = async {
            loop {
                let trouble = self.repair().await.unwrap_or_else(|error| {
                    Some(format!(
                        "the log is damaged and cannot be repaired: {error}"
                    ))
                });
                let pause = if trouble.is_some() { RETRY } else { INTERVAL };
                *self.repair_trouble.lock() = trouble;
                tokio::time::sleep(pause).await;
            }
        };
        self.stopping.run_until_cancelled(rounds).await;
    }

    /// A slave that receives a damaged record connects again, and asks for the log from a little before it.
    pub(super) async fn repair_for_slave(&self, from: i64) {
        if self.store.log().is_hot(PhysicalOffset(from)) {
            return;
        }
        let store = self.store.clone();
        // If this fails, the slave reports the damage.
        let _ = blocking(move || internal::find_damage(&store, from..from + CHECKED)).await;
        let is_ahead = |part: &DamagedPart| part.place().end > from;
        let decided = async {
            while self
                .store
                .log_store()
                .damage()
                .undecided()
                .iter()
                .any(is_ahead)
            {
                tokio::time::sleep(INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(SLAVE_PATIENCE, decided).await;
    }

    /// Returns what an operator has to know if damage remains.
    async fn repair(&self) -> Result<Option<String>, StoreError> {
        let damage = self.store.log_store().damage();
        // Retention has deleted that part.
        damage.remove(&(0..self.store.log().min_offset().get()));
        if damage.has_reports() {
            let store = self.store.clone();
            blocking(move || internal::check_reports(&store)).await?;
        }
        let parts = damage.undecided();
        if parts.is_empty() {
            return Ok(None);
        }
        let keys = self.config.to_arc();
        let own_address = Some(self.identity.address.as_str());
        let last_master = self.role.files.last_master();
        let mut members =
            Members::find(&keys, &*self.peers, &self.store, own_address, last_master).await;
        let mut trouble = None;
        for part in parts {
            match members.decide(&part).await {
                Remedy::Copy(copy) => {
                    may_block(|| internal::repair(&self.store, &part, &copy.patch))?;
                    tracing::warn!("{copy}");
                    if part.state != DamageState::Waiting {
                        tracing::warn!(
                            "this broker starts again to add the repaired messages to its queues"
                        );
                        self.start_again.cancel();
                        return std::future::pending().await;
                    }
                }
                Remedy::Wait(reason) => trouble = trouble.or(Some(reason)),
                Remedy::GiveUp => {
                    // The part may have records of the journal. Their changes are still in the tables, but a start would miss them.
                    self.log.want_snapshot();
                    may_block(|| internal::give_up(&self.store, &part))?;
                }
            }
        }
        Ok(trouble)
    }
}
