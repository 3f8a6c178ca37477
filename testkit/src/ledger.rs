//! The checker for lost and reordered messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// What one group has to get, and what it has got. `M` identifies a message.
#[derive(Clone, Debug)]
pub struct Ledger<M> {
    acknowledged: BTreeSet<M>,
    delivered: BTreeSet<M>,
    repeats: usize,
    /// The next position of each sequence.
    next: BTreeMap<String, i64>,
    faults: Vec<String>,
}

impl<M> Default for Ledger<M> {
    fn default() -> Self {
        Self {
            acknowledged: BTreeSet::new(),
            delivered: BTreeSet::new(),
            repeats: 0,
            next: BTreeMap::new(),
            faults: Vec::new(),
        }
    }
}

impl<M: Ord + Debug> Ledger<M> {
    /// A producer was told that this message is stored.
    pub fn acknowledge(&mut self, message: M) {
        self.acknowledged.insert(message);
    }

    /// A consumer has got this message.
    pub fn deliver(&mut self, message: M) {
        self.repeats += usize::from(!self.delivered.insert(message));
    }

    /// For a message that must not pass earlier ones of its sequence, such as a queue or a key. Positions begin at 0.
    pub fn deliver_in_order(&mut self, message: M, sequence: impl Debug, position: i64) {
        let next = self.next.entry(format!("{sequence:?}")).or_default();
        if position > *next {
            self.faults.push(format!(
                "{message:?} came before position {next} of {sequence:?}"
            ));
        }
        *next = (position + 1).max(*next);
        self.deliver(message);
    }

    /// Notes that a test's own rule is broken.
    pub fn fault(&mut self, text: String) {
        self.faults.push(text);
    }

    /// The messages that must arrive.
    pub fn acknowledged(&self) -> &BTreeSet<M> {
        &self.acknowledged
    }

    /// The messages that have arrived.
    pub fn delivered(&self) -> &BTreeSet<M> {
        &self.delivered
    }

    /// How many deliveries were not the first of their message.
    pub fn repeats(&self) -> usize {
        self.repeats
    }

    /// Whether all acknowledged messages have arrived.
    pub fn is_complete(&self) -> bool {
        self.acknowledged.is_subset(&self.delivered)
    }

    /// A line for each broken rule, and for each message that has not arrived.
    pub fn faults(&self) -> Vec<String> {
        let missing = self.acknowledged.difference(&self.delivered);
        let lost = missing.map(|message| format!("{message:?} was acknowledged, and never came"));
        self.faults.iter().cloned().chain(lost).collect()
    }

    /// Fails if there is a fault.
    #[track_caller]
    pub fn check(&self) {
        let faults = self.faults();
        let first = &faults[..faults.len().min(20)];
        assert!(faults.is_empty(), "{} faults: {first:#?}", faults.len());
    }
}
