//! A client's in-memory copy of the catalog, and the conversion of its edits into compare-and-set proposals.

use std::collections::BTreeMap;

use super::map::{
    ABSENT, Entry, MAX_COMMAND_BYTES, Opaque, Proposal, Reason, Refusal, Update, Version,
    entry_bytes,
};
use super::setting::{Kind, Setting};

/// A large change is split into several proposals. Each repeats the change's preconditions (see `Edits`), provided that
/// they fit in this many bytes.
const MAX_REPEATED_CONDITION_BYTES: usize = MAX_COMMAND_BYTES / 4;

/// All entries of one version of a catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    pub version: Version,
    /// Whether the name server that sent the entries uses access control.
    pub checks_access: bool,
    pub entries: BTreeMap<String, Entry>,
}

impl Content {
    /// Applies the answer to a read. If the cluster has no catalog, the content becomes empty.
    pub fn update(&mut self, update: Update) {
        if update.is_whole || update.version.is_none() {
            self.entries.clear();
        }
        for key in &update.removed {
            self.entries.remove(key);
        }
        self.entries.extend(
            update
                .entries
                .into_iter()
                .map(|entry| (entry.key.clone(), entry)),
        );
        self.checks_access = update.checks_access;
        self.version = update.version.unwrap_or_default();
    }

    /// The value of an entry, if there is one.
    ///
    /// # Errors
    /// The value is malformed.
    pub fn get<T: Setting>(&self, name: &str) -> Result<Option<T>, Refusal> {
        self.entries
            .get(&T::KIND.key(name))
            .map(Entry::decode)
            .transpose()
    }

    /// The entries of one kind, in the order of their names.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Entry> {
        let prefix = kind.key("");
        let entries = self.entries.range(prefix.clone()..).map(|(_, entry)| entry);
        entries.take_while(move |entry| entry.key.starts_with(&prefix))
    }

    /// Builds the proposals for `edits`: none if they change nothing, and more than one only if they exceed the size
    /// limit.
    ///
    /// Each proposal repeats all preconditions, unless one large entry leaves no room for them. Preconditions that
    /// exceed `MAX_REPEATED_CONDITION_BYTES` in total are instead spread over the proposals like the other edits.
    pub fn proposals(&self, edits: Edits) -> Vec<Proposal> {
        let is_unchanged = |key: &String, value: &Option<Opaque>| {
            self.entries.get(key).map(|entry| &entry.value) == value.as_ref()
        };
        let revision_of =
            |key: &String| self.entries.get(key).map_or(ABSENT, |entry| entry.revision);
        // This proposal is never sent. It only holds and measures the preconditions to repeat.
        let mut repeated = Proposal::default();
        let preconditions = edits
            .values
            .iter()
            .filter(|(key, value)| is_unchanged(key, value));
        repeated
            .expect
            .extend(preconditions.map(|(key, _)| (key.clone(), revision_of(key))));
        if repeated.bytes() > MAX_REPEATED_CONDITION_BYTES {
            repeated.expect.clear();
        }
        let repeated_bytes = repeated.bytes();
        let mut proposals: Vec<Proposal> = Vec::new();
        // The bytes left in the last proposal. With 0, the first edit starts a proposal.
        let mut room = 0;
        for (key, value) in edits.values {
            if repeated.expect.contains_key(&key) {
                continue;
            }
            let expected_revision = revision_of(&key);
            // An edit that changes nothing sends no value, and only requires the entry's revision to stay the same.
            let is_precondition = is_unchanged(&key, &value);
            let value = value.filter(|_| !is_precondition).map(|value| value.0);
            let bytes = entry_bytes(&key, value.as_deref().unwrap_or_default());
            if bytes > room {
                let mut proposal = Proposal {
                    is_urgent: edits.is_urgent,
                    ..Proposal::new(&self.version.id)
                };
                if bytes + repeated_bytes <= MAX_COMMAND_BYTES {
                    proposal.expect.clone_from(&repeated.expect);
                }
                proposals.push(proposal);
                room = MAX_COMMAND_BYTES - repeated_bytes;
            }
            room = room.saturating_sub(bytes);
            match proposals.last_mut() {
                Some(proposal) if is_precondition => {
                    _ = proposal.expect.insert(key, expected_revision)
                }
                Some(proposal) => proposal.edit(key, expected_revision, value),
                None => {}
            }
        }
        proposals.retain(|proposal| !proposal.set.is_empty() || !proposal.remove.is_empty());
        // Only the first proposal can require the catalog's known revision, because applying it raises the revision.
        if let Some(first) = proposals.first_mut() {
            first.if_revision = edits.needs_same_revision.then_some(self.version.revision);
        }
        proposals
    }
}

