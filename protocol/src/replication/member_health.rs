//! Health data for automatic failover. Each member of a broker set reports the state of its disk and replication links
//! in its heartbeat. The name servers answer with the members that they consider unhealthy.

use std::time::Duration;

use crate::body::body;

/// The heartbeat field that holds the `HealthSample`.
pub const HEALTH_FIELD: &str = "vitals";
/// The answer field that holds the `UnhealthyMembers`. Only the leader of the name servers sets it, so that members get
/// no conflicting answers.
pub const UNHEALTHY_MEMBERS_FIELD: &str = "verdict";

/// A disk counts as hung when a write or an fsync has waited longer than this.
pub const HUNG_AFTER_MS: i64 = 3_000;

body! {
    /// The durations of the commit log's most recent fsyncs. The median and the minimum cover the last few seconds that
    /// had fsyncs. The two *waits* cover half a minute, and estimate how long fsyncs hold up a send that arrives at a
    /// random moment.
    #[derive(Copy, Eq)]
    #[non_exhaustive]
    pub struct SyncTimes: Standard {
        median_us: i64 = "medianMicros";
        min_us: i64 = "minMicros";
        /// Like `wait_us`, but without the worst few stalls, which may be one-off events. It falls as soon as the disk
        /// recovers.
        recurring_wait_us: i64 = "recurringWaitMicros";
        /// The sum of the squared durations of all fsyncs, divided by the elapsed time. The durations are squared
        /// because a longer fsync holds up more sends, and each for longer. Earlier releases send `None`.
        wait_us: Option<i64> = "waitMicros";
    }
}

impl SyncTimes {
    pub fn new(median: Duration, min: Duration) -> Self {
        Self {
            median_us: median.as_micros() as i64,
            min_us: min.as_micros() as i64,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_waits(self, wait: Duration, recurring: Duration) -> Self {
        Self {
            wait_us: Some(wait.as_micros() as i64),
            recurring_wait_us: recurring.as_micros() as i64,
            ..self
        }
    }

    /// Sets `min_us` and `recurring_wait_us` to 0 unless they exceed `limit_us`. The name servers judge a disk by these
    /// two times, so a disk within the limit does not count as slow.
    #[must_use]
    pub fn tolerating(self, limit_us: i64) -> Self {
        let zero_if_within_limit = |us| if us > limit_us { us } else { 0 };
        Self {
            min_us: zero_if_within_limit(self.min_us),
            recurring_wait_us: zero_if_within_limit(self.recurring_wait_us),
            ..self
        }
    }
}

body! {
    /// A member's measurements of its health. The default value means healthy, and is assumed for brokers of earlier
    /// releases, which send no sample.
    #[derive(Copy, Eq)]
    #[non_exhaustive]
    pub struct HealthSample: Standard {
        /// Whether the member is a master that is cut off from its slaves: it needs a slave in order to acknowledge
        /// sends, but none has answered it recently.
        is_isolated: bool = "isolated";
        /// The member's `minInSyncReplicas`: with fewer members in sync, it acknowledges nothing as master.
        min_in_sync: i64 = "minInSync";
        /// How long the oldest unfinished write or sync has waited for the disk, ms.
        stall_ms: i64 = "stallMillis";
        /// `None` if there were too few fsyncs to measure, or if the broker acknowledges sends without waiting for
        /// fsync.
        sync_times: Option<SyncTimes> = "syncTimes";
    }
}

impl HealthSample {
    pub fn new(is_isolated: bool, stall_ms: i64, sync_times: Option<SyncTimes>) -> Self {
        Self {
            is_isolated,
            stall_ms,
            sync_times,
            min_in_sync: 0,
        }
    }
}

body! {
    /// The members of a set that the name servers consider unhealthy, by `brokerId`. Hung disks are not listed, because
    /// each member detects its own.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct UnhealthyMembers: Standard {
        /// Members whose disks are much slower than those of the others.
        slow: Vec<i64> = "slow";
        /// Members that no slave could reach while they were master.
        unreachable: Vec<i64> = "unreachable";
    }
}
