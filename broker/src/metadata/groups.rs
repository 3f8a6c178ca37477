//! Creates, changes and deletes consumer groups on request.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::name;
use minimq_protocol::settings::attributes::Owner;
use minimq_protocol::settings::limits::check_group;

use super::Metadata;
use super::new_groups::check_new_name;
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::Change;

impl Metadata {
    /// Creates or updates groups, after validating all of them. Returns the change to wait for, and whether a retry
    /// topic has changed.
    pub(crate) fn set_groups(
        &self,
        mut groups: Vec<SubscriptionGroupConfig>,
    ) -> Result<(PendingChange, bool), Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        groups.iter().try_for_each(check_group)?;
        let mut writer = self.log.writer()?;
        // The request's attributes are edits (`+key`, `-key`) of the stored ones.
        for group in &mut groups {
            let stored_attributes = self
                .groups
                .get(&group.group_name)
                .and_then(|known| known.attributes.clone());
            let changes = group.attributes.take().unwrap_or_default();
            group.attributes = Owner::Group.apply_changes(stored_attributes, &changes)?;
        }
        self.check_new_groups(&groups)?;
        let now_ms = self.clock.now_ms();
        let mut groups_version = self.groups.version();
        let mut topics_version = self.topics.version();
        let mut retry_topics: Vec<TopicConfig> = groups
            .iter()
            .filter_map(|group| self.expanded_retry_topic(group))
            .collect();
        // If the request names a group twice, its retry topic is changed twice, and the last change wins. Sort, so that
        // the change with the most queues comes last.
        retry_topics.sort_by_key(|topic| (topic.read_queue_nums, topic.write_queue_nums));
        let changes_retry_topic = !retry_topics.is_empty();
        let group_changes = groups.iter().map(|group| {
            groups_version = groups_version.next(now_ms);
            Change::Group(groups_version, group.clone().into())
        });
        let topic_changes = retry_topics.into_iter().map(|topic| {
            topics_version = topics_version.next(now_ms);
            Change::Topic(topics_version, topic.into())
        });
        // Register with the name servers even if the write fails: a long list of changes spans several journal records,
        // so some retry topics may have changed before the failure.
        let written = writer.write(group_changes.chain(topic_changes));
        if changes_retry_topic {
            self.registration.changed();
        }
        written?;
        for group in &groups {
            tracing::info!(group = group.group_name, "consumer group set");
        }
        Ok((
            durability.for_change_ending_at(writer.end()),
            changes_retry_topic,
        ))
    }

    pub(crate) fn check_new_groups(
        &self,
        groups: &[SubscriptionGroupConfig],
    ) -> Result<(), Refusal> {
        let names = groups.iter().map(|group| &*group.group_name);
        let added: HashSet<&str> = names.filter(|name| !self.groups.contains(name)).collect();
        added
            .iter()
            .try_for_each(|name| check_new_name(name))
            .map_err(Refusal::error)?;
        self.check_room_for_groups(added.len())
    }

    /// Adds a group with the settings that it has on the broker named `from`. Does nothing if the group exists here.
    pub(crate) fn copy_group(
        &self,
        mut group: SubscriptionGroupConfig,
        from: &str,
    ) -> Result<(), Refusal> {
        check_group(&group)?;
        let attributes = group.attributes.take().unwrap_or_default();
        group.attributes = Owner::Group.apply_changes(None, &attributes)?;
        let name = group.group_name.clone();
        check_new_name(&name).map_err(Refusal::error)?;
        let mut writer = self.log.writer()?;
        if !self.groups.contains(&name) {
            self.add_group(&mut writer, group)?;
            tracing::info!(group = name, from, "consumer group copied");
        }
        Ok(())
    }

    /// The configuration of the group's retry topic, raised to `retry_queue_nums` queues. `None` if the topic does not
    /// exist or has enough queues. Queues are never removed, because they may contain messages.
    pub(crate) fn expanded_retry_topic(
        &self,
        group: &SubscriptionGroupConfig,
    ) -> Option<TopicConfig> {
        let current = self.topics.get(&name::retry_topic(&group.group_name))?;
        let queues = group.retry_queue_nums;
        (current.read_queue_nums.min(current.write_queue_nums) < queues).then(|| TopicConfig {
            read_queue_nums: current.read_queue_nums.max(queues),
            write_queue_nums: current.write_queue_nums.max(queues),
            ..(*current).clone()
        })
    }

    pub(crate) fn delete_group(
        &self,
        group: &str,
        removes_offsets: bool,
    ) -> Result<PendingChange, Refusal> {
        // Check the name's length only if the group has no offsets, so that offsets stored under an overlong name can
        // still be deleted.
        if self.log.tables().offsets.topics_of(group).is_empty() {
            self.check_group_length(group)?;
        }
        let durability = self.log.capture_durability().with_forced_fsync();
        let mut writer = self.log.writer()?;
        let version = self.groups.version().next(self.clock.now_ms());
        self.group_deleted_ms
            .store(self.clock.now_ms(), Ordering::SeqCst);
        let existed = self.groups.contains(group);
        let delete_settings = existed.then(|| Change::GroupDeleted(version, group.to_owned()));

        let delete_offsets = removes_offsets.then(|| Change::OffsetsDeleted {
            group: group.to_owned(),
            topic: None,
        });
        writer.write(delete_settings.into_iter().chain(delete_offsets))?;
        if existed {
            tracing::info!(group, "consumer group deleted");
        }
        if self.config.get().broker.auto_delete_unused_stats {
            self.stats.group_deleted(group);
        }
        Ok(durability.for_change_ending_at(writer.end()))
    }
}
