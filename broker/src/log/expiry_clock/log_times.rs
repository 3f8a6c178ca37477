//! Decides which part of the commit log is kept beyond this broker's `fileReservedTime`, because it was written under a
//! longer retention. Masters record their retention periods in the metadata journal, so that a failover or a restore
//! does not shorten them. This file does no I/O.

use std::ops::Range;

use crate::state::RetentionPeriod;

/// The retention that applies when the journal records none. It is part of the format, even if the default of
/// `fileReservedTime` changes.
pub(super) const IMPLIED_RETENTION: RetentionPeriod = RetentionPeriod {
    below: RetentionPeriod::OPEN,
    hours: 72,
    is_requested: false,
};

/// Who wrote the log before this master did.
pub(super) enum Predecessor {
    /// This broker's previous run, with this `fileReservedTime`. A change of the setting since then is deliberate.
    LastRun { hours: i64 },
    /// Possibly this broker, in a release that records no retention periods.
    Unknown,
    /// The master that this broker has replaced, or from whose backup it was restored.
    OtherBroker,
}

/// Where this broker's `fileReservedTime` comes from.
pub(super) struct RetentionOrigin {
    pub(super) predecessor: Predecessor,
    /// The recorded periods at the moment when an admin request set `fileReservedTime`. The request replaces them.
    pub(super) overridden: Option<Vec<RetentionPeriod>>,
}

impl RetentionOrigin {
    /// The periods that apply to a master, given the `recorded` periods, its `fileReservedTime` (`hours`) and the range
    /// of its log. A period covers the log below the offset `below`; the last period is open-ended (`OPEN`).
    pub(super) fn periods_for_master(
        &self,
        recorded: &[RetentionPeriod],
        hours: i64,
        log: Range<i64>,
    ) -> Vec<RetentionPeriod> {
        let configured = RetentionPeriod {
            hours,
            ..IMPLIED_RETENTION
        };
        // An admin request (`is_requested`) sets the retention for the whole log.
        if self.overrides(recorded) {
            return vec![RetentionPeriod {
                is_requested: true,
                ..configured
            }];
        }
        let mut periods = recorded.to_vec();
        let last = periods.pop().unwrap_or(IMPLIED_RETENTION);
        if last.hours == hours {
            return recorded.to_vec();
        }
        let was_set_by_this_broker = match self.predecessor {
            Predecessor::LastRun { hours } => hours == last.hours,
            Predecessor::Unknown => recorded.is_empty(),
            Predecessor::OtherBroker => false,
        };
        // The setting has changed. Close the old period at the end of the log, so that existing messages keep it,
        // unless it merely came from this broker's own previous configuration.
        if last.is_requested || !was_set_by_this_broker {
            periods.push(RetentionPeriod {
                below: log.end,
                ..last
            });
        }
        // Keep only the periods that are longer than the new setting, and still cover some of the log.
        periods.retain(|period| period.hours > hours && period.below > log.start);
        periods.push(configured);
        periods
    }

    /// The periods that apply to a slave with a configured role. Its own setting may be shorter than its master's, for
    /// a smaller disk. But closed periods apply, and so does a period set by request, since the request may just have
    /// missed the slave.
    pub(super) fn periods_for_slave(&self, recorded: &[RetentionPeriod]) -> Vec<RetentionPeriod> {
        let applies = |period: &RetentionPeriod| {
            (period.is_requested || period.below != RetentionPeriod::OPEN)
                && !self.overrides(recorded)
        };
        recorded.iter().copied().filter(applies).collect()
    }

    fn overrides(&self, recorded: &[RetentionPeriod]) -> bool {
        self.overridden.as_deref() == Some(recorded)
    }
}

/// The periods that apply to a slave that the name servers may elect: all of its master's, whatever its own setting.
/// Otherwise a failover would shorten the retention.
pub(super) fn periods_for_candidate(recorded: &[RetentionPeriod]) -> Vec<RetentionPeriod> {
    match recorded {
        [] => vec![IMPLIED_RETENTION],
        _ => recorded.to_vec(),
    }
}
