//! Repairs damaged parts of a running broker's log with copies from the other members of its set.

use std::sync::Arc;
use std::time::Duration;

use minimq_store::damage::DamagedRange;
use minimq_store::{PhysicalOffset, StoreError, internal};

use crate::base::may_block;
use crate::log::damage::{give_up, log_loss, waits_for_copy};

use super::members::{Members, Search, own_bytes};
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
        // If the disk fails where the slave needs it, sending reports that.
        if let Ok(true) = blocking(move || internal::check_log(&store, from..from + CHECKED)).await
        {
            let repaired = async {
                while !internal::unreadable(&self.store).is_empty() {
                    tokio::time::sleep(INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(SLAVE_PATIENCE, repaired).await;
        }
    }

    /// Returns what an operator has to know if damage remains.
    async fn repair(&self) -> Result<Option<String>, StoreError> {
        // A master may have got its first slave.
        let is_replicated = self.store.log_store().epochs().is_some();
        if is_replicated {
            internal::unreadable(&self.store).let_readers_wait();
        }
        let unrepaired = internal::unrepaired(&self.store).parts();
        if unrepaired.is_empty() && internal::unreadable(&self.store).is_empty() {
            return Ok(None);
        }
        let store = self.store.clone();
        let unreadable = blocking(move || internal::unreadable_parts(&store)).await?;
        if !is_replicated {
            unreadable.into_iter().for_each(|part| self.skip(part));
            return Ok(None);
        }
        let keys = self.config.to_arc();
        let own_address = Some(self.identity.address.as_str());
        let last_master = self.role.files.last_master();
        let mut members =
            Members::find(&keys, &*self.peers, &self.store, own_address, last_master).await;
        let mut undecided = None;
        for part in unrepaired {
            match members.search(&part).await {
                // Retention has deleted it.
                _ if part.start < self.store.log().min_offset().get() => {
                    may_block(|| internal::unrepaired(&self.store).remove(&part))?;
                }
                Search::Found(copy) => {
                    tracing::warn!(
                        "the broker at {} has a sound copy of the damaged log: this broker starts again to take it",
                        copy.address
                    );
                    self.start_again.cancel();
                    return std::future::pending().await;
                }
                Search::Lost => may_block(|| give_up(&self.store, &part))?,
                Search::Undecided => undecided = undecided.or(Some(part)),
            }
        }
        for part in unreadable {
            let place = part.from.get()..part.to.get();
            match members.search(&place).await {
                Search::Found(copy) => {
                    let own = may_block(|| own_bytes(&self.store, copy.patch.place()));
                    // Then the fault is in the queue's entry, and no copy of the record helps.
                    if own.is_some_and(|own| own == copy.patch.bytes) {
                        self.skip(part);
                        continue;
                    }
                    may_block(|| internal::repair_unreadable(&self.store, &copy.patch))?;
                    tracing::warn!("{copy}");
                }
                Search::Lost => self.skip(part),
                Search::Undecided => undecided = undecided.or(Some(place)),
            }
        }
        Ok(undecided.as_ref().map(waits_for_copy))
    }

    fn skip(&self, part: DamagedRange) {
        log_loss(&(part.from.get()..part.to.get()));
        internal::give_up_unreadable(&self.store, part);
    }
}
