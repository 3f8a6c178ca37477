//! Cluster-wide deletion of topics. Each set applies a tombstone once. The mere absence of a topic's catalog entry
//! never deletes the topic.
//!
//! A broker may learn of a deletion late. If the topic has messages that are newer than the tombstone, the broker keeps
//! the topic and *closes* it instead: it removes the read and write permissions.

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{DroppedMarks, MAX_TOMBSTONES, Mark};
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::Kind;
use minimq_store::QueueOffset;

use super::apply::Batch;
use super::groups::{groups_with_modes, remove_modes};
use super::{Catalog, Requester, SyncState};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::Change;
use crate::waiting::WaitQueue;

/// Messages stored within this time after a tombstone are deleted too, to allow for clock skew and propagation delay.
const GRACE_MS: i64 = 10_000;
/// Limits the search for a deleted topic's waiting messages. If an internal queue has received more messages than this
/// since the tombstone, the topic is assumed to have a message among them, and is closed.
const MAX_SEARCHED: i64 = 10_000;

impl Catalog {
    /// Replaces the topic's catalog entry with a tombstone, and removes the groups' consume modes for the topic.
    pub(crate) async fn delete_everywhere(
        &self,
        topic: &str,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        self.metadata.check_name(topic)?;
        let edit = |content: &Content, edits: &mut Edits| {
            let previous = content.get::<Mark>(topic)?;
            // The timestamp must increase, because an unchanged entry would not be proposed.
            let at_ms = self
                .clock
                .now_ms()
                .max(previous.as_ref().map_or(0, |tombstone| tombstone.at_ms + 1));
            // An urgent change may use the space that the catalog keeps in reserve.
            edits.is_urgent = true;
            edits.set(
                topic,
                &Mark {
                    at_ms,
                    ..Mark::default()
                },
            );
            edits.remove(Kind::Topic, topic);
            remove_modes(content, topic, edits);
            if previous.is_none() {
                drop_oldest_tombstones(content, edits);
            }
            Ok(())
        };
        self.change_authorized(requester, edit).await
    }

    /// Applying a tombstone removes the topic's settings and the groups' consume modes for it, even if they belong to a
    /// new topic of the same name. To restore them, this schedules the topic's entry, and the entries of all groups
    /// with consume modes, to be applied again.
    pub(super) fn schedule_reapply_after_deletion(&self, sync: &mut SyncState, content: &Content) {
        let mut dependents = Vec::new();
        let mut may_delete = false;
        for (kind, name) in sync.unapplied.iter().filter_map(|key| Kind::split(key)) {
            // Either a tombstone is about to be applied, or a topic of the catalog is missing here, perhaps because it
            // has already been deleted.
            may_delete |=
                kind == Kind::Mark || kind == Kind::Topic && !self.metadata.topics.contains(name);
            dependents.extend((kind == Kind::Mark).then(|| Kind::Topic.key(name)));
        }
        if may_delete {
            dependents.extend(groups_with_modes(content).map(|entry| entry.key.clone()));
        }
        sync.unapplied.extend(dependents);
    }

    /// Deletes a topic. If the topic may have messages newer than the tombstone, this closes it instead and fails, so
    /// that the tombstone is retried.
    pub(super) fn apply_tombstone(
        &self,
        topic: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let Some(entry) = entry.filter(|_| self.metadata.check_name(topic).is_ok()) else {
            return Ok(());
        };
        let tombstone: Mark = entry.decode()?;
        if let Some(existing) = self.metadata.topics.get(topic) {
            // No grace period for a recreated topic: a message from that period may belong to the new topic.
            let is_recreated = batch.content.entries.contains_key(&Kind::Topic.key(topic));
            let cutoff_ms = tombstone.at_ms + if is_recreated { 0 } else { GRACE_MS };
            if let Err(refusal) = self.check_no_messages_after(topic, cutoff_ms) {
                close_topic(&existing, batch);
                return Err(refusal);
            }
        } else if self.store.queues().of_topic(topic).is_empty()
            && self.log.tables().offsets.groups_of(topic).is_empty()
        {
            // Nothing of the topic is left here.
            return Ok(());
        }
        let version = batch.next_topics_version();
        batch.push(Change::TopicDeleted(version, topic.to_owned()));
        Ok(())
    }

