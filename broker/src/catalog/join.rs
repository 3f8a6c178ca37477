//! How a set enters the catalog. An empty one does so by itself. Any other hands its settings to `mqadmin`, which merges them first.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use minimq_protocol::internal::catalog::content::{Content, Edits};
use minimq_protocol::internal::catalog::entries::{GroupEntry, SetEntry, SetState, TopicEntry};
use minimq_protocol::internal::catalog::map::{self, Entry, Opaque, Reason};
use minimq_protocol::internal::catalog::sets::{Join, SetSettings, Standing};
use minimq_protocol::internal::catalog::setting::{Kind, Setting};
use minimq_store::StoreError;
use minimq_store::backup::LEAVE_CATALOG;
use minimq_store::internal::numbered_topics;

use crate::base::{Refusal, may_block};
use crate::log::PendingChange;
use crate::state::{Change, CopyEdit};

use super::apply::BATCH_LEN;
use super::kinds::is_journalled;
use super::{Catalog, Work};

impl Catalog {
    /// For `cluster init` and `cluster join`.
    pub(crate) async fn settings(&self) -> Result<SetSettings, Refusal> {
        self.log.refuse_on_slave()?;
        drop(self.log.journal.writer()?);
        self.probe().await;
        let mut work = self.take_turn().await;
        work.is_joining |= !self.governs();
        if self.governs() {
            self.catch_up(&mut work).await?;
        } else if let Err(refusal) = self.name_servers.read(&map::Read::default()).await {
            return Err(Refusal::error(format!(
                "{} could not follow a catalog: {refusal}",
                self.identity.name
            )));
        }
        Ok(may_block(|| {
            let mut settings = SetSettings::default();
            settings.copy = self.copy().entries().collect();
            settings.own = self.own_values();
            settings.report = self.report();
            settings.users_version = self.users_version();
            settings
        }))
    }

    /// The inner error says that the settings have to be merged again.
    pub(crate) async fn join(
        &self,
        join: &Join,
    ) -> Result<Result<PendingChange, map::Refusal>, Refusal> {
        let durability = self.log.begin_change().synced().allow_without_slave();
        self.log.refuse_on_slave()?;
        self.log.refuse_changes()?;
        // From here on, no request changes the tables behind the catalog's back.
        self.log.catch_up.hear_name_server(true);
        let mut work = self.take_turn().await;
        self.catch_up(&mut work).await?;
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
        if self.standing() != Standing::Member
            && let Some(key) = may_block(|| first_change(&join.own, &self.own_values()))
        {
            return conflict(format!(
                "{key} has changed at {} meanwhile",
                self.identity.name
            ));
        }
        may_block(|| {
            self.enter(&content, join.version.revision)?;
            self.obey(&mut work, &content, true)
        })?;
        drop(content);
        self.claim_places(&mut work).await?;
        Ok(Ok(durability.until(self.log.end())))
    }

    fn own_values(&self) -> BTreeMap<String, Opaque> {
        let values = self.own_settings().values.into_iter();
        values
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }

    /// Users do not count, because the configuration of a new set names its first ones.
    pub(super) fn is_empty_store(&self) -> bool {
        let is_user = |key: &String| matches!(Kind::split(key), Some((Kind::User, _)));
        self.copy().version().is_none()
            && self.standing() != Standing::Outside
            && self.own_settings().values.keys().all(is_user)
    }

    /// Notices that a store without messages has taken the place of the set's own, or that the earlier store or a backup is back.
    pub(super) fn notice_other_store(&self, work: &mut Work, content: &Content) {
        let set = &self.identity.name;
        let Ok(Some(entry)) = content.get::<SetEntry>(set) else {
            return;
        };
        let is_new_store = self.copy().version().is_none();
        if is_new_store && !self.has_had_messages() {
            if !work.is_joining && entry.state != SetState::Retired && work.wiped.is_none() {
                tracing::warn!(
                    "the catalog knows {set}, but this store is empty: if the set had messages, check storePathRootDir or restore a backup"
                );
                work.wiped = Some(true);
            }
        } else if entry.wiped && self.copy().set(set).is_none_or(|own| !own.wiped) {
            // This store has not seen the entry change, so another one has changed it.
            work.wiped.get_or_insert(false);
        }
    }

    fn has_had_messages(&self) -> bool {
        let topics = numbered_topics(&self.store);
        topics
            .iter()
            .any(|topic| self.metadata.check_name(topic).is_ok())
    }

