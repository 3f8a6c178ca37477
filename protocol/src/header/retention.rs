//! Headers of mini-MQ's own requests about purges and the archive.

use super::header;

header! {
    /// Code 31070.
    #[non_exhaustive]
    pub struct PurgeTopicRequest<'a> {
        /// Topic.
        topic: &'a str = b"topic",
        /// Only the messages that were stored before this time, ms.
        before: Option<i64> = b"before",
    }

    /// The answer to code 31070.
    #[non_exhaustive]
    pub struct PurgeTopicResponse {
        /// How many messages this request has removed.
        count: i64 = b"count" or 0,
    }

    /// Code 31071.
    #[non_exhaustive]
    pub struct GetArchiveStatusRequest<'a> {
        /// Only this topic. It is described even if it has no time of its own.
        topic: Option<&'a str> = b"topic",
    }

    /// Code 31072.
    #[non_exhaustive]
    pub struct VerifyArchiveRequest<'a> {
        /// Only this topic.
        topic: Option<&'a str> = b"topic",
        /// The field `next` of the previous answer.
        after: Option<&'a str> = b"after",
    }

    /// Code 31074.
    #[non_exhaustive]
    pub struct ArchiveOrphansRequest {
        /// Whether to remove them.
        remove: bool = b"remove" or false,
    }

    /// Code 31075.
    #[non_exhaustive]
    pub struct RecoverExpiredRequest<'a> {
        /// Topic.
        topic: &'a str = b"topic",
        /// Raises the topic's `reserve.time` to so many hours.
        hours: Option<i64> = b"hours",
    }
}
