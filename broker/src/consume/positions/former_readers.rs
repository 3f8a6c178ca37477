//! Remembers a topic's deletion for the groups that may still hold its offsets.
//!
//! The store forgets a deletion once retention has deleted the log up to it, but a consumer can be paused or cut off
//! for longer. So a group that had an offset in a queue at the deletion is that queue's *former reader*, until it has
//! read from the next topic with that name.
//!
//! Remembering the deletion for all groups and for ever would not do. A member that never commits cannot prove its
//! offset on a new connection, and would go back to the beginning each time.

use crate::state::Change;

use super::{GroupQueue, History, Positions};

impl Positions {
    pub(super) fn is_former_reader(&self, queue: GroupQueue<'_>) -> bool {
        let former_readers = &self.log.tables().former_readers;
        former_readers.is_pending(queue.group, queue.topic, queue.queue_id)
    }

    /// The history against which a group's offsets are judged, given that of the topic.
    pub(super) fn history_for_group(&self, queue: GroupQueue<'_>, history: History) -> History {
        if self.is_former_reader(queue) {
            history.with_some_deletion()
        } else {
            history
        }
    }

    /// Called for a pull whose offset was believed in the topic's history `judged_in`. After a failure, the next pull
    /// tries again.
    pub(super) fn end_former_reader(&self, queue: GroupQueue<'_>, offset: i64, judged_in: History) {
        // The first offset proves nothing: it is believed from anyone, and the answer may never reach the consumer.
        if !self.is_former_reader(queue)
            || offset <= self.first_offset(queue.topic, queue.queue_id)
            || self.config.get().is_slave()
        {
            return;
        }
        if let Ok(mut writer) = self.log.writer()
            && !self.is_deleted_since(queue, judged_in)
        {
            let _ = writer.write([Change::FormerReader(queue.no_longer_pending())]);
        }
    }
}
