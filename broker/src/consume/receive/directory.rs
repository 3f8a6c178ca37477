//! Maps a group and a topic to their worker's mailbox. It is indexed both ways, so that the workers of one group or one
//! topic are found without a scan.

use std::sync::Arc;

use minimq_protocol::name;

use crate::base::HashMap;

type Index<T> = HashMap<Arc<str>, HashMap<Arc<str>, Arc<T>>>;

#[derive(Default)]
pub(super) struct Directory<T> {
    by_topic: Index<T>,
    by_group: Index<T>,
}

impl<T> Directory<T> {
    pub(super) fn get(&self, group: &str, topic: &str) -> Option<&Arc<T>> {
        self.by_group.get(group)?.get(topic)
    }

    pub(super) fn insert(&mut self, group: &Arc<str>, topic: &Arc<str>, entry: &Arc<T>) {
        for (index, outer, inner) in [
            (&mut self.by_group, group, topic),
            (&mut self.by_topic, topic, group),
        ] {
            index
                .entry(outer.clone())
                .or_default()
                .insert(inner.clone(), entry.clone());
        }
    }

    /// Removes an entry, unless a newer one has replaced it.
    pub(super) fn remove(&mut self, group: &str, topic: &str, entry: &Arc<T>) {
        if !self
            .get(group, topic)
            .is_some_and(|current| Arc::ptr_eq(current, entry))
        {
            return;
        }
        for (index, outer, inner) in [
            (&mut self.by_group, group, topic),
            (&mut self.by_topic, topic, group),
        ] {
            if let Some(entries) = index.get_mut(outer) {
                entries.remove(inner);
                if entries.is_empty() {
                    index.remove(outer);
                }
            }
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<T>> {
        self.by_group.values().flat_map(HashMap::values)
    }

    pub(super) fn of_group(&self, group: &str) -> impl Iterator<Item = &Arc<T>> {
        self.by_group
            .get(group)
            .into_iter()
            .flat_map(HashMap::values)
    }

    /// Visits the entries whose workers can deliver a message stored in `topic`.
    ///
    /// A group's retry topic holds the failed messages of all its topics, and each is redelivered by the worker of its
    /// `original_topic`. If that is `None`, all workers of the group are visited.
    pub(super) fn for_each_affected(
        &self,
        topic: &str,
        original_topic: Option<&str>,
        mut visit: impl FnMut(&Arc<T>),
    ) {
        if let Some(groups) = self.by_topic.get(topic) {
            groups.values().for_each(&mut visit);
        }
        match (name::group_of_retry_topic(topic), original_topic) {
            (Some(group), Some(original_topic)) => {
                self.get(group, original_topic).into_iter().for_each(visit)
            }
            (Some(group), None) => self.of_group(group).for_each(visit),
            (None, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_concerns_one_worker_however_many_there_are() {
        let mut directory = Directory::<()>::default();
        let entry = Arc::new(());
        // 3 groups, each with the same 100 topics.
        let names = || (0..300).map(|at| (format!("G{}", at % 3), format!("T{}", at / 3)));
        for (group, topic) in names() {
            directory.insert(&group.into(), &topic.into(), &entry);
        }
        // This removes nothing, because the directory holds another entry under these names.
        directory.remove("G1", "T7", &Arc::new(()));
        for (topic, original_topic, expected) in [
            ("%RETRY%G1", Some("T7"), 1),
            ("%RETRY%G1", None, 100),
            ("%RETRY%Other", None, 0),
            ("T7", None, 3),
        ] {
            let mut visits = 0;
            directory.for_each_affected(topic, original_topic, |_| visits += 1);
            assert_eq!(visits, expected, "{topic} {original_topic:?}");
        }
        for (group, topic) in names() {
            directory.remove(&group, &topic, &entry);
        }
        assert!(directory.by_group.is_empty() && directory.by_topic.is_empty());
    }
}
