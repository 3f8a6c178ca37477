//! Applies the topic entries of the catalog to the topic table, and exports the table as entries.
//! An entry's changes stay in the `Batch` even if applying it fails.
//!
//! If this set has a topic whose entry does not list the set, `apply_topic` keeps the local placement and notes the
//! topic in `batch.unplaced`. Later, `add_unlisted_placement` adds that placement to the catalog.

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::{TopicConfig, TopicFilterType};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{Placement, SetState, TopicEntry};
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::{Kind, RawFields};
use minimq_protocol::perm;

use super::Catalog;
use super::apply::Batch;
use crate::base::Refusal;
use crate::state::{system_topics, topic_retention_hours};

impl Catalog {
    /// Applies a topic's entry. If the entry was removed (`None`), the topic is left unchanged: clearing its attributes
    /// would reset its retention (`reserve.time`), and so delete messages.
    pub(super) fn apply_topic(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let Some(entry) = entry else {
            return Ok(());
        };
        // A pending tombstone (`Kind::Mark`) of this topic must be applied first.
        if let Some(why) = self.why_pending(&Kind::Mark.key(name)) {
            return Err(Refusal::error(why));
        }
        let entry: TopicEntry = entry.decode()?;
        let existing = self.metadata.topics.get(name);
        if self.unlisted_placement(name, &entry).is_some() {
            batch.unplaced.insert(name.to_owned());
        }
        // `entry.left` lists the sets from which the topic was removed. Such a set gets no queues and no permissions
        // (`NONE`).
        let placement = match (entry.sets.get(&self.identity.name), &existing) {
            (Some(placement), _) => *placement,
            (None, Some(_)) if entry.left.contains(&self.identity.name) => Placement::NONE,
            (None, Some(existing)) => Placement::of(existing),
            // This retry or dead-letter topic does not exist here yet, but may be auto-created at any time. Validate
            // its attributes now, on a throwaway configuration.
            (None, None) if is_retry_or_dlq_topic(name) => {
                return self
                    .metadata
                    .set_supported_attributes(&mut TopicConfig::new(name), entry.attributes);
            }
            (None, None) => return Ok(()),
        };
        let mut topic = existing
            .as_deref()
            .cloned()
            .unwrap_or_else(|| TopicConfig::new(name));
        // The next two calls each apply as much as they can. Their errors are returned only after the topic is written.
        let placement_result = self.apply_placement(&mut topic, placement, &entry);
        let attributes_result = self
            .metadata
            .set_supported_attributes(&mut topic, entry.attributes);
        if existing.as_deref() != Some(&topic) {
            self.write_topic(existing.as_deref(), topic, batch)?;
        }
        placement_result
            .and(attributes_result)
            .and(refuse_unknown_fields(&entry.other))
    }

    /// Copies the placement and flags to `topic`. If that would remove queues with unread messages, those queues stay
    /// readable and an error is returned.
    fn apply_placement(
        &self,
        topic: &mut TopicConfig,
        placement: Placement,
        entry: &TopicEntry,
    ) -> Result<(), Refusal> {
        if !is_retry_or_dlq_topic(&topic.topic_name) {
            topic.topic_sys_flag = entry.sys_flag;
            topic.topic_filter_type = if entry.multi_tag {
                TopicFilterType::MultiTag
            } else {
                TopicFilterType::SingleTag
            };
        }
        topic.write_queue_nums = placement.write;
        topic.perm = placement.perm;
        // A retired set skips the check for unread messages, because the operator has given them up.
        let reduction_check = match self.is_retired() {
            true => Ok(()),
            false => self
                .positions
                .check_queue_reduction(&topic.topic_name, placement.read),
        };
        match reduction_check {
            Ok(()) => topic.read_queue_nums = placement.read,
            // `NONE` has cleared the read permission, which the unread messages still need.
            Err(_) if placement == Placement::NONE => topic.perm = perm::READ,
            Err(_) => {}
        }
        reduction_check
    }

    /// The longest retention that this set supports. `None` (unlimited) if it has an archive.
    pub(super) fn max_retention_hours(&self) -> Option<i64> {
        (!self.metadata.has_archive).then(|| self.config.get().store.file_reserved_time)
    }

    /// Whether the topic's retention in the catalog requires an archive, and this set has none.
    pub(crate) fn lacks_archive_for(&self, topic: &str) -> bool {
        self.max_retention_hours().is_some_and(|longest| {
            let entry = self.view.lock().content.get::<TopicEntry>(topic);
            let retention_hours = entry
                .ok()
                .flatten()
                .and_then(|entry| entry.reserved_hours());
            retention_hours > Some(longest)
        })
    }

