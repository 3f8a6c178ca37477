//! Tracks the producer groups whose open transactions cannot be checked, because none of their producers is reachable.
//! The counts are reported to operators. Each check round copies the half (uncommitted) messages of these transactions
//! to the end of their queue.

use std::collections::BTreeMap;

/// Clients choose the group names, so the number of groups and the length of each name are limited.
const MAX_GROUPS: usize = 100;
const MAX_NAME_LEN: usize = 255;

/// Group → (number of unchecked transactions, queue offset of the newest copy of their half messages).
#[derive(Default)]
pub(crate) struct UnreachableGroups(BTreeMap<String, (usize, i64)>);

impl UnreachableGroups {
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().map(|(group, (count, _))| (&**group, *count))
    }

    pub(super) fn add(&mut self, group: &str, copy_offset: i64) {
        let group = format!("{group:.MAX_NAME_LEN$}");
        if self.0.len() < MAX_GROUPS || self.0.contains_key(&group) {
            let entry = self.0.entry(group).or_default();
            *entry = (entry.0 + 1, copy_offset);
        }
    }

    /// Replaces the counts with those that a round has `found` below the queue offset `reached`. An old entry is kept
    /// if the round stopped before that group's newest copy.
    pub(super) fn update(&mut self, found: Self, reached: i64) {
        for (group, (count, copy_offset)) in std::mem::replace(self, found).0 {
            if copy_offset >= reached && self.0.len() < MAX_GROUPS {
                self.0.entry(group).or_insert((count, copy_offset));
            }
        }
    }
}
