//! Applies and changes the consumer groups in the catalog. A group's settings and consume modes (pull or POP) are
//! cluster-wide, but its offsets are local to each set.

use std::collections::BTreeMap;

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{ConsumeMode, GroupEntry};
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::name;
use minimq_protocol::settings::attributes::Owner;
use minimq_protocol::settings::limits::check_group;

use super::apply::Batch;
use super::topics::refuse_unknown_fields;
use super::{Catalog, Requester};
use crate::base::{Refusal, may_block};
use crate::log::PendingChange;
use crate::state::Change;

impl Catalog {
    /// Creates, updates or (with `None`) deletes a group to match its catalog entry. Unsupported attributes and unknown
    /// fields cause an error, but only after the rest has been added to `batch`.
    pub(super) fn apply_group(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let existing = self.metadata.groups.get(name);
        let Some(entry) = entry else {
            if existing.is_some() {
                tracing::info!(group = name, "consumer group deleted by the catalog");
                let version = batch.next_groups_version();
                batch.push(Change::GroupDeleted(version, name.to_owned()));
            }
            return Ok(());
        };
        let entry: GroupEntry = entry.decode()?;
        let mut group = settings_of(&entry, name)?;
        let unsupported = Owner::Group.remove_unsupported(&mut group.attributes).pop();
        if existing.as_deref() != Some(&group) {
            check_group(&group)?;
            if existing.is_none() {
                self.metadata
                    .check_room_for_groups(batch.added_groups + 1)?;
                batch.added_groups += 1;
            } else {
                self.warn_if_edited(Kind::Group, name, batch);
            }
            if let Some(retry_topic) = self.metadata.expanded_retry_topic(&group) {
                batch.set_topic(retry_topic);
            }
            tracing::info!(group = name, "consumer group set by the catalog");
            let version = batch.next_groups_version();
            batch.push(Change::Group(version, group.into()));
        }
        self.apply_modes(name, &entry, batch);
        unsupported.map_or_else(
            || refuse_unknown_fields(&entry.unknown()),
            |why| Err(why.into()),
        )
    }

    fn apply_modes(&self, group: &str, entry: &GroupEntry, batch: &mut Batch<'_>) {
        let mut existing = self.log.tables().in_flight.modes_of(group);
        for (topic, mode) in &entry.modes {
            if existing.remove(topic) != Some(*mode) {
                batch.push(Change::Mode {
                    group: group.into(),
                    topic: topic.as_str().into(),
                    share: mode.share,
                });
            }
        }
        for topic in existing.into_keys() {
            batch.push(Change::ModeRemoved {
                group: group.into(),
                topic,
            });
        }
    }

    /// Adds this broker's groups to `settings`, except for built-in groups with default settings.
    pub(super) fn export_groups(&self, settings: &mut Edits) {
        let (_version, groups) = self.metadata.groups.entries();
        for (name, group) in groups {
            let entry = self.entry_of_group(&group);
            let is_built_in =
                name::BUILT_IN_GROUPS.contains(&name.as_str()) || name::is_system_group(&name);
            if !is_built_in || entry != GroupEntry::default() {
                settings.set(&name, &entry);
            }
        }
    }

    fn entry_of_group(&self, group: &SubscriptionGroupConfig) -> GroupEntry {
        let mut entry = GroupEntry {
            modes: self.log.tables().in_flight.modes_of(&group.group_name),
            ..GroupEntry::default()
        };
        entry.set_settings(group);
        entry
    }

    /// The group's catalog entry, or else its settings at this broker, or else the defaults.
    fn current_group(&self, content: &Content, name: &str) -> Result<GroupEntry, Refusal> {
        let existing = || Some(self.entry_of_group(self.metadata.groups.get(name)?.as_ref()));
        Ok(content.get(name)?.or_else(existing).unwrap_or_default())
    }

    /// Creates or updates groups. The attributes in `groups` are changes (`+key`, `-key`), not the complete list.
    pub(crate) async fn set_groups(
        &self,
        groups: Vec<SubscriptionGroupConfig>,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        groups.iter().try_for_each(check_group)?;
        let edit = |content: &Content, edits: &mut Edits| {
            self.metadata.check_new_groups(&groups)?;
            for mut group in groups.iter().cloned() {
                let mut entry = self.current_group(content, &group.group_name)?;
                let before = settings_of(&entry, &group.group_name)?.attributes;
                let changes = Owner::Group.without_redundant_removals(
                    group.attributes.as_ref(),
                    before.as_ref().unwrap_or(&BTreeMap::new()),
                );
                group.attributes = Owner::Group.apply_changes(before, &changes)?;
                entry.set_settings(&group);
                edits.set(&group.group_name, &entry);
            }
            Ok(())
        };
        self.change_authorized(requester, edit).await
    }

    /// Removes a group's catalog entry, and then deletes the group at this broker set.
    pub(crate) async fn delete_group(
        &self,
        group: &str,
        removes_offsets: bool,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        // Fail now if the local deletion could not be made durable.
        self.log.check_changes_allowed()?;
        let edit = |_: &Content, edits: &mut Edits| {
            edits.remove(Kind::Group, group);
            requester.recheck_access()
        };
        self.change(edit).await?;
        let mut sync = self.lock_sync().await;
        // Another request may just have recreated the group in the catalog, and the deletion below would wrongly remove
        // it. Mark the entry as unapplied, so that it is applied again afterwards.
        sync.unapplied.insert(Kind::Group.key(group));
        may_block(|| self.metadata.delete_group(group, removes_offsets))
            .map_err(Refusal::partly_applied)
    }

    pub(crate) async fn set_mode(
        &self,
        group: &str,
        topic: &str,
        mode: ConsumeMode,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        let edit = |content: &Content, edits: &mut Edits| {
            self.prepare_mode(group, topic)?;
            let mut entry = self.current_group(content, group)?;
            entry.modes.insert(topic.to_owned(), mode);
            edits.set(group, &entry);
            Ok(())
        };
        self.change_authorized(requester, edit).await
    }

    /// Checks that the topic exists, and auto-creates the group if needed.
    pub(crate) fn prepare_mode(&self, group: &str, topic: &str) -> Result<(), Refusal> {
        if !self.metadata.topics.contains(topic) && !self.local_copy().contains(Kind::Topic, topic)
        {
            return Err(Refusal::no_topic(topic));
        }
        let missing = || {
            self.metadata.missing_group_refusal(
                group,
                format!("subscription group [{group}] does not exist"),
            )
        };
        self.metadata
            .group_or_create(group)
            .map(drop)
            .ok_or_else(missing)
    }
}

fn settings_of(entry: &GroupEntry, name: &str) -> Result<SubscriptionGroupConfig, Refusal> {
    let settings = entry.settings(name);
    settings.map_err(|error| {
        Refusal::error(format!(
            "this release cannot read the entry of group {name}: {error}"
        ))
    })
}

/// The entries of the groups that have consume modes. A substring search avoids decoding every entry.
pub(super) fn groups_with_modes(content: &Content) -> impl Iterator<Item = &Entry> {
    content
        .of_kind(Kind::Group)
        .filter(|entry| entry.value.0.contains("\"modes\""))
}

pub(super) fn remove_modes(content: &Content, topic: &str, edits: &mut Edits) {
    for entry in groups_with_modes(content) {
        if let Ok(mut group) = entry.decode::<GroupEntry>()
            && group.modes.remove(topic).is_some()
        {
            edits.set(entry.name(), &group);
        }
    }
}
