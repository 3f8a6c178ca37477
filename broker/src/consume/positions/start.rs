//! When a group first reads a queue of a topic, this module stores where it starts in all of the topic's queues. If the
//! group later has no offset in a queue, that queue must have been added since, and is read from its beginning.
//!
//! A pulling consumer chooses its start itself. Its heartbeat does not reveal the choice: the heartbeat carries no
//! start time, and Java's polling consumer always claims to start at the end. But the consumer first looks up the
//! queue's end or searches for a time, and then pulls or commits at the result. From these requests the broker infers
//! whether the consumer starts at the end or at a time, and starts the other queues in the same way.

use minimq_protocol::body::ConsumeFromWhere;
use minimq_protocol::name;
use minimq_store::StoreError;

use crate::base::{Refusal, may_block};
use crate::log::journal::{StoreLog, Writer};
use crate::state::{MAX_QUEUES, QueueOffsets, offset_changes};

use super::connection::ConnectionReads;
use super::{GroupQueue, Positions};

/// A request for a queue's start is no lookup. That offset is believed anyway, and clients also send the request as a
/// liveness probe, which says nothing about the offset that they hold.
#[derive(Clone, Copy)]
pub(crate) enum Lookup {
    /// The client has asked for the queue's end, and got this offset.
    End(i64),
    /// The client has searched for this time, in milliseconds.
    Time(i64),
}

/// Whether a new group that asks for the end starts there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EndRule {
    /// The group reads a young topic from its beginning. Applications for RocketMQ's clients rely on that.
    #[default]
    UnlessYoung,
    Strict,
}

impl Positions {
    pub(crate) fn record_lookup(
        &self,
        reads: &mut ConnectionReads,
        (topic, queue_id): (&str, i32),
        lookup: Lookup,
    ) {
        let lookups = reads.lookups_mut(topic, queue_id);
        lookups.history = self.history_of(topic);
        match lookup {
            Lookup::End(end) => lookups.end = Some(end),
            Lookup::Time(time_ms) => lookups.time_ms = Some(time_ms),
        }
    }

    /// Whether a group without an offset in a queue has to read it from the beginning, whatever its consumer would
    /// choose.
    pub(super) fn must_read_all(&self, group: &str, topic: &str) -> bool {
        self.offsets.has_offsets(group, topic) || self.may_have_unknown_readers(topic)
    }

    /// The offset for a group that has none in a queue, or `None` if its consumer may choose. Reads the disk.
    pub(crate) fn default_offset(&self, queue: GroupQueue<'_>, rule: EndRule) -> Option<i64> {
        let (topic, queue_id) = (queue.topic, queue.queue_id);
        let exists = self.queue_ids(topic).contains(&queue_id);
        let starts_at_beginning = (exists && self.must_read_all(queue.group, topic))
            || match rule {
                EndRule::UnlessYoung => {
                    self.is_fully_in_memory(topic, queue_id) && self.is_young(topic)
                }
                // The group has lost its offsets with an earlier topic of this name, so it is not new. It had one in
                // queue 0, whereas this queue may not have existed.
                EndRule::Strict => self.is_former_reader(GroupQueue::new(queue.group, topic, 0)),
            };
        starts_at_beginning.then(|| self.first_offset(topic, queue_id))
    }

    /// Whether all the topic's messages, from offset 0 on, are still in memory.
    fn is_young(&self, topic: &str) -> bool {
        self.queue_ids(topic)
            .all(|queue_id| self.is_fully_in_memory(topic, queue_id))
    }

    fn queue_ids(&self, topic: &str) -> std::ops::Range<i32> {
        0..self.topics.queue_count(topic).min(MAX_QUEUES)
    }

    /// Stores the group's start if this is its first read of the topic. `offset` comes from a pull or commit that
    /// `history.rs` has believed.
    pub(crate) fn start_if_new(
        &self,
        reads: &mut ConnectionReads,
        queue: GroupQueue<'_>,
        offset: i64,
    ) {
        if !reads.read(queue).awaits_start || self.config.get().is_slave() {
            return;
        }
        let is_new = self.is_new_reader(queue.group, queue.topic);
        // After a failure, the next pull tries again.
        if !is_new || may_block(|| self.start_by_inferred_rule(reads, queue, offset)).is_ok() {
            reads.read_mut(queue).awaits_start = false;
        }
    }

