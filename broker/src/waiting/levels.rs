//! Delivers delayed messages. Each delay level is a fixed delay with its own internal queue, so its messages become due
//! in queue order.
//!
//! If retention wants to delete the log file of a message that is not due yet, the message is moved, and then waits as
//! a timer.

use crate::base::Refusal;

use super::Waiting;
use super::copy::CopyTarget;
use super::queue::WaitQueue;

const BATCH_SIZE: i64 = 32;
/// Normally no message is due later than now plus its level's delay. A message that exceeds that bound by more than
/// this tolerance was stored while the clock ran ahead. It would block the messages behind it, so it is moved too.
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
        let batch_end = offsets.end.min(offsets.start + BATCH_SIZE);
        // `None` means that retention has nothing to delete, and compares below every `Some`.
        let moves_below = self.moves_below();
        let delay_ms = self.delay_levels.delay_ms(level).unwrap_or(0);
        let max_delay_ms = delay_ms.saturating_add(MAX_CLOCK_SKEW_MS);
        let max_plausible_due_ms = self.clock.now_ms().saturating_add(max_delay_ms);
        for message in queue.range(offsets.start..batch_end)? {
            let message = message?;
            let target = if message.due_ms <= now_ms {
                CopyTarget::Topic
            } else if Some(message.log_offset) < moves_below
                || message.due_ms > max_plausible_due_ms
            {
                CopyTarget::EndOfLog
            } else {
                return Ok(Some(message.due_ms));
            };
            self.copy_waiting(queue, &[message], target)?;
        }
        Ok((batch_end < offsets.end).then_some(i64::MIN))
    }
}
