//! The part of a search that handles due messages. A message whose holder is still alive gets its invisible time
//! renewed. Any other is redelivered, tried alone, dead-lettered, dropped by the group's filter, or parked.

use std::ops::Range;

use minimq_protocol::message::MessageView;

use crate::consume::filters::NoVerdict;
use crate::consume::receive::delivery::Precondition;
use crate::consume::receive::due::{Due, due_retries};
use crate::consume::receive::queue_ref::QueueRef;
use crate::consume::receive::read::QueueRead;
use crate::consume::receive::trials::Fate;
use crate::selector::PullFilter;
use crate::state::{PendingRun, Step};

use super::{Search, Verdict};

/// How long a renewal keeps a message invisible.
const RENEWAL_MS: i64 = 20_000;
/// How long after its delivery a message is still renewed.
const MAX_RENEWAL_AGE_MS: i64 = 3 * 3_600_000;

impl Search<'_> {
    pub(super) async fn process_due_runs(&mut self, queue_ref: QueueRef) -> Result<(), NoVerdict> {
        let now_ms = self.worker.service.clock.now_ms();
        let due = self.due_runs(queue_ref, now_ms);
        let is_truncated = !due.is_empty() && due.len() == self.remaining_count();
        for (start, run) in due {
            self.outcome.delivery.preconditions.push(Precondition::Run {
                queue: queue_ref,
                start,
                run,
            });
            let offsets = start..start + i64::from(run.len);
            if self.worker.holders.contains_key(&run.holder)
                && now_ms - run.delivered_ms < MAX_RENEWAL_AGE_MS
            {
                self.plan_step(queue_ref, run.reschedule_step(offsets, now_ms + RENEWAL_MS));
            } else if self.remaining_count() > 0 {
                self.redeliver(queue_ref, offsets, run).await?;
            }
        }
        // More runs may be due. Ask for another search only after progress, to avoid a busy loop.
        self.outcome.has_more |= is_truncated && self.made_progress;
        Ok(())
    }

    pub(super) fn has_due_trial(&self, queue_ref: QueueRef) -> bool {
        let due = self.due_runs(queue_ref, self.worker.service.clock.now_ms());
        due.iter().any(|(_, run)| self.fate_of(*run) == Fate::Trial)
    }

    fn fate_of(&self, run: PendingRun) -> Fate {
        // A request without order must not give up on a message that another one has received in order.
        let max_attempts = if run.group_hash != 0 && !self.limits.is_in_order {
            let group_limit = self.worker.settings().retry_limit(true);
            i64::from(self.request.max_retries.unwrap_or(group_limit)) + 1
        } else {
            self.limits.max_attempts
        };
        Fate::of(run, max_attempts)
    }

    /// At most `remaining_count` due runs of a queue, each with its first offset.
    fn due_runs(&self, queue_ref: QueueRef, now_ms: i64) -> Vec<(i64, PendingRun)> {
        let own_topic = self.worker.topic_hash;
        let retry_queue_start = queue_ref
            .is_retry()
            .then(|| self.worker.readable_offsets(queue_ref).start);
        // Skip messages whose last delivery still waits to become durable: no consumer has them yet.
        let unconfirmed = &self.worker.answers.unconfirmed;
        let is_confirmed =
            |(start, _): &(i64, PendingRun)| !unconfirmed.contains(&(queue_ref.to_wire(), *start));
        let due = self.worker.with_queue(queue_ref, |queue| {
            let Some(queue_start) = retry_queue_start else {
                return queue
                    .due(now_ms)
                    .filter(is_confirmed)
                    .take(self.remaining_count())
                    .collect();
            };
            // In a retry queue, also take runs that are parked for other topics but whose messages have been deleted.
            // Those topics may never be consumed again, and the runs would then stay forever.
            let deleted = queue.runs().take_while(|(start, _)| *start < queue_start);
            let is_parked_for_other_topic =
                |due| matches!(due, Due::Parked(topic) if topic != own_topic);
            let deleted =
                deleted.filter(|(_, run)| is_parked_for_other_topic(Due::from_stored(run.due_ms)));
            deleted
                .chain(due_retries(queue, own_topic, now_ms).filter(is_confirmed))
                .take(self.remaining_count())
                .collect()
        });
        due.unwrap_or_default()
    }

    async fn redeliver(
        &mut self,
        queue_ref: QueueRef,
        offsets: Range<i64>,
        run: PendingRun,
    ) -> Result<(), NoVerdict> {
        let fate = self.fate_of(run);
        let count = match fate {
            // The trial is left for a later answer.
            Fate::Trial if !self.outcome.delivery.selected.is_empty() => return Ok(()),
            Fate::Trial
                if self
                    .worker
                    .must_finish_before_trial(self.request, run.due_ms) =>
            {
                self.outcome.is_consumer_busy = true;
                return Ok(());
            }
            Fate::Trial => 1,
            Fate::Redelivery | Fate::DeadLetter => self.remaining_count().min(run.len as usize),
        };
        let Some(QueueRead { mut messages, next }) =
            self.read(queue_ref, offsets.start, count, &PullFilter::All)?
        else {
            return Ok(());
        };
        messages.retain(|message| offsets.contains(&message.queue_offset()));
        let found: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
        // Stop tracking the offsets that the read passed without finding a message: those were deleted or are damaged.
        for offset in
            (offsets.start..next.min(offsets.end)).filter(|offset| !found.contains(offset))
        {
            self.plan_removal(queue_ref, Step::End(offset..offset + 1));
        }
        self.truncate_to_authorized(queue_ref, &mut messages)?;
        // A client acknowledges what its tags do not match, so such a message stays due for a member that wants it.
        if let Some(contest) = self.contest.as_ref().filter(|_| !queue_ref.is_retry()) {
            let count = messages.len();
            messages.retain(|message| !contest.is_for_others(message.properties()));
            if messages.is_empty() && count > 0 {
                return Ok(());
            }
        }
        if fate == Fate::DeadLetter {
            self.make_dead_letters(queue_ref, &mut messages, run);
        }
        // A message that was parked or waited for its turn may never have been delivered. Only such messages go through
        // the group's filter. A handler may have done half of its work on a delivered message, so a newer filter must
        // not drop it.
        let verdicts = if run.was_delivered() {
            let keep_all = vec![true; count];
            self.with_verdicts(queue_ref, messages, keep_all)
        } else {
            self.apply_filter(queue_ref, messages, count).await?
        };
        for (message, verdict) in verdicts {
            let offsets = message.queue_offset()..message.queue_offset() + 1;
            match verdict {
                Verdict::Kept => {
                    self.select(queue_ref, message, run.attempts, run.group_hash);
                    self.outcome.delivery.is_trial = fate == Fate::Trial;
                }
                Verdict::Dropped => self.plan_removal(queue_ref, Step::End(offsets)),
                Verdict::Parked(topic) => self.plan_removal(
                    queue_ref,
                    run.reschedule_step(offsets, Due::Parked(topic).to_stored()),
                ),
            }
        }
        // The read advanced, but covered only part of the run.
        self.outcome.has_more |= offsets.start < next && next < offsets.end;
        Ok(())
    }

    /// Dead-letters the messages that have used up their attempts, and removes them from `messages`. Skips the retries
    /// of other topics, because another worker may still be renewing them.
    fn make_dead_letters(
        &mut self,
        queue_ref: QueueRef,
        messages: &mut Vec<MessageView>,
        run: PendingRun,
    ) {
        let worker = self.worker;
        let why = format!("it was not acknowledged in {} attempts", run.attempts);
        // A retry may arrive with its `reconsume_times` already at the limit, and must still be delivered once.
        // `run.attempts` continues the count of `reconsume_times`, so it is greater only after a delivery.
        let is_exhausted = |message: &mut MessageView| {
            i64::from(run.attempts) > message.attempts_used().into()
                && worker.park_target(queue_ref, message).is_none()
        };
        for message in messages.extract_if(.., is_exhausted) {
            let offset = message.queue_offset();
            match worker.dead_letter(queue_ref, offset, run, &why) {
                Ok(end_step) => self.plan_removal(queue_ref, end_step),
                Err(refusal) => self.plan_step(
                    queue_ref,
                    worker.postpone_dead_letter(offset, run, &refusal),
                ),
            }
        }
    }

    /// Plans a step that ends or parks a message. Asks for another search, because the messages behind it may now be
    /// deliverable.
    fn plan_removal(&mut self, queue_ref: QueueRef, step: Step) {
        self.plan_step(queue_ref, step);
        self.outcome.has_more = true;
    }
}
