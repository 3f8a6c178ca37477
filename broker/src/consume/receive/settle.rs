//! Settles received messages.
//!
//! A batch of requests is settled optimistically:
//!
//! 1. Plan: check each handle against the in-flight state. A handle of the message's latest delivery yields a `Step`.
//!    Other handles are only counted in the answer.
//! 2. Write all steps to the journal. If the in-flight state has changed since planning began, write nothing and plan
//!    again.

use std::collections::HashSet;

use minimq_protocol::body::FullGroup;
use minimq_protocol::delay_level::DelayLevels;

use super::connection::NO_HOLDER;
use super::settlement::{DeliveryHandle, RenewedTimes, SettleJob, SettleResult, Settlement};
use crate::base::{Refusal, may_block};
use crate::consume::retries::Attempts;
use crate::state::{PendingRun, ReceiptStatus, Step};

use super::queue_ref::{PlannedSteps, QueueRef};
use super::worker_state::GroupWorker;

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
            let mut finished = HashSet::new();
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
                    has_non_acks.then_some(&mut finished),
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
    /// Planned steps are not applied yet, so a message still looks in flight after an earlier step of the batch has
    /// ended it. `finished` collects such messages, so that they are not delayed or dead-lettered afterwards. A batch
    /// of only acknowledgements has no such risk, and passes `None`.
    fn plan_settlement(
        &self,
        handles: &[DeliveryHandle],
        settlement: &Settlement,
        steps: &mut PlannedSteps,
        mut finished: Option<&mut HashSet<(QueueRef, i64)>>,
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
                let is_finished = finished
                    .as_ref()
                    .is_some_and(|finished| finished.contains(&(queue_ref, handle.offset)));
                match status {
                    ReceiptStatus::Current(run) if !is_finished => {
                        let step = self.settlement_step(*handle, run, settlement, &mut settled)?;
                        if let (Step::End(_), Some(finished)) = (&step, &mut finished) {
                            finished.insert((queue_ref, handle.offset));
                        }
                        steps.push(queue_ref, step);
                    }
                    ReceiptStatus::Current(_) | ReceiptStatus::Ended => {
                        settled.already_finished += 1
                    }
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
        let (delay_ms, attempts) = match settlement {
            Settlement::Acknowledge => return Ok(Step::End(offsets)),
            Settlement::Delay {
                ms,
                counts_as_attempt: true,
            } => (*ms, run.attempts),
            // The delivery was counted as an attempt when it began, so take that back.
            Settlement::Delay {
                ms,
                counts_as_attempt: false,
            } => (*ms, run.attempts.saturating_sub(1)),
            Settlement::Retry {
                ms,
                max_retries,
                why,
            } => {
                let settings = self.settings();
                let max_retries = max_retries.unwrap_or(settings.retry_max_times);
                if i64::from(run.attempts) > i64::from(max_retries) {
                    return self.dead_letter(
                        QueueRef::from_wire(handle.queue_id),
                        handle.offset,
                        run,
                        why.as_deref().unwrap_or_default(),
                    );
                }
                self.service.stats.sent_back(&self.topic, &self.group);
                (
                    ms.unwrap_or_else(|| {
                        retry_backoff_ms(&settings, &self.service.delay_levels, run.attempts)
                    }),
                    run.attempts,
                )
            }
        };
        // The clock may have gone back since the delivery.
        let now_ms = self.service.clock.now_ms().max(run.delivered_ms);
        let due_ms = now_ms.saturating_add(delay_ms);
        settled.renewed = RenewedTimes {
            pop_ms: run.delivered_ms,
            invisible_ms: due_ms - run.delivered_ms,
        };
        Ok(Step::Delay {
            offsets,
            due_ms,
            attempts,
            holder: NO_HOLDER,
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
pub(crate) fn retry_backoff_ms(settings: &FullGroup, levels: &DelayLevels, attempt: u32) -> i64 {
    let policy = settings
        .extras
        .group_retry_policy
        .clone()
        .unwrap_or_default();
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
