//! `Reach` collects a command's warnings and unreached sets. The code that selects brokers records them here and the
//! command runner adds them to the result, so no command can forget to report them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::{ClusterInfo, MASTER_ID};

use crate::failure::Failure;
use crate::wording;

/// Which member of a set a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Master,
    AnyMember,
}

#[derive(Default)]
pub struct Reach {
    set_by_address: RefCell<BTreeMap<String, String>>,
    /// Why each unreached set was not reached, by set name.
    unreached: RefCell<BTreeMap<String, String>>,
    retry_advice: RefCell<Option<String>>,
    warnings: RefCell<BTreeSet<String>>,
}

impl Reach {
    /// Sets the command to suggest for unreached sets, instead of "repeat the command". This is needed if the original
    /// command would mean something else later, for example because it has a relative time. Call this before brokers
    /// are selected.
    pub fn set_retry_command(&self, command: &str) {
        self.retry_advice
            .replace(Some(format!("Run `mqadmin {command}`")));
    }

    pub fn warn(&self, warning: String) {
        self.warnings.borrow_mut().insert(warning);
    }

    pub fn take_warnings(&self) -> Vec<String> {
        self.warnings.take().into_iter().collect()
    }

    /// Records as unreached each set that has no master, or no registered broker, as `needs` says. Without `cluster`,
    /// checks all clusters.
    pub fn record_unavailable_sets(&self, info: &ClusterInfo, cluster: Option<&str>, needs: Needs) {
        let retry_advice = self.retry_advice.borrow();
        let retry_advice = retry_advice.as_deref().unwrap_or("Repeat the command");
        // Name servers that have just started know no set, not even those that are down.
        // Stock commands succeed with an empty list, as in RocketMQ's tool.
        if wording::is_plain() && info.cluster_addr_table.is_empty() {
            let reason =
                format!("no broker is registered. {retry_advice} when the brokers have started");
            self.record_unreached("the cluster", &reason);
        }
        let clusters = info
            .cluster_addr_table
            .iter()
            .filter(|(name, _)| cluster.is_none_or(|requested| requested == *name));
        for name in clusters.flat_map(|(_, names)| names) {
            let Some(set) = info.broker_addr_table.get(name) else {
                self.record_unreached(
                    name,
                    &format!("none of its brokers is registered. {retry_advice} when it is back"),
                );
                continue;
            };
            let addrs = set
                .broker_addrs
                .values()
                .map(|addr| (addr.clone(), name.clone()));
            self.set_by_address.borrow_mut().extend(addrs);
            let has_master = set.broker_addrs.contains_key(&MASTER_ID);
            if needs == Needs::Master && !has_master {
                self.record_unreached(
                    name,
                    &format!("it has no master. {retry_advice} when it has one"),
                );
            }
        }
    }

    /// Records a broker's set as unreached because the broker did not answer. Does nothing unless
    /// `record_unavailable_sets` has seen this address.
    pub fn record_unanswered(&self, addr: &str) {
        if let Some(set) = self.set_by_address.borrow().get(addr) {
            self.record_unreached(set, &format!("{addr} does not answer"));
        }
    }

    /// Stops reporting these sets, because they get the change from the catalog when they are back.
    pub fn forget<'s>(&self, sets: impl Iterator<Item = &'s String>) {
        for set in sets {
            self.unreached.borrow_mut().remove(set);
        }
    }

    pub fn record_unreached(&self, set: &str, reason: &str) {
        self.unreached
            .borrow_mut()
            .insert(set.to_owned(), reason.to_owned());
    }

    /// Describes a failed request to `addr`, prefixed with the name of that broker's set.
    pub fn describe(&self, addr: &str, failure: &Failure) -> String {
        let mut text = failure.describe_at(addr);
        if let Some(retry_advice) = self
            .retry_advice
            .borrow()
            .as_ref()
            .filter(|_| failure.is_unanswered())
        {
            text = format!("{text}. {retry_advice} when it answers");
        }
        match self.set_by_address.borrow().get(addr) {
            Some(set) => format!("{set}: {text}"),
            None => text,
        }
    }

    pub fn unreached_count(&self) -> usize {
        self.unreached.borrow().len()
    }

    /// A line for each set that was recorded since the last call.
    pub fn take_unreached(&self) -> Vec<String> {
        let unreached = self.unreached.take().into_iter();
        unreached
            .map(|(set, reason)| format!("{set} was not reached: {reason}"))
            .collect()
    }
}
