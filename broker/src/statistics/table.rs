//! A concurrent map of statistics counters by name, such as a topic, with a bounded number of names.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::RwLock;

use super::MAX_KEYS;

/// Counters of one kind by name. If there are more than `MAX_KEYS` names, the others share one counter that is not
/// reported.
#[derive(Debug, Default)]
pub struct Table<T> {
    by_name: RwLock<HashMap<Box<str>, Arc<T>>>,
    overflow: Arc<T>,
}

impl<T: Default> Table<T> {
    /// The counters of a name. Created if they do not exist.
    pub fn of(&self, name: &str) -> Arc<T> {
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
    pub fn get(&self, name: &str) -> Option<Arc<T>> {
        self.by_name.read().get(name).cloned()
    }

    /// All counters. The table is not locked while the result is used.
    pub fn all(&self) -> Vec<(Box<str>, Arc<T>)> {
        let by_name = self.by_name.read();
        by_name
            .iter()
            .map(|(n, t)| (n.clone(), t.clone()))
            .collect()
    }

    /// As [`Table::all`], without the names.
    pub(super) fn values(&self) -> Vec<Arc<T>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Removes the names for which `should_remove` returns true.
    pub fn forget(&self, should_remove: impl Fn(&str) -> bool) {
        self.by_name.write().retain(|name, _| !should_remove(name));
    }
}
