//! The table that decides when each part of the commit log expires. It holds two things:
//!
//! - *Retention periods*: the retention time that was configured when each part was written.
//! - *Clock corrections*: ranges of the log that were written while the clock was behind, and so are younger than their
//!   timestamps say.
//!
//! Masters record both in the journal (the replicated metadata records in the commit log), so that no message expires
//! early after a failover or a restore.

use std::collections::BTreeMap;

use crate::base::RwLock;

use super::change::Change;
use super::corrections::{Correction, Corrections};

/// The retention time (`fileReservedTime`) under which a part of the log was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetentionPeriod {
    /// The end offset of that part of the log; `OPEN` for the last part.
    pub(crate) end_offset: i64,
    pub(crate) hours: i64,
    /// Whether an admin request set this retention, as opposed to the configuration. If so, only another request can
    /// lower it.
    pub(crate) is_set_by_admin: bool,
}

impl RetentionPeriod {
    pub(crate) const OPEN: i64 = i64::MAX;
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ExpiryEdit {
    /// Replaces all retention periods, in log order.
    RetentionPeriods(Vec<RetentionPeriod>),
    /// Replaces all clock corrections that one broker has made.
    Corrections {
        /// A random id that the broker has chosen for its corrections. It is not the `brokerId` of the configuration.
        broker_id: i64,
        corrections: Corrections,
    },
}

impl ExpiryEdit {
    /// Encodes the edit as numbers separated by spaces. The first is its kind: 0 for retention periods, 1 for
    /// corrections.
    pub(super) fn to_text(&self) -> String {
        let mut numbers = Vec::new();
        match self {
            Self::RetentionPeriods(periods) => {
                numbers.push(0);
                for period in periods {
                    numbers.extend([
                        period.end_offset,
                        period.hours,
                        period.is_set_by_admin.into(),
                    ]);
                }
            }
            Self::Corrections {
                broker_id,
                corrections,
            } => {
                numbers.extend([1, *broker_id]);
                for Correction {
                    offsets,
                    behind_ms,
                    latest_ms,
                } in &corrections.0
                {
                    numbers.extend([offsets.start, offsets.end, *behind_ms, *latest_ms]);
                }
            }
        }
        Vec::from_iter(numbers.iter().map(i64::to_string)).join(" ")
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let words = text.split(' ');
        let numbers: Vec<i64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let period = |&[end_offset, hours, flag]: &[i64; 3]| RetentionPeriod {
            end_offset,
            hours,
            is_set_by_admin: flag == 1,
        };
        let correction = |&[start, end, behind_ms, latest_ms]: &[i64; 4]| Correction {
            offsets: start..end,
            behind_ms,
            latest_ms,
        };
        match &numbers[..] {
            [0, rest @ ..] => Some(Self::RetentionPeriods(
                rest.as_chunks().0.iter().map(period).collect(),
            )),
            [1, member, rest @ ..] => Some(Self::Corrections {
                broker_id: *member,
                corrections: Corrections(rest.as_chunks().0.iter().map(correction).collect()),
            }),
            _ => None,
        }
    }
}

/// The table. It is empty as long as all masters have had correct clocks and the default retention.
#[derive(Debug, Default)]
pub(crate) struct ExpiryTable(RwLock<Content>);

#[derive(Debug, Default)]
struct Content {
    retention_periods: Vec<RetentionPeriod>,
    corrections: BTreeMap<i64, Corrections>,
}

impl ExpiryTable {
    pub(crate) fn retention_periods(&self) -> Vec<RetentionPeriod> {
        self.0.read().retention_periods.clone()
    }

    /// The corrections, by the id of the broker that has made them.
    pub(crate) fn corrections(&self) -> BTreeMap<i64, Corrections> {
        self.0.read().corrections.clone()
    }

    pub(crate) fn apply(&self, edit: ExpiryEdit) {
        let mut content = self.0.write();
        match edit {
            ExpiryEdit::RetentionPeriods(periods) => content.retention_periods = periods,
            ExpiryEdit::Corrections {
                broker_id,
                corrections,
            } => _ = content.corrections.insert(broker_id, corrections),
        }
    }

    /// The changes that rebuild this table, for a journal snapshot.
    pub(super) fn changes(&self) -> Vec<Change> {
        let periods = Some(self.retention_periods()).filter(|periods| !periods.is_empty());
        self.corrections()
            .into_iter()
            .map(|(broker_id, corrections)| ExpiryEdit::Corrections {
                broker_id,
                corrections,
            })
            .chain(periods.map(ExpiryEdit::RetentionPeriods))
            .map(Change::Expiry)
            .collect()
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
