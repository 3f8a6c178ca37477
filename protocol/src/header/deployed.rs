//! Headers of mini-MQ's requests about deployed filters.

use super::header;

/// A filter server sets this field in its registration if it can run deployed filters.
pub const JUDGES: &str = "judges";
/// A filter server sets this field in its registration if it listens on loopback only because that is the default.
pub const CONFINED: &str = "confined";
/// A filter server that pulls under its own group name sets this field to the group of the consumer that it serves.
pub const FOR_GROUP: &str = "forGroup";

header! {
    /// Requests `DEPLOY_FILTER` (31030), `DELETE_FILTER` (31031) and `GET_FILTER_MODULE` (31035). The module is the
    /// body of the deploy request, and of the answer to the get request.
    pub struct FilterVersionRequest<'a> {
        name: &'a str = b"name",
        /// The version number, starting at 1.
        version: i32 = b"version",
    }

    /// Request `DETACH_FILTER` (31033).
    pub struct DetachFilterRequest<'a> {
        group: &'a str = b"group",
        topic: &'a str = b"topic",
    }

    /// Request `LOAD_FILTER` (31011), which loads a filter into a filter server. The body is the module.
    pub struct LoadFilterRequest<'a> {
        /// The attachment, in JSON. If it is absent, the module is only validated.
        attachment: Option<&'a str> = b"attachment",
    }

    /// Request `JUDGE_MESSAGES` (31012): asks a filter server to run an attachment's filter on the records in the body.
    /// The answer is `QUERY_NOT_FOUND` if the server has not loaded that attachment.
    pub struct JudgeMessagesRequest {
        /// The attachment's id.
        id: i64 = b"id",
    }

    /// The answer to `JUDGE_MESSAGES` (31012). The body has the lines that the filter has logged.
    pub struct JudgeMessagesResponse<'a> {
        /// One character for each evaluated record, in order: `1` to keep it, `0` to drop it. Any further records were
        /// not evaluated.
        verdicts: &'a str = b"verdicts" or "",
        /// Why the filter has failed, if it has. The failed record is the first one without a verdict.
        failure: Option<&'a str> = b"failure",
    }
}
