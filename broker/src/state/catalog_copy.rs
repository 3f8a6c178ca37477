//! The local copy of the catalog. It omits the ACL users, because passwords must stay out of the commit log.
//!
//! A topic is *paused*, and refuses sends, during a step of resizing its queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_journal::{CatalogCopyEdit, Change};
use minimq_protocol::catalog::entries::{BrokerKeyEntry, SetEntry, SetState, TopicEntry};
use minimq_protocol::catalog::map::{ABSENT, Entry, Opaque, Version};
use minimq_protocol::catalog::setting::{Kind, Setting};
use tokio::time::Instant;

use crate::base::RwLock;

#[derive(Debug, Default)]
pub(crate) struct CatalogCopy {
    content: RwLock<CopyContent>,
    may_refuse_sends: AtomicBool,
    /// Whether the copy contains a fence. The store reads this flag too.
    pub(crate) is_fenced: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct CopyContent {
    version: Option<Version>,
    entries: BTreeMap<String, Entry>,
    /// This and the next two fields cache decoded entries, for readers such as the send path.
    sets: BTreeMap<String, SetEntry>,
    /// The paused topics, each with the time when this broker learned of the pause.
    paused_topics: BTreeMap<String, Instant>,
    broker_keys: BTreeMap<String, BrokerKeyEntry>,
}

impl CopyContent {
    fn insert(&mut self, entry: Entry) {
        self.update_caches(&entry.key, Some(&entry.value));
        self.entries.insert(entry.key.clone(), entry);
    }

    /// `value` is `None` if the key is removed.
    fn update_caches(&mut self, key: &str, value: Option<&Opaque>) {
        match Kind::split(key) {
            Some((Kind::Set, name)) => match value.and_then(|value| SetEntry::decode(value).ok()) {
                Some(set) => _ = self.sets.insert(name.to_owned(), set),
                None => _ = self.sets.remove(name),
            },
            Some((Kind::BrokerKey, name)) => {
                match value.and_then(|value| BrokerKeyEntry::decode(value).ok()) {
                    Some(entry) => _ = self.broker_keys.insert(name.to_owned(), entry),
                    None => _ = self.broker_keys.remove(name),
                }
            }
            Some((Kind::Topic, name)) => {
                // Only a topic that is being resized can be paused. The substring search avoids decoding every topic at
                // startup.
                let resized = value.filter(|value| value.0.contains("\"resize\""));
                if resized.is_some_and(|value| {
                    TopicEntry::decode(value).is_ok_and(|topic| topic.is_paused())
                }) {
                    self.paused_topics
                        .entry(name.to_owned())
                        .or_insert_with(Instant::now);
                } else {
                    self.paused_topics.remove(name);
                }
            }
            _ => {}
        }
    }
}

impl CatalogCopy {
    /// `None` if this set has joined no catalog.
    pub(crate) fn version(&self) -> Option<Version> {
        self.content.read().version.clone()
    }

    pub(crate) fn entry(&self, key: &str) -> Option<Entry> {
        self.content.read().entries.get(key).cloned()
    }

    pub(crate) fn entry_equals(&self, key: &str, entry: Option<&Entry>) -> bool {
        self.content.read().entries.get(key) == entry
    }

    pub(crate) fn contains(&self, kind: Kind, name: &str) -> bool {
        !self.entry_equals(&kind.key(name), None)
    }

    pub(crate) fn get<T: Setting>(&self, name: &str) -> Option<T> {
        self.entry(&T::KIND.key(name))?.decode().ok()
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.content.read().entries.keys().cloned().collect()
    }

    /// Iterates over the entries without holding the lock in between, so the result is not an atomic snapshot.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.keys().into_iter().filter_map(|key| self.entry(&key))
    }

    pub(crate) fn broker_set(&self, name: &str) -> Option<SetEntry> {
        self.content.read().sets.get(name).cloned()
    }

    pub(crate) fn broker_sets(&self) -> BTreeMap<String, SetEntry> {
        self.content.read().sets.clone()
    }

    pub(crate) fn broker_keys(&self) -> BTreeMap<String, BrokerKeyEntry> {
        self.content.read().broker_keys.clone()
    }

    /// A lock-free pre-check for the send path: false unless some set is draining or retired, or some topic is paused.
    pub(crate) fn may_refuse_sends(&self) -> bool {
        self.may_refuse_sends.load(Ordering::Acquire)
    }

    pub(crate) fn is_paused(&self, topic: &str) -> bool {
        self.content.read().paused_topics.contains_key(topic)
    }

    pub(crate) fn paused_topics(&self) -> BTreeMap<String, Instant> {
        self.content.read().paused_topics.clone()
    }

    pub(super) fn apply(&self, edit: CatalogCopyEdit) {
        let content = &mut *self.content.write();
        match edit {
            CatalogCopyEdit::Store(entry) => content.insert(entry),
            CatalogCopyEdit::Remove(key) => {
                content.update_caches(&key, None);
                content.entries.remove(&key);
            }
            CatalogCopyEdit::Complete(version) => content.version = Some(version),
            CatalogCopyEdit::Clear => {
                // Keep the broker keys, because they stay in effect and no other table holds them. Their revisions are
                // reset to `ABSENT`.
                for (name, entry) in std::mem::take(content).broker_keys {
                    content.insert(Entry::new(
                        Kind::BrokerKey.key(&name),
                        ABSENT,
                        entry.encode(),
                    ));
                }
            }
        }
        self.update_flags(content);
    }

    fn update_flags(&self, content: &CopyContent) {
        let may_refuse_sends = !content.paused_topics.is_empty()
            || content
                .sets
                .values()
                .any(|set| set.state != SetState::Active);
        self.may_refuse_sends
            .store(may_refuse_sends, Ordering::Release);
        let is_fenced = content.entries.contains_key(&Kind::Fence.key(""));
        self.is_fenced.store(is_fenced, Ordering::Release);
    }

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let version = std::iter::once_with(|| self.version())
            .flatten()
            .map(CatalogCopyEdit::Complete);
        self.entries()
            .map(CatalogCopyEdit::Store)
            .chain(version)
            .map(|edit| vec![Change::Catalog(edit)])
    }

    pub(super) fn swap(&self, other: &Self) {
        self.content.swap(&other.content);
        self.update_flags(&self.content.read());
    }
}
