//! How a set joins the catalog. A set without settings joins automatically. For any other set, an operator runs
//! `mqadmin cluster init` or `cluster join`:
//!
//! 1. `mqadmin` fetches the set's settings (`export_settings`), and merges them into the catalog.
//! 2. `mqadmin` asks the set to `join`, and passes back the settings that it fetched. If the set's settings have
//!    changed meanwhile, the command must be repeated.
//! 3. The master stores the catalog (`initialize_copy`), applies it, and adds what the catalog lacks about this set
//!    (`propose_missing_entries`).
//!
//! A store that was restored from a backup has to join again. If a set's store was replaced by an empty one, the set's
//! catalog entry gets the flag `wiped`. The flag warns whoever removes the set that the former store may have had
//! unconsumed messages.

use std::collections::BTreeMap;

use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{GroupEntry, SetEntry, SetState, TopicEntry};
use minimq_protocol::catalog::map;
use minimq_protocol::catalog::map::{Entry, Opaque, Reason};
use minimq_protocol::catalog::sets::{CatalogMembership, Join, SetSettings};
use minimq_protocol::catalog::setting::{Kind, Setting};
use minimq_store::numbering::topics_with_offsets;

use super::apply::BATCH_LEN;
use super::kinds::is_journalled;
use super::{Catalog, SyncState};
use crate::base::{Refusal, may_block};
use crate::log::PendingChange;
use crate::state::{CatalogCopyEdit, Change};

impl Catalog {
    pub(crate) async fn export_settings(&self) -> Result<SetSettings, Refusal> {
        self.log.refuse_on_slave()?;
        // Fails until the journal is writable. Before that, the tables may be incomplete.
        drop(self.log.journal.writer()?);
        self.probe().await;
        let mut sync = self.lock_sync().await;
        // If there is no catalog yet, `mqadmin` is about to create one that lists this set. Without
        // `is_joining`, `detect_replaced_store` would mistake an empty store for a replaced one.
        sync.is_joining |= !self.is_enabled();
        // If there is no catalog, only check that this broker could read one.
        if self.is_enabled() {
            self.catch_up(&mut sync).await?;
        } else if let Err(refusal) = self.name_servers.read(&map::Read::default()).await {
            return Err(Refusal::error(format!(
                "{} could not follow a catalog: {refusal}",
                self.identity.name
            )));
        }
        Ok(may_block(|| {
            let mut settings = SetSettings::default();
            settings.copy = self.local_copy().entries().collect();
            settings.own = self.local_values();
            settings.report = self.report();
            settings.users_version = self.users_version();
            settings
        }))
    }

    /// Joins the catalog into which `mqadmin` has merged this set's settings. The inner error is a conflict: the merge
    /// must be repeated.
    pub(crate) async fn join(
        &self,
        join: &Join,
    ) -> Result<Result<PendingChange, map::Refusal>, Refusal> {
        let durability = self
            .log
            .capture_durability()
            .with_forced_fsync()
            .allow_without_slave();
        self.log.refuse_on_slave()?;
        self.log.check_changes_allowed()?;
        // Record that the cluster has a catalog. From here on, all changes of settings go through it.
        let has_catalog = true;
        self.log.catch_up.on_name_server_answer(has_catalog);
        let mut sync = self.lock_sync().await;
        self.catch_up(&mut sync).await?;
        let content = self.content();
        let conflict = |why: String| {
            Ok(Err(map::Refusal::new(
                Reason::Conflict,
                format!("{why}: repeat the command"),
            )))
        };
        if content.version.id != join.version.id || content.version.revision < join.version.revision
        {
            return conflict(format!(
                "the name servers of {} have another catalog",
                self.identity.name
            ));
        }
        if self.membership() != CatalogMembership::Member
            && let Some(key) = may_block(|| first_changed_key(&join.own, &self.local_values()))
        {
            return conflict(format!(
                "{key} has changed at {} meanwhile",
                self.identity.name
            ));
        }
        may_block(|| {
            self.initialize_copy(&content, join.version.revision)?;
            let applies_all = true;
            self.apply_catalog(&mut sync, &content, applies_all)
        })?;
        drop(content);
        self.propose_missing_entries(&mut sync).await?;
        Ok(Ok(durability.for_change_ending_at(self.log.end())))
    }

