//! Finds the inactive sets in a catalog. The name server keeps producers away from such a set, even if the set still
//! registers writable queues.
//!
//! Name servers of different releases may decode the value of a catalog entry differently. Their copies of the catalog
//! still cannot diverge, since decoded values are used only in answers and never change the replicated state.

use minimq_protocol::Command;
use minimq_protocol::catalog::entries::{SetEntry, SetState};
use minimq_protocol::catalog::map::{INACTIVE_SETS_FIELD, Opaque};
use minimq_protocol::catalog::setting::{Kind, Setting};

use super::state::{Catalog, Catalogs, Key};

impl Catalogs {
    pub(crate) fn is_inactive(&self, cluster: &str, set: &str) -> bool {
        self.get(cluster)
            .is_some_and(|catalog| catalog.state_of(set) != SetState::Active)
    }

    /// Lists the inactive sets in a header field of `answer`. A proxy keeps a set's queues in its routes while the set
    /// has no master, so it needs to know whether the set is merely down or was taken out of use.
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
}

impl Catalog {
    /// `None` if the entry is missing or cannot be decoded.
    pub(super) fn setting<T: Setting>(&self, name: &str) -> Option<T> {
        let stored = self.entries.get(T::KIND.key(name).as_str())?;
        T::decode(&Opaque(stored.value.to_string())).ok()
    }

    /// The name and the encoded value of each entry of one kind.
    pub(super) fn entries_of_kind(&self, kind: Kind) -> impl Iterator<Item = (&str, &str)> {
        let prefix = Key::from(kind.key(""));
        let entries = self.entries.range(prefix.clone()..);
        entries.map_while(move |(key, stored)| Some((key.strip_prefix(&*prefix)?, &*stored.value)))
    }

    /// A set without a readable entry counts as active.
    pub(super) fn state_of(&self, set: &str) -> SetState {
        self.setting::<SetEntry>(set).unwrap_or_default().state
    }

    fn inactive_sets(&self) -> impl Iterator<Item = &str> {
        let sets = self.entries_of_kind(Kind::Set).map(|(set, _)| set);
        sets.filter(|set| self.state_of(set) != SetState::Active)
    }
}
