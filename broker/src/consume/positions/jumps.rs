//! A group *jumps* when a seek moves it, or when it gets its first offsets in a topic. This module then records which
//! offsets the group has skipped, and restarts the measurement of its rates.

use crate::base::Refusal;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{QueueJump, QueueOffsets, jump_changes};

use super::{GroupQueue, Positions};

impl Positions {
    /// Records that the group jumps to `targets`. `write_targets` stores them, after the old offsets have been read.
    pub(crate) fn jump<'w>(
        &self,
        writer: &mut Writer<'w, StoreLog>,
        (group, topic): (&str, &str),
        targets: &QueueOffsets,
        write_targets: impl FnOnce(&mut Writer<'w, StoreLog>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let jumps = Vec::from_iter(targets.iter().flat_map(|(&queue_id, &target)| {
            self.jumps_to(GroupQueue::new(group, topic, queue_id), target)
        }));
        write_targets(writer)?;
        self.lag_history
            .restart((group, topic), targets, self.clock.now_ms());
        writer.write(jump_changes((group, topic), &jumps))
    }

    /// Records the jump to a receiving group's first offset. The caller sets the cursor itself.
    pub(crate) fn record_receiving_start(
        &self,
        queue: GroupQueue<'_>,
        start: i64,
    ) -> Result<(), Refusal> {
        let targets = [(queue.queue_id, start)].into();
        let writer = &mut self.log.writer()?;
        self.jump(writer, (queue.group, queue.topic), &targets, |_| Ok(()))
    }

    /// One forward `QueueJump` for each range that the group skips on its way to `target`. If an earlier jump went
    /// beyond `target`, a backward one follows, so that the messages after `target` no longer count as skipped.
    fn jumps_to(&self, queue: GroupQueue<'_>, target: i64) -> Vec<QueueJump> {
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        let jump = |from, to| QueueJump { queue_id, from, to };
        let unfinished = self.unacknowledged_below(queue, target).unwrap_or_else(|| {
            // The group is in pull mode.
            let position = self.known_position(group, topic, queue_id);
            let position = position.unwrap_or_else(|| self.first_offset(topic, queue_id));
            Vec::from_iter(Some(position..target))
        });
        let skipped = unfinished.into_iter().filter(|range| !range.is_empty());
        let end_of_earlier_skips = self.log.tables().skips.end((group, topic), queue_id);
        let backward_jump =
            (end_of_earlier_skips > target).then(|| jump(end_of_earlier_skips, target));
        Vec::from_iter(
            skipped
                .map(|range| jump(range.start, range.end))
                .chain(backward_jump),
        )
    }
}
