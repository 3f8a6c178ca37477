//! Counts the mismatches of one expression over a sequence of messages.

use super::find::{Found, Names};
use super::mismatch::{Expected, Mismatch, Subject};
use super::parser::Tree;
use super::paths::PathId;
use super::report::{MAX_KINDS, MismatchCount, MismatchReport};
use super::value::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    NotReached,
    AlwaysNull,
    Found,
}

/// What one expression has met so far. Only that expression can make a report of it.
#[derive(Debug, Default)]
pub struct MismatchTally {
    checked: i64,
    mistyped: i64,
    /// Each with its number of messages.
    counts: Vec<(Mismatch, i64)>,
    /// Those of the current message.
    pending: Vec<Mismatch>,
    /// By [`PathId`].
    fields: Vec<Presence>,
    /// Whether any message had the property, in the order of [`Names`].
    properties: Vec<bool>,
}

impl MismatchTally {
    pub(super) fn start_message(&mut self, tree: &Tree, names: &Names) {
        self.pending.clear();
        self.fields
            .resize(tree.paths.nodes.len(), Presence::NotReached);
        self.properties.resize(names.iter().count(), false);
    }

    /// A message counts once for each path and type, however many comparisons meet them.
    pub(super) fn record(&mut self, mismatch: Mismatch) {
        let is_same = |known: &Mismatch| {
            known.subject == mismatch.subject && known.found.name() == mismatch.found.name()
        };
        if self.pending.len() < MAX_KINDS && !self.pending.iter().any(is_same) {
            self.pending.push(mismatch);
        }
    }

    pub(super) fn record_field(&mut self, path: PathId, value: Value<'_>) {
        let presence = if value.is_null() {
            Presence::AlwaysNull
        } else {
            Presence::Found
        };
        self.fields[path] = self.fields[path].max(presence);
    }

    /// Counts a message that has got a verdict.
    pub(super) fn finish_message(&mut self, names: &Names, properties: &Found<'_, '_>) {
        self.checked += 1;
        self.mistyped += i64::from(!self.pending.is_empty());
        for mismatch in &self.pending {
            match self.counts.iter_mut().find(|(known, _)| known == mismatch) {
                Some((_, messages)) => *messages += 1,
                None => self.counts.push((*mismatch, 1)),
            }
        }
        for (name, is_found) in names.iter().zip(&mut self.properties) {
            *is_found = *is_found || properties.get(name).is_some();
        }
    }

    fn missing_properties(&self, names: &Names) -> impl Iterator<Item = MismatchCount> {
        names
            .iter()
            .zip(&self.properties)
            .filter(|(_, is_found)| self.checked > 0 && !**is_found)
            .map(|(name, _)| MismatchCount::missing_property(name, self.checked))
    }

    pub(super) fn report(&self, tree: &Tree, names: &Names) -> MismatchReport {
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

    pub(super) fn absences(&self, tree: &Tree, names: &Names) -> Vec<String> {
        let has_dead_end = |path: PathId| {
            self.counts
                .iter()
                .any(|(mismatch, _)| match mismatch.expected {
                    Expected::ParentOf { whole_path, .. } => whole_path == path,
                    _ => false,
                })
        };
        let fields = (0..self.fields.len())
            .filter(|path| self.fields[*path] == Presence::AlwaysNull && !has_dead_end(*path))
            .map(|path| {
                format!(
                    "{} was always missing or null: check its spelling and case",
                    tree.paths.text(path)
                )
            });
        self.missing_properties(names)
            .filter(|property| tree.is_optional(&property.path))
            .map(|property| property.sentence(self.checked))
            .chain(fields)
            .collect()
    }
}
