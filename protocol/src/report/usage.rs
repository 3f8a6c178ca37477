//! How a broker reports its disk usage, by topic and in its runtime table.

use std::collections::BTreeMap;

use crate::body::body;

/// Runtime table key: by how many bytes the commit log can grow until the disk usage limit is reached.
pub const DISK_ROOM: &str = "diskRoomBytes";
/// Runtime table key: whether the broker deletes unexpired messages at the disk usage limit, instead of refusing sends.
pub const DELETES_EARLY: &str = "diskDeletesEarly";
/// Runtime table key: the bytes per second that are written to the commit log.
pub const LOG_RATE: &str = "commitLogBytesPerSecond";
/// Runtime table key: for how many hours commit log files are kept.
pub const LOG_HOURS: &str = "commitLogReservedHours";

body! {
    /// The body of a `GET_TOPIC_USAGE` request.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct UsageQuery: Standard {
        /// The topic to report on, or `None` for all topics.
        topic: Option<String> = "topic";
    }
}

body! {
    /// The usage of one topic at one broker, over all its queues.
    #[non_exhaustive]
    pub struct TopicUsage: Standard {
        /// Estimated bytes of the topic's readable messages in the commit log.
        bytes: i64 = "bytes";
        /// When the newest message was stored; 0 if there is none.
        last_ms: i64 = "lastMillis";
        /// The number of readable messages, including those in the archive.
        messages: i64 = "messages";
        /// Estimated bytes of purged or expired messages that are still in the commit log.
        purged_bytes: i64 = "purgedBytes";
        /// The number of queues that are writable or hold messages.
        queues: i32 = "queues";
        /// Messages stored per second, in the last minute.
        rate: f64 = "rate";
    }
}

body! {
    /// Answer to GET_TOPIC_USAGE.
    #[non_exhaustive]
    pub struct UsageReport: Standard, large {
        topics: BTreeMap<String, TopicUsage> = "topics";
    }
}
