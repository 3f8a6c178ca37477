//! Commits consumer offsets. A *buffered* commit changes the table at once, and reaches the journal with the next
//! periodic batch.
//!
//! A slave accepts commits only while its master is unreachable, and keeps them in memory. `maxOffsets` limits the
//! number of stored offsets, but never blocks the update of an existing one.

use minimq_protocol::header::{CloneGroupOffsetRequest, UpdateConsumerOffsetRequest};
use minimq_protocol::name;

use super::{CommitKind, ConnectionReads, GroupQueue, History};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{Change, MAX_QUEUES, offset_changes, warn_if_moved_back};

use super::Positions;

/// Offsets of unknown groups, topics or queues are accepted only while the table is below `maxOffsets` divided by this
/// number.
const UNKNOWN_OFFSET_DIVISOR: usize = 10;

impl Positions {
    /// Buffers a `Oneway` commit. Any other commit is journaled at once, and its answer must wait until the
    /// returned change is durable.
    pub(crate) fn commit(
        &self,
        header: &UpdateConsumerOffsetRequest<'_>,
        reads: &mut ConnectionReads,
        kind: CommitKind,
    ) -> Result<PendingChange, Refusal> {
        let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
        let queue = GroupQueue::new(group, topic, queue_id);
        if kind != CommitKind::Oneway {
            // A broker that cannot store commits must refuse this one, even if `judge_commit` would ignore its offset.
            drop(self.log.writer()?);
        }
        let judged_in = self.history_of(topic);
        let Some(offset) = self.judge_commit(reads, queue, judged_in, header.commit_offset, kind)
        else {
            return Ok(PendingChange::NONE);
        };
        let is_by_operator = self.is_by_operator(reads, queue, kind);
        if !is_by_operator {
            self.start_if_new(reads, queue, offset);
        }
        if kind == CommitKind::Oneway {
            if self.config.get().is_slave() {
                self.commit_on_slave(group, topic, queue_id, offset);
            } else {
                self.commit_offset(queue, offset, judged_in)?;
            }
            return Ok(PendingChange::NONE);
        }
        let durability = self.log.capture_durability();
        let mut writer = self.log.writer()?;
        // A deletion or a seek that has overtaken the commit would have removed or replaced its offset. Neither is
        // running, since it would hold the writer.
        if self.history_of(topic).is_recreated_since(judged_in) || self.seek_target(queue).is_some()
        {
            return Ok(PendingChange::NONE);
        }
        let write = |writer: &mut _| self.write_offset(writer, (group, topic, queue_id), offset);
        if is_by_operator {
            self.jump(
                &mut writer,
                (group, topic),
                &[(queue_id, offset)].into(),
                write,
            )?;
        } else {
            write(&mut writer)?;
        }
        Ok(durability.for_change_ending_at(writer.end()))
    }

    /// Copies one group's offsets to another. Unless `header.offline` is set, leaves out the topics to which the source
    /// group's connected members do not subscribe.
    pub(crate) fn clone_group(
        &self,
        header: &CloneGroupOffsetRequest<'_>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability();

        let mut writer = self.log.writer()?;
        let topics = match header.topic.filter(|topic| !topic.trim().is_empty()) {
            Some(topic) => vec![topic.to_owned()],
            None => self.offsets.topics_of(header.src_group),
        };
        let mut changes = Vec::new();
        let mut total_offsets = self.offsets.len();
        for topic in topics {
            if !self.topics.contains(&topic) {
                continue;
            }
            let subscribed = self.clients.subscribes(header.src_group, &topic);
            if !header.offline && subscribed == Some(false) {
                continue;
            }
            let queues = self.offsets.queues(header.src_group, &topic);
            if let Some(last_queue_id) = queues.keys().next_back() {
                // The copied offsets replace the destination's offsets in this topic. If the last queue's offset still
                // fits within `maxOffsets`, they all fit.
                total_offsets = total_offsets
                    .saturating_sub(self.offsets.queues(header.dest_group, &topic).len());
                total_offsets += queues.len();
                self.check_new_offset_at_count(
                    total_offsets - 1,
                    (header.dest_group, &topic, *last_queue_id),
                )?;
                let offsets = offset_changes(
                    &header.dest_group.into(),
                    &topic,
                    &queues,
                    writer.max_queues_per_change(),
                );
                let delete_existing = Change::OffsetsDeleted {
                    group: header.dest_group.to_owned(),
                    topic: Some(topic),
                };
                changes.push(delete_existing);
                changes.extend(offsets);
            }
        }
        writer.write(changes)?;
        Ok(durability.for_change_ending_at(writer.end()))
    }

    /// Makes a buffered commit. The group, topic and queue need not exist: tools set offsets before a group's first
    /// start. `judged_in` is the history that `judge_commit` was given.
    ///
    /// # Errors
    /// The offset would be a new entry, and either the table is full or the group, topic or queue is invalid.
    pub(crate) fn commit_offset(
        &self,
        queue: GroupQueue<'_>,
        offset: i64,
        judged_in: History,
    ) -> Result<(), Refusal> {
        let (group, topic, queue_id) = (queue.group, queue.topic, queue.queue_id);
        // Read this before the checks. If a seek or a deletion changes it after them, the commit is dropped.
        let stored = self.offsets.get(group, topic, queue_id);
        if stored == Some(offset) || self.seek_target(queue).is_some() {
            return Ok(());
        }
        if stored.is_none() {
            if self.is_deleted_since(queue, judged_in) {
                return Ok(());
            }
            self.check_commit(group, topic, queue_id)?;
            self.ignore_already_deleted(queue, offset);
        }
        self.offsets
            .commit_if((group, topic, queue_id), offset, |current| {
                current == stored
            });
        Ok(())
    }

