//! The position of a group in a queue, even before the group has stored an offset.

use minimq_protocol::body::{ConsumeFromWhere, ReceivedQueue};
use minimq_protocol::name;
use minimq_store::{Blocking, GetRequest, NoFilter, QueueOffset};

use super::Positions;

/// How far back consumers start with `CONSUME_FROM_TIMESTAMP`. They do not send the time, so this is the default of
/// 4.9.8's `consumeTimestamp`.
const LOOK_BACK_MS: i64 = 30 * 60 * 1000;

impl Positions {
    /// A group's offset in a queue. If none is stored, this is where the queue's consumer has started, or where a new
    /// consumer would start.
    pub(crate) fn position(&self, group: &str, topic: &str, queue_id: i32) -> i64 {
        let known = self.known_position(group, topic, queue_id);
        known.unwrap_or_else(|| self.begin(group, topic, queue_id))
    }

    /// As [`Positions::position`], if that is known without looking at messages.
    pub(crate) fn known_position(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let stored = self.offsets.get(group, topic, queue_id);
        let stored = stored.filter(|offset| *offset >= 0);
        let known = stored.or_else(|| self.clients.begun_at(group, topic, queue_id))?;
        Some(known.max(self.floor_offset(topic, queue_id)))
    }

    /// The offset below which a queue's messages have expired or were purged. No group has to consume them.
    pub(crate) fn floor_offset(&self, topic: &str, queue_id: i32) -> i64 {
        match self.log.tables().floors.first(topic, queue_id) {
            0 => 0,
            // The queue may not have its last purged messages yet.
            first => first.min(self.store.reader().min_offset(topic, queue_id).get()),
        }
    }

    /// Where the next pull of a group starts that has consumed a queue up to `consumed`. If a member has left, messages
    /// that it has pulled but not consumed are pulled again.
    pub(crate) fn pulled(&self, group: &str, topic: &str, queue_id: i32, consumed: i64) -> i64 {
        if let Some(figures) = self.received_figures(group, topic, queue_id) {
            return consumed + figures.in_flight;
        }
        let online = self.clients.is_online(group);
        let pulled = online.then(|| self.stats.pulled_to(group, topic, queue_id));
        pulled.flatten().map_or(consumed, |at| at.max(consumed))
    }

    /// The figures of a queue from which the group receives, without the time of its oldest message.
    pub(crate) fn received_figures(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Option<ReceivedQueue> {
        let floor = self.floor_offset(topic, queue_id);
        let mut figures = self
            .log
            .tables()
            .received_queue((group, topic), queue_id, |queue| {
                let mut figures = ReceivedQueue::default();
                figures.oldest_offset = queue.lowest().max(floor);
                figures.cursor = queue.cursor().max(floor);
                figures.in_flight = queue.pending() - queue.untried();
                figures.waiting = queue.untried();
                for (offsets, run) in queue.pending_below(floor) {
                    if run.attempts == 0 {
                        figures.waiting -= offsets.end - offsets.start;
                    } else {
                        figures.in_flight -= offsets.end - offsets.start;
                    }
                }
                figures
            })?;
        figures.waiting +=
            (self.store.reader().max_offset(topic, queue_id).get() - figures.cursor).max(0);
        Some(figures)
    }

    /// Where a consumer without a stored offset starts, as `RebalancePushImpl` of 4.9.8 chooses it.
    pub(crate) fn begin(&self, group: &str, topic: &str, queue_id: i32) -> i64 {
        let reader = self.store.reader();
        let min = reader.min_offset(topic, queue_id).get().max(0);
        if topic.starts_with(name::RETRY_PREFIX)
            || self.is_added_queue(group, topic, queue_id)
            || self.is_young(topic, queue_id)
        {
            return min;
        }
        match self.clients.from_where(group) {
            Some(ConsumeFromWhere::ConsumeFromFirstOffset) => min,
            Some(ConsumeFromWhere::ConsumeFromTimestamp) => {
                let time = self.clock.now_ms() - LOOK_BACK_MS;
                let found = reader.offset_by_time(topic, queue_id, time);
                found.map_or(min, |offset| offset.get().max(min))
            }
            _ => reader.max_offset(topic, queue_id).get().max(0),
        }
    }

    /// Whether the whole queue is still in memory. A new group then starts at its first message.
    pub(crate) fn is_young(&self, topic: &str, queue_id: i32) -> bool {
        let reader = self.store.reader();
        if reader.min_offset(topic, queue_id).get() > 0 {
            return false;
        }
        let first = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(0),
            max_count: 1,
            max_bytes: 1,
        };
        let got = reader.get(&first, &mut NoFilter, Blocking::Allowed, &mut Vec::new());
        !got.is_ok_and(|result| result.suggest_pulling_from_slave)
    }
}
