//! Counts the signs of a mistake in a where expression, over many messages: mismatches, and properties or body fields
//! that no message has, which may be misspelt.
//!
//! For each message, the evaluator calls `start_message`, then `record` and `record_field` for the values that it
//! reads, and then `finish_message`.
//!
//! `report` returns the likely mistakes: mismatches, and missing properties that the expression requires. `never_found`
//! returns the missing body fields and optional properties, which may just be rare.

use minimq_protocol::filter::mismatches::{MAX_KINDS, MismatchCount, MismatchReport};

use super::find::{PropertyLookup, PropertyNames};
use super::mismatch::{Expected, Mismatch, Subject};
use super::parser::Tree;
use super::paths::PathId;
use super::value::Value;

/// What the evaluations so far have found at the path of a body field. A path keeps the highest variant seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    /// No evaluation has read the path.
    NotReached,
    AlwaysNull,
    Found,
}

/// The mismatches of one expression so far. They refer to paths and properties by index, so `report` must be given the
/// expression that was evaluated.
#[derive(Debug, Default)]
pub struct MismatchCounter {
    /// The number of messages evaluated.
    checked: i64,
    /// The number of messages with at least one mismatch.
    mistyped: i64,
    /// Each mismatch with the number of messages that had it.
    counts: Vec<(Mismatch, i64)>,
    current_mismatches: Vec<Mismatch>,
    /// Indexed by [`PathId`].
    path_presence: Vec<Presence>,
    /// Whether any message had the property, in the order of `PropertyNames`.
    is_property_found: Vec<bool>,
}

impl MismatchCounter {
    pub(crate) fn start_message(&mut self, tree: &Tree, names: &PropertyNames) {
        self.current_mismatches.clear();
        self.path_presence
            .resize(tree.paths.nodes.len(), Presence::NotReached);
        self.is_property_found.resize(names.iter().count(), false);
    }

    /// Records a mismatch of the current message. It counts once for each subject and found type, however many
    /// comparisons run into it.
    pub(crate) fn record(&mut self, mismatch: Mismatch) {
        let is_same = |known: &Mismatch| {
            known.subject == mismatch.subject && known.found.name() == mismatch.found.name()
        };
        if self.current_mismatches.len() < MAX_KINDS && !self.current_mismatches.iter().any(is_same)
        {
            self.current_mismatches.push(mismatch);
        }
    }

    pub(crate) fn record_field(&mut self, path: PathId, value: Value<'_>) {
        let presence = if value.is_null() {
            Presence::AlwaysNull
        } else {
            Presence::Found
        };
        self.path_presence[path] = self.path_presence[path].max(presence);
    }

    /// Counts the current message, after it was evaluated without an error.
    pub(crate) fn finish_message(
        &mut self,
        names: &PropertyNames,
        properties: &PropertyLookup<'_, '_>,
    ) {
        self.checked += 1;
        self.mistyped += i64::from(!self.current_mismatches.is_empty());
        for mismatch in &self.current_mismatches {
            match self.counts.iter_mut().find(|(known, _)| known == mismatch) {
                Some((_, messages)) => *messages += 1,
                None => self.counts.push((*mismatch, 1)),
            }
        }
        for (name, is_found) in names.iter().zip(&mut self.is_property_found) {
            *is_found = *is_found || properties.get(name).is_some();
        }
    }

    fn missing_properties(&self, names: &PropertyNames) -> impl Iterator<Item = MismatchCount> {
        names
            .iter()
            .zip(&self.is_property_found)
            .filter(|(_, is_found)| self.checked > 0 && !**is_found)
            .map(|(name, _)| MismatchCount::missing_property(name, self.checked))
    }

    /// Reports the mismatches, and the properties that no message had. Leaves out *optional* properties, which the
    /// expression tests with `IS NULL`.
    pub(crate) fn report(&self, tree: &Tree, names: &PropertyNames) -> MismatchReport {
        let mistyped = self.counts.iter().map(|(mismatch, messages)| {
            let path = match mismatch.subject {
                Subject::Path(path) => tree.paths.text(path),
                Subject::Property(index) => names.iter().nth(index).unwrap_or_default().to_owned(),
            };
            MismatchCount {
                found: mismatch.found.name().to_owned(),
                hint: mismatch.hint(&path, &tree.paths),
                messages: *messages,
                path,
            }
        });
        let missing = self
            .missing_properties(names)
            .filter(|property| !tree.is_optional(&property.path));
        let mut report = MismatchReport {
            checked: self.checked,
            kinds: Vec::new(),
            mistyped: self.mistyped,
        };
        report.add_kinds(missing.chain(mistyped));
        report
    }

    /// Describes the body fields and the optional properties that were never found.
    pub(crate) fn never_found(&self, tree: &Tree, names: &PropertyNames) -> Vec<String> {
        // Leave out a path if one of its ancestors has the wrong type, because `report` already lists that as a
        // mismatch.
        let has_mistyped_ancestor = |path: PathId| {
            self.counts
                .iter()
                .any(|(mismatch, _)| match mismatch.expected {
                    Expected::ParentOf { whole_path, .. } => whole_path == path,
                    _ => false,
                })
        };
        let fields = (0..self.path_presence.len())
            .filter(|path| {
                self.path_presence[*path] == Presence::AlwaysNull && !has_mistyped_ancestor(*path)
            })
            .map(|path| {
                format!(
                    "{} was always missing or null: check its spelling and case",
                    tree.paths.text(path)
                )
            });
        self.missing_properties(names)
            .filter(|property| tree.is_optional(&property.path))
            .map(|property| property.describe(self.checked))
            .chain(fields)
            .collect()
    }
}