    pub(super) fn on_topic_deleted(&self, topic: &str) {
        tracing::info!(topic, "topic deleted by the catalog");
        self.dismiss_consumers(topic);
        if self.config.get().broker.auto_delete_unused_stats {
            self.metadata.stats.topic_deleted(topic);
        }
    }

    fn check_no_messages_after(&self, topic: &str, cutoff_ms: i64) -> Result<(), Refusal> {
        let latest_possible_store_ms = self
            .clock
            .now_ms()
            .max(self.store.log().last_store_timestamp());
        if latest_possible_store_ms <= cutoff_ms {
            return Ok(());
        }
        let set = &self.identity.name;
        let queue_count = self.metadata.topics.queue_count(topic);
        // The search below sees only readable messages, so postpone the deletion while some are appended but not
        // readable yet.
        let has_unreadable_messages = |id| {
            self.store.log_store().next_queue_offset(topic, id)
                > self.store.reader().max_offset(topic, id)
        };
        if self.log.awaits_messages() || (0..queue_count).any(has_unreadable_messages) {
            return Err(Refusal::error(format!(
                "topic {topic} is closed, and its deletion waits until the disk and the slaves of {set} confirm the \
                 last messages"
            )));
        }
        if self.has_stored_after(topic, cutoff_ms)? || self.has_waiting_after(topic, cutoff_ms)? {
            return Err(Refusal::error(format!(
                "topic {topic} was deleted, but {set} has stored messages there since, so it is closed instead: \
                 `mqadmin cluster join {set}` keeps all its messages, and another `mqadmin topic delete` deletes it at \
                 all sets"
            )));
        }
        Ok(())
    }

    fn has_stored_after(&self, topic: &str, cutoff_ms: i64) -> Result<bool, Refusal> {
        for queue in self.store.queues().of_topic(topic) {
            let last = queue.max_offset() - 1;
            if last >= queue.min_offset()
                && self
                    .store
                    .reader()
                    .store_time(topic, queue.queue_id(), QueueOffset(last))?
                    > Some(cutoff_ms)
            {
                return Ok(true);
            }
        }
        let segments = self.log.tables().archived.segments(topic);
        Ok(segments
            .last()
            .is_some_and(|segment| segment.last_ms > cutoff_ms))
    }

    fn has_waiting_after(&self, topic: &str, cutoff_ms: i64) -> Result<bool, Refusal> {
        for queue in WaitQueue::all(&self.store) {
            let waiting = queue.waiting_offsets(self.log.tables());
            // A wait queue is shared by all topics. Search it from the newest message back to the cutoff.
            for offset in waiting.clone().rev() {
                let entries = queue
                    .range(offset..offset + 1)?
                    .collect::<Result<Vec<_>, _>>()?;
                match queue.messages(&entries)?.pop().flatten() {
                    Some(message) if message.record.store_timestamp() <= cutoff_ms => break,
                    Some(message) if message.topic == topic => return Ok(true),
                    _ if waiting.end - offset > MAX_SEARCHED => return Ok(true),
                    _ => {}
                }
            }
        }
        Ok(false)
    }
}

/// Retry and dead-letter topics are not closed, because the catalog does not hold their permissions, and so could not
/// restore them.
fn close_topic(topic: &TopicConfig, batch: &mut Batch<'_>) {
    if topic.perm != 0 && !is_retry_or_dlq_topic(&topic.topic_name) {
        batch.set_topic(TopicConfig {
            perm: 0,
            ..topic.clone()
        });
    }
}

/// Makes room for one more tombstone. Records the revision of the newest one dropped, so that a set with an older local
/// copy knows that it may have missed a deletion.
fn drop_oldest_tombstones(content: &Content, edits: &mut Edits) {
    let mut tombstones: Vec<&Entry> = content.of_kind(Kind::Mark).collect();
    let excess = (tombstones.len() + 1).saturating_sub(MAX_TOMBSTONES);
    tombstones.sort_by_key(|tombstone| tombstone.revision);
    for tombstone in &tombstones[..excess] {
        edits.remove(Kind::Mark, tombstone.name());
        // `DroppedMarks` is one entry with an empty name. Each iteration overwrites it, so the newest revision remains.
        edits.set(
            "",
            &DroppedMarks {
                revision: tombstone.revision,
                ..DroppedMarks::default()
            },
        );
    }
}
