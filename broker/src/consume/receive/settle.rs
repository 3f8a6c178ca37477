//! Settles received messages.
//!
//! A batch of requests is settled optimistically:
//!
//! 1. Plan: check each handle against the in-flight state. A handle of the message's latest delivery yields a `Step`.
//!    Other handles are only counted in the answer.
//! 2. Write all steps to the journal. If the in-flight state has changed since planning began, write nothing and plan
//!    again.

use std::collections::HashMap;

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::message::delay_level::DelayLevels;

use super::connection::NO_HOLDER;
use super::queue_ref::{PlannedSteps, QueueRef};
use super::settlement::{DeliveryHandle, RenewedTimes, SettleJob, SettleResult, Settlement};
use super::worker_state::GroupWorker;
use crate::base::{Refusal, may_block};
use crate::consume::retries::Attempts;
use crate::state::{Blame, PendingRun, ReceiptStatus, Step};

/// The delay before another try if a dead letter cannot be stored.
const DEAD_LETTER_RETRY_MS: i64 = 30_000;

impl GroupWorker {
    pub(super) fn settle(&self, jobs: Vec<SettleJob>) {
        if jobs.is_empty() {
            return;
        }
        let (write_result, outcomes) = loop {
            let planned_versions = self.in_flight_versions();
            let mut steps = PlannedSteps::default();
            let mut spent = HashMap::new();
            // If this broker cannot write, as on a slave, refuse all requests without checking them. Its state may be
            // out of date, and make valid handles look stale.
            if let Err(refusal) = self.service.log.writer().map(drop) {
                break (Err(refusal), vec![Ok(SettleResult::default()); jobs.len()]);
            }
            let has_non_acks = jobs
                .iter()
                .any(|(_, settlement, _)| !matches!(settlement, Settlement::Acknowledge));
            let mut plan = |(handles, settlement, _): &(Vec<DeliveryHandle>, Settlement, _)| {
                self.plan_settlement(
                    handles,
                    settlement,
                    &mut steps,
                    has_non_acks.then_some(&mut spent),
                )
            };
            let outcomes: Vec<_> = jobs.iter().map(&mut plan).collect();
            match self.write(steps, || self.in_flight_versions() == planned_versions) {
                Ok(Some(journal_end)) => break (Ok(journal_end), outcomes),
                Err(refusal) => break (Err(refusal), outcomes),
                // The state has changed, so plan again.
                Ok(None) => {}
            }
        };
        for ((.., answer), outcome) in jobs.into_iter().zip(outcomes) {
            let _ = answer.send(write_result.clone().and_then(|journal_end| {
                Ok(SettleResult {
                    journal_end,
                    ..outcome?
                })
            }));
        }
    }

    /// Adds the steps for one request to `steps`.
    ///
    /// Planned steps are not applied yet, so a handle still looks valid after an earlier step of the batch has ended
    /// it. `spent` collects the messages of such handles, each with the handle's new status. A batch of only
    /// acknowledgements needs none, and passes `None`.
    fn plan_settlement(
        &self,
        handles: &[DeliveryHandle],
        settlement: &Settlement,
        steps: &mut PlannedSteps,
        mut spent: Option<&mut HashMap<(QueueRef, i64), ReceiptStatus>>,
    ) -> Result<SettleResult, Refusal> {
        let mut settled = SettleResult::default();
        for same_queue in handles.chunk_by(|a, b| a.queue_id == b.queue_id) {
            let queue_ref = QueueRef::from_wire(same_queue[0].queue_id);
            let statuses = self.with_queue(queue_ref, |queue| {
                same_queue
                    .iter()
                    .map(|handle| queue.receipt_status(handle.offset, handle.pop_ms))
                    .collect::<Vec<_>>()
            });
            for (handle, status) in same_queue
                .iter()
                .zip(statuses.unwrap_or_else(|| vec![ReceiptStatus::Unknown; same_queue.len()]))
            {
                let position = (queue_ref, handle.offset);
                let planned_status = spent.as_ref().and_then(|spent| spent.get(&position));
                match planned_status.copied().unwrap_or(status) {
                    ReceiptStatus::Current(run) => {
                        let step = self.settlement_step(*handle, run, settlement, &mut settled)?;
                        let new_status = match (&step, settlement) {
                            (Step::End(_), _) => Some(ReceiptStatus::Ended),
                            (_, Settlement::Retry { .. }) => Some(ReceiptStatus::Stale),
                            _ => None,
                        };
                        if let (Some(new_status), Some(spent)) = (new_status, &mut spent) {
                            spent.insert(position, new_status);
                        }
                        steps.push(queue_ref, step);
                    }
                    ReceiptStatus::Ended => settled.already_finished += 1,
                    ReceiptStatus::Stale => settled.stale += 1,
                    ReceiptStatus::Unknown => settled.unknown += 1,
                }
            }
        }
        Ok(settled)
    }

