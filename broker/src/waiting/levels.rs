//! Delivers delayed messages. Each delay level is a fixed delay with its own internal queue, so its messages become due
//! in queue order. A message that is not due is moved to the end of the commit log if its log file is to be deleted.

use crate::base::Refusal;

use super::Waiting;
use super::copy::CopyTarget;
use super::queue::WaitQueue;

/// Maximum number of messages of one level that are copied in one call.
const BATCH_SIZE: i64 = 32;
/// A message that is due this much later than a new message of its level was stored under a clock that ran ahead. It is
/// turned into a timed message, so that it does not block the queue.
const MAX_CLOCK_SKEW_MS: i64 = 10_000;

impl Waiting {
    /// Delivers or moves one batch of a level. Returns the Unix time in ms at which to call again (`i64::MIN` for at
    /// once), or `None` if no message is left.
    pub(crate) fn serve_level(
        &self,
        level: i32,
        queue: &WaitQueue<'_>,
        now_ms: i64,
    ) -> Result<Option<i64>, Refusal> {
        let offsets = queue.waiting_offsets(self.log.tables());
        if offsets.is_empty() {
            return Ok(None);
        }
        let end = offsets.end.min(offsets.start + BATCH_SIZE);
        let moves_below = self.moves_below();
        let delay_ms = self.delay_levels.delay_ms(level).unwrap_or(0);
        let max_delay_ms = delay_ms.saturating_add(MAX_CLOCK_SKEW_MS);
        let latest_ms = self.clock.now_ms().saturating_add(max_delay_ms);
        for timer in queue.range(offsets.start..end)? {
            let timer = timer?;
            let target = if timer.due_ms <= now_ms {
                CopyTarget::Topic
            } else if Some(timer.log_offset) < moves_below || timer.due_ms > latest_ms {
                CopyTarget::EndOfLog
            } else {
                return Ok(Some(timer.due_ms));
            };
            self.copy_waiting(queue, &[timer], target)?;
        }
        Ok((end < offsets.end).then_some(i64::MIN))
    }
}
