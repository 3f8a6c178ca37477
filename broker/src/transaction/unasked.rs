//! Counts, for operators, the open transactions that cannot be checked, because no producer of their group is
//! reachable.

use std::collections::BTreeMap;

/// Clients choose the group names, so the number of groups and the length of each name are limited.
const MAX_GROUPS: usize = 100;
const MAX_NAME_LEN: usize = 255;

/// For each producer group: the number of transactions that cannot be checked, and the queue offset of the newest
/// requeued copy of their half messages.
#[derive(Default)]
pub(crate) struct UnreachableGroups(BTreeMap<String, (usize, i64)>);

impl UnreachableGroups {
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().map(|(group, (count, _))| (&**group, *count))
    }

    pub(super) fn add(&mut self, group: &str, copy_offset: i64) {
        let group = format!("{group:.MAX_NAME_LEN$}");
        if self.0.len() < MAX_GROUPS || self.0.contains_key(&group) {
            let (count, newest_copy_offset) = self.0.entry(group).or_default();
            *count += 1;
            *newest_copy_offset = copy_offset;
        }
    }

    /// Replaces the counts with those of the latest round, which scanned the queue up to `scanned_to` (exclusive).
    ///
    /// A round that stopped before a group's newest copy may have missed that group. Such a group keeps its old count,
    /// unless the round has counted it again.
    pub(super) fn update(&mut self, latest_round: Self, scanned_to: i64) {
        let previous = std::mem::replace(self, latest_round);
        for (group, (count, copy_offset)) in previous.0 {
            if copy_offset >= scanned_to && self.0.len() < MAX_GROUPS {
                self.0.entry(group).or_insert((count, copy_offset));
            }
        }
    }
}