    /// As [`Positions::commit_offset`], but not buffered: appends the offset to the journal before the table changes.
    pub(crate) fn write_offset(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        (group, topic, queue_id): (&str, &str, i32),
        offset: i64,
    ) -> Result<(), Refusal> {
        self.check_commit(group, topic, queue_id)?;
        let previous = self.offsets.get(group, topic, queue_id);
        // An unchanged offset is not written below, but `previous` may be a buffered commit that is not in the journal
        // yet.
        writer.write_buffered()?;
        if previous.is_none_or(|previous| offset < previous) {
            self.ignore_already_deleted(GroupQueue::new(group, topic, queue_id), offset);
        }
        if previous != Some(offset) {
            writer.write([Change::Offsets {
                group: group.into(),
                topic: topic.to_owned(),
                queues: vec![(queue_id, offset)],
            }])?;
            warn_if_moved_back((group, topic, queue_id), previous.unwrap_or(offset), offset);
        }
        Ok(())
    }

    pub(super) fn is_master_away(&self) -> bool {
        *self.is_master_away.borrow()
    }

    /// On a slave: whether the group's replicated offset lies beyond the end of the queue, and so is invalid.
    /// Replication lag cannot cause that, because a commit's journal record follows the messages that it covers.
    ///
    /// Always `false` if the offsets come from JSON files or from a master without a journal, because such offsets can
    /// arrive before their messages.
    pub(crate) fn is_stored_beyond_end(&self, group: &str, topic: &str, queue_id: i32) -> bool {
        let stored = self.offsets.get(group, topic, queue_id);
        let end = self.store.log_store().next_queue_offset(topic, queue_id);
        stored > Some(end.get()) && self.log.journal.is_source_of_tables()
    }

    /// Remembers how far a consumer has read on this slave while the master is unreachable. At other times a commit to
    /// a slave comes from a stale route, and is ignored.
    ///
    /// These commits are kept apart from the replicated table. `with_slave_commits` discards them once the log's end
    /// has moved, since replication has then resumed.
    pub(super) fn commit_on_slave(&self, group: &str, topic: &str, queue_id: i32, offset: i64) {
        // Cap the offset, because the consumer may have read messages at the master that this slave lacks.
        let offset = offset.min(self.store.reader().max_offset(topic, queue_id).get());
        if !self.is_master_away()
            || offset < 0
            || self.is_stored_beyond_end(group, topic, queue_id)
            || self.check_commit(group, topic, queue_id).is_err()
        {
            return;
        }
        let max_offsets = self.config.get().max_offsets;
        self.offsets
            .with_slave_commits(self.log.end(), |slave_commits| {
                if slave_commits.count() < max_offsets
                    || slave_commits.offset(group, topic, queue_id).is_some()
                {
                    slave_commits.set(group, topic, queue_id, offset);
                }
            });
    }

    /// The offset at which a consumer resumes, including commits that a slave has taken while its master is
    /// unreachable.
    pub(crate) fn committed(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let stored = self.offsets.get(group, topic, queue_id);
        if !self.config.get().is_slave() || !self.is_master_away() {
            return stored;
        }
        let slave_offset = self
            .offsets
            .with_slave_commits(self.log.end(), |slave_commits| {
                slave_commits.offset(group, topic, queue_id)
            });
        stored.max(slave_offset)
    }

    /// Called when this slave becomes master, to store the commits that it accepted as a slave. No offset moves back,
    /// because the old master has acknowledged the stored ones.
    pub(crate) fn adopt_commits_of_slave(&self) {
        let slave_commits = self
            .offsets
            .with_slave_commits(self.log.end(), std::mem::take);
        for (group, topic, queues) in slave_commits.iter() {
            for (&queue_id, &offset) in queues {
                if self.offsets.get(group, topic, queue_id) < Some(offset) {
                    let queue = GroupQueue::new(group, topic, queue_id);
                    // `check_commit` has logged the error.
                    let _ = self.commit_offset(queue, offset, self.history_of(topic));
                }
            }
        }
    }

    pub(crate) fn check_commit(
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
                // Rate-limit the warning: clients do not see the refusal, and keep committing.
                if self.offsets.should_log_refusal(self.clock.now_ms()) {
                    let why = &refusal.remark;
                    tracing::warn!(group, topic, queue_id, "an offset is refused: {why}");
                }
            })
    }

    pub(crate) fn check_new_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Result<(), Refusal> {
        self.check_new_offset_at_count(self.offsets.len(), (group, topic, queue_id))
    }

    /// As [`Positions::check_new_offset`], if the broker had `count` offsets.
    pub(super) fn check_new_offset_at_count(
        &self,
        count: usize,
        (group, topic, queue_id): (&str, &str, i32),
    ) -> Result<(), Refusal> {
        let queue_count = self.topics.queue_count(topic);
        let is_known = self.groups.contains(group) && (0..queue_count).contains(&queue_id);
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
        let limit_for_unknown = limit.div_ceil(UNKNOWN_OFFSET_DIVISOR);
        if !is_known && count >= limit_for_unknown {
            return Err(Refusal::error(format!(
                "the broker has {count} offsets of consumer groups; above {limit_for_unknown} (a tenth of maxOffsets) \
                 it takes those of its own groups and topics only: create group {group} and topic {topic} first"
            )));
        }
        Ok(())
    }
}
