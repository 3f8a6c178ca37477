//! Applies entries of the catalog (the cluster-wide settings on the name servers) at a master. Each batch of entries is
//! written to the journal together with its effects on the broker's tables, which also updates the local copy of the
//! catalog. The catalog version is written last. An entry that cannot be applied stays *pending* and is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::body::{DataVersion, FullTopic, TopicConfig};
use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::Refusal;
use crate::metadata::RetentionReduction;
use crate::state::{CatalogCopyEdit, Change};

use super::kinds::{JOURNALLED, is_journalled, is_stored_when_applied};
use super::{Catalog, SyncState};

/// Maximum number of entries per batch. The journal is unlocked between batches, so that acknowledgements and offsets
/// can be written.
pub(super) const BATCH_LEN: usize = 256;

/// The effects of a batch of entries of one kind, not yet visible in the tables.
pub(super) struct Batch<'a> {
    /// The whole catalog, as read from the name servers.
    pub(super) content: &'a Content,
    /// Collects the local topics whose entries do not list this broker set yet.
    pub(super) unplaced: &'a mut BTreeSet<String>,
    pub(super) added_topics: usize,
    pub(super) added_groups: usize,
    pub(super) retention_reductions: Vec<RetentionReduction>,
    /// An operator has set `fileReservedTime`.
    pub(super) sets_log_retention: bool,
    changes: Vec<Change>,
    topics_version: DataVersion,
    groups_version: DataVersion,
    now_ms: i64,
}

impl Batch<'_> {
    pub(super) fn push(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(super) fn set_topic(&mut self, topic: FullTopic) {
        let version = self.next_topics_version();
        self.push(Change::Topic(version, topic));
    }

    pub(super) fn next_topics_version(&mut self) -> DataVersion {
        self.topics_version = self.topics_version.next(self.now_ms);
        self.topics_version
    }

    pub(super) fn next_groups_version(&mut self) -> DataVersion {
        self.groups_version = self.groups_version.next(self.now_ms);
        self.groups_version
    }
}

/// The topics to register with the name servers after the entries are applied.
enum RouteChanges {
    None,
    One(Arc<TopicConfig>),
    All,
}

impl Catalog {
    /// Applies the entries in `sync.unapplied`. Fails only on a journal error: an entry that cannot be applied stays
    /// pending instead.
    pub(super) fn apply(&self, sync: &mut SyncState, content: &Content) -> Result<(), Refusal> {
        // A topic deletion also requires reapplying the entries that refer to the topic.
        self.add_dependents(sync, content);
        self.exclude_unjournalled(sync, content);
        let mut route_changes = RouteChanges::None;
        let applied = self.apply_in_order(sync, content, &mut route_changes);
        match route_changes {
            RouteChanges::None => {}
            RouteChanges::One(topic) => self.metadata.registration.topic_changed(&topic),
            RouteChanges::All => self.metadata.registration.changed(),
        }
        applied?;
        if self.local_copy().version().as_ref() != Some(&content.version) {
            let complete = CatalogCopyEdit::Complete(content.version.clone());
            self.log
                .journal
                .writer()?
                .write([Change::Catalog(complete)])?;
        }
        Ok(())
    }

    /// Applies all users, outside the journal. They share one pending key, which has an empty name.
    pub(super) fn apply_user_entries(&self, content: &Content) {
        self.record_outcome(&Kind::User.key(""), self.apply_users(content).err());
    }

    /// Keeps users and entries of unknown kinds out of the journal. Users hold passwords, and a kind from a later
    /// release may hold secrets too.
    fn exclude_unjournalled(&self, sync: &mut SyncState, content: &Content) {
        sync.unapplied.retain(|key| match Kind::split(key) {
            Some((kind, _)) => is_journalled(kind),
            None => {
                let why = "this release does not know such entries: upgrade the broker";
                self.record_outcome(
                    key,
                    content.entries.contains_key(key).then(|| why.to_owned()),
                );
                false
            }
        });
    }

    /// Applies new and changed entries in the order of their kinds in `JOURNALLED`. Removals come last and in reverse
    /// order, so that nothing in force refers to what is gone.
    fn apply_in_order(
        &self,
        sync: &mut SyncState,
        content: &Content,
        route_changes: &mut RouteChanges,
    ) -> Result<(), Refusal> {
        let upserts = JOURNALLED.iter().map(|kind| (*kind, true));
        let removals = JOURNALLED.iter().rev().map(|kind| (*kind, false));
        for (kind, exists) in upserts.chain(removals) {
            let prefix = kind.key("");
            let keys = sync
                .unapplied
                .range(prefix.clone()..)
                .take_while(|key| key.starts_with(&prefix));
            let keys: Vec<String> = keys
                .filter(|key| content.entries.contains_key(*key) == exists)
                .cloned()
                .collect();
            // Tombstones and broker keys are applied singly: a topic must be deleted right after the check for new
            // messages, and a broker key is validated against the keys applied before it.
            let batch_len = if is_stored_when_applied(kind) {
                1
            } else {
                BATCH_LEN
            };
            for keys in keys.chunks(batch_len) {
                self.apply_batch(sync, content, keys, route_changes)?;
            }
        }
        Ok(())
    }

