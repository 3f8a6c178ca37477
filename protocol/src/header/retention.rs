//! Headers of mini-MQ's admin requests that purge a topic or manage the archive, the bucket or folder to which a broker
//! copies messages for long retention.

use super::header;

header! {
    /// Request `PURGE_TOPIC` (31070).
    #[non_exhaustive]
    pub struct PurgeTopicRequest<'a> {
        /// Topic.
        topic: &'a str = b"topic",
        /// Only the messages that were stored before this time, ms.
        before: Option<i64> = b"before",
    }

    /// The answer to `PURGE_TOPIC` (31070).
    #[non_exhaustive]
    pub struct PurgeTopicResponse {
        /// How many messages this request has removed.
        count: i64 = b"count" or 0,
    }

    /// Request `GET_ARCHIVE_STATUS` (31071).
    #[non_exhaustive]
    pub struct GetArchiveStatusRequest<'a> {
        /// Only this topic. It is reported even if it has no retention time of its own.
        topic: Option<&'a str> = b"topic",
    }

    /// Request `VERIFY_ARCHIVE` (31072).
    #[non_exhaustive]
    pub struct VerifyArchiveRequest<'a> {
        /// Only this topic.
        topic: Option<&'a str> = b"topic",
        /// The pagination cursor: the field `next` of the previous answer.
        after: Option<&'a str> = b"after",
    }

    /// Request `FIND_ARCHIVE_ORPHANS` (31074).
    #[non_exhaustive]
    pub struct ArchiveOrphansRequest {
        /// Whether to remove the orphans (objects that the broker does not use), instead of only listing them.
        remove: bool = b"remove" or false,
    }

    /// Request `RECOVER_EXPIRED_MESSAGES` (31075).
    #[non_exhaustive]
    pub struct RecoverExpiredRequest<'a> {
        /// Topic.
        topic: &'a str = b"topic",
        /// Raises the topic's retention time (`reserve.time`) to this number of hours.
        hours: Option<i64> = b"hours",
    }
}
