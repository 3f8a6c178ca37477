//! The deployed filters that the broker has loaded here.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::active_filter::ActiveFilter;

/// The broker does not say when a filter is detached. So one counts as in use for this long after it has judged.
const IN_USE: Duration = Duration::from_secs(60);

struct Entry {
    filter: Arc<ActiveFilter>,
    loaded: Instant,
    judged: Option<Instant>,
}

/// The loaded filters, by the id of their attachment.
#[derive(Default)]
pub(crate) struct Loaded(Mutex<HashMap<i64, Entry>>);

impl Loaded {
    /// The broker loads an attachment before it switches to it, so the one that has judged last stays too.
    pub(crate) fn insert(&self, id: i64, filter: Arc<ActiveFilter>) {
        let mut entries = self.0.lock();
        let earlier = entries.values().filter(|one| one.filter.key == filter.key);
        let last = earlier.filter_map(|one| one.judged).max();
        entries
            .retain(|_, one| one.filter.key != filter.key || last.is_some() && one.judged == last);
        let (loaded, judged) = (Instant::now(), None);
        entries.insert(
            id,
            Entry {
                filter,
                loaded,
                judged,
            },
        );
    }

    pub(crate) fn judge_with(&self, id: i64) -> Option<Arc<ActiveFilter>> {
        let mut entries = self.0.lock();
        let entry = entries.get_mut(&id)?;
        entry.judged = Some(Instant::now());
        Some(entry.filter.clone())
    }

    pub(crate) fn expire(&self, expiry: Duration) {
        let is_used = |one: &Entry| one.judged.unwrap_or(one.loaded).elapsed() < expiry;
        self.0.lock().retain(|_, one| is_used(one));
    }

    /// For each topic and group, the newest filter if it is in use.
    pub(crate) fn in_use(&self) -> Vec<Arc<ActiveFilter>> {
        let entries = self.0.lock();
        let mut all = Vec::from_iter(entries.values());
        all.sort_by_key(|one| {
            (
                &one.filter.key,
                std::cmp::Reverse(one.judged.unwrap_or(one.loaded)),
            )
        });
        all.dedup_by_key(|one| &one.filter.key);
        all.retain(|one| one.judged.is_some_and(|at| at.elapsed() < IN_USE));
        all.iter().map(|one| one.filter.clone()).collect()
    }
}
