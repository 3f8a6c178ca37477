//! Keeps a slave of an elected master from serving consumers until it has caught up.
//!
//! A slave may start with a very old store. While it replays its master's history, it can have the messages and offsets
//! of a topic that was since deleted and created again. A consumer that read such an offset would continue from it at
//! the master, and skip messages of the new topic.
//!
//! A slave that has caught up and then loses its master still serves its copy, however old that becomes.

use super::Log;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Freshness {
    /// This broker has neither copied a master nor been master since its start.
    #[default]
    Unknown,
    /// The queues and tables do not yet cover the log up to `master_end`, where the master's log ended when this slave
    /// connected.
    CatchingUp { master_end: i64 },
    /// The queues and tables have caught up with the last master.
    CaughtUp,
}

impl Freshness {
    pub(super) fn catches_up_at(self, dispatched: i64) -> bool {
        matches!(self, Self::CatchingUp { master_end } if dispatched >= master_end)
    }
}

impl Log {
    /// Whether this slave must give consumers neither messages nor offsets yet. Always false in a set with configured
    /// roles, because no election replaces a lost master there, and consumers then depend on whatever the slave has.
    pub(crate) fn has_yet_to_catch_up(&self) -> bool {
        let config = self.config.get();
        config.is_slave()
            && config.store.enable_controller_mode
            && *self.freshness.lock() != Freshness::CaughtUp
    }

    /// Called before a slave appends anything from a new connection to its master.
    pub(crate) fn begin_catching_up(&self, master_end: i64) {
        *self.freshness.lock() = Freshness::CatchingUp { master_end };
    }

    /// Called when this broker becomes master.
    pub(crate) fn mark_caught_up(&self) {
        *self.freshness.lock() = Freshness::CaughtUp;
    }

    /// Called when a slave's queues and tables cover the log up to the offset `dispatched`.
    pub(super) fn record_applied(&self, dispatched: i64) {
        let mut freshness = self.freshness.lock();
        if freshness.catches_up_at(dispatched) {
            *freshness = Freshness::CaughtUp;
        }
    }
}
