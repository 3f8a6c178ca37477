//! Counts, for operators, the open transactions that checks do not end.

use std::collections::BTreeMap;

use minimq_protocol::header::{UNASKED_TRANSACTIONS, UNDECIDED_TRANSACTIONS};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::name as property;

/// Clients choose the group names, so the number of counts and the length of each name are limited.
const MAX_COUNTS: usize = 100;
const MAX_NAME_LEN: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// No producer of the group is reachable.
    NoProducer,
    /// The producers were asked many times.
    Undecided,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    cause: Cause,
    topic: String,
    group: String,
}

#[derive(Default)]
struct Count {
    transactions: usize,
    /// The queue offset of the newest requeued copy of their half messages.
    newest_copy_offset: i64,
}

#[derive(Default)]
pub(crate) struct StuckTransactions(BTreeMap<Subject, Count>);

impl StuckTransactions {
    /// The entries for the broker's runtime table.
    pub(crate) fn figures(&self) -> impl Iterator<Item = (String, usize)> {
        self.0.iter().map(
            |(
                Subject {
                    cause,
                    topic,
                    group,
                },
                count,
            )| {
                let prefix = match cause {
                    Cause::NoProducer => UNASKED_TRANSACTIONS,
                    Cause::Undecided => UNDECIDED_TRANSACTIONS,
                };
                (format!("{prefix}{topic}@{group}"), count.transactions)
            },
        )
    }

    pub(super) fn warn(&self) {
        for (
            Subject {
                cause,
                topic,
                group,
            },
            Count { transactions, .. },
        ) in &self.0
        {
            let why = match cause {
                Cause::NoProducer => "no producer of their group can be asked: start one",
                Cause::Undecided => {
                    "their producers have not decided in many checks: see their logs"
                }
            };
            tracing::warn!(
                topic,
                group,
                transactions,
                "transactions are not decided, and {why}"
            );
        }
    }

    pub(super) fn add(&mut self, cause: Cause, half: &MessageView, copy_offset: i64) {
        let name_in = |property| {
            let name = half.properties().get(property).unwrap_or_default();
            format!("{name:.MAX_NAME_LEN$}")
        };
        let subject = Subject {
            cause,
            topic: name_in(property::REAL_TOPIC),
            group: name_in(property::PGROUP),
        };
        if self.0.len() < MAX_COUNTS || self.0.contains_key(&subject) {
            let count = self.0.entry(subject).or_default();
            count.transactions += 1;
            count.newest_copy_offset = copy_offset;
        }
    }

    /// Replaces the counts with those of the latest round, which scanned the queue up to `scanned_to` (exclusive).
    ///
    /// A round that stopped before the newest copy of a count may have missed its transactions. Such a count stays,
    /// unless the round has counted it again.
    pub(super) fn update(&mut self, latest_round: Self, scanned_to: i64) {
        let previous = std::mem::replace(self, latest_round);
        for (subject, count) in previous.0 {
            if count.newest_copy_offset >= scanned_to && self.0.len() < MAX_COUNTS {
                self.0.entry(subject).or_insert(count);
            }
        }
    }
}
