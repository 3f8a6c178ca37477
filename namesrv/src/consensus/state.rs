//! The state that the name servers replicate with Raft: the members, master and in-sync set of each broker set. Every
//! name server applies the same commands in the same order, so nothing here may depend on time, settings or randomness.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Maximum number of brokers in all sets. This limit and [`MAX_TEXT`] ensure that the whole state fits into one network
/// frame.
pub const MAX_MEMBERS: usize = 4096;
/// Maximum length of a name or an address, bytes.
pub const MAX_TEXT: usize = 255;

/// All broker sets by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sets(BTreeMap<String, BrokerSet>);

/// The replicated state of one broker set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerSet {
    /// Increases with each election of a master; 0 before the first.
    pub epoch: i64,
    /// The `brokerId` of the master of this epoch.
    pub master: Option<i64>,
    /// Increases with each election, and each change of the in-sync set or of a member's store.
    pub version: i64,
    /// The members that have every acknowledged message, including the master.
    pub in_sync: BTreeSet<i64>,
    /// By `brokerId`.
    pub members: BTreeMap<i64, Member>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id of its store. A broker with the same `brokerId` but another store is a different member.
    pub store: String,
    /// The address for clients.
    pub addr: String,
    /// The address from which slaves replicate.
    pub ha_addr: String,
}

/// Stands for the store and the addresses of a member that was removed.
const REMOVED: &str = "removed";

impl Member {
    /// The tombstone of a removed member. Removal is not a [`Change`] of its own, because name servers of earlier
    /// releases could not decode a new kind of change. They treat the tombstone as a broker with a new store, and so
    /// reach the same state as newer releases.
    pub(super) fn removed() -> Self {
        Self {
            store: REMOVED.to_owned(),
            addr: REMOVED.to_owned(),
            ha_addr: REMOVED.to_owned(),
        }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.store == REMOVED
    }
}

/// A change of one set. It is rejected unless the set's epoch and version are still those that the proposer saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Name of the set. An unknown name creates a set.
    pub set: String,
    /// The epoch that the proposer saw.
    pub epoch: i64,
    /// The version that the proposer saw.
    pub version: i64,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A broker joins, or its addresses or its store change. A broker whose store has changed leaves the in-sync set,
    /// and stops being master.
    Member {
        /// Its `brokerId`.
        id: i64,
        member: Member,
    },
    /// The in-sync set changes; the master stays.
    InSync { in_sync: BTreeSet<i64> },
    /// An epoch begins.
    Elect {
        /// The new epoch, which is greater than all earlier ones.
        epoch: i64,
        /// The `brokerId` of its master.
        master: i64,
        in_sync: BTreeSet<i64>,
    },
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Void {
    /// Another command came first.
    #[error("the set is at epoch {epoch} and version {version} by now")]
    Outdated {
        /// The set's current epoch.
        epoch: i64,
        /// The set's current version.
        version: i64,
    },
    /// The in-sync set lacks the master, or names a broker that is not a member.
    #[error("an in-sync set holds the master, and members only")]
    NotInSync,
    /// The epoch is not greater than the last one.
    #[error("epoch {0} has been already")]
    OldEpoch(i64),
    /// There are too many members.
    #[error("the name servers know {MAX_MEMBERS} brokers, no more are allowed")]
    Full,
    /// A name or an address is empty, too long, or has control characters.
    #[error("a name or address is empty, has control characters, or more than {MAX_TEXT} bytes")]
    Text,
}

impl Sets {
    pub fn get(&self, name: &str) -> Option<&BrokerSet> {
        self.0.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &BrokerSet)> {
        self.0.iter().map(|(name, set)| (name.as_str(), set))
    }

