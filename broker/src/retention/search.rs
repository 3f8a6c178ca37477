//! Converts a retention cutoff time into a topic's low watermark, by searching the local log and the archive.
//!
//! With a correct clock, one binary search by store time in each queue would do. Two further searches keep a wrong
//! clock from expiring messages early. They can only move the watermark back:
//!
//! - If the clock was set back, the times are not sorted. With the times 1, 8, 2, 3, 9 and the cutoff 5, a binary
//!   search can end at 9 and expire 8. `first_unexpired` looks for such a message.
//! - If the clock is known to have jumped, `partition_point` repeats the search with corrected times.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use minimq_protocol::MessageView;
use minimq_store::{Blocking, GetRequest, NoFilter, QueueOffset};

use crate::base::Refusal;
use crate::state::{Corrections, LowWatermark};

use super::Retention;

/// After passing `n` messages, `first_unexpired` skips `n / STRIDE_DIVISOR` more before its next probe. Reading every
/// message would cost as much as consuming the queue.
const STRIDE_DIVISOR: i64 = 8;

impl Retention {
    /// The low watermark at the first message stored at or after `time_ms`. Its `first_offsets` is empty if it would
    /// hide nothing. `corrections` adjusts store times for known clock jumps.
    ///
    /// A watermark has one log offset for all queues. Phase 1 finds that offset, and phase 2 converts it to an offset
    /// in each queue.
    pub(super) fn watermark_at(
        &self,
        topic: &str,
        time_ms: i64,
        corrections: &Corrections,
    ) -> Result<LowWatermark, Refusal> {
        let is_expired_at = |log_offset: i64, stored_ms| {
            corrections.corrected_ms(log_offset..log_offset + 1, stored_ms) < time_ms
        };
        let is_expired = |message: &MessageView| {
            is_expired_at(message.physical_offset(), message.store_timestamp())
        };
        // If even the oldest archived message is newer than the cutoff, nothing expires.
        let segments = self.log.tables().archived.segments(topic);
        if segments
            .first()
            .is_some_and(|first| first.first_ms >= time_ms)
        {
            return Ok(LowWatermark::default());
        }
        // `below` becomes the watermark's log offset. It starts at the end of the dispatched log, and only falls. Read
        // that end before searching the consume queues, so that the search sees every message below it.
        let dispatched = self.store.dispatcher().position();
        let mut below = dispatched.min(self.store.log().dispatch_limit()).get();
        // A message with a store time in this range must be kept, even if expired messages follow it. A store time in
        // the future does not protect a message.
        let unexpired_times = time_ms..=self.clock.now_ms();
        let mut expired_ranges = Vec::new();
        // Phase 1: find each queue's expired prefix, and lower `below` to the earliest message that any queue keeps.
        for queue in self.store.queues().of_topic(topic) {
            let id = queue.queue_id();
            let start = self.queue_start(topic, id);
            let mut end = start;
            let mut first_kept = self.message_from(topic, id, start)?;
            if first_kept.as_ref().is_some_and(is_expired) {
                // Binary-search for the end of the expired prefix. Then move that end back to any earlier message that
                // must be kept, first by store times and then by corrected times.
                end = self
                    .positions
                    .first_offset_at_or_after(topic, id, time_ms)?;
                let on_disk = start.max(queue.min_offset())..end;
                end = self.first_unexpired(topic, id, on_disk, &unexpired_times)?;
                if !corrections.is_empty() {
                    end = self.partition_point(topic, id, start..end, is_expired)?;
                }
                first_kept = self.message_from(topic, id, end)?;
            }
            expired_ranges.push((id, start..end));
            below = first_kept.map_or(below, |kept| below.min(kept.physical_offset()));
        }
        // `first_unexpired` has read only local messages. In the archive, keep everything from the first segment whose
        // newest message has not expired.
        if let Some(unexpired_segment) = segments
            .iter()
            .find(|segment| segment.to <= below && unexpired_times.contains(&segment.last_ms))
        {
            below = unexpired_segment.from;
        }
        // A slave may still have messages that this broker has already deleted from its log. If the log's first message
        // has expired, those deleted messages have expired too, and the watermark must hide them on the slave.
        let log_begins_ms = self.store.reader().earliest_time_of_all()?;
        let log_start = self.store.log().min_offset().get();
        let have_deleted_messages_expired = log_begins_ms
            .is_some_and(|begins_ms| is_expired_at(log_start, begins_ms))
            && log_start <= below;
        // Phase 2: convert `below` into each queue's first kept offset. That may keep some expired messages. List only
        // the queues in which the watermark hides messages, here or on a slave.
        let mut first_offsets = BTreeMap::new();
        for (id, offsets) in expired_ranges {
            let first_kept = self.partition_point(topic, id, offsets.clone(), |message| {
                message.physical_offset() < below
            })?;
            let hides_messages_here = first_kept > offsets.start;
            if hides_messages_here
                || have_deleted_messages_expired
                    && first_kept > self.low_watermarks.first_queue_offset(topic, id)
            {
                first_offsets.insert(id, first_kept);
            }
        }
        Ok(LowWatermark {
            below,
            before_ms: time_ms.min(self.clock.now_ms()),
            first_offsets,
        })
    }

    /// The first of `offsets` whose store time is in `unexpired_times`, or `offsets.end`. Walks from the start in
    /// growing steps, and so needs no sorted times. It can miss a run of unexpired messages only if that run is much
    /// shorter than the expired run before it.
    fn first_unexpired(
        &self,
        topic: &str,
        queue_id: i32,
        mut offsets: Range<i64>,
        unexpired_times: &RangeInclusive<i64>,
    ) -> Result<i64, Refusal> {
        let reader = self.store.reader();
        let mut passed = 0;
        while !offsets.is_empty() {
            let probe = (offsets.start + passed / STRIDE_DIVISOR).min(offsets.end - 1);
            let stored_ms = reader.store_time(topic, queue_id, QueueOffset(probe))?;
            if stored_ms.is_some_and(|stored_ms| unexpired_times.contains(&stored_ms)) {
                // The answer is at or before the probe. Walk the skipped offsets again, in small steps.
                offsets.end = probe;
                passed = 0;
            } else {
                passed += probe + 1 - offsets.start;
                offsets.start = probe + 1;
            }
        }
        Ok(offsets.end)
    }

    /// Binary-searches for the offset after the last message for which `should_remove` holds. The last offset is probed
    /// first, because `should_remove` normally holds for the whole range, unless a clock was set back.
    fn partition_point(
        &self,
        topic: &str,
        queue_id: i32,
        mut offsets: Range<i64>,
        should_remove: impl Fn(&MessageView) -> bool,
    ) -> Result<i64, Refusal> {
        let mut probe = offsets.end - 1;
        while !offsets.is_empty() {
            let message = self.message_from(topic, queue_id, probe)?;
            if message.as_ref().is_some_and(&should_remove) {
                offsets.start = probe + 1;
            } else {
                offsets.end = probe;
            }
            probe = offsets.start.midpoint(offsets.end);
        }
        Ok(offsets.start)
    }

    /// The first intact message of a queue from an offset on.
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
