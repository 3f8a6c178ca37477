//! Headers of mini-MQ's admin requests that purge a topic or manage the archive.

use super::header;

header! {
    /// Request `PURGE_TOPIC` (31070).
    #[non_exhaustive]
    pub struct PurgeTopicRequest<'a> {
        topic: &'a str = b"topic",
        /// If set, purges only the messages stored before this time, in ms since 1970.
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
        /// The topic to report. By default, all topics that have their own retention time are reported.
        topic: Option<&'a str> = b"topic",
    }

    /// Request `VERIFY_ARCHIVE` (31072).
    #[non_exhaustive]
    pub struct VerifyArchiveRequest<'a> {
        /// If set, verifies only this topic.
        topic: Option<&'a str> = b"topic",
        /// The pagination cursor: the field `next` of the previous answer.
        after: Option<&'a str> = b"after",
    }

    /// Request `FIND_ARCHIVE_ORPHANS` (31074).
    #[non_exhaustive]
    pub struct ArchiveOrphansRequest {
        /// Whether to remove the orphans (unused objects in the archive) instead of only listing them.
        remove: bool = b"remove" or false,
    }

    /// Request `RECOVER_EXPIRED_MESSAGES` (31075): makes expired messages that the archive still holds readable again.
    #[non_exhaustive]
    pub struct RecoverExpiredRequest<'a> {
        topic: &'a str = b"topic",
        /// Raises the topic's retention time (`reserve.time`) to this number of hours.
        hours: Option<i64> = b"hours",
    }
}
