//! Computes a consumer group's position and backlog in a queue.

use minimq_protocol::body::{ConsumeFromWhere, ReceivedQueue};
use minimq_protocol::name;
use minimq_store::{Blocking, GetRequest, NoFilter, QueueOffset, StoreError};

use super::{EndRule, GroupQueue, Positions};
use crate::state::PendingRun;

/// How far back a consumer with `CONSUME_FROM_TIMESTAMP` is assumed to start. Consumers do not send their timestamp to
/// the broker, so this is the default of `consumeTimestamp` in RocketMQ 4.9.8.
const LOOK_BACK_MS: i64 = 30 * 60 * 1000;

/// What a group has not finished in one queue.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) queue_id: i32,
    /// The offset of the oldest unfinished message, apart from retries that are not due yet.
    pub(crate) oldest: i64,
    pub(crate) messages: i64,
    /// The number of messages that were deleted unread.
    pub(crate) expired: i64,
    /// The queue's maximum offset.
    pub(crate) end: i64,
}

impl Positions {
    pub(crate) fn backlog(&self, group: &str, topic: &str, queue_id: i32) -> Backlog {
        let end = self.store.reader().max_offset(topic, queue_id).get().max(0);
        let (oldest, messages) = if end == 0 {
            (0, 0)
        } else if let Some(received) = self.receive_stats(group, topic, queue_id) {
            // With POP, messages after the oldest unfinished one may already be acknowledged, so the lag is not
            // `end - oldest`.
            (
                received.oldest_offset,
                received.waiting + received.in_flight,
            )
        } else {
            let position = self.position(group, topic, queue_id);
            (position, end - position)
        };
        let stored = self.offsets.get(group, topic, queue_id);
        Backlog {
            queue_id,
            expired: stored.map_or(0, |stored| (oldest - stored.max(0)).max(0)),
            oldest: self.skip_early_retries(GroupQueue::new(group, topic, queue_id), oldest),
            // `end - position` is negative if a consumer has committed an offset beyond the end.
            messages: messages.max(0),
            end,
        }
    }

    /// The first unfinished offset from `oldest` on whose message is not waiting out the delay of a retry. Nobody is
    /// late for such a message, unless it holds up others in their order.
    fn skip_early_retries(&self, queue: GroupQueue<'_>, oldest: i64) -> i64 {
        let now_ms = self.clock.now_ms();
        let is_early =
            |run: &PendingRun| run.waits_for_retry() && run.group_hash == 0 && run.due_ms > now_ms;
        let tables = self.log.tables();
        let first_other =
            tables.with_in_flight_queue((queue.group, queue.topic), queue.queue_id, |pending| {
                let other = pending.runs().find(|(_, run)| !is_early(run));
                other.map_or(pending.cursor(), |(start, _)| start)
            });
        first_other.map_or(oldest, |first_other| first_other.max(oldest))
    }

    /// Whether a consumer has a message of the queue, and still has time to finish it.
    pub(crate) fn has_running_job(&self, group: &str, topic: &str, queue_id: i32) -> bool {
        let now_ms = self.clock.now_ms();
        let is_running = |run: PendingRun| run.is_with_consumer() && run.due_ms > now_ms;
        let tables = self.log.tables();
        let found = tables.with_in_flight_queue((group, topic), queue_id, |pending| {
            pending.runs().any(|(_, run)| is_running(run))
        });
        found == Some(true)
    }

    /// If the group has no stored offset, this is where a new consumer would start.
    pub(crate) fn position(&self, group: &str, topic: &str, queue_id: i32) -> i64 {
        let known = self.known_position(group, topic, queue_id);
        known.unwrap_or_else(|| self.start_offset(group, topic, queue_id))
    }

    pub(crate) fn known_position(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let stored = self.offsets.get(group, topic, queue_id);
        let known = stored.filter(|offset| *offset >= 0)?;
        Some(known.max(self.first_offset(topic, queue_id)))
    }

    /// The queue's minimum offset. Unconsumed messages below it count as lost, not as lag.
    pub(crate) fn first_offset(&self, topic: &str, queue_id: i32) -> i64 {
        self.store.reader().min_offset(topic, queue_id).get().max(0)
    }

    /// The offset below which a queue's messages have expired or were purged. No group has to consume them.
    pub(crate) fn low_watermark_offset(&self, topic: &str, queue_id: i32) -> i64 {
        match self
            .log
            .tables()
            .low_watermarks
            .first_queue_offset(topic, queue_id)
        {
            0 => 0,
            // Just after a purge, the watermark may cover messages that are not dispatched yet, so cap it at the
            // queue's minimum offset.
            first => first.min(self.store.reader().min_offset(topic, queue_id).get()),
        }
    }

