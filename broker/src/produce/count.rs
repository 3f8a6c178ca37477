//! Updates the statistics after a batch of sends has been appended.

use minimq_protocol::name::SCHEDULE_TOPIC;
use minimq_store::AppendOutcome;

use crate::dedup::Skipped;
use crate::statistics::{PutCache, Sizes, StoredMessages};

use super::{Plan, Sends};

impl Sends {
    /// `outcomes` has the result of every message, in the order of `plans`. The messages in `skipped` were not stored.
    pub(crate) fn record_stats<R>(
        &self,
        cache: &mut PutCache,
        plans: &[(R, Plan<'_>)],
        outcomes: &[AppendOutcome],
        skipped: &Skipped,
    ) {
        // Consecutive sends to one topic are merged into one update. Delayed messages (`SCHEDULE_TOPIC`) are counted by
        // queue, so they are merged only within a queue.
        let mut merged: Option<StoredMessages<'_>> = None;
        let mut uncounted = outcomes;
        for (_, plan) in plans {
            let first_index = outcomes.len() - uncounted.len();
            let (outcomes_of_plan, remaining) = uncounted.split_at(plan.count.min(uncounted.len()));
            uncounted = remaining;
            let mut sizes = Sizes::default();
            for (index, outcome) in (first_index..).zip(outcomes_of_plan) {
                if let Ok(result) = outcome
                    && !skipped.contains_key(&index)
                {
                    sizes.add(result.size);
                }
            }
            if sizes.bytes == 0 {
                continue;
            }
            match &mut merged {
                Some(merged)
                    if merged.topic == plan.topic
                        && (merged.queue_id == plan.queue_id || merged.topic != SCHEDULE_TOPIC)
                        && merged.ordered == plan.ordered =>
                {
                    merged.calls += 1;
                    merged.sizes.join(&sizes);
                }
                other => {
                    let next = StoredMessages {
                        topic: &plan.topic,
                        queue_id: plan.queue_id,
                        calls: 1,
                        ordered: plan.ordered,
                        sizes,
                    };
                    if let Some(done) = other.replace(next) {
                        cache.count_messages(&self.stats, &done);
                    }
                }
            }
        }
        if let Some(done) = merged {
            cache.count_messages(&self.stats, &done);
        }
    }
}