    /// For a delay or a retry, this also stores the new handle's times in `settled`.
    fn settlement_step(
        &self,
        handle: DeliveryHandle,
        run: PendingRun,
        settlement: &Settlement,
        settled: &mut SettleResult,
    ) -> Result<Step, Refusal> {
        let offsets = handle.offset..handle.offset + 1;
        let run = PendingRun { len: 1, ..run };
        let replace_with = |run| Step::AddPending(handle.offset, run);
        let mut delayed_by = |delay_ms: i64| {
            // The clock may have gone back since the delivery.
            let now_ms = self.service.clock.now_ms().max(run.delivered_ms);
            let due_ms = now_ms.saturating_add(delay_ms);
            settled.renewed = RenewedTimes {
                pop_ms: run.delivered_ms,
                invisible_ms: due_ms - run.delivered_ms,
            };
            PendingRun {
                due_ms,
                holder: NO_HOLDER,
                ..run
            }
        };
        Ok(match settlement {
            Settlement::Acknowledge => Step::End(offsets),
            Settlement::BeginTrial => {
                // The message may have been given back since, and is then not to blame.
                let blame = match run.blame {
                    Blame::TrialPending => Blame::Sole,
                    other => other,
                };
                replace_with(PendingRun { blame, ..run })
            }
            Settlement::Delay {
                ms,
                counts_as_attempt: true,
            } if self.service.clients.pushes(&self.group) => replace_with(PendingRun {
                blame: Blame::Reported,
                ..delayed_by(*ms)
            }),
            Settlement::Delay {
                ms,
                counts_as_attempt,
            } => Step::Delay {
                offsets,
                due_ms: delayed_by(*ms).due_ms,
                // The delivery was counted as an attempt when it began, so that may have to be taken back.
                attempts: run.attempts.saturating_sub((!counts_as_attempt).into()),
                holder: NO_HOLDER,
            },
            Settlement::Retry {
                ms,
                max_retries,
                why,
            } => {
                let settings = self.settings();
                let max_retries = max_retries.unwrap_or(settings.retry_limit(run.group_hash != 0));
                if i64::from(run.attempts) > i64::from(max_retries) {
                    return self.dead_letter(
                        QueueRef::from_wire(handle.queue_id),
                        handle.offset,
                        run,
                        why.as_deref().unwrap_or_default(),
                    );
                }
                self.service.stats.sent_back(&self.topic, &self.group);
                let delay_ms = ms.unwrap_or_else(|| {
                    retry_backoff_ms(&settings, &self.service.delay_levels, run.attempts)
                });
                replace_with(PendingRun {
                    attempts: run.attempts.max(1),
                    // This ends the receipt.
                    delivered_ms: 0,
                    ..delayed_by(delay_ms)
                })
            }
        })
    }

    /// Appends a dead letter, and returns the step that ends the original message. If that step is lost, as in a crash,
    /// a repeated call finds the existing dead letter and stores no duplicate.
    pub(super) fn dead_letter(
        &self,
        queue_ref: QueueRef,
        offset: i64,
        run: PendingRun,
        why: &str,
    ) -> Result<Step, Refusal> {
        let cause = Attempts::Exhausted(run.attempts.max(1) as i32);
        let (topic, queue_id) = self.topic_and_queue_id(queue_ref);
        let retries = &self.service.retries;
        // There is no need to wait until the dead letter is durable. The step comes later in the log, so once the step
        // is durable, the letter is too.
        let _ =
            may_block(|| retries.dead_letter(&self.group, (topic, queue_id, offset), cause, why))?;
        Ok(Step::End(offset..offset + 1))
    }

    pub(super) fn postpone_dead_letter(
        &self,
        offset: i64,
        run: PendingRun,
        refusal: &Refusal,
    ) -> Step {
        let group = &*self.group;
        let topic = &*self.topic;
        tracing::warn!(
            group,
            topic,
            offset,
            "a message has not become a dead letter yet: {}",
            refusal.remark
        );
        let due_ms = self.service.clock.now_ms() + DEAD_LETTER_RETRY_MS;
        Step::Delay {
            offsets: offset..offset + 1,
            due_ms,
            attempts: run.attempts,
            holder: NO_HOLDER,
        }
    }
}

/// The backoff after a failed attempt, by the group's retry policy. The default policy uses the broker's delay levels.
pub(crate) fn retry_backoff_ms(
    settings: &SubscriptionGroupConfig,
    levels: &DelayLevels,
    attempt: u32,
) -> i64 {
    let policy = settings.group_retry_policy.clone().unwrap_or_default();
    let earlier_attempts = attempt.saturating_sub(1);
    if policy.kind.as_deref() == Some("EXPONENTIAL") {
        let exponential = policy.exponential.unwrap_or_default();
        let factor = exponential
            .multiplier
            .unwrap_or(2)
            .saturating_pow(earlier_attempts);
        let initial_ms = exponential.initial.unwrap_or(5_000);
        let max_ms = exponential.max.unwrap_or(7_200_000);
        return initial_ms.saturating_mul(factor).min(max_ms).max(0);
    }
    let custom_delays = policy
        .customized
        .and_then(|custom| custom.next)
        .unwrap_or_default();
    let custom_delay = custom_delays
        .get(earlier_attempts as usize)
        .or(custom_delays.last());
    let level = attempt.clamp(1, levels.max_level().max(1) as u32) as i32;
    custom_delay
        .copied()
        .or_else(|| levels.delay_ms(level))
        .unwrap_or(0)
        .max(0)
}
