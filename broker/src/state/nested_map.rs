//! A table with two names as its key, such as a group and a topic.

use std::collections::BTreeMap;

use crate::base::RwLock;

/// No inner map is empty.
#[derive(Debug)]
pub(super) struct NestedMap<V>(RwLock<BTreeMap<String, BTreeMap<String, V>>>);

impl<V> Default for NestedMap<V> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<V: Clone> NestedMap<V> {
    pub(super) fn get(&self, outer: &str, inner: &str) -> Option<V> {
        self.read(outer, inner, V::clone)
    }

    pub(super) fn read<R>(
        &self,
        outer: &str,
        inner: &str,
        read: impl FnOnce(&V) -> R,
    ) -> Option<R> {
        self.0.read().get(outer)?.get(inner).map(read)
    }

    pub(super) fn values_of(&self, outer: &str) -> Vec<V> {
        let all = self.0.read();
        all.get(outer)
            .into_iter()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }

    /// Yields one batch of values for each outer name, for a snapshot.
    ///
    /// Other changes may reach the journal between two of the batches. A batch that was read in advance could undo such
    /// a change on replay, so each batch is read only when the iterator reaches it.
    pub(super) fn batches(&self) -> impl Iterator<Item = Vec<V>> {
        let names = Vec::from_iter(self.0.read().keys().cloned());
        names.into_iter().map(|outer| self.values_of(&outer))
    }

    pub(super) fn len(&self) -> usize {
        self.0.read().values().map(BTreeMap::len).sum()
    }

    pub(super) fn insert(&self, outer: String, inner: String, value: V) {
        self.0
            .write()
            .entry(outer)
            .or_default()
            .insert(inner, value);
    }

    /// Changes a value, which starts as the default.
    pub(super) fn update(&self, outer: &str, inner: &str, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        let mut all = self.0.write();
        let values = all.entry(outer.to_owned()).or_default();
        change(values.entry(inner.to_owned()).or_default());
    }

    pub(super) fn remove(&self, outer: &str, inner: &str) {
        let mut all = self.0.write();
        if let Some(values) = all.get_mut(outer) {
            values.remove(inner);
            if values.is_empty() {
                all.remove(outer);
            }
        }
    }

    pub(super) fn remove_one_or_all(&self, outer: &str, inner: Option<&str>) {
        match inner {
            Some(inner) => self.remove(outer, inner),
            None => self.remove_outer(outer),
        }
    }

    pub(super) fn remove_outer(&self, outer: &str) {
        self.0.write().remove(outer);
    }

    pub(super) fn remove_inner(&self, inner: &str) {
        self.0.write().retain(|_, values| {
            values.remove(inner);
            !values.is_empty()
        });
    }

    pub(super) fn retain_inner(&self, keep: impl Fn(&str) -> bool) {
        self.0.write().retain(|_, values| {
            values.retain(|inner, _| keep(inner));
            !values.is_empty()
        });
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