    fn local_values(&self) -> BTreeMap<String, Opaque> {
        let values = self.local_settings().values.into_iter();
        values
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }

    /// Whether the store has no settings to merge, so that the set may join automatically. False if the set is already
    /// known to need `cluster join` (`Outside`). Users are ignored, because even a new set has the initial users from
    /// its configuration.
    pub(super) fn may_join_automatically(&self) -> bool {
        let is_user = |key: &String| matches!(Kind::split(key), Some((Kind::User, _)));
        self.local_copy().version().is_none()
            && self.membership() != CatalogMembership::Outside
            && self.local_settings().values.keys().all(is_user)
    }

    /// Detects that the set's store was replaced by an empty one, or that the original store or a backup is back. Sets
    /// `sync.wiped`, which `propose_missing_entries` sends to the catalog.
    pub(super) fn detect_replaced_store(&self, sync: &mut SyncState, content: &Content) {
        let set = &self.identity.name;
        let Ok(Some(entry)) = content.get::<SetEntry>(set) else {
            return;
        };
        let is_new_store = self.local_copy().version().is_none();
        if is_new_store && !self.has_had_messages() {
            // An empty store of a listed set has replaced an earlier one, unless the set is just joining or is retired.
            if !sync.is_joining && entry.state != SetState::Retired && sync.wiped.is_none() {
                tracing::warn!(
                    "the catalog knows {set}, but this store is empty: if the set had messages, check storePathRootDir \
                     or restore a backup"
                );
                sync.wiped = Some(true);
            }
        } else if entry.wiped
            && self
                .local_copy()
                .broker_set(set)
                .is_none_or(|local| !local.wiped)
        {
            // The catalog says `wiped`, but this store's copy does not. So the flag was set while this set ran on
            // another store, and the original store is back.
            sync.wiped.get_or_insert(false);
        }
    }

    /// Whether any topic has had messages, apart from the system topics, which `check_name` refuses.
    fn has_had_messages(&self) -> bool {
        let topics = topics_with_offsets(&self.store);
        topics
            .iter()
            .any(|topic| self.metadata.check_name(topic).is_ok())
    }

    /// Fills the local copy from `content`, without changing the tables yet.
    ///
    /// Tombstones (`Kind::Mark`) up to revision `skip_tombstones_to` predate the join, and must not delete this set's
    /// topic of the same name. Storing them in the copy marks them as already applied.
    pub(super) fn initialize_copy(
        &self,
        content: &Content,
        skip_tombstones_to: i64,
    ) -> Result<(), Refusal> {
        let belongs_in_copy = |entry: &&Entry| match Kind::split(&entry.key) {
            Some((Kind::Mark, _)) => entry.revision <= skip_tombstones_to,
            // A configuration key takes effect as soon as it is in the copy, so only valid ones are stored.
            Some((Kind::BrokerKey, key)) => entry
                .decode()
                .is_ok_and(|entry| self.validated_config_with(key, Some(&entry)).is_ok()),
            Some((kind, _)) => is_journalled(kind),
            None => false,
        };
        let entries = content.entries.values().filter(belongs_in_copy);
        let entries: Vec<&Entry> = entries
            .filter(|entry| !self.local_copy().entry_equals(&entry.key, Some(entry)))
            .collect();
        for entries in entries.chunks(BATCH_LEN) {
            let edits = entries
                .iter()
                .map(|entry| Change::Catalog(CatalogCopyEdit::Store((*entry).clone())));
            self.log.journal.writer()?.write(edits)?;
        }
        self.keys.refresh();
        let complete = CatalogCopyEdit::Complete(content.version.clone());
        self.log
            .journal
            .writer()?
            .write([Change::Catalog(complete)])?;
        tracing::info!(
            id = content.version.id,
            revision = content.version.revision,
            "this set has joined the catalog"
        );
        // Register again: if the set's entry says that it is draining, its routes must become read-only.
        self.metadata.force_topic_registration()
    }

