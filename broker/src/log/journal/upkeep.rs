//! What the journal's keeper has to know of its state, and the work of a follower.

use std::ops::Range;

use crate::base::Refusal;

use super::log::JournalLog;
use super::writer::Writer;
use super::{Journal, Source};

/// How much of the log the journal needs.
pub(crate) struct Needs {
    /// The newest snapshot, if the tables come from it.
    pub(crate) snapshot: Option<Range<i64>>,
    /// The next snapshot takes at most so many bytes.
    pub(crate) next_snapshot_len: Option<i64>,
}

/// What the journal is doing.
pub(crate) enum Activity<'j, L> {
    /// Somebody else has it at the moment.
    Busy,
    Leading(Writer<'j, L>),
    Following {
        read_to: i64,
        is_from_log: bool,
    },
}

impl<L: JournalLog> Journal<L> {
    /// Calls `look` while nothing changes the tables. Does nothing if that would have to wait.
    pub(crate) fn with_needs(&self, look: impl FnOnce(Needs)) {
        let Some(state) = self.state.try_lock() else {
            return;
        };
        let snapshot = state.snapshot.as_ref();
        look(Needs {
            snapshot: snapshot
                .filter(|_| state.source != Source::Elsewhere)
                .cloned(),
            next_snapshot_len: snapshot
                .map(|snapshot| snapshot.end - snapshot.start + state.since_snapshot),
        });
    }

    /// Never waits.
    pub(crate) fn activity(&self) -> Activity<'_, L> {
        match self.state.try_lock() {
            None => Activity::Busy,
            Some(state) if state.is_leading => Activity::Leading(Writer {
                journal: self,
                state,
            }),
            Some(state) => Activity::Following {
                read_to: state.read_to(),
                is_from_log: state.source == Source::Log,
            },
        }
    }

    /// On a slave: applies new records, and notes that the files in `config/` are only exports.
    pub(crate) fn catch_up_and_claim(&self) -> Result<(), Refusal> {
        self.catch_up()?;
        // Under the lock, so that no tables from elsewhere arrive in between.
        let state = self.lock();
        match state.source {
            Source::Elsewhere | Source::Damaged => Ok(()),
            Source::Log => self.log.claim_files(),
        }
    }
}

impl<L: JournalLog> Writer<'_, L> {
    /// Whether the tables come from the log.
    pub(crate) fn is_from_log(&self) -> bool {
        self.state.source == Source::Log
    }

    /// Whether commits or progress wait for [`Writer::write_gathered`].
    pub(crate) fn has_gathered(&self) -> bool {
        !self.state.gathered.is_empty() || self.journal.tables.offsets.has_unwritten()
    }
}
