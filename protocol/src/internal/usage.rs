//! What fills a broker's disk.

use std::collections::BTreeMap;

use crate::body::body;

/// In a broker's runtime table: by how many bytes the log can grow until its disk reaches the limit.
pub const DISK_ROOM: &str = "diskRoomBytes";
/// In the runtime table: whether the broker deletes unexpired messages at that limit, instead of refusing sends.
pub const DELETES_EARLY: &str = "diskDeletesEarly";
/// In the runtime table: the bytes per second that are written to the log.
pub const LOG_RATE: &str = "commitLogBytesPerSecond";
/// In the runtime table: for how many hours log files are kept.
pub const LOG_HOURS: &str = "commitLogReservedHours";

body! {
    /// Body of GET_TOPIC_USAGE (31141).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct UsageQuery: Standard {
        /// Only this topic.
        topic: Option<String> = "topic";
    }
}

body! {
    /// All queues of a topic at one broker.
    #[non_exhaustive]
    pub struct TopicUsage: Standard {
        /// Estimated bytes of its readable messages in the log.
        bytes: i64 = "bytes";
        /// When its newest message was stored; 0 if it has none.
        last_ms: i64 = "lastMillis";
        /// Its readable messages, including archived ones.
        messages: i64 = "messages";
        /// Estimated bytes of its purged or expired messages that the log still has.
        purged_bytes: i64 = "purgedBytes";
        /// The queues that take or have messages.
        queues: i32 = "queues";
        /// Messages stored per second, in the last minute.
        rate: f64 = "rate";
    }
}

body! {
    /// Answer to GET_TOPIC_USAGE.
    #[non_exhaustive]
    pub struct UsageReport: Standard, large {
        /// By name.
        topics: BTreeMap<String, TopicUsage> = "topics";
    }
}
