//! A group that reads a topic at another broker set has to read this set's queues from the beginning. It gets ordinary offsets
//! there, so lag, slaves and every kind of consumer need no rule of their own. `requests/outgoing/readers.rs` finds these groups.

use std::collections::HashSet;

use minimq_protocol::body::OffsetWrapper;
use minimq_store::StoreError;
use tokio::sync::{Notify, watch};

use crate::base::{Mutex, Refusal};
use crate::catalog::PATIENCE;
use crate::state::{MAX_QUEUES, Queues, offset_changes};

use super::Positions;

/// What requests share with the task that asks the other sets.
#[derive(Default)]
pub(crate) struct NewSets {
    /// Another set has appeared, or has a new master.
    pub(crate) greeted: Notify,
    /// The topics that were deleted since the task's last round. They may exist again.
    pub(crate) deleted_topics: Mutex<HashSet<String>>,
    /// The number of the last registration that a round has covered. `None`: the task does not run.
    pub(crate) covered: watch::Sender<Option<u64>>,
}

impl NewSets {
    /// Waits a short time for the round that covers a registration. So a group that starts after a topic's creation counts as new.
    pub(crate) async fn soon_covered(&self, registration: u64) {
        let mut covered = self.covered.subscribe();
        let round = covered.wait_for(|covered| covered.is_none_or(|last| last >= registration));
        let _ = tokio::time::timeout(PATIENCE, round).await;
    }
}

impl Positions {
    /// Puts a group at the beginning of a topic's queues, unless it has offsets there.
    pub(crate) fn adopt_reader(&self, group: &str, topic: &str) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        let count = self.queue_count(topic);
        if count == 0 || self.offsets.reads(group, topic) {
            return Ok(());
        }
        let last = count - 1;
        self.check_offset_beside(self.offsets.len() + last as usize, (group, topic, last))?;
        let begin = |queue_id| {
            let begun = self.clients.begun_at(group, topic, queue_id);
            begun.unwrap_or_else(|| self.store.reader().min_offset(topic, queue_id).get().max(0))
        };
        let queues: Queues = (0..count).map(|id| (id, begin(id))).collect();
        let changes = offset_changes(&group.into(), topic, &queues, writer.most_queues());
        writer.write(changes)?;
        tracing::info!(
            group,
            topic,
            "a group of another broker set gets offsets here"
        );
        Ok(())
    }

    /// Whether a group with this progress at another set had stopped before the topic's first message here. No broker records when a
    /// group began, so this tells an old group from one that began while this set was away. May wait for the archive.
    pub(crate) fn predates_messages(
        &self,
        topic: &str,
        progress: &[OffsetWrapper],
    ) -> Result<bool, StoreError> {
        let consumed = progress.iter().filter(|queue| queue.consumer_offset > 0);
        let last_ms = consumed.map(|queue| queue.last_timestamp).max();
        for queue_id in 0..self.queue_count(topic) {
            if let Some(first_ms) = self.store.reader().earliest_time(topic, queue_id)?
                && last_ms.is_none_or(|last_ms| last_ms > first_ms)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn queue_count(&self, topic: &str) -> i32 {
        self.topics.get(topic).map_or(0, |topic| {
            topic
                .read_queue_nums
                .max(topic.write_queue_nums)
                .clamp(0, MAX_QUEUES)
        })
    }
}
