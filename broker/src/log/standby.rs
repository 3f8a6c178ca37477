//! A master's view of its standby. The catalog says whether the set has one.

use std::time::Duration;

use minimq_common::clock::Clock;

use crate::base::Mutex;

use super::Log;

/// A longer lag counts as a problem. The standby reports each second, and a failover or a short break of the link
/// delays its reports by less than this.
const MAX_LAG: Duration = Duration::from_secs(30);

/// Times are ms since 1970.
#[derive(Clone, Copy)]
enum Status {
    /// The standby has not reported since this broker became master, at this time.
    SilentSince(i64),
    /// The standby has all messages that were acknowledged by this time.
    CopiedUntil(i64),
}

pub(crate) struct StandbyWatch {
    clock: Clock,
    status: Mutex<Status>,
}

impl StandbyWatch {
    pub(super) fn new(clock: Clock) -> Self {
        let status = Mutex::new(Status::SilentSince(clock.now_ms()));
        Self { clock, status }
    }

    pub(crate) fn on_become_master(&self) {
        *self.status.lock() = Status::SilentSince(self.clock.now_ms());
    }

    pub(crate) fn record_copy(&self, time_ms: i64) {
        *self.status.lock() = Status::CopiedUntil(time_ms);
    }
}

impl Log {
    pub(crate) fn has_standby(&self) -> bool {
        let config = self.config.get();
        let entry = self.tables().catalog.broker_set(&config.broker.broker_name);
        entry.is_some_and(|entry| entry.has_standby)
    }

    /// The age of the standby's copy. `None` on a slave, without a standby, and once a fence has ended the copying.
    pub(crate) fn standby_lag(&self) -> Option<Duration> {
        if self.config.get().is_slave() || self.catch_up.is_fenced() || !self.has_standby() {
            return None;
        }
        let (Status::SilentSince(time_ms) | Status::CopiedUntil(time_ms)) =
            *self.standby.status.lock();
        let lag_ms = self.clock.now_ms().saturating_sub(time_ms).max(0);
        Some(Duration::from_millis(lag_ms as u64))
    }

    pub(crate) fn standby_problem(&self) -> Option<String> {
        let seconds = self.standby_lag().filter(|lag| *lag > MAX_LAG)?.as_secs();
        Some(match *self.standby.status.lock() {
            Status::SilentSince(_) => format!(
                "the standby has not reported in the {seconds} s since this broker became master"
            ),
            Status::CopiedUntil(_) => format!("the standby is {seconds} s behind"),
        })
    }
}
