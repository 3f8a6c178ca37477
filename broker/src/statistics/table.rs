//! A concurrent map of counters, with a bounded number of names.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::RwLock;

use super::MAX_KEYS;

/// Maps each name to its counters, a `T`. Holds at most `MAX_KEYS` names.
#[derive(Debug, Default)]
pub(crate) struct Table<T> {
    by_name: RwLock<HashMap<Box<str>, Arc<T>>>,
    /// Shared by all names that do not fit in the map. Never reported.
    overflow: Arc<T>,
}

impl<T: Default> Table<T> {
    /// Returns the counters for `name`, creating them if needed. If the map is full, a new name gets the overflow
    /// counters.
    pub(crate) fn of(&self, name: &str) -> Arc<T> {
        if let Some(counters) = self.by_name.read().get(name) {
            return counters.clone();
        }
        let mut by_name = self.by_name.write();
        if by_name.len() >= MAX_KEYS && !by_name.contains_key(name) {
            return self.overflow.clone();
        }
        by_name.entry(name.into()).or_default().clone()
    }

    /// The counters of a name, if they exist.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<T>> {
        self.by_name.read().get(name).cloned()
    }

    /// Returns a copy of all entries, so that the caller can iterate without holding the lock.
    pub(crate) fn all(&self) -> Vec<(Box<str>, Arc<T>)> {
        let by_name = self.by_name.read();
        by_name
            .iter()
            .map(|(name, counters)| (name.clone(), counters.clone()))
            .collect()
    }

    pub(super) fn values(&self) -> Vec<Arc<T>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Removes the names for which `should_remove` returns true.
    pub(crate) fn forget(&self, should_remove: impl Fn(&str) -> bool) {
        self.by_name.write().retain(|name, _| !should_remove(name));
    }
}