    /// Applies a command, as a whole or not at all.
    ///
    /// # Errors
    /// The command is [`Void`].
    pub fn apply(&mut self, command: Command) -> Result<(), Void> {
        let unknown = BrokerSet::default();
        let set = self.0.get(&command.set).unwrap_or(&unknown);
        if (set.epoch, set.version) != (command.epoch, command.version) {
            return Err(Void::Outdated {
                epoch: set.epoch,
                version: set.version,
            });
        }
        match command.change {
            Change::Member { id, member } => {
                let is_known = set.members.contains_key(&id);
                let total_members = || self.0.values().map(|set| set.members.len()).sum::<usize>();
                if !is_known && total_members() >= MAX_MEMBERS {
                    return Err(Void::Full);
                }
                let texts = [&command.set, &member.store, &member.addr, &member.ha_addr];
                if !texts.into_iter().all(|text| is_valid_text(text)) {
                    return Err(Void::Text);
                }
                self.0
                    .entry(command.set)
                    .or_default()
                    .put_member(id, member);
            }
            Change::InSync { in_sync } => {
                set.check_in_sync(set.master, &in_sync)?;
                self.change(&command.set, |set| set.in_sync = in_sync);
            }
            Change::Elect {
                epoch,
                master,
                in_sync,
            } => {
                if epoch <= set.epoch {
                    return Err(Void::OldEpoch(epoch));
                }
                set.check_in_sync(Some(master), &in_sync)?;
                self.change(&command.set, |set| {
                    set.epoch = epoch;
                    set.master = Some(master);
                    set.in_sync = in_sync;
                });
            }
        }
        Ok(())
    }

    fn change(&mut self, name: &str, update: impl FnOnce(&mut BrokerSet)) {
        if let Some(set) = self.0.get_mut(name) {
            let before = (set.epoch, set.master);
            update(set);
            set.version += 1;
            set.assert_follows(before);
        }
    }
}

/// Control characters are refused because each takes six bytes in JSON, so the whole state might no longer fit into a
/// frame.
pub(super) fn is_valid_text(text: &str) -> bool {
    (1..=MAX_TEXT).contains(&text.len()) && !text.chars().any(char::is_control)
}

impl BrokerSet {
    pub fn master_member(&self) -> Option<&Member> {
        self.members.get(&self.master?)
    }

    pub(super) fn has_member(&self, id: i64) -> bool {
        self.members
            .get(&id)
            .is_some_and(|member| !member.is_removed())
    }

    fn check_in_sync(&self, master: Option<i64>, in_sync: &BTreeSet<i64>) -> Result<(), Void> {
        let are_all_members = in_sync.iter().all(|id| self.members.contains_key(id));
        match master {
            Some(master) if are_all_members && in_sync.contains(&master) => Ok(()),
            _ => Err(Void::NotInSync),
        }
    }

    /// Checks the set after a change of its master or its in-sync set, in debug builds.
    fn assert_follows(&self, (epoch_before, master_before): (i64, Option<i64>)) {
        debug_assert_eq!(self.check_in_sync(self.master, &self.in_sync), Ok(()));
        debug_assert!(
            self.epoch > epoch_before || (self.epoch, self.master) == (epoch_before, master_before),
            "an epoch has one master, but {master_before:?} had epoch {epoch_before}, and now there is {self:?}"
        );
    }

