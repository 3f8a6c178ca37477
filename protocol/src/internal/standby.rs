//! `FOLLOW_LOG`, with which a standby asks its master what is new.

use crate::body::body;

/// What clients and operators learn of a fence.
pub const FENCED: &str = "this site is fenced, because another one takes over: connect to that one. If none has, \
    `mqadmin cluster fence --undo` opens this one";

/// The field of the answer that has the [`LogRange`]. The answer's body is the compressed queue list, as for
/// `BEGIN_BACKUP`, but only if the log's start or the deletions are newer than the standby's.
pub const RANGE_FIELD: &str = "range";

body! {
    /// The body of the request: what the standby has.
    #[non_exhaustive]
    pub struct StandbyReport: Standard {
        /// The value of [`LogRange::deletions`] that came with its newest queue list.
        deletions: i64 = "deletions";
        /// The log offset at which its copy begins. `None` without a copy.
        first: Option<i64> = "first";
        /// The last [`LogRange::time`] whose whole range it has synced.
        time: Option<i64> = "time";
    }
}

body! {
    /// What the master has.
    #[non_exhaustive]
    pub struct LogRange: Standard {
        /// The id of the cluster's catalog, which tells one site from another.
        catalog: String = "catalog";
        /// `brokerClusterName`.
        cluster: String = "cluster";
        /// Changes whenever a topic is deleted.
        deletions: i64 = "deletions";
        /// The end of the log. It is on disk, and no failover can remove it.
        end: i64 = "end";
        /// The size of each log file.
        file_size: i64 = "fileSize";
        /// The first offset of the log.
        first: i64 = "first";
        /// Whether the catalog knows that the set has a standby.
        has_standby: bool = "hasStandby";
        /// Whether the site is fenced. No message can then follow `end`.
        is_fenced: bool = "isFenced";
        /// `brokerName`.
        set: String = "set";
        /// The master's clock, in ms since 1970. All that it had acknowledged by then lies below `end`.
        time: i64 = "time";
        /// Changes whenever the users do. `None` if the set has none.
        users: Option<String> = "users";
    }
}
