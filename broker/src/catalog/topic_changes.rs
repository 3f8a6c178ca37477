//! Creates, updates and deletes topics through the catalog. A topic's attributes are cluster-wide. Its placement is per
//! set, so changing or deleting a placement affects only the sets that the request addresses.
//!
//! Each change is an `edit` closure, which runs after this master has caught up with the catalog, and again after a
//! conflict. The requester may have lost rights in the meantime, so the closure rechecks them.
//!
//! A *resize* is a multi-step change of placements that `mqadmin` drives.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_common::acl::{AccessLevel, Rights, is_retry_or_dlq_topic};
use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{Mark, Placement, SetEntry, SetState, TopicEntry};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::settings::attributes::{Owner, RESERVE_TIME};

use super::groups::remove_modes;
use super::topics::copy_topic_flags;
use super::{Catalog, Requester};
use crate::base::{Refusal, Target, may_block, name_servers_of};
use crate::log::PendingChange;
use crate::metadata::{RetentionReduction, change_attributes, changes_retention};
use crate::state::topic_retention_hours;

const ROUTE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a new topic is placed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spread {
    AllSets,
    /// This broker's set, unless that takes no new topics.
    OneSet,
}

impl Catalog {
    /// Creates or updates topics at the broker sets `sets`, or at this set if `None`. A set that accepts no new topics
    /// is skipped, and the returned remark says so.
    pub(crate) async fn set_topics(
        &self,
        topics: Vec<TopicConfig>,
        sets: Option<Vec<String>>,
        requester: &dyn Requester,
    ) -> Result<(Option<String>, PendingChange), Refusal> {
        self.metadata.check_topics(&topics)?;
        let auto_created_elsewhere = self
            .find_auto_created_topics(&topics, requester.rights())
            .await;
        let this_set = std::slice::from_ref(&self.identity.name);
        let targets_this_set = sets
            .as_deref()
            .unwrap_or(this_set)
            .contains(&self.identity.name);
        let edit = |content: &Content, edits: &mut Edits| {
            requester.recheck_access()?;
            if targets_this_set {
                self.check_placements(&topics)?;
            }
            let mut remark = None;
            for topic in &topics {
                let catalog_entry = content.get::<TopicEntry>(&topic.topic_name)?;
                let is_in_catalog = catalog_entry.is_some();
                let name = &topic.topic_name;
                // `existing` is `None` only for a new topic.
                let existing = catalog_entry
                    .or_else(|| Some(self.entry_of_topic(self.metadata.topics.get(name)?.as_ref())))
                    .or_else(|| {
                        auto_created_elsewhere
                            .contains(name)
                            .then(TopicEntry::default)
                    });
                let mut entry = self.updated_entry(existing, topic, requester.rights())?;
                // A retry or dead-letter topic has no placements in the catalog, so it needs an entry only for its
                // attributes.
                let needs_entry = if is_retry_or_dlq_topic(&topic.topic_name) {
                    !entry.attributes.is_empty()
                } else {
                    remark = self
                        .set_placements(&mut entry, topic, sets.as_deref(), content)?
                        .or(remark);
                    !entry.sets.is_empty()
                };
                if is_in_catalog || needs_entry {
                    edits.set(&topic.topic_name, &entry);
                }
            }
            Ok(remark)
        };
        let (remark, change) = self.change_journalled(edit).await?;
        // The queue counts of retry and dead-letter topics are not in the catalog, so write them to the local table
        // directly.
        let retry_and_dlq_topics = topics
            .into_iter()
            .filter(|topic| targets_this_set && is_retry_or_dlq_topic(&topic.topic_name));
        let retry_and_dlq_topics: Vec<TopicConfig> = retry_and_dlq_topics
            .map(|topic| self.with_catalog_attributes(topic))
            .collect();
        if retry_and_dlq_topics.is_empty() {
            return Ok((remark, change));
        }
        Ok((
            remark,
            may_block(|| {
                self.metadata
                    .set_topics(retry_and_dlq_topics, requester.rights())
            })
            .map_err(Refusal::partly_applied)?,
        ))
    }

