//! What a broker tells a proxy about the queues of SQS.

use super::lag::GroupBacklog;
use crate::body::{Attributes, body};

body! {
    /// Answer to `SQS_DESCRIBE_QUEUE` (31150). The counts are those of one broker set, and 0 unless they were asked for.
    pub struct SqsQueueDescription: Standard {
        /// The attributes of the queue's topic.
        attributes: Option<Attributes> = "attributes";
        backlog: GroupBacklog = "backlog";
        /// For how long this set keeps the queue's messages.
        retention_hours: i64 = "retentionHours";
        /// The messages that are not due yet.
        timed: i64 = "timed";
    }
}

body! {
    /// Answer to `SQS_LIST_QUEUES` (31151).
    pub struct SqsQueueNames: Standard {
        /// In ascending order.
        names: Vec<String> = "names";
    }
}
