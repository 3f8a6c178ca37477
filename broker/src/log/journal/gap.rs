//! A part of the journal that a broker cannot apply.

use std::fmt;
use std::fmt::Display;
use std::ops::Range;

/// Why a part cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Damaged,
    /// The record is sound, but has something that this release does not know.
    LaterRelease,
    /// The log file with the newest snapshot is gone.
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The log offset of the record; for a deleted snapshot, where the log begins.
    pub(crate) at: i64,
    /// Not known if only the next record points to it.
    pub(crate) end: Option<i64>,
    pub(crate) cause: Cause,
}

impl Gap {
    pub(super) fn of_record(place: &Range<i64>, cause: Cause) -> Self {
        Self {
            at: place.start,
            end: Some(place.end),
            cause,
        }
    }

    pub(super) fn of_deleted_snapshot(log_start: i64) -> Self {
        Self {
            at: log_start,
            end: None,
            cause: Cause::Deleted,
        }
    }

    /// Why a running broker with this gap serves no consumer and does not become master, and what helps.
    pub(crate) fn trouble(&self) -> String {
        let remedy = match self.cause {
            Cause::LaterRelease => "Upgrade it to the release of its master",
            Cause::Damaged | Cause::Deleted => {
                "It gets the tables from its master. If no sound member is left, stop it and run `mqbroker --repair-journal` with its options"
            }
        };
        format!("{self}, so this broker serves no consumer and does not become master. {remedy}")
    }
}

impl Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at;
        match self.cause {
            Cause::Damaged => write!(f, "the journal record at offset {at} is damaged"),
            Cause::LaterRelease => write!(
                f,
                "the journal record at offset {at} has a kind of change that only a later release knows"
            ),
            Cause::Deleted => write!(
                f,
                "the journal's snapshot is missing, since the log files before offset {at} are gone"
            ),
        }
    }
}
