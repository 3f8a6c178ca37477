//! The options that select messages by the time at which they were stored.

use clap::Args;

use super::times::Moment;
use crate::failure::Failure;

/// A range in milliseconds since 1970, with an exclusive end. `None` leaves that side open.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeRange {
    pub begin_ms: Option<i64>,
    pub end_ms: Option<i64>,
}

impl TimeRange {
    fn between(begin: Option<&Moment>, end: Option<&Moment>) -> Self {
        Self {
            begin_ms: begin.map(|time| time.ms),
            end_ms: end.map(|time| time.ms),
        }
    }

    fn check_order(self, begin_option: &str, end_option: &str) -> Result<Self, Failure> {
        match (self.begin_ms, self.end_ms) {
            // A negative `end_ms` is accepted, because -1 means "no end" in RocketMQ's `mqadmin`.
            (Some(from), Some(to)) if (0..from).contains(&to) => Err(Failure::Usage(format!(
                "{begin_option} is after {end_option}, so no message can match"
            ))),
            _ => Ok(self),
        }
    }
}

#[derive(Args, Default)]
pub struct Period {
    /// Earliest store time, such as yesterday, "2026-12-23 13:00", -2h, or milliseconds
    #[arg(long)]
    pub begin: Option<Moment>,
    /// Only messages stored before this time
    #[arg(long)]
    pub end: Option<Moment>,
}

impl Period {
    pub fn range(&self) -> TimeRange {
        TimeRange::between(self.begin.as_ref(), self.end.as_ref())
    }

    pub fn validated_range(&self) -> Result<TimeRange, Failure> {
        self.range().check_order("--begin", "--end")
    }
}

/// A [`Period`] with the names that the stock tool has.
#[derive(Args)]
pub struct RocketMqPeriod {
    /// Earliest store time, such as yesterday, "2026-12-23 13:00", -2h, or milliseconds
    #[arg(short, long = "beginTimestamp")]
    begin: Option<Moment>,
    /// Only messages stored before this time
    #[arg(short, long = "endTimestamp")]
    end: Option<Moment>,
}

impl RocketMqPeriod {
    pub fn range(&self) -> TimeRange {
        TimeRange::between(self.begin.as_ref(), self.end.as_ref())
    }

    pub fn validated_range(&self) -> Result<TimeRange, Failure> {
        self.range()
            .check_order("--beginTimestamp", "--endTimestamp")
    }
}
