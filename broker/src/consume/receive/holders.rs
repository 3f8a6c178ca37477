//! Releases a holder's messages for redelivery when it leaves or dies.

use minimq_common::acl::Rights;

use super::connection::{Consumer, Holder, NO_HOLDER};
use super::queue_ref::PlannedSteps;
use super::worker_state::GroupWorker;
use crate::state::Step;

/// A consumer that sends nothing for this long is considered dead.
const LIVENESS_TIMEOUT_MS: i64 = 60_000;
const REDELIVERY_DELAY_MS: i64 = 1_000;

#[derive(Clone, Copy)]
pub(super) enum Departure {
    /// The consumer shut down cleanly, or lost its access right. The delivery does not count as an attempt.
    Left,
    /// The consumer disconnected or fell silent. One of its messages may have crashed it, so the delivery counts as an
    /// attempt.
    Died,
}

impl GroupWorker {
    pub(super) fn add_holder(&mut self, consumer: Consumer, rights: Rights, now_ms: i64) {
        let holder = Holder {
            activity_counter: consumer.activity_counter(),
            consumer,
            rights,
            last_active_ms: now_ms,
        };
        self.holders.insert(holder.consumer.holder_id(), holder);
    }

    pub(super) fn release_dead_holders(&mut self) {
        let now_ms = self.service.clock.now_ms();
        let mut dead = Vec::new();
        for (holder_id, holder) in &mut self.holders {
            let activity = holder.consumer.activity_counter();
            if std::mem::replace(&mut holder.activity_counter, activity) != activity {
                holder.last_active_ms = now_ms;
            }
            // `None` means that the connection is closed.
            if activity.is_none() || now_ms - holder.last_active_ms > LIVENESS_TIMEOUT_MS {
                dead.push(*holder_id);
            }
        }
        for holder_id in dead {
            self.release(holder_id, Departure::Died);
        }
    }

    /// Schedules a holder's messages for redelivery. If the journal write fails, they are redelivered when their
    /// invisible time ends.
    pub(super) fn release(&mut self, holder_id: u32, departure: Departure) {
        if self.holders.remove(&holder_id).is_none() {
            return;
        }
        let due_ms = self.service.clock.now_ms() + REDELIVERY_DELAY_MS;
        self.plan_and_write(|steps| {
            self.for_each_queue(|id, queue| {
                for (start, run) in queue.runs().filter(|(_, run)| run.holder == holder_id) {
                    let step = Step::Delay {
                        offsets: start..start + i64::from(run.len),
                        due_ms,
                        attempts: match departure {
                            Departure::Left => run.attempts.saturating_sub(1),
                            Departure::Died => run.attempts,
                        },
                        holder: NO_HOLDER,
                    };
                    steps.push(id, step);
                }
            });
        });
    }

    /// Writes the steps that `plan` produces, ignoring errors. Calls `plan` again if the in-flight state has changed
    /// meanwhile, which can happen because all workers of a group share its retry topic.
    pub(super) fn plan_and_write(&self, plan: impl Fn(&mut PlannedSteps)) {
        loop {
            let version = self.in_flight_versions();
            let mut steps = PlannedSteps::default();
            plan(&mut steps);
            let written = self.write(steps, || self.in_flight_versions() == version);
            // `Ok(None)` means that nothing was written. If the version is unchanged, the topic was deleted, and
            // planning again would not help.
            if !matches!(written, Ok(None)) || self.in_flight_versions() == version {
                return;
            }
        }
    }
}
