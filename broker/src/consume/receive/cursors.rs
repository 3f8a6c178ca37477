//! Initializes a group's cursors, resets a cursor that is beyond its queue's end, and drops pending messages that have
//! expired.

use std::ops::Range;

use crate::base::{Refusal, may_block};
use crate::consume::positions::{EndRule, GroupQueue};
use crate::state::{InFlightQueue, QueueOffsets, Step};

use super::exchange::Start;
use super::queue_ref::{PlannedSteps, QueueRef};
use super::read::read_refusal;
use super::worker_state::GroupWorker;

impl GroupWorker {
    /// Initializes each of the topic's `count` queues if it has no in-flight state, or if that state does not match the
    /// group's committed offset.
    pub(super) fn init_new_queues(&self, count: i32, start: &Start) -> Result<(), Refusal> {
        let service = &self.service;
        let group = &*self.group;
        let topic = &*self.topic;
        if let Start::At(time_ms) = *start
            && !service.offsets.has_offsets(group, topic)
        {
            may_block(|| service.positions.start_at(group, topic, time_ms))?;
        }
        let (ids, version) = service
            .log
            .tables()
            .in_flight
            .with_topic(group, topic, |state| {
                // `consumer_offset` is the first unacknowledged offset. It differs from the committed offset only if
                // something else, such as a pull or a reset, has moved the group.
                let needs_init = |offsets: &QueueOffsets, id: &i32| {
                    state
                        .queues
                        .get(id)
                        .is_none_or(|queue| offsets.get(id) != Some(&queue.consumer_offset()))
                };
                let to_init = service.offsets.with_queues(group, topic, |offsets| {
                    (0..count)
                        .filter(|id| needs_init(offsets, id))
                        .collect::<Vec<_>>()
                });
                (
                    to_init.unwrap_or_else(|| (0..count).collect()),
                    state.version,
                )
            });
        // An HTTP worker may get its first answer from this set alone, and reach the others only after more messages
        // have arrived there.
        match *start {
            Start::End(rule @ EndRule::Strict) if !service.offsets.has_offsets(group, topic) => {
                service.positions.announce_start_at_end(group, topic, rule);
            }
            Start::Beginning if !ids.is_empty() => {
                service.positions.announce_start_at_beginning(group, topic)
            }
            _ => {}
        }
        self.init_queues(
            ids.into_iter().map(QueueRef::Topic).collect(),
            version,
            start,
        )
    }

    /// The queues of the group's retry topic that may have messages for this worker. Initializes them if necessary.
    pub(super) fn retry_queues(&self) -> Result<Vec<QueueRef>, Refusal> {
        let service = &self.service;
        let group = &*self.group;
        let topic = &*self.retry_topic;
        if *self.topic == *topic {
            return Ok(Vec::new());
        }
        let unfinished = service.unfinished_retry_queues(group, topic);
        if unfinished.is_empty() || !service.delivers_retries(group, topic) {
            return Ok(Vec::new());
        }
        let ids: Vec<_> = unfinished.into_iter().map(QueueRef::Retry).collect();
        let version = self.version_of(topic);
        let uninitialized = ids
            .iter()
            .filter(|id| self.with_queue(**id, |_| ()).is_none());
        self.init_queues(uninitialized.copied().collect(), version, &Start::Beginning)?;
        Ok(ids)
    }

    /// Initializes queues of one topic, unless that topic's in-flight state has changed since `version`. A queue starts
    /// at the group's committed offset, if there is one.
    fn init_queues(&self, ids: Vec<QueueRef>, version: u64, start: &Start) -> Result<(), Refusal> {
        let Some((topic, _)) = ids.first().map(|id| self.topic_and_queue_id(*id)) else {
            return Ok(());
        };
        let service = &self.service;
        let group = &*self.group;
        let mut steps = PlannedSteps::default();
        for id in ids {
            let (_, queue_id) = self.topic_and_queue_id(id);
            let offset = match service.offsets.get(group, topic, queue_id) {
                Some(offset @ 0..) => self.corrected_offset(id, offset).unwrap_or(offset),
                _ => {
                    service.positions.check_new_offset(group, topic, queue_id)?;
                    self.initial_offset(id, start)?
                }
            };
            steps.push(id, Step::Reset(offset));
        }
        self.write(steps, || self.version_of(topic) == version)
            .map(drop)
    }

