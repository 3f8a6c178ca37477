//! The replicated state of all catalogs. The serialized form of these types is part of the Raft log.
//!
//! Only the Raft leader validates a command (revisions and size limits). Applying it merely checks that no other
//! command came in between, by comparing a sequence number. Name servers therefore reach the same state even if their
//! releases have different validation rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, OnceLock};

use minimq_protocol::catalog::map::{Version, entry_bytes};
use serde::{Deserialize, Serialize};

/// Number of revisions whose changed keys are remembered. A reader that is further behind gets the whole catalog.
pub(super) const MAX_HISTORY: usize = 256;

pub(super) type Key = Arc<str>;

/// The catalogs of all clusters. A clone is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalogs {
    /// Counts the commands that were applied.
    pub(crate) sequence: u64,
    by_cluster: BTreeMap<String, Arc<Catalog>>,
    /// A new catalog that is still being uploaded. Only one is kept, whatever its cluster, so that abandoned drafts do
    /// not accumulate.
    draft: Option<Draft>,
    /// Whether the name servers must authenticate requests for catalogs, which may hold passwords. The first command
    /// with `needs_access_control` sets this flag. It is never reset, because a name server cannot tell whether any
    /// secret remains.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_access_control: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Draft {
    cluster: String,
    catalog: Arc<Catalog>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) id: String,
    pub(super) revision: i64,
    pub(super) entries: BTreeMap<Key, Stored>,
    pub(super) bytes: usize,
    /// The keys that each recent revision changed, newest first.
    #[serde(skip)]
    history: VecDeque<Vec<Key>>,
    /// The index behind [`Catalog::keys_with_order`]. Snapshots omit it, so it is built at its first use.
    #[serde(skip)]
    keys_with_order: OnceLock<BTreeSet<Key>>,
}

/// The value of a key. It may hold a password, so `Debug` leaves it out.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    #[serde(rename = "r")]
    pub(super) revision: i64,
    #[serde(rename = "v")]
    pub(super) value: Arc<str>,
}

impl Stored {
    /// Whether the value may have an order configuration. The value is not decoded, so false positives are possible.
    fn may_have_order(&self) -> bool {
        self.value.contains("\"order\"")
    }
}

impl fmt::Debug for Stored {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "<revision {}>", self.revision)
    }
}

/// New values by key. `None` removes a key.
pub(super) type Writes = BTreeMap<Key, Option<Stored>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogCommand {
    /// The [`Catalogs::sequence`] against which the command was validated.
    sequence: u64,
    cluster: String,
    change: Change,
    /// Set if the cluster's brokers use access control, so that the name servers must protect the catalog too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_access_control: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    /// Applies the writes to the published catalog, as its next revision.
    Edit(Writes),
    BeginDraft {
        id: String,
        revision: i64,
    },
    AddToDraft(Writes),
    PublishDraft,
}

/// A command had no effect, because another one was applied between its validation and its turn in the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("another change of the catalog came first; repeat this one")]
pub(crate) struct Overtaken;

impl CatalogCommand {
    /// A lower bound of the command's size in the log. It is quick to compute.
    pub(crate) fn bytes(&self) -> usize {
        let (Change::Edit(writes) | Change::AddToDraft(writes)) = &self.change else {
            return 0;
        };
        let values = writes.values().flatten().map(|stored| &stored.value);
        writes.keys().chain(values).map(|text| text.len()).sum()
    }

    pub(crate) fn published_cluster(&self) -> Option<&str> {
        (self.change == Change::PublishDraft).then_some(&self.cluster)
    }
}

impl Catalogs {
    pub(crate) fn is_used(&self) -> bool {
        self.sequence > 0
    }

    pub(crate) fn clusters(&self) -> impl Iterator<Item = &str> {
        self.by_cluster.keys().map(String::as_str)
    }

    /// The size of all catalogs, without the draft.
    pub(crate) fn bytes(&self) -> usize {
        self.by_cluster.values().map(|catalog| catalog.bytes).sum()
    }

