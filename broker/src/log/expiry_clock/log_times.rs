//! Decides which part of the commit log was written under a longer `fileReservedTime` than this broker's, and is
//! therefore kept longer. Does no I/O.
//!
//! Suppose that a master keeps messages for 168 hours, and a broker configured with 72 takes over at log offset 5000.
//! It must not delete the older messages early. So masters record a list of `RetentionPeriod`s in the journal, each of
//! which keeps the log below `end_offset` for `hours`. Here the list becomes:
//!
//! 1. 168 hours below offset 5000. This period is *closed*.
//! 2. 72 hours without an end (`end_offset` is `OPEN`). This last period is *open*, and covers future messages too.
//!
//! A broker that is restored from a backup also closes the period that it finds.
//!
//! An operator can still shorten the retention of existing messages, with an admin request or by editing the master's
//! configuration. A period that comes from such a request has `is_set_by_admin`.

use std::ops::Range;

use crate::state::RetentionPeriod;

/// The retention that applies when no period is recorded. It is part of the storage format, and must stay the same even
/// if the default of `fileReservedTime` changes.
pub(super) const IMPLIED_RETENTION: RetentionPeriod = RetentionPeriod {
    end_offset: RetentionPeriod::OPEN,
    hours: 72,
    is_set_by_admin: false,
};

/// Who wrote the log before this master did.
pub(super) enum Predecessor {
    /// This broker's previous run, with this `fileReservedTime`. A change of the setting since then is deliberate.
    LastRun { hours: i64 },
    /// No earlier setting is saved. The writer may have been this broker, in a release without retention periods.
    Unknown,
    /// The master that this broker has replaced, or from whose backup it was restored.
    OtherBroker,
}

/// Where this broker's `fileReservedTime` comes from.
pub(super) struct RetentionOrigin {
    pub(super) predecessor: Predecessor,
    /// The periods that an admin request has replaced by setting `fileReservedTime`. The request takes effect before
    /// the journal records it, so these periods are ignored while the journal still has them.
    pub(super) overridden: Option<Vec<RetentionPeriod>>,
}

impl RetentionOrigin {
    /// The periods that a master should record. `hours` is its `fileReservedTime`, and `log` is the range of its log's
    /// offsets.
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
        if self.request_overrides(recorded) {
            return vec![RetentionPeriod {
                is_set_by_admin: true,
                ..configured
            }];
        }
        let mut periods = recorded.to_vec();
        let open_period = periods.pop().unwrap_or(IMPLIED_RETENTION);
        if open_period.hours == hours {
            return recorded.to_vec();
        }
        let was_set_by_this_broker = match self.predecessor {
            Predecessor::LastRun { hours } => hours == open_period.hours,
            Predecessor::Unknown => recorded.is_empty(),
            Predecessor::OtherBroker => false,
        };
        // The setting differs from the open period. If that period came from an admin request or another broker, close
        // it at the end of the log, so that existing messages keep their retention. Otherwise the operator has edited
        // this broker's own configuration, and the new value applies to existing messages too.
        if open_period.is_set_by_admin || !was_set_by_this_broker {
            periods.push(RetentionPeriod {
                end_offset: log.end,
                ..open_period
            });
        }
        // Drop the periods that extend no retention, or whose part of the log is deleted.
        periods.retain(|period| period.hours > hours && period.end_offset > log.start);
        periods.push(configured);
        periods
    }

    /// The periods that apply to a slave whose role is configured, not elected. Closed periods apply. The master's open
    /// period normally does not, since a slave with a smaller disk may deliberately keep less.
    ///
    /// The open period does apply if an admin request has set it, because that request may have been meant for this
    /// slave too, and have failed to reach it.
    pub(super) fn periods_for_slave(&self, recorded: &[RetentionPeriod]) -> Vec<RetentionPeriod> {
        let applies = |period: &RetentionPeriod| {
            (period.is_set_by_admin || period.end_offset != RetentionPeriod::OPEN)
                && !self.request_overrides(recorded)
        };
        recorded.iter().copied().filter(applies).collect()
    }

    fn request_overrides(&self, recorded: &[RetentionPeriod]) -> bool {
        self.overridden.as_deref() == Some(recorded)
    }
}

/// The periods that apply to a slave that the name servers may elect: all of its master's periods, whatever the slave's
/// own setting. Otherwise a failover would shorten the retention.
pub(super) fn periods_for_candidate(recorded: &[RetentionPeriod]) -> Vec<RetentionPeriod> {
    match recorded {
        [] => vec![IMPLIED_RETENTION],
        _ => recorded.to_vec(),
    }
}