    /// Where the group begins in a queue in which it has no offset: at the requested start, or at the group's default
    /// start if that is earlier. Records the messages before that offset as skipped.
    fn initial_offset(&self, id: QueueRef, start: &Start) -> Result<i64, Refusal> {
        let (topic, queue_id) = self.topic_and_queue_id(id);
        let first = self.readable_offsets(id).start;
        let (requested, rule) = match start {
            // A start at a time has stored offsets for all queues, so this one was added since.
            Start::Beginning | Start::At(_) => return Ok(first),
            Start::End(rule) => (i64::MAX, *rule),
            // A queue that is not listed in `ends` was added after the consumer started, so it is read from its
            // beginning.
            Start::InitialEndOffsets(ends, rule) => {
                (ends.get(queue_id as usize).copied().unwrap_or(0), *rule)
            }
        };
        if requested <= first {
            return Ok(first);
        }
        let positions = &self.service.positions;
        let default_start =
            may_block(|| positions.exact_start_offset(&self.group, topic, queue_id, rule))
                .map_err(|error| read_refusal(topic, queue_id, &error))?;
        // Another set's announcement may have stored the start meanwhile. The queue was then mistaken for an added one.
        if let Some(stored @ 0..) = self.service.offsets.get(&self.group, topic, queue_id) {
            return Ok(stored);
        }
        let offset = default_start.min(requested);
        positions.record_receiving_start(GroupQueue::new(&self.group, topic, queue_id), offset)?;
        Ok(offset)
    }

    pub(super) fn readable_offsets(&self, id: QueueRef) -> Range<i64> {
        let reader = self.service.store.reader();
        let (topic, id) = self.topic_and_queue_id(id);
        self.service.positions.first_offset(topic, id)..reader.max_offset(topic, id).get()
    }

    /// Returns the queue's first offset if `offset` is beyond the queue's end, because such an offset does not tell
    /// which messages the group has consumed. Returns `None` if `offset` is valid.
    fn corrected_offset(&self, id: QueueRef, offset: i64) -> Option<i64> {
        let store = &self.service.store;
        let (topic, queue) = self.topic_and_queue_id(id);
        if offset <= store.reader().max_offset(topic, queue).get() {
            return None;
        }
        // On a new master, the last stored messages may not be readable yet. An offset among those is valid too.
        let end = store.log_store().next_queue_offset(topic, queue).get();
        if offset <= end {
            return None;
        }
        let group = &*self.group;
        let topic = &**topic;
        let first = self.readable_offsets(id).start.min(end);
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

    /// A reset moves the cursor back to the first message, and forgets the pending messages, which no longer exist.
    pub(super) fn reset_cursor_if_beyond_end(&self, id: QueueRef) -> Result<(), Refusal> {
        let cursor = self.with_queue(id, InFlightQueue::cursor);
        let Some(first) = cursor.and_then(|cursor| self.corrected_offset(id, cursor)) else {
            return Ok(());
        };
        let mut steps = PlannedSteps::default();
        steps.push(id, Step::Reset(first));
        self.write(steps, || {
            self.with_queue(id, InFlightQueue::cursor) == cursor
        })
        .map(drop)
    }

    /// Drops the pending messages that have expired or were purged. They would count against the in-flight limits, and
    /// block later messages of an ordered group.
    pub(super) fn drop_expired_pending(&self, ids: &[QueueRef]) -> Result<(), Refusal> {
        let low_watermarks = &self.service.log.tables().low_watermarks;
        // Log offset 0 means that a topic has no low watermark.
        if low_watermarks.log_offset(&self.topic) == 0
            && low_watermarks.log_offset(&self.retry_topic) == 0
        {
            return Ok(());
        }
        for &id in ids {
            let (topic, queue_id) = self.topic_and_queue_id(id);
            let low_watermark = self.service.positions.low_watermark_offset(topic, queue_id);
            let expired = self.with_queue(id, |queue| {
                Vec::from_iter(
                    queue
                        .pending_below(low_watermark)
                        .map(|(offsets, _)| offsets),
                )
            });
            let expired = expired.unwrap_or_default();
            if expired.is_empty() {
                continue;
            }
            // Count the loss before the group moves past these messages.
            self.service.positions.count_deleted(self.group_queue(id));
            let mut steps = PlannedSteps::default();
            for offsets in expired {
                steps.push(id, Step::End(offsets));
            }
            // Write only if the low watermark still holds, since the topic may have been deleted meanwhile.
            self.write(steps, || {
                low_watermarks.first_queue_offset(topic, queue_id) >= low_watermark
            })?;
        }
        Ok(())
    }

    pub(super) fn group_queue(&self, id: QueueRef) -> GroupQueue<'_> {
        let (topic, queue_id) = self.topic_and_queue_id(id);
        GroupQueue::new(&self.group, topic, queue_id)
    }
}
