//! Finds the floor that stands for a time, in the local log or in the archive.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use minimq_protocol::MessageView;
use minimq_store::{Blocking, GetRequest, NoFilter, QueueOffset};

use crate::base::Refusal;
use crate::state::{Corrections, LowWatermark};

use super::Retention;

/// A step of [`Retention::first_young`] skips one message for so many that it has passed. To read each would cost as much as a consumer.
const PASSED_PER_SKIPPED: i64 = 8;

impl Retention {
    /// The floor at the first message that was stored at or after a time. It names no queue if it would hide nothing.
    pub(super) fn floor_at(
        &self,
        topic: &str,
        time_ms: i64,
        corrections: &Corrections,
    ) -> Result<LowWatermark, Refusal> {
        let is_old_at =
            |at: i64, stored_ms| corrections.corrected_ms(at..at + 1, stored_ms) < time_ms;
        let is_old =
            |message: &MessageView| is_old_at(message.physical_offset(), message.store_timestamp());
        // An archive that is younger than the time need not be asked.
        let segments = self.log.tables().archived.segments(topic);
        if segments
            .first()
            .is_some_and(|first| first.first_ms >= time_ms)
        {
            return Ok(LowWatermark::default());
        }
        // Read first, so that the queues have every message below it.
        let dispatched = self.store.dispatcher().position();
        let mut below = dispatched.min(self.store.log().dispatch_limit()).get();
        // Store times that fall mislead the search, and this member may have no correction for them.
        let young = time_ms..=self.clock.now_ms();
        let mut old = Vec::new();
        for queue in self.store.queues().of_topic(topic) {
            let id = queue.queue_id();
            let start = self.start_of(topic, id);
            let mut end = start;
            let mut first = self.message_from(topic, id, start)?;
            if first.as_ref().is_some_and(is_old) {
                end = self.positions.first_since(topic, id, time_ms)?;
                let local = start.max(queue.min_offset())..end;
                end = self.first_young(topic, id, local, &young)?;
                if !corrections.is_empty() {
                    end = self.partition_point(topic, id, start..end, is_old)?;
                }
                first = self.message_from(topic, id, end)?;
            }
            old.push((id, start..end));
            below = first.map_or(below, |kept| below.min(kept.physical_offset()));
        }
        if let Some(passed) = segments
            .iter()
            .find(|segment| segment.to <= below && young.contains(&segment.last_ms))
        {
            below = passed.from;
        }
        // A slave may still have messages that this log has dropped.
        let log_begins_ms = self.store.reader().earliest_time_of_all()?;
        let log_start = self.store.log().min_offset().get();
        let are_dropped_old = log_begins_ms
            .is_some_and(|begins_ms| is_old_at(log_start, begins_ms))
            && log_start <= below;
        let mut firsts = BTreeMap::new();
        for (id, offsets) in old {
            let first = self.partition_point(topic, id, offsets.clone(), |message| {
                message.physical_offset() < below
            })?;
            if first > offsets.start || are_dropped_old && first > self.floors.first(topic, id) {
                firsts.insert(id, first);
            }
        }
        Ok(LowWatermark {
            below,
            before_ms: time_ms.min(self.clock.now_ms()),
            first_offsets: firsts,
        })
    }

    /// The first of these offsets with a `young` store time, or their end. Unlike a bisection, it walks from the start in growing steps,
    /// so it misses young messages only if they are few compared with the old ones before them.
    fn first_young(
        &self,
        topic: &str,
        queue_id: i32,
        mut offsets: Range<i64>,
        young: &RangeInclusive<i64>,
    ) -> Result<i64, Refusal> {
        let reader = self.store.reader();
        let mut passed = 0;
        while !offsets.is_empty() {
            let probe = (offsets.start + passed / PASSED_PER_SKIPPED).min(offsets.end - 1);
            let stored_ms = reader.store_time(topic, queue_id, QueueOffset(probe))?;
            if stored_ms.is_some_and(|stored_ms| young.contains(&stored_ms)) {
                offsets.end = probe;
                passed = 0;
            } else {
                passed += probe + 1 - offsets.start;
                offsets.start = probe + 1;
            }
        }
        Ok(offsets.end)
    }

    /// The offset after the last of these messages that `goes` accepts. That is their end, unless a clock was set back.
    fn partition_point(
        &self,
        topic: &str,
        queue_id: i32,
        mut offsets: Range<i64>,
        goes: impl Fn(&MessageView) -> bool,
    ) -> Result<i64, Refusal> {
        let mut probe = offsets.end - 1;
        while !offsets.is_empty() {
            let message = self.message_from(topic, queue_id, probe)?;
            if message.as_ref().is_some_and(&goes) {
                offsets.start = probe + 1;
            } else {
                offsets.end = probe;
            }
            probe = offsets.start.midpoint(offsets.end);
        }
        Ok(offsets.start)
    }

    /// The first sound message of a queue from an offset on.
    fn message_from(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<MessageView>, Refusal> {
        let mut request = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(offset),
            max_count: 1,
            max_bytes: 1,
        };
        loop {
            let mut records = Vec::new();
            let result =
                self.store
                    .reader()
                    .get(&request, &mut NoFilter, Blocking::Allowed, &mut records);
            let result = result.map_err(|error| {
                Refusal::error(format!(
                    "queue {queue_id} of {topic} cannot be read: {error}"
                ))
            })?;
            let message = records
                .pop()
                .and_then(|record| MessageView::parse(record).ok());
            if message.is_some() || result.next_begin_offset <= request.offset {
                return Ok(message);
            }
            request.offset = result.next_begin_offset;
        }
    }
}