    fn is_retired(&self) -> bool {
        self.local_copy()
            .broker_set(&self.identity.name)
            .is_some_and(|set| set.state == SetState::Retired)
    }

    fn write_topic(
        &self,
        existing: Option<&TopicConfig>,
        topic: TopicConfig,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let name = topic.topic_name.as_str();
        self.metadata.check_topics(std::slice::from_ref(&topic))?;
        if existing.is_none() {
            self.metadata
                .check_room_for_topics(batch.added_topics + 1)?;
            batch.added_topics += 1;
        } else {
            self.warn_if_edited(Kind::Topic, name, batch);
        }
        // A new retention may also change the table of archived topics. Write that change before the topic. After a
        // crash between the two, the topic still has its old retention, so applying the entry again writes both.
        if existing.and_then(topic_retention_hours) != topic_retention_hours(&topic) {
            if let Some(change) = self
                .metadata
                .plan_archive_table_change(&topic)
                .map_err(Refusal::error)?
            {
                batch.push(change);
            }
            batch
                .retention_reductions
                .extend(self.metadata.retention_reduction_of(&topic));
        }
        let Placement { read, write, perm } = Placement::of(&topic);
        let action = if existing.is_none() {
            "created"
        } else {
            "changed"
        };
        tracing::info!(
            topic = name,
            read,
            write,
            perm,
            "topic {action} by the catalog"
        );
        batch.set_topic(topic);
        Ok(())
    }

    /// The topic's local placement, if its catalog entry should list this set but does not.
    fn unlisted_placement(&self, name: &str, entry: &TopicEntry) -> Option<Placement> {
        let set = &self.identity.name;
        if entry.sets.contains_key(set)
            || entry.left.contains(set)
            || entry.is_paused()
            || is_retry_or_dlq_topic(name)
        {
            return None;
        }
        let placement = self.metadata.topics.with_entry(name, Placement::of)?;
        let awaits_deletion = self.why_pending(&Kind::Mark.key(name)).is_some();
        (placement != Placement::NONE && !self.is_retired() && !awaits_deletion)
            .then_some(placement)
    }

    pub(super) fn add_unlisted_placement(
        &self,
        name: &str,
        content: &Content,
        edits: &mut Edits,
    ) -> Result<(), Refusal> {
        if let Some(mut entry) = content.get::<TopicEntry>(name)?
            && let Some(placement) = self.unlisted_placement(name, &entry)
        {
            entry.place(&self.identity.name, placement);
            edits.set(name, &entry);
        }
        Ok(())
    }

    pub(super) fn export_topics(&self, settings: &mut Edits) {
        let system = system_topics(&self.config.get());
        let (_version, topics) = self.metadata.topics.entries();
        for (name, topic) in topics {
            let entry = self.entry_of_topic(&topic);
            let is_system = self.metadata.check_name(&name).is_err()
                || system.iter().any(|system| system.topic_name == name);
            if !is_system && entry != TopicEntry::default() {
                settings.set(&name, &entry);
            }
        }
    }

    /// Builds a catalog entry for a local topic, with this set as its only placement.
    pub(super) fn entry_of_topic(&self, topic: &TopicConfig) -> TopicEntry {
        let (name, set) = (&topic.topic_name, &self.identity.name);
        let mut entry = TopicEntry {
            attributes: topic.attributes.clone().unwrap_or_default(),
            ..TopicEntry::default()
        };
        if is_retry_or_dlq_topic(name) {
            return entry;
        }
        copy_topic_flags(&mut entry, topic);
        let mut placement = Placement::of(topic);
        // A topic whose tombstone is pending has been closed. Export it as readable and writable, so that
        // `mqadmin cluster join` keeps the topic and makes it usable again.
        if self.why_pending(&Kind::Mark.key(name)).is_some() {
            placement.perm = perm::READ | perm::WRITE;
        }
        // `leave` adds a set to `entry.left` only if it has a placement, so `place` comes first even for `NONE`.
        entry.place(set, placement);
        if placement == Placement::NONE {
            entry.leave(set);
        }
        entry
    }
}

pub(super) fn copy_topic_flags(entry: &mut TopicEntry, topic: &TopicConfig) {
    entry.sys_flag = topic.topic_sys_flag;
    entry.multi_tag = topic.topic_filter_type == TopicFilterType::MultiTag;
}

/// Fails if an entry has fields from a later release, so that it is reported as not fully applied.
pub(super) fn refuse_unknown_fields(fields: &RawFields) -> Result<(), Refusal> {
    match fields.names().next() {
        Some(field) => Err(Refusal::error(format!(
            "this release does not know the field {field}: upgrade the broker"
        ))),
        None => Ok(()),
    }
}