    fn apply_batch(
        &self,
        sync: &mut SyncState,
        content: &Content,
        keys: &[String],
        route_changes: &mut RouteChanges,
    ) -> Result<(), Refusal> {
        // No need to wait for durability: after a failover, the new master applies whatever it lacks.
        let mut writer = self.log.journal.writer()?;
        let mut batch = Batch {
            content,
            unplaced: &mut sync.unplaced,
            added_topics: 0,
            added_groups: 0,
            retention_reductions: Vec::new(),
            sets_log_retention: false,
            changes: Vec::new(),
            topics_version: self.metadata.topics.version(),
            groups_version: self.metadata.groups.version(),
            now_ms: self.clock.now_ms(),
        };
        // Compute the effects of each entry.
        let outcomes: BTreeMap<_, _> = keys
            .iter()
            .map(|key| (key, self.add_to_batch(key, &mut batch)))
            .collect();
        // Find the route changes. A single changed topic is registered alone, unless it is unassigned (taken away from
        // this broker set). Anything else needs a full registration.
        let mut deleted = Vec::new();
        for change in &batch.changes {
            match change {
                Change::Topic(_, topic)
                    if matches!(route_changes, RouteChanges::None)
                        && !self.log.catch_up.is_unassigned(topic) =>
                {
                    *route_changes = RouteChanges::One(topic.base.clone());
                }
                Change::Topic(..) | Change::TopicsVersion(_) => *route_changes = RouteChanges::All,
                Change::TopicDeleted(_, topic) => {
                    deleted.push(topic.clone());
                    *route_changes = RouteChanges::All;
                }
                _ => {}
            }
        }
        // Write the batch. Even if that fails, reload the cluster-wide configuration keys and clean up after the topics
        // that are gone from the table.
        let written = writer.write(batch.changes);
        self.keys.refresh();
        for topic in deleted
            .iter()
            .filter(|topic| !self.metadata.topics.contains(topic))
        {
            self.on_topic_deleted(topic);
        }
        written?;
        self.metadata
            .finish_reductions(&mut writer, &batch.retention_reductions)?;
        drop(writer);
        if batch.sets_log_retention {
            self.log.on_retention_set_by_request();
        }
        // Failed entries stay in `unapplied`, to be retried.
        for (key, outcome) in outcomes {
            if outcome.is_ok() {
                sync.unapplied.remove(key);
            }
            self.record_outcome(
                key,
                outcome.err().map(|refusal| refusal.remark.into_owned()),
            );
        }
        Ok(())
    }

    /// Adds an entry's effects, and the matching update of the local copy, to the batch.
    ///
    /// An ordinary setting is stored in the copy before its effects, so that a catalog rebuilt from the copy includes
    /// pending settings. Tombstones and removals are stored after their effects, because only the copy records that
    /// they are done. Broker keys are also stored last, because slaves apply them as soon as they are in the copy.
    fn add_to_batch(&self, key: &str, batch: &mut Batch<'_>) -> Result<(), Refusal> {
        let Some((kind, name)) = Kind::split(key) else {
            return Ok(());
        };
        let entry = batch.content.entries.get(key);
        let copy_edit = (!self.local_copy().entry_equals(key, entry)).then(|| {
            Change::Catalog(entry.map_or_else(
                || CatalogCopyEdit::Remove(key.to_owned()),
                |entry| CatalogCopyEdit::Store(entry.clone()),
            ))
        });
        if entry.is_some() && !is_stored_when_applied(kind) {
            batch.changes.extend(copy_edit);
            return self.apply_entry(kind, name, entry, batch);
        }
        if let Some(copy_edit) = copy_edit {
            self.apply_entry(kind, name, entry, batch)?;
            batch.push(copy_edit);
        }
        Ok(())
    }

    /// Called before an entry changes a table. Warns if the local copy already has the entry, which means that the
    /// table's file was edited by hand. Only the first round after a start or a change of role warns: `verdict`
    /// (whether this broker follows the catalog) is still unset then.
    pub(super) fn warn_if_edited(&self, kind: Kind, name: &str, batch: &Batch<'_>) {
        let key = kind.key(name);
        if self
            .local_copy()
            .entry_equals(&key, batch.content.entries.get(&key))
            && self.view.lock().verdict.is_none()
        {
            tracing::warn!(
                "{kind} {name} differs from the catalog, whose settings it gets: change it with mqadmin, not in a file"
            );
        }
    }

    fn record_outcome(&self, key: &str, why_pending: Option<String>) {
        let pending = &mut self.view.lock().pending;
        match why_pending {
            None => _ = pending.remove(key),
            Some(why) => {
                if !pending.contains_key(key) {
                    tracing::warn!(key, "an entry of the catalog is pending: {why}");
                }
                pending.insert(key.to_owned(), why);
            }
        }
    }
}
