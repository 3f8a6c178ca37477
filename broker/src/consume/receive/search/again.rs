//! The pending messages that are due: each is renewed, handed out again, or ends.

use std::ops::Range;

use minimq_protocol::message::MessageView;

use crate::consume::filters::NoVerdict;
use crate::consume::receive::delivery::Premise;
use crate::consume::receive::due::{Due, due_retries};
use crate::consume::receive::queue_ref::QueueRef;
use crate::consume::receive::read::Read;
use crate::selector::PullFilter;
use crate::state::{Run, Step};

use super::{Search, Verdict};

/// How long a renewal hides a message.
const RENEWAL_MS: i64 = 20_000;
/// How long after its delivery a message is still renewed.
const MAX_RENEWED_MS: i64 = 3 * 3_600_000;

impl Search<'_> {
    pub(super) async fn find_due(&mut self, id: QueueRef) -> Result<(), NoVerdict> {
        let now_ms = self.worker.receives.clock.now_ms();
        let due = self.due_runs(id, now_ms);
        let is_cut = !due.is_empty() && due.len() == self.wanted();
        for (start, run) in due {
            self.found.delivery.premises.push(Premise::Run {
                queue: id,
                start,
                run,
            });
            let offsets = start..start + i64::from(run.len);
            if self.worker.holders.contains_key(&run.holder)
                && now_ms - run.taken_ms < MAX_RENEWED_MS
            {
                self.plan(id, run.due_at(offsets, now_ms + RENEWAL_MS));
            } else if self.wanted() > 0 {
                self.take_again(id, offsets, run).await?;
            }
        }
        self.found.has_more |= is_cut && self.has_had_turn;
        Ok(())
    }

    /// No more runs than messages are wanted, each with its first offset.
    fn due_runs(&self, id: QueueRef, now_ms: i64) -> Vec<(i64, Run)> {
        let own = self.worker.topic_hash;
        let first_kept = id.is_retry().then(|| self.worker.kept(id).start);
        let unconfirmed = &self.worker.answers.unconfirmed;
        let is_free = |(start, _): &(i64, Run)| !unconfirmed.contains(&(id.to_wire(), *start));
        let due = self.worker.queue(id, |queue| {
            let Some(first_kept) = first_kept else {
                return queue
                    .due(now_ms)
                    .filter(is_free)
                    .take(self.wanted())
                    .collect();
            };
            // No other worker may ever look at a parked message that retention has deleted.
            let deleted = queue.runs().take_while(|(start, _)| *start < first_kept);
            let is_for_other = |due| matches!(due, Due::Parked(topic) if topic != own);
            let deleted = deleted.filter(|(_, run)| is_for_other(Due::from_stored(run.due_ms)));
            deleted
                .chain(due_retries(queue, own, now_ms).filter(is_free))
                .take(self.wanted())
                .collect()
        });
        due.unwrap_or_default()
    }

    async fn take_again(
        &mut self,
        id: QueueRef,
        offsets: Range<i64>,
        run: Run,
    ) -> Result<(), NoVerdict> {
        let count = self.wanted().min(run.len as usize);
        let Some(Read { mut messages, next }) =
            self.read(id, offsets.start, count, &PullFilter::All)?
        else {
            return Ok(());
        };
        messages.retain(|message| offsets.contains(&message.queue_offset()));
        let found: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
        for offset in
            (offsets.start..next.min(offsets.end)).filter(|offset| !found.contains(offset))
        {
            self.clear_away(id, Step::End(offset..offset + 1));
        }
        self.keep_consumable(id, &mut messages)?;
        if i64::from(run.attempts) >= self.terms.max_attempts.max(1) {
            self.make_dead_letters(id, &mut messages, run);
        }
        // A handler may have done half of its work on a message, so a newer filter must not drop it.
        let was_handed_out = run.taken_ms != 0;
        let verdicts = if was_handed_out {
            self.with_verdicts(id, messages, vec![true; count])
        } else {
            self.filtered(id, messages, count).await?
        };
        for (message, verdict) in verdicts {
            let offsets = message.queue_offset()..message.queue_offset() + 1;
            match verdict {
                Verdict::Kept => self.choose(id, message, run.attempts, run.key),
                Verdict::Dropped => self.clear_away(id, Step::End(offsets)),
                Verdict::Parked(topic) => {
                    self.clear_away(id, run.due_at(offsets, Due::Parked(topic).to_stored()))
                }
            }
        }
        self.found.has_more |= offsets.start < next && next < offsets.end;
        Ok(())
    }

    /// Leaves the messages of other topics, whose consumers may still renew them.
    fn make_dead_letters(&mut self, id: QueueRef, messages: &mut Vec<MessageView>, run: Run) {
        let worker = self.worker;
        let why = format!("it was not acknowledged in {} attempts", run.attempts);
        // A replayed dead letter brings its old attempts along, and is still owed one that counts.
        let is_exhausted = |message: &mut MessageView| {
            i64::from(run.attempts) > message.reconsume_times().into()
                && worker.parking(id, message).is_none()
        };
        for message in messages.extract_if(.., is_exhausted) {
            let offset = message.queue_offset();
            match worker.dead_letter(id, offset, run, &why) {
                Ok(end) => self.clear_away(id, end),
                Err(refusal) => self.plan(id, worker.dead_letter_later(offset, run, &refusal)),
            }
        }
    }

    /// Ends or parks a message. It may have held back another one, or hidden the rest of its run.
    fn clear_away(&mut self, id: QueueRef, step: Step) {
        self.plan(id, step);
        self.found.has_more = true;
    }
}
