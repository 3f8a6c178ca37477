//! What the members of an elected set report about their disks and links, and what the name servers conclude from that.

use std::time::Duration;

use crate::body::body;

/// The field of a member's report that has its [`Vitals`].
pub const VITALS_FIELD: &str = "vitals";
/// The field of the answer that has the [`Verdict`]. Only the leader of the name servers sets it, so that members get one opinion.
pub const VERDICT_FIELD: &str = "verdict";

/// A disk hangs when a write or a sync has waited longer than this, ms.
pub const HUNG_AFTER_MS: i64 = 3_000;

body! {
    /// How long the syncs of the log have taken, over the last seconds in which there were any.
    #[derive(Copy, Eq)]
    #[non_exhaustive]
    pub struct SyncTimes: Standard {
        /// The usual time, µs.
        median_us: i64 = "medianMicros";
        /// The time of the quickest sync, µs.
        min_us: i64 = "minMicros";
    }
}

impl SyncTimes {
    /// Times with these fields.
    pub fn new(median: Duration, min: Duration) -> Self {
        Self {
            median_us: median.as_micros() as i64,
            min_us: min.as_micros() as i64,
        }
    }
}

body! {
    /// What a member measures about itself. The default, which stands for an earlier release, is a healthy member.
    #[derive(Copy, Eq)]
    #[non_exhaustive]
    pub struct Vitals: Standard {
        /// Whether the member is a master that needs a slave, and has a lease from none.
        is_isolated: bool = "isolated";
        /// How long the oldest unfinished write or sync has waited for the disk, ms.
        stall_ms: i64 = "stallMillis";
        /// `None` if the member has had too few syncs, or if sends do not wait for them.
        sync_times: Option<SyncTimes> = "syncTimes";
    }
}

impl Vitals {
    /// Vitals with these fields.
    pub fn new(is_isolated: bool, stall_ms: i64, sync_times: Option<SyncTimes>) -> Self {
        Self {
            is_isolated,
            stall_ms,
            sync_times,
        }
    }
}

body! {
    /// The members of a set that the name servers treat as sick, by `brokerId`. A member with a hung disk knows that by itself.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Verdict: Standard {
        /// Their disks are much slower than those of the others.
        slow: Vec<i64> = "slow";
        /// They were masters that no slave could reach.
        unreachable: Vec<i64> = "unreachable";
    }
}
