//! Where a group stands in each queue: it begins new queues, and follows those that have lost their first or last messages.

use std::ops::Range;

use crate::base::{Refusal, may_block};
use crate::consume::positions::GroupQueue;
use crate::state::{Queue, Queues, Step};

use super::exchange::Start;
use super::queue_ref::{PlannedSteps, QueueRef};
use super::read::unreadable;
use super::worker_state::GroupWorker;

impl GroupWorker {
    /// Begins those of the topic's `count` queues from which the group does not receive yet.
    pub(super) fn begin_new_queues(&self, count: i32, start: &Start) -> Result<(), Refusal> {
        let receives = &self.receives;
        let group = &*self.group;
        let topic = &*self.topic;
        let (ids, version) = receives.log.tables().received.look(group, topic, |lane| {
            let is_new = |offsets: &Queues, id: &i32| {
                lane.queues
                    .get(id)
                    .is_none_or(|queue| offsets.get(id) != Some(&queue.lowest()))
            };
            let new = receives.offsets.look(group, topic, |offsets| {
                (0..count)
                    .filter(|id| is_new(offsets, id))
                    .collect::<Vec<_>>()
            });
            (new.unwrap_or_else(|| (0..count).collect()), lane.version)
        });
        self.begin_queues(
            ids.into_iter().map(QueueRef::Topic).collect(),
            version,
            start,
        )
    }

    /// The queues of the retry topic that may have messages for this worker. Begins them if necessary.
    pub(super) fn retry_queues(&self) -> Result<Vec<QueueRef>, Refusal> {
        let receives = &self.receives;
        let group = &*self.group;
        let topic = &*self.retry_topic;
        if *self.topic == *topic {
            return Ok(Vec::new());
        }
        let unfinished = receives.unfinished_retry_queues(group, topic);
        if unfinished.is_empty() || !receives.hands_out_retries(group, topic) {
            return Ok(Vec::new());
        }
        let ids: Vec<_> = unfinished.into_iter().map(QueueRef::Retry).collect();
        let version = self.version_of(topic);
        let new = ids.iter().filter(|id| self.queue(**id, |_| ()).is_none());
        self.begin_queues(new.copied().collect(), version, &Start::Beginning)?;
        Ok(ids)
    }

    /// Begins queues of one lane, unless it has another version by now. They begin at the group's ordinary offset if it has one.
    fn begin_queues(&self, ids: Vec<QueueRef>, version: u64, start: &Start) -> Result<(), Refusal> {
        let Some((topic, _)) = ids.first().map(|id| self.stored_as(*id)) else {
            return Ok(());
        };
        let receives = &self.receives;
        let group = &*self.group;
        let mut steps = PlannedSteps::default();
        for id in ids {
            let (_, queue_id) = self.stored_as(id);
            let offset = match receives.offsets.get(group, topic, queue_id) {
                Some(offset @ 0..) => self.corrected(id, offset).unwrap_or(offset),
                _ => {
                    receives
                        .positions
                        .check_new_offset(group, topic, queue_id)?;
                    self.first_offset(id, start)?
                }
            };
            steps.push(id, Step::Begin(offset));
        }
        self.write(steps, || self.version_of(topic) == version)
            .map(drop)
    }

    /// Where the group begins in a queue in which it has no offset.
    fn first_offset(&self, id: QueueRef, start: &Start) -> Result<i64, Refusal> {
        let (topic, queue_id) = self.stored_as(id);
        let latest = match start {
            Start::Beginning => 0,
            Start::End => i64::MAX,
            // A queue that is not listed was added after the consumer's start.
            Start::EarlierEnds(ends) => ends.get(queue_id as usize).copied().unwrap_or(0),
        };
        let first = self.kept(id).start;
        if latest <= first {
            return Ok(first);
        }
        let positions = &self.receives.positions;
        let usual = may_block(|| positions.exact_start_offset(&self.group, topic, queue_id))
            .map_err(|error| unreadable(topic, queue_id, &error))?;
        Ok(usual.min(latest))
    }

    /// The offsets that can be read.
    pub(super) fn kept(&self, id: QueueRef) -> Range<i64> {
        let reader = self.receives.store.reader();
        let (topic, id) = self.stored_as(id);
        self.receives.positions.first_offset(topic, id)..reader.max_offset(topic, id).get()
    }

    /// What counts in the place of an offset beyond the end of a queue. Nothing tells which of its messages the group has had, so
    /// it gets them all. `None`: the offset is right.
    fn corrected(&self, id: QueueRef, offset: i64) -> Option<i64> {
        let store = &self.receives.store;
        let (topic, queue) = self.stored_as(id);
        if offset <= store.reader().max_offset(topic, queue).get() {
            return None;
        }
        // A new master may not show the last messages yet.
        let end = store.log_store().next_queue_offset(topic, queue).get();
        if offset <= end {
            return None;
        }
        let group = &*self.group;
        let topic = &**topic;
        let first = self.kept(id).start.min(end);
        tracing::warn!(
            group,
            topic,
            queue,
            offset,
            end,
            first,
            "a group is beyond the end of a queue, and begins again at its first message"
        );
        Some(first)
    }

    /// Lets a queue begin again if the cursor is beyond its end. What is in flight then belongs to messages that are gone.
    pub(super) fn correct_cursor(&self, id: QueueRef) -> Result<(), Refusal> {
        let cursor = self.queue(id, Queue::cursor);
        let Some(first) = cursor.and_then(|cursor| self.corrected(id, cursor)) else {
            return Ok(());
        };
        let mut steps = PlannedSteps::default();
        steps.push(id, Step::Begin(first));
        self.write(steps, || self.queue(id, Queue::cursor) == cursor)
            .map(drop)
    }

    /// Ends the pending messages that have expired or were purged. They would take room, and hold back later ones of an order.
    pub(super) fn end_below_floors(&self, ids: &[QueueRef]) -> Result<(), Refusal> {
        let floors = &self.receives.log.tables().floors;
        if floors.below(&self.topic) == 0 && floors.below(&self.retry_topic) == 0 {
            return Ok(());
        }
        for &id in ids {
            let (topic, queue_id) = self.stored_as(id);
            let floor = self
                .receives
                .positions
                .low_watermark_offset(topic, queue_id);
            let gone = self.queue(id, |queue| {
                Vec::from_iter(queue.pending_below(floor).map(|(offsets, _)| offsets))
            });
            let gone = gone.unwrap_or_default();
            if gone.is_empty() {
                continue;
            }
            self.receives.positions.count_deleted(self.group_queue(id));
            let mut steps = PlannedSteps::default();
            for offsets in gone {
                steps.push(id, Step::End(offsets));
            }
            // The topic may have been deleted meanwhile.
            self.write(steps, || floors.first(topic, queue_id) >= floor)?;
        }
        Ok(())
    }

    pub(super) fn group_queue(&self, id: QueueRef) -> GroupQueue<'_> {
        let (topic, queue_id) = self.stored_as(id);
        GroupQueue::new(&self.group, topic, queue_id)
    }
}
