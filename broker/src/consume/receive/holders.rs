//! The consumers whose messages the broker renews, and what becomes of those messages when a consumer goes.

use minimq_common::acl::internal::Rights;

use super::connection::{Consumer, Holder};
use crate::state::Step;

use super::queue_ref::PlannedSteps;
use super::worker_state::GroupWorker;

/// A consumer that sends nothing for this long no longer lives.
const SILENCE_MS: i64 = 60_000;
/// Its messages then come again after this time.
const RELEASE_MS: i64 = 1_000;

/// Why a consumer loses its messages.
#[derive(Clone, Copy)]
pub(super) enum Departure {
    /// It has stopped in good order, or lost its right. Its messages keep their attempts.
    Left,
    /// One of its messages may be the cause, so each loses an attempt.
    Died,
}

impl GroupWorker {
    pub(super) fn hold(&mut self, consumer: Consumer, rights: Rights, now_ms: i64) {
        let holder = Holder {
            signs_of_life: consumer.signs_of_life(),
            consumer,
            rights,
            seen_ms: now_ms,
        };
        self.holders.insert(holder.consumer.number(), holder);
    }

    pub(super) fn release_the_dead(&mut self) {
        let now_ms = self.receives.clock.now_ms();
        let mut dead = Vec::new();
        for (number, holder) in &mut self.holders {
            let signs = holder.consumer.signs_of_life();
            if std::mem::replace(&mut holder.signs_of_life, signs) != signs {
                holder.seen_ms = now_ms;
            }
            if signs.is_none() || now_ms - holder.seen_ms > SILENCE_MS {
                dead.push(*number);
            }
        }
        for number in dead {
            self.release(number, Departure::Died);
        }
    }

    /// Lets the messages of a consumer come again soon. If that cannot be written, they come when their last renewal ends.
    pub(super) fn release(&mut self, holder: u32, departure: Departure) {
        if self.holders.remove(&holder).is_none() {
            return;
        }
        let due_ms = self.receives.clock.now_ms() + RELEASE_MS;
        self.plan_and_write(|steps| {
            self.each_queue(|id, queue| {
                for (start, run) in queue.runs().filter(|(_, run)| run.holder == holder) {
                    let step = Step::Delay {
                        offsets: start..start + i64::from(run.len),
                        due_ms,
                        attempts: match departure {
                            Departure::Left => run.attempts.saturating_sub(1),
                            Departure::Died => run.attempts,
                        },
                        holder: 0,
                    };
                    steps.push(id, step);
                }
            });
        });
    }

    /// Plans again if another worker of the group has changed the retry topic meanwhile. Nobody waits for the outcome.
    pub(super) fn plan_and_write(&self, plan: impl Fn(&mut PlannedSteps)) {
        loop {
            let version = self.version();
            let mut steps = PlannedSteps::default();
            plan(&mut steps);
            let written = self.write(steps, || self.version() == version);
            if !matches!(written, Ok(None)) || self.version() == version {
                return;
            }
        }
    }
}