    /// Creates a topic at active sets. If any set has it already, changes nothing and returns its attributes. The
    /// requester's access is checked only if the topic is new.
    pub(crate) async fn create_topic(
        &self,
        topic: &TopicConfig,
        spread: Spread,
        requester: &dyn Requester,
    ) -> Result<(Option<Attributes>, PendingChange), Refusal> {
        let name = &topic.topic_name;
        let has_route = self.has_route(name).await;
        let edit = |content: &Content, edits: &mut Edits| {
            // The route of a deleted topic stays until its last set has registered again.
            let is_auto_created_elsewhere = has_route && content.get::<Mark>(name)?.is_none();
            let existing = content
                .get::<TopicEntry>(name)?
                .or_else(|| Some(self.entry_of_topic(self.metadata.topics.get(name)?.as_ref())))
                .or_else(|| is_auto_created_elsewhere.then(TopicEntry::default));
            if let Some(entry) = existing {
                return Ok(Some(entry.attributes));
            }
            requester.recheck_access()?;
            self.check_placements(std::slice::from_ref(topic))?;
            let mut entry = self.updated_entry(None, topic, requester.rights())?;
            let listed = content.of_kind(Kind::Set).map(|set| set.name().to_owned());
            let mut sets = Vec::from_iter([self.identity.name.clone()].into_iter().chain(listed));
            let is_inactive = |name: &String| matches!(content.get::<SetEntry>(name), Ok(Some(set)) if set.state != SetState::Active);
            if spread == Spread::OneSet {
                // If none is active, `set_placements` says so.
                sets.sort_by_key(is_inactive);
                sets.truncate(1);
            }
            self.set_placements(&mut entry, topic, Some(&sets), content)?;
            edits.set(name, &entry);
            Ok(None)
        };
        self.change_journalled(edit).await
    }

    /// Returns the topics that have a route but no catalog entry. A topic that another set has auto-created can be one.
    ///
    /// Shortening an existing topic's retention needs the right to delete, and such a topic would escape that check by
    /// looking new. So routes are queried only if the request changes the retention and the requester lacks that right.
    async fn find_auto_created_topics(
        &self,
        topics: &[TopicConfig],
        rights: &Rights,
    ) -> BTreeSet<String> {
        let mut routed = BTreeSet::new();
        for topic in topics {
            let name = &topic.topic_name;
            if topic.attributes.as_ref().is_some_and(changes_retention)
                && !self.local_copy().contains(Kind::Topic, name)
                && !rights.allows([AccessLevel::Delete.on_topic(name)])
                && self.has_route(name).await
            {
                routed.insert(name.clone());
            }
        }
        routed
    }

    async fn has_route(&self, topic: &str) -> bool {
        let servers = name_servers_of(&self.config.get());
        let ask = |server: &String| {
            self.peers
                .sets_with_topic(Target::new(server, ROUTE_TIMEOUT), topic)
        };
        join_all(servers.iter().map(ask))
            .await
            .iter()
            .any(Result::is_ok)
    }

    /// Refuses to remove queues with unread messages, or to exceed this broker's limit of topics.
    pub(crate) fn check_placements(&self, topics: &[TopicConfig]) -> Result<(), Refusal> {
        for topic in topics {
            self.positions
                .check_queue_reduction(&topic.topic_name, topic.read_queue_nums)?;
        }
        let added = topics
            .iter()
            .filter(|topic| !self.metadata.topics.contains(&topic.topic_name));
        self.metadata.check_room_for_topics(added.count())
    }

    /// Returns the topic's entry with the requested changes of attributes, if the requester may make them.
    fn updated_entry(
        &self,
        existing: Option<TopicEntry>,
        requested: &TopicConfig,
        rights: &Rights,
    ) -> Result<TopicEntry, Refusal> {
        let name = &requested.topic_name;
        let exists = existing.is_some();
        let mut entry = existing.unwrap_or_default();
        let changes = Owner::Topic
            .without_redundant_removals(requested.attributes.as_ref(), &entry.attributes);
        let before = TopicConfig {
            attributes: Some(entry.attributes.clone()),
            ..requested.clone()
        };
        let mut after = before.clone();
        change_attributes(&mut after, &changes)?;
        if changes_retention(&changes) {
            let (config, tables) = (self.config.to_arc(), self.log.tables());
            self.metadata
                .check_reserve_time(&config, &after)
                .map_err(Refusal::error)?;
            // A shorter retention deletes messages, so it needs an extra right. The topic may exist only at other sets,
            // so the old retention comes from the catalog entry. The recorded retention counts instead if it is longer.
            let old_hours = tables
                .promised_hours(&config, &before)
                .max(tables.recorded_retention_hours(name));
            let new_hours = tables.promised_hours(&config, &after);
            if exists && new_hours < old_hours {
                RetentionReduction {
                    topic: name.clone(),
                    old_hours,
                    new_hours,
                }
                .require_delete_right(rights)?;
            }
        }
        entry.attributes = after.attributes.unwrap_or_default();
        Ok(entry)
    }

