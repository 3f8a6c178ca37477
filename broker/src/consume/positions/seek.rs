//! Moves a pulling group to other offsets. The target is stored as the group's offset, and the seek stays *pending*
//! until the group pulls or commits there. Meanwhile `history.rs` redirects the group's pulls to the target, and
//! ignores its other commits. So a seek also reaches consumers that are offline or ignore the broker's notification.

use crate::base::Refusal;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{Change, PendingQueues, QueueOffsets, pending_queue_changes};

use super::{GroupQueue, Positions};

impl Positions {
    pub(crate) fn seek(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        (group, topic): (&str, &str),
        targets: &QueueOffsets,
    ) -> Result<(), Refusal> {
        for &queue_id in targets.keys() {
            self.check_commit(group, topic, queue_id)?;
        }
        // Record the seek first, so that no commit of a running consumer replaces a target.
        let queues = PendingQueues {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_ids: targets.keys().copied().collect(),
            is_pending: true,
        };
        writer.write(pending_queue_changes(Change::Seek, &queues))?;
        // `jump` records which messages the group skips, and calls the closure to store the targets.
        self.jump(writer, (group, topic), targets, |writer| {
            targets.iter().try_for_each(|(&queue_id, &target)| {
                self.write_offset(writer, (group, topic, queue_id), target)
            })
        })
    }

    /// The target of a pending seek.
    pub(super) fn seek_target(&self, queue: GroupQueue<'_>) -> Option<i64> {
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        let is_pending = self.log.tables().seeks.is_pending(group, topic, queue_id);
        is_pending.then(|| self.offsets.get(group, topic, queue_id))?
    }

    /// Whether this slave has to leave a pull to its master, which alone can end a seek.
    pub(crate) fn leaves_seek_to_master(&self, queue: GroupQueue<'_>) -> bool {
        self.config.get().is_slave() && !self.is_master_away() && self.seek_target(queue).is_some()
    }

    /// Ends the pending seek, unless its target is no longer `target`. A seek becomes pending before its target is
    /// stored, so a caller that does not hold the writer may have taken the group's old offset for the target.
    pub(super) fn end_seek(&self, queue: GroupQueue<'_>, target: i64) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        if self.seek_target(queue) != Some(target) {
            return Ok(());
        }
        writer.write([Change::Seek(queue.no_longer_pending())])
    }
}

impl GroupQueue<'_> {
    pub(super) fn no_longer_pending(self) -> PendingQueues {
        PendingQueues {
            group: self.group.to_owned(),
            topic: self.topic.to_owned(),
            queue_ids: [self.queue_id].into(),
            is_pending: false,
        }
    }
}
