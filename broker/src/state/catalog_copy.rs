//! A broker set's copy of the catalog, the cluster-wide settings that the name servers keep. A master replicates the
//! copy to its slaves through the commit log. It omits the ACL users, because passwords must stay out of that log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::internal::catalog::entries::{BrokerKeyEntry, SetEntry, SetState, TopicEntry};
use minimq_protocol::internal::catalog::map::{ABSENT, Entry, Opaque, Version};
use minimq_protocol::internal::catalog::setting::{Kind, Setting};
use tokio::time::Instant;

use crate::base::RwLock;

use super::change::{Change, Decoder, Encoder};

/// A change of the copy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CatalogCopyEdit {
    Store(Entry),
    Remove(String),
    /// The copy has all entries of this version.
    Complete(Version),
    /// The set no longer belongs to a catalog. Only the broker configuration keys are kept: they stay in effect like
    /// the other settings, but no other table stores them.
    Clear,
}

impl CatalogCopyEdit {
    pub(super) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        match self {
            Self::Store(entry) => out
                .kind(0)
                .text(&entry.key)
                .number(entry.revision)
                .text(&entry.value.0),
            Self::Remove(key) => out.kind(1).text(key),
            Self::Complete(version) => out.kind(2).text(&version.id).number(version.revision),
            Self::Clear => out.kind(3),
        }
    }

    pub(super) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
        Some(match decoder.number()? {
            0 => Self::Store(Entry::new(
                decoder.text()?,
                decoder.number()?,
                Opaque(decoder.text()?),
            )),
            1 => Self::Remove(decoder.text()?),
            2 => Self::Complete(Version::new(decoder.text()?, decoder.number()?)),
            3 => Self::Clear,
            _ => return None,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct CatalogCopy {
    stored: RwLock<Stored>,
    may_refuse_sends: AtomicBool,
}

#[derive(Debug, Default)]
struct Stored {
    version: Option<Version>,
    entries: BTreeMap<String, Entry>,
    /// `sets` and `paused_topics` cache decoded entries, because the send path reads them.
    sets: BTreeMap<String, SetEntry>,
    /// Since when this broker has known of each pause.
    paused_topics: BTreeMap<String, Instant>,
    broker_keys: BTreeMap<String, BrokerKeyEntry>,
}

impl Stored {
    fn insert(&mut self, entry: Entry) {
        self.update_caches(&entry.key, Some(&entry.value));
        self.entries.insert(entry.key.clone(), entry);
    }

    /// Updates the decoded caches for one key. `value` is `None` if the key is removed.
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
    /// The catalog version of the copy. `None` if this set has joined no catalog.
    pub(crate) fn version(&self) -> Option<Version> {
        self.stored.read().version.clone()
    }

    pub(crate) fn entry(&self, key: &str) -> Option<Entry> {
        self.stored.read().entries.get(key).cloned()
    }

    /// Whether a key has exactly this entry, or none.
    pub(crate) fn entry_equals(&self, key: &str, entry: Option<&Entry>) -> bool {
        self.stored.read().entries.get(key) == entry
    }

    pub(crate) fn contains(&self, kind: Kind, name: &str) -> bool {
        !self.entry_equals(&kind.key(name), None)
    }

    pub(crate) fn get<T: Setting>(&self, name: &str) -> Option<T> {
        self.entry(&T::KIND.key(name))?.decode().ok()
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.stored.read().entries.keys().cloned().collect()
    }

    /// Iterates over the entries, reading each when the iterator reaches it.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.keys().into_iter().filter_map(|key| self.entry(&key))
    }

    pub(crate) fn broker_set(&self, name: &str) -> Option<SetEntry> {
        self.stored.read().sets.get(name).cloned()
    }

    pub(crate) fn broker_sets(&self) -> BTreeMap<String, SetEntry> {
        self.stored.read().sets.clone()
    }

    pub(crate) fn broker_keys(&self) -> BTreeMap<String, BrokerKeyEntry> {
        self.stored.read().broker_keys.clone()
    }

    /// Whether some set is not active, or some topic is paused. Takes no lock.
    pub(crate) fn may_refuse_sends(&self) -> bool {
        self.may_refuse_sends.load(Ordering::Acquire)
    }

    /// Whether a resize has paused the sends to a topic.
    pub(crate) fn is_paused(&self, topic: &str) -> bool {
        self.stored.read().paused_topics.contains_key(topic)
    }

    pub(crate) fn paused_topics(&self) -> BTreeMap<String, Instant> {
        self.stored.read().paused_topics.clone()
    }

    pub(super) fn apply(&self, edit: CatalogCopyEdit) {
        let stored = &mut *self.stored.write();
        match edit {
            CatalogCopyEdit::Store(entry) => stored.insert(entry),
            CatalogCopyEdit::Remove(key) => {
                stored.update_caches(&key, None);
                stored.entries.remove(&key);
            }
            CatalogCopyEdit::Complete(version) => stored.version = Some(version),
            CatalogCopyEdit::Clear => {
                // Empty the copy, and put the broker configuration keys back without a catalog revision (`ABSENT`).
                for (name, entry) in std::mem::take(stored).broker_keys {
                    stored.insert(Entry::new(
                        Kind::BrokerKey.key(&name),
                        ABSENT,
                        entry.encode(),
                    ));
                }
            }
        }
        self.update_may_refuse_sends(stored);
    }

    fn update_may_refuse_sends(&self, stored: &Stored) {
        let refuses = !stored.paused_topics.is_empty()
            || stored
                .sets
                .values()
                .any(|set| set.state != SetState::Active);
        self.may_refuse_sends.store(refuses, Ordering::Release);
    }

    /// The changes that rebuild this table, for a journal snapshot.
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
        self.stored.swap(&other.stored);
        self.update_may_refuse_sends(&self.stored.read());
    }
}
