//! Detects lost and reordered messages in tests, by comparing acknowledged sends with deliveries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// The messages that one consumer group must receive, and those that it has received. `M` identifies a message.
#[derive(Clone, Debug)]
pub struct Ledger<M> {
    acknowledged: BTreeSet<M>,
    delivered: BTreeSet<M>,
    repeats: usize,
    /// The next expected position of each ordered sequence.
    next_positions: BTreeMap<String, i64>,
    violations: Vec<String>,
}

impl<M> Default for Ledger<M> {
    fn default() -> Self {
        Self {
            acknowledged: BTreeSet::new(),
            delivered: BTreeSet::new(),
            repeats: 0,
            next_positions: BTreeMap::new(),
            violations: Vec::new(),
        }
    }
}

impl<M: Ord + Debug> Ledger<M> {
    /// Records that the send of this message was acknowledged.
    pub fn acknowledge(&mut self, message: M) {
        self.acknowledged.insert(message);
    }

    /// Records that a consumer received this message.
    pub fn deliver(&mut self, message: M) {
        self.repeats += usize::from(!self.delivered.insert(message));
    }

    /// Records a delivery, and a violation if the message has overtaken an earlier one of its sequence (such as a queue
    /// or a key). Positions begin at 0.
    pub fn deliver_in_order(&mut self, message: M, sequence: impl Debug, position: i64) {
        let next = self
            .next_positions
            .entry(format!("{sequence:?}"))
            .or_default();
        if position > *next {
            self.violations.push(format!(
                "{message:?} came before position {next} of {sequence:?}"
            ));
        }
        *next = (position + 1).max(*next);
        self.deliver(message);
    }

    /// Records the violation of a rule that the test checks itself.
    pub fn record_violation(&mut self, text: String) {
        self.violations.push(text);
    }

    /// The messages that must arrive.
    pub fn acknowledged(&self) -> &BTreeSet<M> {
        &self.acknowledged
    }

    /// The messages that have arrived.
    pub fn delivered(&self) -> &BTreeSet<M> {
        &self.delivered
    }

    /// The number of duplicate deliveries.
    pub fn repeats(&self) -> usize {
        self.repeats
    }

    /// Whether all acknowledged messages have arrived.
    pub fn is_complete(&self) -> bool {
        self.acknowledged.is_subset(&self.delivered)
    }

    /// Describes each recorded violation, and each acknowledged message that has not arrived.
    pub fn violations(&self) -> Vec<String> {
        let missing = self.acknowledged.difference(&self.delivered);
        let lost = missing.map(|message| format!("{message:?} was acknowledged, and never came"));
        self.violations.iter().cloned().chain(lost).collect()
    }

    /// Panics if there is a violation or a lost message.
    #[track_caller]
    pub fn check(&self) {
        let violations = self.violations();
        let first = &violations[..violations.len().min(20)];
        assert!(
            violations.is_empty(),
            "{} faults: {first:#?}",
            violations.len()
        );
    }
}
