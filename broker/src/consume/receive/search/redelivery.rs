//! The part of a POP search that handles pending (unacknowledged) messages that are due. Each is renewed for its live
//! consumer, redelivered, dead-lettered or dropped. A message in the retry topic that belongs to another topic is
//! "parked" for that topic's worker. Pending messages are tracked as `PendingRun`s, ranges of consecutive offsets with
//! the same state.

use std::ops::Range;

use minimq_protocol::message::MessageView;

use crate::consume::filters::NoVerdict;
use crate::consume::receive::delivery::Precondition;
use crate::consume::receive::due::{Due, due_retries};
use crate::consume::receive::queue_ref::QueueRef;
use crate::consume::receive::read::QueueRead;
use crate::selector::PullFilter;
use crate::state::{PendingRun, Step};

use super::{Search, Verdict};

/// How long a renewal keeps a message invisible.
const RENEWAL_MS: i64 = 20_000;
/// How long after its delivery a message is still renewed.
const MAX_RENEWAL_AGE_MS: i64 = 3 * 3_600_000;

impl Search<'_> {
    pub(super) async fn find_due(&mut self, id: QueueRef) -> Result<(), NoVerdict> {
        let now_ms = self.worker.service.clock.now_ms();
        let due = self.due_runs(id, now_ms);
        let is_truncated = !due.is_empty() && due.len() == self.remaining_count();
        for (start, run) in due {
            self.outcome.delivery.preconditions.push(Precondition::Run {
                queue: id,
                start,
                run,
            });
            let offsets = start..start + i64::from(run.len);
            // `holders` has the live consumers that asked for automatic renewal of their invisible times.
            if self.worker.holders.contains_key(&run.holder)
                && now_ms - run.delivered_ms < MAX_RENEWAL_AGE_MS
            {
                self.plan_step(id, run.due_at(offsets, now_ms + RENEWAL_MS));
            } else if self.remaining_count() > 0 {
                self.redeliver(id, offsets, run).await?;
            }
        }
        // More runs may be due. Ask for another search only after progress, to avoid a busy loop.
        self.outcome.has_more |= is_truncated && self.made_progress;
        Ok(())
    }

    /// The due runs of a queue, each with its first offset. Returns at most as many runs as the request still needs
    /// messages.
    fn due_runs(&self, id: QueueRef, now_ms: i64) -> Vec<(i64, PendingRun)> {
        let own_topic = self.worker.topic_hash;
        let retry_queue_start = id
            .is_retry()
            .then(|| self.worker.readable_offsets(id).start);
        // Skip messages whose last delivery still waits to become durable: no consumer has them yet.
        let unconfirmed = &self.worker.answers.unconfirmed;
        let is_confirmed =
            |(start, _): &(i64, PendingRun)| !unconfirmed.contains(&(id.to_wire(), *start));
        let due = self.worker.with_queue(id, |queue| {
            let Some(queue_start) = retry_queue_start else {
                return queue
                    .due(now_ms)
                    .filter(is_confirmed)
                    .take(self.remaining_count())
                    .collect();
            };
            // Also take deleted messages that are parked for other topics, since no other worker may ever clean them
            // up.
            let deleted = queue.runs().take_while(|(start, _)| *start < queue_start);
            let is_for_other = |due| matches!(due, Due::Parked(topic) if topic != own_topic);
            let deleted = deleted.filter(|(_, run)| is_for_other(Due::from_stored(run.due_ms)));
            deleted
                .chain(due_retries(queue, own_topic, now_ms).filter(is_confirmed))
                .take(self.remaining_count())
                .collect()
        });
        due.unwrap_or_default()
    }

    /// Reads the messages of a due run, and selects, dead-letters, drops or parks each.
    async fn redeliver(
        &mut self,
        id: QueueRef,
        offsets: Range<i64>,
        run: PendingRun,
    ) -> Result<(), NoVerdict> {
        let count = self.remaining_count().min(run.len as usize);
        let Some(QueueRead { mut messages, next }) =
            self.read(id, offsets.start, count, &PullFilter::All)?
        else {
            return Ok(());
        };
        messages.retain(|message| offsets.contains(&message.queue_offset()));
        let found: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
        // End the pending offsets that the read passed without finding a message: those were deleted or are corrupt.
        for offset in
            (offsets.start..next.min(offsets.end)).filter(|offset| !found.contains(offset))
        {
            self.plan_removal(id, Step::End(offset..offset + 1));
        }
        self.truncate_to_authorized(id, &mut messages)?;
        if i64::from(run.attempts) >= self.limits.max_attempts.max(1) {
            self.make_dead_letters(id, &mut messages, run);
        }
        // Filter only messages that were never delivered (`delivered_ms` is 0). A handler may have done half of its
        // work on the others, so a newer filter must not drop them.
        let was_delivered = run.delivered_ms != 0;
        let verdicts = if was_delivered {
            self.with_verdicts(id, messages, vec![true; count])
        } else {
            self.apply_filter(id, messages, count).await?
        };
        for (message, verdict) in verdicts {
            let offsets = message.queue_offset()..message.queue_offset() + 1;
            match verdict {
                Verdict::Kept => self.select(id, message, run.attempts, run.key),
                Verdict::Dropped => self.plan_removal(id, Step::End(offsets)),
                Verdict::Parked(topic) => {
                    self.plan_removal(id, run.due_at(offsets, Due::Parked(topic).to_stored()))
                }
            }
        }
        // The read advanced, but covered only part of the run.
        self.outcome.has_more |= offsets.start < next && next < offsets.end;
        Ok(())
    }

    /// Dead-letters the messages that have used up their attempts, and removes them from `messages`. Skips messages of
    /// other topics, whose consumers may still renew them.
    fn make_dead_letters(
        &mut self,
        id: QueueRef,
        messages: &mut Vec<MessageView>,
        run: PendingRun,
    ) {
        let worker = self.worker;
        let why = format!("it was not acknowledged in {} attempts", run.attempts);
        // A replayed dead letter starts with its old attempt count, and must still get one real attempt.
        let is_exhausted = |message: &mut MessageView| {
            i64::from(run.attempts) > message.reconsume_times().into()
                && worker.park_target(id, message).is_none()
        };
        for message in messages.extract_if(.., is_exhausted) {
            let offset = message.queue_offset();
            match worker.dead_letter(id, offset, run, &why) {
                Ok(end) => self.plan_removal(id, end),
                Err(refusal) => {
                    self.plan_step(id, worker.postpone_dead_letter(offset, run, &refusal))
                }
            }
        }
    }

    /// Plans a step that ends or parks a message, and asks for another search: the message may have blocked a later
    /// one, or the rest of its run.
    fn plan_removal(&mut self, id: QueueRef, step: Step) {
        self.plan_step(id, step);
        self.outcome.has_more = true;
    }
}
