//! Committing an offset on request. The number of offsets is limited; a commit to one that exists always succeeds.

use minimq_protocol::name;

use crate::broker::Broker;
use crate::journal::{Change, StoreLog, Writer};
use crate::request::Refusal;
use crate::topic::MAX_QUEUES;

use super::table::warn_if_back;

/// Offsets of groups, topics or queues that this broker does not have may use at most this fraction of `maxOffsets`.
const UNKNOWN_PART: usize = 10;

impl Broker {
    /// Sets a group's offset of a queue, for a client that waits for no answer. The broker need not have any of them: tools set
    /// offsets before a group's first start.
    ///
    /// # Errors
    /// It would be a new one, and there are too many, or the group, topic or queue is not valid.
    pub(crate) fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<(), Refusal> {
        if !self.offsets.update(group, topic, queue_id, offset) {
            self.check_commit(group, topic, queue_id)?;
            self.offsets.commit(group, topic, queue_id, offset);
        }
        Ok(())
    }

    /// As [`Broker::commit_offset`], but the table changes only when the journal has the offset.
    pub(super) fn write_offset(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        (group, topic, queue_id): (&str, &str, i32),
        offset: i64,
    ) -> Result<(), Refusal> {
        self.check_commit(group, topic, queue_id)?;
        let before = self.offsets.get(group, topic, queue_id);
        // The table may have this offset from a commit that is not written yet.
        writer.write_gathered()?;
        if before != Some(offset) {
            writer.write([Change::Offsets {
                group: group.into(),
                topic: topic.to_owned(),
                queues: vec![(queue_id, offset)],
            }])?;
            warn_if_back((group, topic, queue_id), before.unwrap_or(offset), offset);
        }
        Ok(())
    }

    fn is_master_away(&self) -> bool {
        self.master.trouble().is_some() || self.master.places().is_none()
    }

    /// Remembers how far a consumer has read on this slave while the master is away. Any other commit comes by an old route.
    pub(super) fn commit_on_slave(&self, group: &str, topic: &str, queue_id: i32, offset: i64) {
        // The consumer may have read messages of the master that this slave lacks.
        let offset = offset.min(self.store.reader().max_offset(topic, queue_id).get());
        if !self.is_master_away()
            || offset < 0
            || self.check_commit(group, topic, queue_id).is_err()
        {
            return;
        }
        let most = self.config.get().max_offsets;
        self.offsets.on_slave(self.log_end(), |kept| {
            if kept.count() < most || kept.offset(group, topic, queue_id).is_some() {
                kept.set(group, topic, queue_id, offset);
            }
        });
    }

    /// The offset at which a consumer of this broker goes on.
    pub(super) fn committed(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let stored = self.offsets.get(group, topic, queue_id);
        if !self.config.get().is_slave() || !self.is_master_away() {
            return stored;
        }
        let kept = self
            .offsets
            .on_slave(self.log_end(), |kept| kept.offset(group, topic, queue_id));
        stored.max(kept)
    }

    /// This slave becomes master: what was consumed here counts. No offset goes back, because the master has acknowledged it.
    pub(crate) fn adopt_commits_of_slave(&self) {
        let kept = self.offsets.on_slave(self.log_end(), std::mem::take);
        for (group, topic, queues) in kept.iter() {
            for (&queue_id, &offset) in queues {
                if self.offsets.get(group, topic, queue_id) < Some(offset) {
                    // A refusal is logged.
                    let _ = self.commit_offset(group, topic, queue_id, offset);
                }
            }
        }
    }

    /// Refuses a commit that would add an offset which is not allowed.
    pub(super) fn check_commit(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Result<(), Refusal> {
        if self.offsets.get(group, topic, queue_id).is_some() {
            return Ok(());
        }
        self.check_new_offset(group, topic, queue_id)
            .inspect_err(|refusal| {
                // Clients commit without waiting for an answer, again and again.
                if self.offsets.tells_refusal(self.clock.now_ms()) {
                    let why = &refusal.remark;
                    tracing::warn!(group, topic, queue_id, "an offset is refused: {why}");
                }
            })
    }

    /// Refuses one more offset of a group if there are too many, or if its names or its queue are not valid.
    pub(crate) fn check_new_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Result<(), Refusal> {
        self.check_offset_beside(self.offsets.len(), (group, topic, queue_id))
    }

    /// As [`Broker::check_new_offset`], if the broker had `count` offsets.
    pub(super) fn check_offset_beside(
        &self,
        count: usize,
        (group, topic, queue_id): (&str, &str, i32),
    ) -> Result<(), Refusal> {
        let queues = self
            .topics
            .get(topic)
            .map_or(0, |topic| topic.read_queue_nums.max(topic.write_queue_nums));
        let is_known = self.groups.contains(group) && (0..queues).contains(&queue_id);
        if !is_known {
            name::check_group(group).map_err(|error| Refusal::error(error.to_string()))?;
            name::validate_topic(topic).map_err(|error| Refusal::error(error.to_string()))?;
            if !(0..MAX_QUEUES).contains(&queue_id) {
                return Err(Refusal::error(format!(
                    "queueId is {queue_id}, a topic has at most {MAX_QUEUES} queues"
                )));
            }
        }
        let limit = self.config.get().max_offsets;
        if count >= limit {
            return Err(Refusal::error(format!(
                "the broker has {limit} offsets of consumer groups, no more are allowed (maxOffsets)"
            )));
        }
        let most = limit.div_ceil(UNKNOWN_PART);
        if !is_known && count >= most {
            return Err(Refusal::error(format!(
                "the broker has {count} offsets of consumer groups; above {most} (a tenth of maxOffsets) it takes those \
                 of its own groups and topics only: create group {group} and topic {topic} first"
            )));
        }
        Ok(())
    }
}