impl Entry {
    /// The key without its kind.
    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or("", |(_, name)| name)
    }

    /// Reads the value.
    ///
    /// # Errors
    /// The value is malformed. The error does not quote it, because it may hold a password.
    pub fn decode<T: Setting>(&self) -> Result<T, Refusal> {
        T::decode(&self.value).map_err(|_| {
            let remark = format!(
                "this release cannot read the entry {} of the catalog: upgrade it",
                self.key
            );
            Refusal::new(Reason::Invalid, remark)
        })
    }
}

/// Changes to a [`Content`]. An edit that changes nothing becomes a *precondition*: its entry must still have the
/// revision that it has in the `Content`.
#[derive(Clone, Debug, Default)]
pub struct Edits {
    /// The new values by key. `None` removes an entry.
    pub values: BTreeMap<String, Option<Opaque>>,
    /// See [`Proposal::is_urgent`].
    pub is_urgent: bool,
    /// Whether any concurrent change of the catalog is a conflict. For edits that depend on entries outside `values`.
    pub needs_same_revision: bool,
}

impl Edits {
    pub fn set<T: Setting>(&mut self, name: &str, value: &T) {
        self.values.insert(T::KIND.key(name), Some(value.encode()));
    }

    pub fn remove(&mut self, kind: Kind, name: &str) {
        self.values.insert(kind.key(name), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proposals that create `topics` entries of `bytes` each. Each precondition is that a set's entry is absent.
    fn proposals(preconditions: usize, topics: usize, bytes: usize) -> Vec<Proposal> {
        let absent_sets = (0..preconditions).map(|set| (format!("set/{set}"), None));
        let value = Some(Opaque("x".repeat(bytes)));
        let changes = (0..topics).map(|topic| (format!("topic/{topic}"), value.clone()));
        let proposals = Content::default().proposals(Edits {
            values: absent_sets.chain(changes).collect(),
            ..Edits::default()
        });
        assert!(
            proposals
                .iter()
                .all(|proposal| proposal.bytes() <= MAX_COMMAND_BYTES)
        );
        let written = proposals.iter().map(|proposal| proposal.set.len());
        assert_eq!(written.sum::<usize>(), topics);
        proposals
    }

    #[test]
    fn a_precondition_guards_every_proposal_of_a_split_change() {
        let proposals = proposals(1, 200, 1_000);
        assert!(proposals.len() > 1);
        for proposal in proposals {
            assert_eq!(proposal.expect.get("set/0"), Some(&ABSENT));
        }
    }

    #[test]
    fn preconditions_make_no_proposal_too_large_and_none_by_themselves() {
        assert!(proposals(1, 0, 0).is_empty());
        // These preconditions are too large to repeat, so they are spread over a few proposals.
        assert!(proposals(10_000, 200, 1_000).len() < 10);
        // Each of these entries fills a proposal, and leaves no room for the precondition.
        let largest = MAX_COMMAND_BYTES - entry_bytes("topic/0", "");
        assert_eq!(proposals(1, 2, largest).len(), 2);
    }
}
