//! `FOLLOW_LOG`, with which a standby asks the master at the first site how far its log has grown.

use crate::body::body;

/// The message that tells clients and operators that the site is fenced.
pub const FENCED: &str = "this site is fenced, because another one takes over: connect to that one. If none has, \
    `mqadmin cluster fence --undo` opens this one";

/// The answer has its [`LogRange`] in this field. The body is the compressed list of the store's queues, as for
/// `BEGIN_BACKUP`. The list is sent again only after the log's start has moved or a topic was deleted.
pub const RANGE_FIELD: &str = "range";

body! {
    /// The body of the request: the state of the standby's copy.
    #[non_exhaustive]
    pub struct StandbyReport: Standard {
        /// The value of [`LogRange::deletions`] that came with the standby's newest queue list.
        deletions: i64 = "deletions";
        /// The log offset at which the standby's copy begins. `None` without a copy.
        first: Option<i64> = "first";
        /// The [`LogRange::time`] of the newest range that the standby has completely copied to its disk.
        time: Option<i64> = "time";
    }
}

body! {
    /// The state of the master's log.
    #[non_exhaustive]
    pub struct LogRange: Standard {
        /// The id of the cluster's catalog, which tells one site from another.
        catalog: String = "catalog";
        /// `brokerClusterName`.
        cluster: String = "cluster";
        /// Changes whenever a topic is deleted.
        deletions: i64 = "deletions";
        /// The end of the log. Everything before it is on disk, and survives any failover.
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
        /// The master's clock, in ms since 1970. Every message that it had acknowledged by then lies below `end`.
        time: i64 = "time";
        /// A value that changes whenever the set's users change. `None` if the set has no users.
        users: Option<String> = "users";
    }
}