    /// Infers the rule that has led the consumer to `offset` in one queue, and starts the group by that rule in all
    /// queues.
    fn start_by_inferred_rule(
        &self,
        reads: &ConnectionReads,
        queue: GroupQueue<'_>,
        offset: i64,
    ) -> Result<(), Refusal> {
        let (group, topic) = (queue.group, queue.topic);
        let lookups_of = |queue_id| reads.lookups(topic, queue_id).unwrap_or_default();
        let lookups = lookups_of(queue.queue_id);
        let rule = reads.read(queue).end_rule;
        let consumer_may_choose = self.default_offset(queue, rule).is_none();
        // An empty queue's end is also its beginning, and a consumer may have looked it up only to report its lag.
        let means_beginning = offset == self.first_offset(topic, queue.queue_id)
            && self.clients.start_of(group) == Some(ConsumeFromWhere::ConsumeFromFirstOffset);
        if consumer_may_choose && lookups.end == Some(offset) && !means_beginning {
            let end_of = |queue_id| {
                let end = self.store.reader().max_offset(topic, queue_id).get();
                lookups_of(queue_id).end.unwrap_or(end).min(end)
            };
            self.store_start(group, topic, &self.for_each_queue(topic, end_of))?;
            self.announce_start_at_end(group, topic, rule);
            return Ok(());
        }
        if let Some(time_ms) = lookups.time_ms {
            let starts = self.offsets_at(topic, time_ms)?;
            // A search by RocketMQ's clients finds the message nearest to `time_ms`, which may be the last message
            // before that time. So allow a difference of 1.
            let is_near = |start: &i64| start.abs_diff(offset) <= 1;
            if starts.get(&queue.queue_id).is_some_and(is_near) {
                self.store_start(group, topic, &starts)?;
                self.new_sets.announce(group, topic, time_ms, rule);
                return Ok(());
            }
        }
        // The consumer's offset fits no rule, so it applies at most to this queue. The other queues start at their
        // beginning.
        let mut starts = self.first_offsets(topic);
        if consumer_may_choose && let Some(start) = starts.get_mut(&queue.queue_id) {
            let end = self.store.reader().max_offset(topic, queue.queue_id).get();
            *start = offset.min(end).max(*start);
        }
        self.store_start(group, topic, &starts)
    }

    pub(crate) fn announce_start_at_end(&self, group: &str, topic: &str, rule: EndRule) {
        self.new_sets
            .announce(group, topic, self.clock.now_ms(), rule);
    }

    /// If the group is new, makes the other sets start it at their beginning too. A consumer that wants the end reads
    /// from the beginning if the topic is created after its start. It may see only this set in the topic's first route,
    /// and would take the other sets' ends after a restart.
    pub(crate) fn announce_start_at_beginning(&self, group: &str, topic: &str) {
        const DAWN_OF_TIME_MS: i64 = 0;
        if self.is_new_reader(group, topic) && !topic.starts_with(name::RETRY_PREFIX) {
            self.new_sets
                .announce(group, topic, DAWN_OF_TIME_MS, EndRule::Strict);
        }
    }

    fn is_new_reader(&self, group: &str, topic: &str) -> bool {
        !self.offsets.has_offsets(group, topic)
            && !name::is_system_group(group)
            && !name::BUILT_IN_GROUPS.contains(&group)
    }

    /// Starts a new group with the messages from `time_ms` on, here and at the other sets.
    pub(crate) fn start_at(&self, group: &str, topic: &str, time_ms: i64) -> Result<(), Refusal> {
        let rule = EndRule::Strict;
        self.start_as_announced(GroupQueue::new(group, topic, 0), time_ms, rule)?;
        self.new_sets.announce(group, topic, time_ms, rule);
        Ok(())
    }

    /// Called when another set announces that the group has started there. The group gets this set's messages from
    /// `since_ms` on.
    pub(crate) fn start_as_announced(
        &self,
        queue: GroupQueue<'_>,
        since_ms: i64,
        rule: EndRule,
    ) -> Result<(), Refusal> {
        let starts = match self.default_offset(queue, rule) {
            // Store that start too, because its reason, such as a young topic, may be gone when the group reads here.
            Some(_) => self.first_offsets(queue.topic),
            None => self.offsets_at(queue.topic, since_ms)?,
        };
        self.store_start(queue.group, queue.topic, &starts)
    }

    fn store_start(&self, group: &str, topic: &str, starts: &QueueOffsets) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        if self.offsets.has_offsets(group, topic) {
            return Ok(());
        }
        self.write_starts(&mut writer, group, topic, starts)?;
        drop(writer);
        for (&queue_id, &start) in starts {
            self.record_late_start(group, topic, queue_id, start);
        }
        Ok(())
    }

    /// Writes a group's first offsets in a topic, if the offset table has room for all of them.
    pub(super) fn write_starts(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        group: &str,
        topic: &str,
        starts: &QueueOffsets,
    ) -> Result<(), Refusal> {
        let Some(&last_queue_id) = starts.keys().next_back() else {
            return Ok(());
        };
        // If the last queue's offset still fits after all the others, they all fit.
        let count_before_last = self.offsets.len() + starts.len() - 1;
        self.check_new_offset_at_count(count_before_last, (group, topic, last_queue_id))?;
        let max_queues = writer.max_queues_per_change();
        self.jump(writer, (group, topic), starts, |writer| {
            writer.write(offset_changes(&group.into(), topic, starts, max_queues))
        })
    }

    pub(super) fn first_offsets(&self, topic: &str) -> QueueOffsets {
        self.for_each_queue(topic, |queue_id| self.first_offset(topic, queue_id))
    }

    fn for_each_queue(&self, topic: &str, offset_of: impl Fn(i32) -> i64) -> QueueOffsets {
        self.queue_ids(topic)
            .map(|id| (id, offset_of(id)))
            .collect()
    }

    fn offsets_at(&self, topic: &str, time_ms: i64) -> Result<QueueOffsets, StoreError> {
        let offset_of = |id| Ok((id, self.first_offset_at_or_after(topic, id, time_ms)?));
        self.queue_ids(topic).map(offset_of).collect()
    }
}
