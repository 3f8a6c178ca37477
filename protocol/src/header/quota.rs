//! Header fields and frame flags for rate quotas on topics, groups and accounts. Only mini-MQ has them.

use super::header;

/// The ext field that tells a producer how long to wait after a quota has refused its send.
pub const RETRY_AFTER_MS: &str = "retryAfterMs";
/// The ext field that names the client's account when a filter server or a former master makes a request on its behalf.
/// That account's quotas apply.
pub const FOR_ACCOUNT: &str = "forAccount";

/// A frame flag that keeps pipelined sends in order. The broker refuses a send with this flag if a quota has refused an
/// earlier send of the same connection, producer group and queue since the last [`FLAG_RESUMES`]. RocketMQ ignores both
/// flags.
pub const FLAG_FOLLOWS: i32 = 1 << 8;
/// A frame flag on a send: the producer has seen all quota refusals, and resumes with its oldest send.
pub const FLAG_RESUMES: i32 = 1 << 9;

header! {
    /// Request `UPDATE_ACCOUNT_QUOTA` (31085).
    #[non_exhaustive]
    pub struct UpdateAccountQuotaRequest<'a> {
        /// An account of `plain_acl.yml`, or a user.
        account: &'a str = b"account",
        /// `+key=value` or `-key`, separated by commas.
        attributes: &'a str = b"attributes",
    }
}
