//! Describes a gap, and what an operator can do about it.

use std::fmt;
use std::fmt::Display;
use std::ops::Range;

/// Why a part of the journal cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapCause {
    Damaged,
    /// The record is intact, but holds a kind of change that only a later mini-MQ release knows.
    LaterRelease,
    /// The commit log file with the newest snapshot is gone.
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The log offset of the record; for a deleted snapshot, where the log begins.
    pub at: i64,
    /// The end offset of the record. `None` for a deleted snapshot, and for a missing record, since the next journal
    /// record says only where the missing one starts.
    pub end: Option<i64>,
    pub cause: GapCause,
}

impl Gap {
    pub fn of_record(range: &Range<i64>, cause: GapCause) -> Self {
        Self {
            at: range.start,
            end: Some(range.end),
            cause,
        }
    }

    pub fn of_deleted_snapshot(log_start: i64) -> Self {
        Self {
            at: log_start,
            end: None,
            cause: GapCause::Deleted,
        }
    }

    /// The operator message for a running broker with this gap: the consequences and the remedy.
    pub fn operator_message(&self) -> String {
        let remedy = match self.cause {
            GapCause::LaterRelease => "Upgrade it to the release of its master",
            GapCause::Damaged | GapCause::Deleted => {
                "It gets the tables from its master. If no sound member is left, stop it and run `mqbroker \
                 --repair-journal` with its options"
            }
        };
        format!("{self}, so this broker serves no consumer and does not become master. {remedy}")
    }
}

impl Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at;
        match self.cause {
            GapCause::Damaged => write!(f, "the journal record at offset {at} is damaged"),
            GapCause::LaterRelease => write!(
                f,
                "the journal record at offset {at} has a kind of change that only a later release knows"
            ),
            GapCause::Deleted => write!(
                f,
                "the journal's snapshot is missing, since the log files before offset {at} are gone"
            ),
        }
    }
}
