//! Lets the periodic maintenance inspect the journal's state without blocking, and apply new records on a slave.

use std::ops::Range;

use crate::base::Refusal;

use super::log::JournalLog;
use super::writer::Writer;
use super::{Journal, TableSource};

/// What the journal needs from the commit log's retention: to keep the newest snapshot, and to leave room for the next
/// one.
pub(crate) struct RetentionNeeds {
    /// The commit log range of the newest snapshot. `None` if there is none, or if the tables are `External`.
    pub(crate) snapshot: Option<Range<i64>>,
    /// Upper bound for the size of the next snapshot, in bytes.
    pub(crate) next_snapshot_len: Option<i64>,
}

/// Whether the journal is being written, as on a master, or only read.
pub(crate) enum Activity<'j, L> {
    /// Another thread holds the journal's lock.
    Busy,
    Leading(Writer<'j, L>),
    Following {
        /// The end of the last journal record that was read.
        read_to: i64,
        /// Whether the tables come from the journal, without gaps.
        is_from_log: bool,
    },
}

impl<L: JournalLog> Journal<L> {
    /// Calls `inspect` under the journal's lock. Does nothing if another thread holds the lock.
    pub(crate) fn try_with_retention_needs(&self, inspect: impl FnOnce(RetentionNeeds)) {
        let Some(state) = self.state.try_lock() else {
            return;
        };
        let snapshot = state.snapshot.as_ref();
        inspect(RetentionNeeds {
            snapshot: snapshot
                .filter(|_| state.source != TableSource::External)
                .cloned(),
            next_snapshot_len: snapshot
                .map(|snapshot| snapshot.end - snapshot.start + state.bytes_since_snapshot),
        });
    }

    pub(crate) fn activity(&self) -> Activity<'_, L> {
        match self.state.try_lock() {
            None => Activity::Busy,
            Some(state) if state.is_master => Activity::Leading(Writer {
                journal: self,
                state,
            }),
            Some(state) => Activity::Following {
                read_to: state.read_to(),
                is_from_log: state.source == TableSource::Log,
            },
        }
    }

    /// On a slave: applies new journal records. If the tables were built from the journal, also records that the
    /// journal has all data of the exports, so that the next start does not import them.
    pub(crate) fn catch_up_and_mark_exports(&self) -> Result<(), Refusal> {
        self.catch_up()?;
        // Hold the lock, so that the tables are not replaced from an external source in between.
        let state = self.lock();
        match state.source {
            TableSource::External | TableSource::Incomplete => Ok(()),
            TableSource::Log => self.log.mark_exports_covered(),
        }
    }
}

impl<L: JournalLog> Writer<'_, L> {
    /// Whether the tables come from the journal, without gaps.
    pub(crate) fn is_from_log(&self) -> bool {
        self.state.source == TableSource::Log
    }

    pub(crate) fn has_buffered(&self) -> bool {
        !self.state.buffered_progress.is_empty() || self.journal.tables.offsets.has_unwritten()
    }
}
