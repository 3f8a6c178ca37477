//! Keeps producers from the sets that are draining or retired, where the set's own registration cannot.
//!
//! Only answers depend on these values, so the replicated state stays the same whatever a release can read.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::internal::catalog::entries::{SetEntry, SetState, TopicEntry};
use minimq_protocol::internal::catalog::map::{INACTIVE_SETS_FIELD, Opaque};
use minimq_protocol::internal::catalog::setting::{Kind, Setting};

use super::state::{Catalog, Catalogs, Key};

impl Catalogs {
    /// A proxy keeps the queues of a set without a master, until it learns from this field that the set is out of use.
    pub(crate) fn announce_inactive_sets(&self, answer: Command) -> Command {
        let mut names = Vec::new();
        for cluster in self.clusters() {
            let sets = self
                .get(cluster)
                .into_iter()
                .flat_map(|catalog| catalog.inactive_sets());
            names.extend(sets.map(|set| format!("{cluster}:{set}")));
        }
        if names.is_empty() {
            return answer;
        }
        answer.with_ext(INACTIVE_SETS_FIELD, &names.join(","))
    }

    /// The sets that do not belong into a topic's order configuration. While a resize has paused the topic, that decides alone.
    pub(crate) fn sets_closed_to(&self, topic: &str) -> BTreeSet<&str> {
        self.clusters()
            .filter_map(|cluster| self.get(cluster))
            .filter(|catalog| {
                catalog
                    .setting::<TopicEntry>(topic)
                    .is_some_and(|entry| !entry.is_paused())
            })
            .flat_map(|catalog| catalog.inactive_sets())
            .collect()
    }
}

impl Catalog {
    fn setting<T: Setting>(&self, name: &str) -> Option<T> {
        let stored = self.entries.get(T::KIND.key(name).as_str())?;
        T::decode(&Opaque(stored.value.to_string())).ok()
    }

    fn inactive_sets(&self) -> impl Iterator<Item = &str> {
        let prefix = Key::from(Kind::Set.key(""));
        self.entries
            .range(prefix.clone()..)
            .map_while(move |(key, _)| key.strip_prefix(&*prefix))
            .filter(|set| {
                self.setting::<SetEntry>(set)
                    .is_some_and(|entry| entry.state != SetState::Active)
            })
    }
}
