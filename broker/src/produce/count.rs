//! Adds stored sends to the statistics.

use minimq_protocol::name::SCHEDULE_TOPIC;
use minimq_store::AppendOutcome;

use crate::dedup::Skipped;
use crate::statistics::{PutCache, Sizes, StoredMessages};

use super::{Plan, Sends};

impl Sends {
    /// Counts the stored messages of `plans`. `outcomes` has one entry for each of their messages; duplicates in
    /// `skipped` are not counted. Consecutive sends to one topic are merged into one update, except for delayed
    /// messages, which are counted by queue.
    pub(crate) fn count<R>(
        &self,
        cache: &mut PutCache,
        plans: &[(R, Plan<'_>)],
        outcomes: &[AppendOutcome],
        skipped: &Skipped,
    ) {
        let mut run: Option<StoredMessages<'_>> = None;
        let mut rest = outcomes;
        for (_, plan) in plans {
            let first = outcomes.len() - rest.len();
            let (outcomes_of_plan, remaining) = rest.split_at(plan.count.min(rest.len()));
            rest = remaining;
            let mut sizes = Sizes::default();
            for (index, outcome) in (first..).zip(outcomes_of_plan) {
                if let Ok(result) = outcome
                    && !skipped.contains_key(&index)
                {
                    sizes.add(result.size);
                }
            }
            if sizes.bytes == 0 {
                continue;
            }
            match &mut run {
                Some(run)
                    if run.topic == plan.topic
                        && (run.queue_id == plan.queue_id || run.topic != SCHEDULE_TOPIC)
                        && run.ordered == plan.ordered =>
                {
                    run.calls += 1;
                    run.sizes.join(&sizes);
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
        if let Some(done) = run {
            cache.count_messages(&self.stats, &done);
        }
    }
}