    fn put_member(&mut self, id: i64, member: Member) {
        let store = member.store.clone();
        let before = self.members.insert(id, member);
        if before.is_some_and(|before| before.store != store) {
            self.in_sync.remove(&id);
            self.master = self.master.filter(|master| *master != id);
            // Invalidates commands that were based on the old store.
            self.version += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(store: u8) -> Member {
        Member {
            store: format!("store {store}"),
            addr: "127.0.0.1:10911".into(),
            ha_addr: "127.0.0.1:10912".into(),
        }
    }

    fn change() -> impl Strategy<Value = Change> {
        let in_sync = || prop::collection::btree_set(0..4_i64, 0..4);
        prop_oneof![
            (0..4_i64, 0..2_u8).prop_map(|(id, store)| Change::Member {
                id,
                member: member(store)
            }),
            in_sync().prop_map(|in_sync| Change::InSync { in_sync }),
            (0..20_i64, 0..4_i64, in_sync()).prop_map(|(epoch, master, in_sync)| Change::Elect {
                epoch,
                master,
                in_sync
            }),
        ]
    }

    proptest! {
        /// About one command in four is based on a state from the history of its set, which may be outdated.
        #[test]
        fn a_command_keeps_all_rules_or_changes_nothing(
            steps in prop::collection::vec((0..2_u8, any::<prop::sample::Index>(), change()), 1..60)
        ) {
            let mut sets = Sets::default();
            // For each of the two sets, every (epoch, version) that it has had.
            let mut histories = [vec![(0, 0)], vec![(0, 0)]];
            for (set_number, random, change) in steps {
                let history = &mut histories[usize::from(set_number)];
                let last = *history.last().unwrap();
                let (epoch, version) = if random.index(4) == 0 { *random.get(history) } else { last };
                let set = format!("broker-{set_number}");
                let before = sets.clone();
                let outcome = sets.apply(Command { set: set.clone(), epoch, version, change: change.clone() });
                if outcome.is_err() {
                    prop_assert_eq!(&sets, &before);
                    continue;
                }
                prop_assert_eq!((epoch, version), last, "an outdated command took effect");
                let now = sets.get(&set).unwrap();
                let unknown = BrokerSet::default();
                let was = before.get(&set).unwrap_or(&unknown);
                prop_assert!(now.in_sync.iter().all(|id| now.members.contains_key(id)));
                prop_assert!(now.master.is_none_or(|master| now.in_sync.contains(&master)));
                if now.master.is_some() && now.master != was.master {
                    prop_assert!(now.epoch > was.epoch, "two masters in one epoch");
                }
                prop_assert!(now.epoch >= was.epoch);
                let needs_new_version = now.in_sync != was.in_sync || !matches!(change, Change::Member { .. })
                    || was.members.iter().any(|(id, old)| now.members[id].store != old.store);
                prop_assert_eq!(now.version > was.version, needs_new_version);
                history.push((now.epoch, now.version));
            }
        }
    }

    fn join(sets: &mut Sets, set: &str, id: i64, member: Member) -> Result<(), Void> {
        let known = sets.get(set).cloned().unwrap_or_default();
        sets.apply(Command {
            set: set.into(),
            epoch: known.epoch,
            version: known.version,
            change: Change::Member { id, member },
        })
    }

    #[test]
    fn a_new_store_of_the_master_is_neither_master_nor_in_sync() {
        let mut sets = Sets::default();
        for id in [0, 1] {
            join(&mut sets, "a", id, member(0)).unwrap();
        }
        let change = Change::Elect {
            epoch: 3,
            master: 0,
            in_sync: BTreeSet::from([0, 1]),
        };
        let elect = Command {
            set: "a".into(),
            epoch: 0,
            version: 0,
            change,
        };
        sets.apply(elect.clone()).unwrap();
        assert!(matches!(
            sets.apply(elect),
            Err(Void::Outdated { epoch: 3, .. })
        ));
        join(&mut sets, "a", 0, member(1)).unwrap();
        let set = sets.get("a").unwrap();
        assert_eq!((set.epoch, set.master), (3, None));
        assert_eq!(set.in_sync, BTreeSet::from([1]));
    }

    #[test]
    fn the_state_has_a_limit() {
        let mut sets = Sets::default();
        for wrong in ["x".repeat(MAX_TEXT + 1).as_str(), "", "a\nb"] {
            assert_eq!(join(&mut sets, wrong, 0, member(0)), Err(Void::Text));
        }
        // JSON escapes these characters, so each takes two bytes.
        let widest = Member {
            store: "\\".repeat(MAX_TEXT),
            addr: "\"".repeat(MAX_TEXT),
            ha_addr: "\"".repeat(MAX_TEXT),
        };
        for set in 0..MAX_MEMBERS {
            let name = format!("{set:0>MAX_TEXT$}");
            join(&mut sets, &name, 0, widest.clone()).unwrap();
        }
        assert_eq!(join(&mut sets, "a", 0, member(0)), Err(Void::Full));
        // A member may still change.
        let name = format!("{:0>MAX_TEXT$}", 0);
        join(&mut sets, &name, 0, member(0)).unwrap();
        let len = serde_json::to_vec(&sets).unwrap().len();
        assert!(
            len < minimq_protocol::wire::frame::MAX_FRAME_LEN * 3 / 4,
            "{len}"
        );
    }
}
