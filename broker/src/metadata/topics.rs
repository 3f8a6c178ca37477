//! Creates, changes and deletes a broker's topics for admin requests.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::name;
use minimq_protocol::settings::attributes::{Owner, RESERVE_TIME};
use minimq_protocol::settings::limits::check_topic;

use super::{Metadata, changes_retention};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::Change;

impl Metadata {
    /// Refuses invalid topic names and the names of system topics.
    pub(crate) fn check_name(&self, topic: &str) -> Result<(), Refusal> {
        name::validate_topic(topic).map_err(|error| Refusal::error(error.to_string()))?;
        let config = self.config.get();
        let broker_config = &config.broker;
        let is_reserved = [
            &broker_config.broker_cluster_name,
            &broker_config.broker_name,
        ]
        .into_iter()
        .any(|reserved| reserved == topic)
            || topic == name::reply_topic(&broker_config.broker_cluster_name)
            || (broker_config.trace_topic_enable && topic == broker_config.msg_trace_topic_name);
        if is_reserved || name::is_system_topic(topic) {
            return Err(Refusal::error(name::system_topic_remark(topic)));
        }
        Ok(())
    }

    pub(crate) fn check_topics(&self, topics: &[TopicConfig]) -> Result<(), Refusal> {
        let mut names = HashSet::new();
        for topic in topics {
            self.check_name(&topic.topic_name)?;
            if !names.insert(&topic.topic_name) {
                return Err(Refusal::error(format!(
                    "topic {} is named twice",
                    topic.topic_name
                )));
            }
            check_topic(topic)?;
        }
        Ok(())
    }

    pub(crate) fn check_room_for_topics(&self, added: usize) -> Result<(), Refusal> {
        let count = self.topics.len();
        let limit = self.config.get().max_topics;
        if added > 0 && count + added > limit {
            return Err(Refusal::error(if count >= limit {
                format!("the broker has {limit} topics, no more are allowed (maxTopics)")
            } else {
                format!(
                    "the broker has {count} topics, and {added} more would be over {limit} (maxTopics)"
                )
            }));
        }
        Ok(())
    }

    /// Replaces a topic's attributes with those of `requested` that this broker supports. If any is unsupported, the
    /// others are still set, and the error names one that was left out.
    pub(crate) fn set_supported_attributes(
        &self,
        topic: &mut TopicConfig,
        requested: Attributes,
    ) -> Result<(), Refusal> {
        topic.attributes = Some(requested);
        let retention_check = self.check_reserve_time(&self.config.get(), topic);
        if let (Err(_), Some(kept)) = (&retention_check, &mut topic.attributes) {
            // Without `reserve.time`, the topic keeps its messages for as long as this broker can.
            kept.remove(RESERVE_TIME.key);
        }
        match Owner::Topic.remove_unsupported(&mut topic.attributes).pop() {
            Some(unsupported) => Err(unsupported.into()),
            None => retention_check.map_err(Refusal::error),
        }
    }

    /// Creates or updates topics, after validating all of them.
    pub(crate) fn set_topics(
        &self,
        mut topics: Vec<TopicConfig>,
        rights: &Rights,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        self.check_topics(&topics)?;
        // Holding the journal writer keeps other requests from changing the attributes between the read and the write.
        let mut writer = self.log.writer()?;
        // A shorter retention removes messages, and so needs the right to delete the topic.
        let mut retention_reductions = Vec::new();
        let mut archive_changes = Vec::new();
        for topic in &mut topics {
            let changes = topic.attributes.take().unwrap_or_default();
            let known = self.topics.get(&topic.topic_name);
            topic.attributes = known.and_then(|known| known.attributes.clone());
            change_attributes(topic, &changes)?;
            if changes_retention(&changes) {
                if let Some(reduction) = self.retention_reduction_of(topic) {
                    reduction.require_delete_right(rights)?;
                    retention_reductions.push(reduction);
                }
                // A retention longer than the commit log's is provided by the archive, whose table must record it.
                archive_changes.extend(
                    self.plan_archive_table_change(topic)
                        .map_err(Refusal::error)?,
                );
            }
            // Ignore the request's `order` flag: the name servers decide which topics are ordered.
            topic.order = false;
        }
        let is_new: Vec<bool> = topics
            .iter()
            .map(|topic| !self.topics.contains(&topic.topic_name))
            .collect();
        let added = is_new.iter().filter(|is_new| **is_new).count();
        self.check_room_for_topics(added)?;
        let mut version = self.topics.version();
        let now_ms = self.clock.now_ms();
        let changes = topics.iter().map(|topic| {
            version = version.next(now_ms);
            Change::Topic(version, topic.clone().into())
        });
        // A long list of changes spans several journal records, so a failed write may still have changed some topics.
        // Register with the name servers in that case too.
        writer
            .write(changes.chain(archive_changes))
            .inspect_err(|_| self.registration.changed())?;
        match &*topics {
            [] => {}
            [topic] => self.registration.topic_changed(&Arc::new(topic.clone())),
            _ => self.registration.changed(),
        }
        for (topic, new) in topics.iter().zip(is_new) {
            tracing::info!(
                topic = topic.topic_name.as_str(),
                read = topic.read_queue_nums,
                write = topic.write_queue_nums,
                perm = topic.perm,
                message_type = topic.message_type(),
                "topic {}",
                if new { "created" } else { "changed" }
            );
        }
        self.log_and_reduce_retry_topics(&mut writer, &retention_reductions)?;
        Ok(durability.for_change_ending_at(writer.end()))
    }

    /// Deletes a topic. If it existed, calls `when_deleted` while still holding the journal's writer, so that no other
    /// change comes in between.
    pub(crate) fn delete_topic(
        &self,
        topic: &str,
        when_deleted: impl FnOnce(),
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();

        self.check_name(topic)?;
        let mut writer = self.log.writer()?;
        // Write the deletion even if the topic is not in the table, because it may still have queues and offsets.
        let existed = self.topics.contains(topic);
        let before = self.topics.version();
        let version = if existed {
            before.next(self.clock.now_ms())
        } else {
            before
        };
        let written = writer.write([Change::TopicDeleted(version, topic.to_owned())]);
        // The write can fail after the deletion has taken effect, so check the table instead of `written`.
        if existed && !self.topics.contains(topic) {
            tracing::info!(topic, "topic deleted");
            when_deleted();
            self.registration.changed();
        }
        written?;
        if self.config.get().broker.auto_delete_unused_stats {
            self.stats.topic_deleted(topic);
        }
        Ok(durability.for_change_ending_at(writer.end()))
    }
}

pub(crate) fn change_attributes(
    topic: &mut TopicConfig,
    changes: &Attributes,
) -> Result<(), Refusal> {
    let changed = Owner::Topic.apply_changes(topic.attributes.take(), changes);
    topic.attributes =
        changed.map_err(|why| Refusal::error(format!("topic {}: {why}", topic.topic_name)))?;
    if changes
        .get("+queue.type")
        .is_some_and(|layout| layout == "BatchCQ")
    {
        tracing::warn!(
            "queue.type=BatchCQ has no effect: the topic gets ordinary queues, which take batches too"
        );
    }
    Ok(())
}
