//! How a broker reports its disk usage: the JSON request and answer for the usage by topic, and keys in its runtime
//! table (the key-value answer to `GET_BROKER_RUNTIME_INFO`).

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
    /// The usage of one topic at one broker, over all its queues.
    #[non_exhaustive]
    pub struct TopicUsage: Standard {
        /// Estimated bytes of the topic's readable messages in the commit log.
        bytes: i64 = "bytes";
        /// When the newest message was stored; 0 if there is none.
        last_ms: i64 = "lastMillis";
        /// The number of readable messages, including archived ones.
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
        /// Topic name → usage.
        topics: BTreeMap<String, TopicUsage> = "topics";
    }
}
