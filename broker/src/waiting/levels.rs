//! Which delayed messages are next. Those of a level leave its queue in order.

use crate::base::Refusal;

use super::Waiting;
use super::copy::To;
use super::queue::WaitQueue;

/// Messages of a level that are copied in one turn.
const BATCH: i64 = 32;
/// A message that is due this much later than a new one of its level was stored by a faster clock. It goes on waiting as a timer,
/// so that it does not hold up the others.
const CLOCKS_APART_MS: i64 = 10_000;

impl Waiting {
    /// Delivers or moves one batch of a level. Returns when there is more to do, ms since 1970.
    pub(crate) fn serve_level(
        &self,
        level: i32,
        queue: &WaitQueue<'_>,
        now_ms: i64,
    ) -> Result<Option<i64>, Refusal> {
        let offsets = queue.waiting(self.log.tables());
        if offsets.is_empty() {
            return Ok(None);
        }
        let end = offsets.end.min(offsets.start + BATCH);
        let moves_below = self.moves_below();
        let delay_ms = self.delay_levels.delay_ms(level).unwrap_or(0);
        let longest_ms = delay_ms.saturating_add(CLOCKS_APART_MS);
        let latest_ms = self.clock.now_ms().saturating_add(longest_ms);
        for timer in queue.range(offsets.start..end)? {
            let timer = timer?;
            let to = if timer.due_ms <= now_ms {
                To::Topic
            } else if Some(timer.at) < moves_below || timer.due_ms > latest_ms {
                To::EndOfLog
            } else {
                return Ok(Some(timer.due_ms));
            };
            self.copy_waiting(queue, &[timer], to)?;
        }
        Ok((end < offsets.end).then_some(i64::MIN))
    }
}