    /// Proposes what the catalog lacks about this set: the set's entry, and the placements of topics that were
    /// auto-created here.
    pub(super) async fn propose_missing_entries(
        &self,
        sync: &mut SyncState,
    ) -> Result<(), Refusal> {
        let set = &self.identity.name;
        if self.latest().is_none()
            || self.local_copy().contains(Kind::Set, set)
                && sync.unplaced.is_empty()
                && sync.wiped.is_none()
        {
            return Ok(());
        }
        let unplaced_topics = std::mem::take(&mut sync.unplaced);
        let wiped = sync.wiped;
        let mut edit = |content: &Content, edits: &mut Edits| {
            let mut entry = content.get::<SetEntry>(set)?.unwrap_or_default();
            entry.wiped = wiped.unwrap_or(entry.wiped);
            edits.set(set, &entry);
            unplaced_topics
                .iter()
                .try_for_each(|topic| self.add_unlisted_placement(topic, content, edits))
        };
        let outcome = self.change_locked(sync, &mut edit).await;
        match outcome {
            Ok(()) => sync.wiped = None,
            Err(_) => sync.unplaced.extend(unplaced_topics),
        }
        outcome
    }

    /// Clears the local copy of the catalog after a restore, so that the set has to join like any other set with
    /// existing settings.
    pub(super) async fn leave_if_restored(&self) -> Result<(), Refusal> {
        if !self.replication.restore_marker().exists() {
            return Ok(());
        }
        let durability = self
            .log
            .capture_durability()
            .with_forced_fsync()
            .allow_without_slave();
        may_block(|| {
            let mut writer = self.log.journal.writer()?;
            writer.write(
                self.local_copy()
                    .version()
                    .map(|_| Change::Catalog(CatalogCopyEdit::Clear)),
            )
        })?;
        durability.wait(&self.log, self.log.end()).await?;
        Ok(self.replication.remove_restore_marker()?)
    }

    /// Removes the fence from a restored store. A backup of a standby may contain the fence that was meant for the
    /// first site. A normal start clears the whole local copy, but `--restore-archive` runs earlier, and so has to
    /// remove the fence itself.
    pub(crate) fn drop_fence_if_restored(&self) -> Result<(), Refusal> {
        if !(self.log.catch_up.is_fenced() && self.replication.restore_marker().exists()) {
            return Ok(());
        }
        let removal = CatalogCopyEdit::Remove(Kind::Fence.key(""));
        self.log.journal.writer()?.write([Change::Catalog(removal)])
    }
}

/// The key of a setting that differs between `before` and `now`, ignoring newly auto-created topics and groups.
fn first_changed_key(
    before: &BTreeMap<String, Opaque>,
    now: &BTreeMap<String, Opaque>,
) -> Option<String> {
    let changed = before
        .iter()
        .find(|(key, value)| now.get(*key) != Some(value));
    let added = || {
        now.iter()
            .find(|(key, value)| !before.contains_key(*key) && !looks_auto_created(key, value))
    };
    changed.or_else(added).map(|(key, _)| key.clone())
}

fn looks_auto_created(key: &str, value: &Opaque) -> bool {
    match Kind::split(key) {
        Some((Kind::Topic, _)) => {
            TopicEntry::decode(value).is_ok_and(|topic| topic.attributes.is_empty())
        }
        Some((Kind::Group, _)) => *value == GroupEntry::default().encode(),
        _ => false,
    }
}
