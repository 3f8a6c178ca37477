//! Decides which part of the log outlives this member's `fileReservedTime`, because it was written under a longer one. It does no I/O.

use std::ops::Range;

use crate::state::LogTime;

/// The journal leaves this time out. It is a part of the format, whatever becomes of the key's default.
pub(super) const IMPLIED: LogTime = LogTime {
    below: LogTime::OPEN,
    hours: 72,
    is_requested: false,
};

/// Who wrote the log before this master did.
pub(super) enum Predecessor {
    /// Its last run, with this `fileReservedTime`. Whoever has edited that means the new one.
    LastRun { hours: i64 },
    /// Perhaps itself, in a release that records no times.
    Unknown,
    /// The master that it has replaced, or whose backup it is.
    OtherBroker,
}

/// How this member has come by its `fileReservedTime`.
pub(super) struct KeyOrigin {
    pub(super) predecessor: Predecessor,
    /// The journal's times when a request set the key. The request replaces them.
    pub(super) overridden: Option<Vec<LogTime>>,
}

impl KeyOrigin {
    /// What a master with this key and this log makes of the `recorded` times.
    pub(super) fn of_master(
        &self,
        recorded: &[LogTime],
        hours: i64,
        log: Range<i64>,
    ) -> Vec<LogTime> {
        let own = LogTime { hours, ..IMPLIED };
        if self.overrides(recorded) {
            return vec![LogTime {
                is_requested: true,
                ..own
            }];
        }
        let mut times = recorded.to_vec();
        let last = times.pop().unwrap_or(IMPLIED);
        if last.hours == hours {
            return recorded.to_vec();
        }
        let was_own = match self.predecessor {
            Predecessor::LastRun { hours } => hours == last.hours,
            Predecessor::Unknown => recorded.is_empty(),
            Predecessor::OtherBroker => false,
        };
        if last.is_requested || !was_own {
            times.push(LogTime {
                below: log.end,
                ..last
            });
        }
        times.retain(|time| time.hours > hours && time.below > log.start);
        times.push(own);
        times
    }

    /// A slave may be configured with a shorter time, for a smaller disk. But a request to its master may just have missed it.
    pub(super) fn of_slave(&self, recorded: &[LogTime]) -> Vec<LogTime> {
        let binds = |time: &LogTime| {
            (time.is_requested || time.below != LogTime::OPEN) && !self.overrides(recorded)
        };
        recorded.iter().copied().filter(binds).collect()
    }

    fn overrides(&self, recorded: &[LogTime]) -> bool {
        self.overridden.as_deref() == Some(recorded)
    }
}

/// A slave that name servers may elect keeps all that its master keeps, whatever its own key says. Otherwise a failover would cut that
/// time short.
pub(super) fn of_candidate(recorded: &[LogTime]) -> Vec<LogTime> {
    match recorded {
        [] => vec![IMPLIED],
        _ => recorded.to_vec(),
    }
}
