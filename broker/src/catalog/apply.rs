//! Writes entries and their effects to the journal, many in each record, and the catalog's version last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::body::{DataVersion, FullTopic, TopicConfig};
use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::Refusal;
use crate::metadata::Shortening;
use crate::state::{Change, CopyEdit};

use super::kinds::{JOURNALLED, is_journalled, is_stored_when_applied};
use super::{Catalog, Work};

/// After so many entries, acknowledgements and offsets get the journal again.
pub(super) const BATCH_LEN: usize = 256;

/// The effects of some entries of one kind. The tables do not show them yet.
pub(super) struct Batch<'a> {
    pub(super) content: &'a Content,
    pub(super) unplaced: &'a mut BTreeSet<String>,
    pub(super) added_topics: usize,
    pub(super) added_groups: usize,
    pub(super) shortenings: Vec<Shortening>,
    /// An operator has set `fileReservedTime`.
    pub(super) sets_log_time: bool,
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

/// What the name servers have to be told after a round.
enum RouteNews {
    None,
    One(Arc<TopicConfig>),
    All,
}

impl Catalog {
    /// An error is one of the journal. What the set cannot apply stays pending instead.
    pub(super) fn apply(&self, work: &mut Work, content: &Content) -> Result<(), Refusal> {
        self.add_dependents(work, content);
        self.set_aside_unjournalled(work, content);
        let mut news = RouteNews::None;
        let applied = self.apply_in_order(work, content, &mut news);
        match news {
            RouteNews::None => {}
            RouteNews::One(topic) => self.metadata.registration.topic_changed(&topic),
            RouteNews::All => self.metadata.registration.changed(),
        }
        applied?;
        if self.copy().version().as_ref() != Some(&content.version) {
            let complete = CopyEdit::Complete(content.version.clone());
            self.log
                .journal
                .writer()?
                .write([Change::Catalog(complete)])?;
        }
        Ok(())
    }

    pub(super) fn take_secrets(&self, content: &Content) {
        self.note_outcome(&Kind::User.key(""), self.apply_users(content).err());
    }

    /// An entry of a later release may hold a secret too.
    fn set_aside_unjournalled(&self, work: &mut Work, content: &Content) {
        work.unapplied.retain(|key| match Kind::split(key) {
            Some((kind, _)) => is_journalled(kind),
            None => {
                let why = "this release does not know such entries: upgrade the broker";
                self.note_outcome(
                    key,
                    content.entries.contains_key(key).then(|| why.to_owned()),
                );
                false
            }
        });
    }

    /// Removals come last and in reverse, so that nothing in force refers to what is gone.
    fn apply_in_order(
        &self,
        work: &mut Work,
        content: &Content,
        news: &mut RouteNews,
    ) -> Result<(), Refusal> {
        let stores = JOURNALLED.iter().map(|kind| (*kind, true));
        let removals = JOURNALLED.iter().rev().map(|kind| (*kind, false));
        for (kind, exists) in stores.chain(removals) {
            let prefix = kind.key("");
            let keys = work
                .unapplied
                .range(prefix.clone()..)
                .take_while(|key| key.starts_with(&prefix));
            let keys: Vec<String> = keys
                .filter(|key| content.entries.contains_key(*key) == exists)
                .cloned()
                .collect();
            // A mark has to delete right after it has looked for new messages. A broker key is checked against those before it.
            let len = if is_stored_when_applied(kind) {
                1
            } else {
                BATCH_LEN
            };
            for keys in keys.chunks(len) {
                self.apply_batch(work, content, keys, news)?;
            }
        }
        Ok(())
    }

    fn apply_batch(
        &self,
        work: &mut Work,
        content: &Content,
        keys: &[String],
        news: &mut RouteNews,
    ) -> Result<(), Refusal> {
        // It need not become durable: the next master applies what it lacks.
        let mut writer = self.log.journal.writer()?;
        let mut batch = Batch {
            content,
            unplaced: &mut work.unplaced,
            added_topics: 0,
            added_groups: 0,
            shortenings: Vec::new(),
            sets_log_time: false,
            changes: Vec::new(),
            topics_version: self.metadata.topics.version(),
            groups_version: self.metadata.groups.version(),
            now_ms: self.clock.now_ms(),
        };
        let outcomes: BTreeMap<_, _> = keys
            .iter()
            .map(|key| (key, self.add_to_batch(key, &mut batch)))
            .collect();
        let mut deleted = Vec::new();
        for change in &batch.changes {
            match change {
                Change::Topic(_, topic)
                    if matches!(news, RouteNews::None) && !self.log.catch_up.has_left(topic) =>
                {
                    *news = RouteNews::One(topic.base.clone());
                }
                Change::Topic(..) | Change::TopicsVersion(_) => *news = RouteNews::All,
                Change::TopicDeleted(_, topic) => {
                    deleted.push(topic.clone());
                    *news = RouteNews::All;
                }
                _ => {}
            }
        }
        let written = writer.write(batch.changes);
        self.keys.refresh();
        for topic in deleted
            .iter()
            .filter(|topic| !self.metadata.topics.contains(topic))
        {
            self.after_mark(topic);
        }
        written?;
        self.metadata
            .finish_shortenings(&mut writer, &batch.shortenings)?;
        drop(writer);
        if batch.sets_log_time {
            self.log.note_requested_time();
        }
        for (key, outcome) in outcomes {
            if outcome.is_ok() {
                work.unapplied.remove(key);
            }
            self.note_outcome(
                key,
                outcome.err().map(|refusal| refusal.remark.into_owned()),
            );
        }
        Ok(())
    }

    /// A setting enters the copy before its effects, so that a rebuilt catalog has it even if it is pending. A mark or a removal
    /// enters it after them, because the copy is all that says whether they are done. So does a broker key, which slaves
    /// obey as soon as the copy has it.
    fn add_to_batch(&self, key: &str, batch: &mut Batch<'_>) -> Result<(), Refusal> {
        let Some((kind, name)) = Kind::split(key) else {
            return Ok(());
        };
        let entry = batch.content.entries.get(key);
        let edit = (!self.copy().has(key, entry)).then(|| {
            Change::Catalog(entry.map_or_else(
                || CopyEdit::Remove(key.to_owned()),
                |entry| CopyEdit::Store(entry.clone()),
            ))
        });
        if entry.is_some() && !is_stored_when_applied(kind) {
            batch.changes.extend(edit);
            return self.apply_entry(kind, name, entry, batch);
        }
        if let Some(edit) = edit {
            self.apply_entry(kind, name, entry, batch)?;
            batch.push(edit);
        }
        Ok(())
    }

    /// For an entry that is about to change a table. If the copy has it already, somebody has edited the table's file.
    pub(super) fn warn_if_edited(&self, kind: Kind, name: &str, batch: &Batch<'_>) {
        let key = kind.key(name);
        if self.copy().has(&key, batch.content.entries.get(&key))
            && self.view.lock().verdict.is_none()
        {
            tracing::warn!(
                "{kind} {name} differs from the catalog, whose settings it gets: change it with mqadmin, not in a file"
            );
        }
    }

    fn note_outcome(&self, key: &str, why_pending: Option<String>) {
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