    pub(super) fn get(&self, cluster: &str) -> Option<&Arc<Catalog>> {
        self.by_cluster.get(cluster)
    }

    pub(super) fn version(&self, cluster: &str) -> Option<Version> {
        self.get(cluster).map(|catalog| catalog.version())
    }

    pub(super) fn draft(&self, cluster: &str) -> Option<&Catalog> {
        let draft = self.draft.as_ref()?;
        (draft.cluster == cluster).then_some(&draft.catalog)
    }

    /// Builds a command that takes effect only if no other command is applied before it.
    pub(super) fn command(&self, cluster: &str, change: Change) -> CatalogCommand {
        CatalogCommand {
            sequence: self.sequence,
            cluster: cluster.to_owned(),
            change,
            needs_access_control: false,
        }
    }

    pub(crate) fn apply(&mut self, command: CatalogCommand) -> Result<(), Overtaken> {
        let CatalogCommand {
            sequence,
            cluster,
            change,
            needs_access_control,
        } = command;
        if sequence != self.sequence {
            return Err(Overtaken);
        }
        match change {
            Change::Edit(writes) => {
                let catalog = Arc::make_mut(self.by_cluster.get_mut(&cluster).ok_or(Overtaken)?);
                catalog.revision += 1;
                catalog.history.push_front(writes.keys().cloned().collect());
                catalog.history.truncate(MAX_HISTORY);
                catalog.write(writes);
            }
            Change::BeginDraft { id, revision } => {
                let catalog = Arc::new(Catalog {
                    id,
                    revision,
                    ..Catalog::default()
                });
                self.draft = Some(Draft { cluster, catalog });
            }
            Change::AddToDraft(writes) => {
                let draft = self.draft.as_mut().ok_or(Overtaken)?;
                Arc::make_mut(&mut draft.catalog).write(writes);
            }
            Change::PublishDraft => {
                let draft = self.draft.take().ok_or(Overtaken)?;
                self.by_cluster.insert(cluster, draft.catalog);
            }
        }
        self.needs_access_control |= needs_access_control;
        self.sequence += 1;
        Ok(())
    }
}

impl Catalog {
    pub(super) fn version(&self) -> Version {
        Version::new(self.id.clone(), self.revision)
    }

    /// The keys that were set or removed after the version `known`. `None` if that version belongs to another catalog,
    /// or is not covered by the history.
    pub(super) fn changed_since(&self, known: &Version) -> Option<BTreeSet<&str>> {
        let revisions_behind = usize::try_from(self.revision.checked_sub(known.revision)?).ok()?;
        let keys = self.history.iter().take(revisions_behind).flatten();
        (known.id == self.id && revisions_behind <= self.history.len())
            .then(|| keys.map(|key| &**key).collect())
    }

    /// The keys whose values may have an order configuration. They are indexed because the name server looks them up
    /// whenever it answers a broker's registration.
    pub(super) fn keys_with_order(&self) -> &BTreeSet<Key> {
        self.keys_with_order.get_or_init(|| {
            let entries = self
                .entries
                .iter()
                .filter(|(_, stored)| stored.may_have_order());
            entries.map(|(key, _)| key.clone()).collect()
        })
    }

    pub(super) fn bytes_after(&self, writes: &Writes) -> usize {
        let size = |key, stored: Option<&Stored>| {
            stored.map_or(0, |stored| entry_bytes(key, &stored.value))
        };
        writes.iter().fold(self.bytes, |bytes, (key, new)| {
            (bytes + size(key, new.as_ref())).saturating_sub(size(key, self.entries.get(key)))
        })
    }

    fn write(&mut self, writes: Writes) {
        self.bytes = self.bytes_after(&writes);
        for (key, stored) in writes {
            if let Some(keys) = self.keys_with_order.get_mut() {
                if stored.as_ref().is_some_and(Stored::may_have_order) {
                    keys.insert(key.clone());
                } else {
                    keys.remove(&key);
                }
            }
            match stored {
                Some(stored) => self.entries.insert(key, stored),
                None => self.entries.remove(&key),
            };
        }
    }
}