    /// Sets the topic's placement at each target set. A set that accepts no new topics is skipped with a remark,
    /// because RocketMQ's tools ask every set and stop at the first error.
    fn set_placements(
        &self,
        entry: &mut TopicEntry,
        requested: &TopicConfig,
        sets: Option<&[String]>,
        content: &Content,
    ) -> Result<Option<String>, Refusal> {
        let (name, placement) = (&requested.topic_name, Placement::of(requested));
        copy_topic_flags(entry, requested);
        // `deleted_at` lists the sets that have deleted the topic, which `mqadmin` reports as an incomplete deletion.
        // An update shows that the topic is still wanted, so clear the list.
        entry.deleted_at.clear();
        if sets.is_none() {
            self.refuse_copied_zero_write_queues(entry, requested, content)?;
        }
        let mut remark = None;
        for set in sets.unwrap_or(std::slice::from_ref(&self.identity.name)) {
            let state = match content.get::<SetEntry>(set)? {
                Some(listed) => listed.state,
                None if *set == self.identity.name => SetState::Active,
                None => {
                    return Err(Refusal::error(format!(
                        "the catalog has no set {set}: see `mqadmin cluster status`"
                    )));
                }
            };
            if state != SetState::Active && !entry.sets.contains_key(set) {
                remark = Some(format!(
                    "{set} is {state}, so it does not get topic {name}: `mqadmin broker resume {set}` undoes that"
                ));
            } else if entry.sets.get(set) != Some(&placement) {
                cancel_resize(entry, name)?;
                entry.place(set, placement);
            }
        }
        match (sets, remark) {
            // A request that names its sets fails if all of them were skipped.
            (Some(sets), Some(remark)) if !sets.iter().any(|set| entry.sets.contains_key(set)) => {
                Err(Refusal::error(remark))
            }
            (Some([]), _) if entry.sets.is_empty() => Err(Refusal::error(format!(
                "topic {name} is at no set: name one"
            ))),
            (_, remark) => Ok(remark),
        }
    }

    /// Guards against a side effect of RocketMQ's `updateTopicPerm`. That tool copies the queue counts of the first set
    /// in the topic's route, and sends them to every master. If that set is being drained, or the topic is leaving it,
    /// the route shows 0 write queues, so the topic would lose its write queues everywhere. The request looks just like
    /// `updateTopic`, so this refuses any 0 that seems to be copied in this way.
    fn refuse_copied_zero_write_queues(
        &self,
        entry: &TopicEntry,
        requested: &TopicConfig,
        content: &Content,
    ) -> Result<(), Refusal> {
        let is_inactive = |set: &String| {
            matches!(
                content.get::<SetEntry>(set),
                Ok(Some(set)) if set.state != SetState::Active
            )
        };
        let may_be_copied_from = |(set, placement): (&String, &Placement)| {
            let is_leaving = is_inactive(set) || entry.resize.is_some() && placement.write == 0;
            is_leaving && placement.read == requested.read_queue_nums
        };
        let local = entry.sets.get(&self.identity.name);
        let changes_local_placement =
            local.is_some_and(|local| local.perm != requested.perm || local.write > 0);
        if requested.write_queue_nums == 0
            && changes_local_placement
            && entry.sets.iter().any(may_be_copied_from)
        {
            let (name, perm) = (&requested.topic_name, requested.perm);
            return Err(Refusal::error(format!(
                "topic {name} would get the 0 write queues of a set that it is leaving: use `mqadmin topic alter \
                 {name} --set perm={perm}`, or `--set writeQueueNums=0` if you mean the 0"
            )));
        }
        Ok(())
    }

    /// Adds the attributes of the topic's catalog entry to an update of the local table.
    fn with_catalog_attributes(&self, mut topic: TopicConfig) -> TopicConfig {
        let entry: TopicEntry = self.local_copy().get(&topic.topic_name).unwrap_or_default();
        let catalog_attributes = entry
            .attributes
            .into_iter()
            .map(|(key, value)| (format!("+{key}"), value));
        // Keep the request's own changes too: a topic without an entry may have local attributes that the request
        // removes.
        let existing = self
            .metadata
            .topics
            .get(&topic.topic_name)
            .and_then(|existing| existing.attributes.clone());
        let mut attribute_changes = Owner::Topic
            .without_redundant_removals(topic.attributes.as_ref(), &existing.unwrap_or_default());
        attribute_changes.extend(catalog_attributes);
        topic.attributes = Some(attribute_changes);
        topic
    }

