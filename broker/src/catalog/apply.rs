//! Applies entries of the catalog at a master.
//!
//! Applying an entry changes the tables, and stores the entry in the local copy. Both changes go to the journal, in
//! batches of entries. The catalog's version is written last. Users are applied outside the journal.
//!
//! The work list is `sync.unapplied`, a set of keys. A key that the catalog no longer has stands for a removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::body::{DataVersion, TopicConfig};
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::setting::Kind;

use super::kinds::{JOURNALLED, is_journalled, is_stored_when_applied};
use super::{Catalog, SyncState};
use crate::base::Refusal;
use crate::metadata::RetentionReduction;
use crate::state::{CatalogCopyEdit, Change};

/// Maximum number of entries per batch. The journal is unlocked between batches, so that acknowledgements and offsets
/// can be written.
pub(super) const BATCH_LEN: usize = 256;

/// The effects of a batch of entries of one kind, not yet visible in the tables.
pub(super) struct Batch<'a> {
    pub(super) content: &'a Content,
    /// Collects the local topics whose entries do not list this set yet.
    pub(super) unplaced: &'a mut BTreeSet<String>,
    pub(super) added_topics: usize,
    pub(super) added_groups: usize,
    /// The retention times that this batch shortens. After the batch is written, each reduction is logged, and applied
    /// to the related retry topics.
    pub(super) retention_reductions: Vec<RetentionReduction>,
    /// Whether the batch sets `fileReservedTime`.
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

    pub(super) fn set_topic(&mut self, topic: TopicConfig) {
        let version = self.next_topics_version();
        self.push(Change::Topic(version, topic.into()));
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
    /// Applies the entries in `sync.unapplied`. Fails only on a journal error. An entry that cannot be applied is
    /// reported as pending, and tried again by the next call.
    pub(super) fn apply(&self, sync: &mut SyncState, content: &Content) -> Result<(), Refusal> {
        self.schedule_reapply_after_deletion(sync, content);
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

    /// Applies all user entries together, outside the journal. A failure is recorded as pending under the single key
    /// `user/`.
    pub(super) fn apply_user_entries(&self, content: &Content) {
        self.set_pending_reason(&Kind::User.key(""), self.apply_users(content).err());
    }

    /// Keeps users and entries of unknown kinds out of the journal. Users hold passwords, and a kind from a later
    /// release may hold secrets too.
    fn exclude_unjournalled(&self, sync: &mut SyncState, content: &Content) {
        sync.unapplied.retain(|key| match Kind::split(key) {
            Some((kind, _)) => is_journalled(kind),
            None => {
                let why = "this release does not know such entries: upgrade the broker";
                self.set_pending_reason(
                    key,
                    content.entries.contains_key(key).then(|| why.to_owned()),
                );
                false
            }
        });
    }

    /// Applies new and changed entries kind by kind, in the order of `JOURNALLED`. Removals come last and in reverse
    /// order, so that an entry is removed before the entries that it refers to.
    fn apply_in_order(
        &self,
        sync: &mut SyncState,
        content: &Content,
        route_changes: &mut RouteChanges,
    ) -> Result<(), Refusal> {
        let upserts = JOURNALLED.iter().map(|kind| (*kind, true));
        let removals = JOURNALLED.iter().rev().map(|kind| (*kind, false));
        for (kind, is_upsert) in upserts.chain(removals) {
            let prefix = kind.key("");
            let keys = sync
                .unapplied
                .range(prefix.clone()..)
                .take_while(|key| key.starts_with(&prefix));
            let keys: Vec<String> = keys
                .filter(|key| content.entries.contains_key(*key) == is_upsert)
                .cloned()
                .collect();
            // Each tombstone and each broker key gets its own batch. Applying a tombstone checks the topic for new
            // messages, and the deletion must follow that check at once. A broker key is validated against the keys
            // applied before it.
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
        let outcomes: BTreeMap<_, _> = keys
            .iter()
            .map(|key| (key, self.add_to_batch(key, &mut batch)))
            .collect();
        // A single changed topic is registered alone. Any other change of topics needs a full registration. So does a
        // topic that the catalog no longer assigns to this set, because that topic must leave the routes.
        let mut deleted_topics = Vec::new();
        for change in &batch.changes {
            match change {
                Change::Topic(_, topic)
                    if matches!(route_changes, RouteChanges::None)
                        && !self.log.catch_up.is_unassigned(topic) =>
                {
                    *route_changes = RouteChanges::One(topic.clone());
                }
                Change::Topic(..) | Change::TopicsVersion(_) => *route_changes = RouteChanges::All,
                Change::TopicDeleted(_, topic) => {
                    deleted_topics.push(topic.clone());
                    *route_changes = RouteChanges::All;
                }
                _ => {}
            }
        }
        // Even if the write fails, reload the broker keys and clean up after the topics that are gone from the table.
        let written = writer.write(batch.changes);
        self.keys.refresh();
        for topic in deleted_topics
            .iter()
            .filter(|topic| !self.metadata.topics.contains(topic))
        {
            self.on_topic_deleted(topic);
        }
        written?;
        self.metadata
            .log_and_reduce_retry_topics(&mut writer, &batch.retention_reductions)?;
        drop(writer);
        if batch.sets_log_retention {
            self.log.on_retention_set_by_request();
        }
        for (key, outcome) in outcomes {
            if outcome.is_ok() {
                sync.unapplied.remove(key);
            }
            self.set_pending_reason(
                key,
                outcome.err().map(|refusal| refusal.remark.into_owned()),
            );
        }
        Ok(())
    }

    /// Adds an entry's effects and its update of the local copy to the batch. Their order depends on the entry:
    ///
    /// - An ordinary setting is stored in the copy first, even if applying it fails. A catalog that is rebuilt from the
    ///   copy then includes pending settings.
    /// - A tombstone or a removal updates the copy only after its effects, because only the copy records that these
    ///   effects have been applied.
    /// - A broker key is also stored only after it was applied, because slaves use it as soon as it is in the copy.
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
        // If the copy needs no edit, this tombstone, broker key or removal has been applied before.
        if let Some(copy_edit) = copy_edit {
            self.apply_entry(kind, name, entry, batch)?;
            batch.push(copy_edit);
        }
        Ok(())
    }

    /// Called before an entry changes a table. Warns if the local copy already has the entry: the table should then
    /// match the entry, so the table's file must have been edited by hand.
    ///
    /// Only the first sync after a start or a change of role warns. `view.verdict` is `None` until that sync ends.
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

    fn set_pending_reason(&self, key: &str, why_pending: Option<String>) {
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
