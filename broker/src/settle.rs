//! Waits for the work that a broker does after it has answered a request.

use std::sync::Arc;
use std::time::Duration;

use crate::retention::Tier;
use crate::services::Broker;

/// How often a thread that waits for the store looks whether the broker stops.
const STOP_CHECK: Duration = Duration::from_millis(100);

impl Broker {
    /// Returns when the background work that is due now is done, or when the broker stops:
    ///
    /// * every stored message can be pulled and found by its key, unless it is hidden until slaves have it;
    /// * a master has tried to deliver every delayed or timed message that is due by its clock;
    /// * a master has removed the expired messages of topics that begin on its own disk;
    /// * the journal of a master has all commits, and a slave has applied what its master has confirmed;
    /// * the name servers that answer know all changes of topics.
    ///
    /// It does not wait for slaves, flushes or transaction checks. While the disk refuses queue entries, it keeps waiting.
    #[doc(hidden)]
    pub async fn settle(self: &Arc<Self>) {
        let work = async {
            self.dispatched_and_indexed().await;
            self.delay.next_round().await;
            let broker = self.clone();
            // What fails here is logged by the next tick.
            let _ = tokio::task::spawn_blocking(move || {
                broker.retention.expire(Tier::Local);
                broker.replication.maintain_journal()
            })
            .await;
            self.dispatched_and_indexed().await;
            self.registration.wait_until_registered().await;
        };
        self.stopping.run_until_cancelled(work).await;
    }

    async fn dispatched_and_indexed(self: &Arc<Self>) {
        let broker = self.clone();
        let waiting = tokio::task::spawn_blocking(move || {
            let store = &broker.store;
            let appended = store.log().max_offset();
            let is_done = || {
                let end = appended.min(store.log().dispatch_limit());
                let index = store.indexer();
                store.dispatcher().wait_for(end, STOP_CHECK)
                    && index.is_none_or(|index| index.wait_for(end, STOP_CHECK))
            };
            while !broker.stopping.is_cancelled() && !is_done() {}
        });
        // It fails only if the runtime ends.
        let _ = waiting.await;
    }
}
