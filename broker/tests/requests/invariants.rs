//! Checks two invariants: every acknowledged message is delivered to every group at least once, and the messages of a
//! queue are delivered in the order in which they were acknowledged to their producer.
//!
//! A test records acknowledgements and deliveries in a [`GroupLedgers`]. [`GroupLedgers::faults`] lists all violations.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use minimq_testkit::Ledger;

pub(crate) type Queue = (String, i32);
type QueuePosition = (Queue, i64);

#[derive(Debug, Default)]
pub(crate) struct GroupLedgers {
    /// The bodies.
    acknowledged: BTreeMap<QueuePosition, String>,
    /// The last offset that was acknowledged to each producer on each queue.
    last_of_producer: HashMap<(String, Queue), i64>,
    groups: BTreeMap<String, Ledger<(QueuePosition, String)>>,
    faults: Vec<String>,
}

impl GroupLedgers {
    pub(crate) fn acknowledged(&mut self, producer: &str, queue: &Queue, offset: i64, body: &str) {
        let known = self
            .acknowledged
            .insert((queue.clone(), offset), body.to_owned());
        if let Some(known) = known {
            self.faults
                .push(format!("{queue:?} {offset} is both {known} and {body}"));
        }
        let last = self
            .last_of_producer
            .entry((producer.to_owned(), queue.clone()))
            .or_insert(-1);
        if offset <= *last {
            self.faults.push(format!(
                "{producer}: {body} got {queue:?} {offset} after {last}"
            ));
        }
        *last = offset;
    }

    pub(crate) fn delivered(&mut self, group: &str, queue: &Queue, offset: i64, body: &str) {
        let message = ((queue.clone(), offset), body.to_owned());
        self.groups
            .entry(group.to_owned())
            .or_default()
            .deliver_in_order(message, queue, offset);
    }

    pub(crate) fn count(&self) -> usize {
        self.acknowledged.len()
    }

    pub(crate) fn faults(&self, groups: &[&str]) -> Vec<String> {
        let mut faults = self.faults.clone();
        for group in groups {
            let mut ledger = self.groups.get(*group).cloned().unwrap_or_default();
            for (place, body) in &self.acknowledged {
                ledger.acknowledge((place.clone(), body.clone()));
            }
            let places = BTreeSet::from_iter(ledger.delivered().iter().map(|(place, _)| place));
            if places.len() < ledger.delivered().len() {
                faults.push(format!("{group} got two bodies at one offset"));
            }
            faults.extend(
                ledger
                    .violations()
                    .iter()
                    .map(|fault| format!("{group}: {fault}")),
            );
        }
        faults
    }
}

#[test]
fn the_checker_finds_each_kind_of_fault() {
    let queue = || ("T".to_owned(), 0);
    let filled = |got: &[(i64, &str)]| {
        let mut ledger = GroupLedgers::default();
        for (offset, body) in [(0, "a"), (1, "b"), (2, "c")] {
            ledger.acknowledged("p", &queue(), offset, body);
        }
        for (offset, body) in got {
            ledger.delivered("G", &queue(), *offset, body);
        }
        ledger.faults(&["G"])
    };
    let good = [(0, "a"), (1, "b"), (0, "a"), (1, "b"), (2, "c")];
    assert_eq!(filled(&good), Vec::<String>::new());
    for bad in [
        &[(0, "a"), (1, "b")][..],
        &[(0, "a"), (2, "c"), (1, "b")],
        &[(0, "a"), (1, "x"), (2, "c")],
        &[(0, "a"), (1, "b"), (2, "c"), (1, "x")],
    ] {
        assert!(!filled(bad).is_empty(), "{bad:?}");
    }
    let mut twice = GroupLedgers::default();
    twice.acknowledged("p", &queue(), 1, "a");
    twice.acknowledged("q", &queue(), 1, "b");
    assert!(twice.faults(&[]).len() == 1);
    let mut backwards = GroupLedgers::default();
    backwards.acknowledged("p", &queue(), 1, "a");
    backwards.acknowledged("p", &queue(), 0, "b");
    assert!(backwards.faults(&[]).len() == 1);
}
