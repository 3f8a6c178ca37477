//! Waits for the broker's background work, so that a caller such as a test sees all effects of earlier requests.

use std::sync::Arc;
use std::time::Duration;

use crate::retention::Tier;
use crate::services::Broker;

/// How often a thread that waits for the store checks for shutdown.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Broker {
    /// Returns when the background work that is due now is done, or when the broker stops:
    ///
    /// * every stored message can be pulled and found by its key, unless it is hidden until slaves have it;
    /// * a master has tried to deliver every delayed or timed message that is due by its clock;
    /// * a master has removed the expired messages of topics whose oldest messages are on its local disk;
    /// * a master has persisted all offset commits, and a slave has applied what its master has confirmed;
    /// * all responsive name servers know all changes of topics.
    ///
    /// It does not wait for slaves, flushes or transaction checks. If consume queue entries cannot be written to disk,
    /// it keeps waiting until they can.
    pub async fn settle(self: &Arc<Self>) {
        let work = async {
            self.wait_for_dispatch_and_index().await;
            self.delay.wait_for_next_round().await;
            self.clients.review_subscriptions(self.clock.now_ms());
            let broker = self.clone();
            // `maintain_journal` persists the offset commits. Errors are ignored here, because a periodic task retries
            // and logs them.
            let _ = tokio::task::spawn_blocking(move || {
                broker.retention.expire(Tier::Local);
                broker.replication.maintain_journal()
            })
            .await;
            // The steps above may have appended more records.
            self.wait_for_dispatch_and_index().await;
            self.registration.wait_until_registered().await;
        };
        self.stopping.run_until_cancelled(work).await;
    }

    /// Waits until the records now in the commit log are dispatched and indexed, except those beyond the dispatch
    /// limit, which still await a flush or replication.
    async fn wait_for_dispatch_and_index(self: &Arc<Self>) {
        let broker = self.clone();
        let waiting = tokio::task::spawn_blocking(move || {
            let store = &broker.store;
            let log_end = store.log().max_offset();
            let is_done = || {
                let end = log_end.min(store.log().dispatch_limit());
                let index = store.indexer();
                store.dispatcher().wait_for(end, STOP_CHECK_INTERVAL)
                    && index.is_none_or(|index| index.wait_for(end, STOP_CHECK_INTERVAL))
            };
            // Not a busy loop: each `wait_for` blocks for up to `STOP_CHECK_INTERVAL`.
            while !broker.stopping.is_cancelled() && !is_done() {}
        });
        // The join fails only if the runtime shuts down.
        let _ = waiting.await;
    }

    /// Whether the journal needs no periodic maintenance. Also advances the offset up to which retention may delete the
    /// commit log.
    pub fn is_journal_idle(&self) -> bool {
        self.waiting.advance_retention();
        !self.has_journal_work()
    }
}