    /// The offset of a group's next pull, given that it has consumed the queue up to `consumed`. An online group may
    /// have pulled further ahead. An offline group will pull again from `consumed`.
    pub(crate) fn next_pull_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
        consumed: i64,
    ) -> i64 {
        if let Some(stats) = self.receive_stats(group, topic, queue_id) {
            return consumed + stats.in_flight;
        }
        let online = self.clients.is_online(group);
        let pulled = online.then(|| self.stats.pulled_to(group, topic, queue_id));
        pulled.flatten().map_or(consumed, |at| at.max(consumed))
    }

    /// `None` if the group does not consume the queue by POP. The result's `oldest_timestamp` is left unset.
    pub(crate) fn receive_stats(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Option<ReceivedQueue> {
        let first = self.first_offset(topic, queue_id);
        let mut stats =
            self.log
                .tables()
                .with_in_flight_queue((group, topic), queue_id, |queue| {
                    let mut stats = ReceivedQueue::default();
                    stats.oldest_offset = queue.consumer_offset().max(first);
                    if let Some(oldest) = queue.pending_at(stats.oldest_offset) {
                        stats.oldest_attempts = oldest.attempts.into();
                        stats.oldest_is_ordered = oldest.group_hash != 0;
                        stats.oldest_waits_for_retry = oldest.waits_for_retry();
                    }
                    stats.cursor = queue.cursor().max(first);
                    stats.in_flight = queue.pending() - queue.untried();
                    stats.waiting = queue.untried();
                    // Subtract the pending messages that have been deleted.
                    for (offsets, run) in queue.pending_below(first) {
                        if run.attempts == 0 {
                            stats.waiting -= offsets.end - offsets.start;
                        } else {
                            stats.in_flight -= offsets.end - offsets.start;
                        }
                    }
                    stats
                })?;
        stats.waiting +=
            (self.store.reader().max_offset(topic, queue_id).get() - stats.cursor).max(0);
        Some(stats)
    }

    /// Where a consumer without a stored offset would start, by the rules of `RebalancePushImpl` of RocketMQ 4.9.8.
    /// This is called for metrics and must be fast, so a start by timestamp is searched only in the local log.
    pub(crate) fn start_offset(&self, group: &str, topic: &str, queue_id: i32) -> i64 {
        self.start_at_either_end(group, topic, queue_id)
            .unwrap_or_else(|| {
                let tiers = self.store.reader().tiered_queue(topic, queue_id);
                let found = tiers.nearest_local(self.clock.now_ms() - LOOK_BACK_MS);
                found.unwrap_or_else(|_| tiers.local().start)
            })
    }

    /// Like `start_offset`, but for a group that really starts now. It records a late start, and also searches the
    /// archive for a timestamp, which may block.
    pub(crate) fn exact_start_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
        rule: EndRule,
    ) -> Result<i64, StoreError> {
        let at_either_end = match rule {
            EndRule::Strict if !topic.starts_with(name::RETRY_PREFIX) => {
                let end = || self.store.reader().max_offset(topic, queue_id).get().max(0);
                let queue = GroupQueue::new(group, topic, queue_id);
                Some(self.default_offset(queue, rule).unwrap_or_else(end))
            }
            _ => self.start_at_either_end(group, topic, queue_id),
        };
        let begin = match at_either_end {
            Some(offset) => offset,
            None => {
                let time = self.clock.now_ms() - LOOK_BACK_MS;
                self.store
                    .reader()
                    .offset_by_time(topic, queue_id, time)?
                    .get()
            }
        };
        self.record_late_start(group, topic, queue_id, begin);
        Ok(begin)
    }

    /// The queue's minimum or maximum offset, whichever the group starts at. `None` if it starts at a timestamp.
    fn start_at_either_end(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let reader = self.store.reader();
        let min = self.first_offset(topic, queue_id);
        // Whatever the consumer's setting, start at the beginning of a retry queue, of a queue that was added after the
        // group began to read the topic, and of a queue that is fully in memory. Unlike `default_offset`, this does not
        // check that the topic's other queues are in memory too. That would take quadratic time, because callers loop
        // over all queues.
        if topic.starts_with(name::RETRY_PREFIX)
            || self.must_read_all(group, topic)
            || self.is_fully_in_memory(topic, queue_id)
        {
            return Some(min);
        }
        match self.clients.start_of(group) {
            Some(ConsumeFromWhere::ConsumeFromFirstOffset) => Some(min),
            Some(ConsumeFromWhere::ConsumeFromTimestamp) => None,
            _ => Some(reader.max_offset(topic, queue_id).get().max(0)),
        }
    }

    /// Whether all the queue's messages, from offset 0 on, are still in memory.
    pub(super) fn is_fully_in_memory(&self, topic: &str, queue_id: i32) -> bool {
        let reader = self.store.reader();
        let tiers = self.store.reader().tiered_queue(topic, queue_id);
        // If message 0 exists only in the archive, it may be years old, and does not count as being in memory.
        let begins_in_archive =
            || tiers.archived().is_some() && !matches!(tiers.local_time(0), Ok(Some(_)));
        if tiers.local().start > 0 || begins_in_archive() {
            return false;
        }
        // The store sets `suggest_pulling_from_slave` if the message is too far behind the log's end to be in memory.
        let first_message = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(0),
            max_count: 1,
            max_bytes: 1,
        };
        let read = reader.get(
            &first_message,
            &mut NoFilter,
            Blocking::Allowed,
            &mut Vec::new(),
        );
        !read.is_ok_and(|result| result.suggest_pulling_from_slave)
    }
}
