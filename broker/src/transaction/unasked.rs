//! The producer groups that have open transactions and nobody to ask.

use std::collections::BTreeMap;

/// Producers choose the names, so only so many groups are listed, and so many characters of each name.
const MOST_GROUPS: usize = 100;
const LONGEST_NAME: usize = 255;

/// For each group, its number of such transactions, and the queue offset of the last copy of one.
#[derive(Default)]
pub(crate) struct Unasked(BTreeMap<String, (usize, i64)>);

impl Unasked {
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().map(|(group, (count, _))| (&**group, *count))
    }

    pub(super) fn add(&mut self, group: &str, copy: i64) {
        let group = format!("{group:.LONGEST_NAME$}");
        if self.0.len() < MOST_GROUPS || self.0.contains_key(&group) {
            let entry = self.0.entry(group).or_default();
            *entry = (entry.0 + 1, copy);
        }
    }

    /// Takes what a round has found below the offset `reached`. A group stays if the round has not come as far as its copies.
    pub(super) fn update(&mut self, found: Self, reached: i64) {
        for (group, (count, copy)) in std::mem::replace(self, found).0 {
            if copy >= reached && self.0.len() < MOST_GROUPS {
                self.0.entry(group).or_insert((count, copy));
            }
        }
    }
}
