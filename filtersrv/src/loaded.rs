//! The deployed filters that the broker has loaded into this filter server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::active_filter::ActiveFilter;

/// The broker does not report when a filter is detached, so a filter counts as in use for this long after it last
/// evaluated messages.
const IN_USE_WINDOW: Duration = Duration::from_secs(60);

struct Entry {
    filter: Arc<ActiveFilter>,
    loaded_at: Instant,
    last_used: Option<Instant>,
}

/// The loaded filters, by the id of their attachment.
#[derive(Default)]
pub(crate) struct LoadedFilters(Mutex<HashMap<i64, Entry>>);

impl LoadedFilters {
    /// Adds a filter, and drops the earlier filters of the same topic and group, except the most recently used one. The
    /// broker needs that one until it has switched to the new attachment.
    pub(crate) fn insert(&self, attachment_id: i64, filter: Arc<ActiveFilter>) {
        let mut entries = self.0.lock();
        let earlier = entries
            .values()
            .filter(|entry| entry.filter.key == filter.key);
        let latest_use = earlier.filter_map(|entry| entry.last_used).max();
        entries.retain(|_, entry| {
            let is_most_recently_used = latest_use.is_some() && entry.last_used == latest_use;
            entry.filter.key != filter.key || is_most_recently_used
        });
        let (loaded_at, last_used) = (Instant::now(), None);
        entries.insert(
            attachment_id,
            Entry {
                filter,
                loaded_at,
                last_used,
            },
        );
    }

    pub(crate) fn get_and_touch(&self, attachment_id: i64) -> Option<Arc<ActiveFilter>> {
        let mut entries = self.0.lock();
        let entry = entries.get_mut(&attachment_id)?;
        entry.last_used = Some(Instant::now());
        Some(entry.filter.clone())
    }

    pub(crate) fn remove_idle(&self, max_idle: Duration) {
        let is_recent =
            |entry: &Entry| entry.last_used.unwrap_or(entry.loaded_at).elapsed() < max_idle;
        self.0.lock().retain(|_, entry| is_recent(entry));
    }

    /// For each topic and group, the filter that was last used or loaded, provided that it has evaluated messages
    /// within `IN_USE_WINDOW`.
    pub(crate) fn in_use(&self) -> Vec<Arc<ActiveFilter>> {
        let entries = self.0.lock();
        let mut all = Vec::from_iter(entries.values());
        all.sort_by_key(|entry| {
            (
                &entry.filter.key,
                std::cmp::Reverse(entry.last_used.unwrap_or(entry.loaded_at)),
            )
        });
        all.dedup_by_key(|entry| &entry.filter.key);
        all.retain(|entry| {
            entry
                .last_used
                .is_some_and(|at| at.elapsed() < IN_USE_WINDOW)
        });
        all.iter().map(|entry| entry.filter.clone()).collect()
    }
}