    /// Makes the copy one of this catalog, without any effect on the tables yet. The marks up to a revision count as applied.
    pub(super) fn enter(&self, content: &Content, skips_marks_to: i64) -> Result<(), Refusal> {
        let is_stored = |entry: &&Entry| match Kind::split(&entry.key) {
            Some((Kind::Mark, _)) => entry.revision <= skips_marks_to,
            Some((Kind::BrokerKey, key)) => entry
                .decode()
                .is_ok_and(|entry| self.check_broker_key(key, Some(&entry)).is_ok()),
            Some((kind, _)) => is_journalled(kind),
            None => false,
        };
        let entries = content.entries.values().filter(is_stored);
        let entries: Vec<&Entry> = entries
            .filter(|entry| !self.copy().has(&entry.key, Some(entry)))
            .collect();
        for entries in entries.chunks(BATCH_LEN) {
            let edits = entries
                .iter()
                .map(|entry| Change::Catalog(CopyEdit::Store((*entry).clone())));
            self.log.journal.writer()?.write(edits)?;
        }
        self.keys.refresh();
        let complete = CopyEdit::Complete(content.version.clone());
        self.log
            .journal
            .writer()?
            .write([Change::Catalog(complete)])?;
        tracing::info!(
            id = content.version.id,
            revision = content.version.revision,
            "this set has joined the catalog"
        );
        // The set's entry may say that it drains.
        self.metadata.register_topics_anew()
    }

    /// Adds what the catalog lacks about a member: its own entry, and the placements of topics that first use has created here.
    pub(super) async fn claim_places(&self, work: &mut Work) -> Result<(), Refusal> {
        let set = &self.identity.name;
        if self.latest().is_none()
            || self.copy().contains(Kind::Set, set)
                && work.unplaced.is_empty()
                && work.wiped.is_none()
        {
            return Ok(());
        }
        let topics = std::mem::take(&mut work.unplaced);
        let wiped = work.wiped;
        let mut edit = |content: &Content, edits: &mut Edits| {
            let mut entry = content.get::<SetEntry>(set)?.unwrap_or_default();
            entry.wiped = wiped.unwrap_or(entry.wiped);
            edits.set(set, &entry);
            topics
                .iter()
                .try_for_each(|topic| self.claim_placement(topic, content, edits))
        };
        let claimed = self.change_in_turn(work, &mut edit).await;
        match claimed {
            Ok(()) => work.wiped = None,
            Err(_) => work.unplaced.extend(topics),
        }
        claimed
    }

    pub(super) fn restore_note(&self) -> PathBuf {
        self.config
            .get()
            .store
            .store_path_root_dir
            .join(LEAVE_CATALOG)
    }

    /// A restored store drops its copy, and so is like any other store with settings of its own.
    pub(super) async fn leave_if_restored(&self) -> Result<(), Refusal> {
        if !self.restore_note().exists() {
            return Ok(());
        }
        let durability = self.log.begin_change().synced().allow_without_slave();
        may_block(|| {
            let mut writer = self.log.journal.writer()?;
            writer.write(
                self.copy()
                    .version()
                    .map(|_| Change::Catalog(CopyEdit::Clear)),
            )
        })?;
        durability.wait(&self.log, self.log.end()).await?;
        self.forget_restore()
    }

    pub(super) fn forget_restore(&self) -> Result<(), Refusal> {
        let path = self.restore_note();
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(StoreError::io(path, "remove", error).into())
            }
            _ => Ok(()),
        }
    }
}

/// The key of a setting that an operator has changed.
fn first_change(
    before: &BTreeMap<String, Opaque>,
    now: &BTreeMap<String, Opaque>,
) -> Option<String> {
    let changed = before
        .iter()
        .find(|(key, value)| now.get(*key) != Some(value));
    let added = || {
        now.iter()
            .find(|(key, value)| !before.contains_key(*key) && !is_from_first_use(key, value))
    };
    changed.or_else(added).map(|(key, _)| key.clone())
}

fn is_from_first_use(key: &str, value: &Opaque) -> bool {
    match Kind::split(key) {
        Some((Kind::Topic, _)) => {
            TopicEntry::decode(value).is_ok_and(|topic| topic.attributes.is_empty())
        }
        Some((Kind::Group, _)) => *value == GroupEntry::default().encode(),
        _ => false,
    }
}
