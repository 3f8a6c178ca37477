//! Keeps track of the broker sets that a command is meant for and does not reach. They are noted where brokers are chosen, and added to
//! the result in one place, so that no command can forget them. The same goes for the warnings of operations.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::ClusterInfo;

use crate::failure::Failure;

/// Which member of a set a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Master,
    AnyMember,
}

#[derive(Default)]
pub(crate) struct Reach {
    /// The set of each address.
    sets: RefCell<BTreeMap<String, String>>,
    /// The reason, by set.
    unreached: RefCell<BTreeMap<String, String>>,
    /// What to do for a set that was missed, if the same command would do harm.
    repeat: RefCell<Option<String>>,
    warnings: RefCell<BTreeSet<String>>,
}

impl Reach {
    /// For a command that means something else when it is run later. To be called before brokers are chosen.
    pub(crate) fn repeat_as(&self, command: &str) {
        self.repeat
            .replace(Some(format!("Run `mqadmin {command}`")));
    }

    pub(crate) fn warn(&self, warning: String) {
        self.warnings.borrow_mut().insert(warning);
    }

    pub(crate) fn take_warnings(&self) -> Vec<String> {
        self.warnings.take().into_iter().collect()
    }

    /// Notes the sets of a cluster, or of all clusters, that lack the member that is needed.
    pub(crate) fn note_sets(&self, info: &ClusterInfo, cluster: Option<&str>, needs: Needs) {
        let repeat = self.repeat.borrow();
        let repeat = repeat.as_deref().unwrap_or("Repeat the command");
        let clusters = info
            .cluster_addr_table
            .iter()
            .filter(|(name, _)| cluster.is_none_or(|wanted| wanted == *name));
        for name in clusters.flat_map(|(_, names)| names) {
            let Some(set) = info.broker_addr_table.get(name) else {
                self.note(
                    name,
                    &format!("none of its brokers is registered. {repeat} when it is back"),
                );
                continue;
            };
            let addrs = set
                .broker_addrs
                .values()
                .map(|addr| (addr.clone(), name.clone()));
            self.sets.borrow_mut().extend(addrs);
            if needs == Needs::Master && !set.broker_addrs.contains_key(&0) {
                self.note(name, &format!("it has no master. {repeat} when it has one"));
            }
        }
    }

    /// Notes the set of a broker that did not answer, if the command has chosen that set.
    pub(crate) fn note_silent(&self, addr: &str) {
        if let Some(set) = self.sets.borrow().get(addr) {
            self.note(set, &format!("{addr} does not answer"));
        }
    }

    /// For sets that get a change from the catalog, so that the command need not be repeated for them.
    pub(crate) fn forget<'s>(&self, sets: impl Iterator<Item = &'s String>) {
        for set in sets {
            self.unreached.borrow_mut().remove(set);
        }
    }

    pub(crate) fn note(&self, set: &str, reason: &str) {
        self.unreached
            .borrow_mut()
            .insert(set.to_owned(), reason.to_owned());
    }

    /// The failure of a request to this address, with the name of its set.
    pub(crate) fn describe(&self, addr: &str, failure: &Failure) -> String {
        let mut text = failure.describe_at(addr);
        if let Some(repeat) = self
            .repeat
            .borrow()
            .as_ref()
            .filter(|_| failure.is_unanswered())
        {
            text = format!("{text}. {repeat} when it answers");
        }
        match self.sets.borrow().get(addr) {
            Some(set) => format!("{set}: {text}"),
            None => text,
        }
    }

    pub(crate) fn unreached_count(&self) -> usize {
        self.unreached.borrow().len()
    }

    /// A line for each set that was noted since the last call.
    pub(crate) fn take_unreached(&self) -> Vec<String> {
        let unreached = self.unreached.take().into_iter();
        unreached
            .map(|(set, reason)| format!("{set} was not reached: {reason}"))
            .collect()
    }
}