    /// Deletes a topic at this set. Its catalog entry is removed if no other set has the topic.
    pub(crate) async fn delete_placement(
        &self,
        name: &str,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        let set = &self.identity.name;
        let edit = |content: &Content, edits: &mut Edits| {
            requester.recheck_access()?;
            // A deletion must succeed even if the catalog is nearly full.
            edits.is_urgent = true;
            if let Some(mut entry) = content.get::<TopicEntry>(name)? {
                // `left` lists the sets that have lost their placement but keep the messages. This set deletes the
                // messages, so it no longer belongs there.
                entry.left.remove(set);
                if entry.sets.remove(set).is_some() {
                    cancel_resize(&mut entry, name)?;
                    entry.deleted_at.insert(set.clone());
                }
                if entry.sets.is_empty() {
                    edits.remove(Kind::Topic, name);
                    remove_modes(content, name, edits);
                } else {
                    edits.set(name, &entry);
                }
            }
            // Delete locally before proposing, because a set that still had the topic would add its placement again.
            self.delete_local_topic(name)
        };
        let (deletion, _) = self.change_journalled(edit).await?;
        Ok(deletion)
    }

    /// Deletes a topic from this set's tables and store, with or without a catalog.
    pub(crate) fn delete_local_topic(&self, name: &str) -> Result<PendingChange, Refusal> {
        self.metadata
            .delete_topic(name, || self.dismiss_consumers(name))
    }

    /// Ends the long polls of a deleted topic. Also invalidates what this broker knows about the topic's readers at
    /// other sets, because a new topic of the same name may have other readers.
    pub(super) fn dismiss_consumers(&self, deleted_topic: &str) {
        let new_sets = &self.positions.new_sets;
        new_sets
            .deleted_topics
            .lock()
            .insert(deleted_topic.to_owned());
        self.pulls.resume_polls_of_topic(deleted_topic);
    }

    /// Raises the retention in the topics' catalog entries to at least `hours`. Otherwise, applying the catalog would
    /// undo a longer retention that this broker has taken over from the archive.
    pub(crate) async fn raise_retention(
        &self,
        hours: BTreeMap<String, i64>,
    ) -> Result<(), Refusal> {
        let is_in_catalog = |name: &String| self.local_copy().contains(Kind::Topic, name);
        if !hours.keys().any(is_in_catalog) {
            return Ok(());
        }
        let edit = |content: &Content, edits: &mut Edits| {
            for (name, hours) in &hours {
                if let Some(mut entry) = content.get::<TopicEntry>(name)?
                    && RESERVE_TIME.number_in(&Some(entry.attributes.clone())) < Some(*hours)
                {
                    entry
                        .attributes
                        .insert(RESERVE_TIME.key.to_owned(), hours.to_string());
                    edits.set(name, &entry);
                }
            }
            Ok(())
        };
        self.change(edit).await
    }

    /// The topics whose retention is longer here than in their catalog entries, with the local hours.
    pub(crate) fn longer_local_retentions(&self) -> BTreeMap<String, i64> {
        let longer = |(name, topic): (String, TopicConfig)| {
            let hours = topic_retention_hours(&topic)?;
            let entry: TopicEntry = self.local_copy().get(&name)?;
            let catalog_hours = RESERVE_TIME.number_in(&Some(entry.attributes));
            (catalog_hours < Some(hours)).then_some((name, hours))
        };
        let (_, topics) = self.metadata.topics.entries();
        topics.into_iter().filter_map(longer).collect()
    }
}

/// Cancels an unfinished resize. Fails if the resize has paused sends to the topic. Otherwise it only waits to lower
/// the read queue counts, and can be dropped.
fn cancel_resize(entry: &mut TopicEntry, name: &str) -> Result<(), Refusal> {
    if entry.is_paused() {
        return Err(Refusal::error(format!(
            "a resize of topic {name} is under way: finish it by repeating `mqadmin topic resize {name}`, or undo it \
             with --abort"
        )));
    }
    entry.resize = None;
    Ok(())
}
