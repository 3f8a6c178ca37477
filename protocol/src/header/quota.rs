//! Header fields and frame flags for rate quotas on topics, groups and accounts, an extension of mini-MQ.

use super::header;

/// The ext field that tells a producer how long to wait after a quota has refused its send.
pub const RETRY_AFTER_MS: &str = "retryAfterMs";
/// The ext field that names the client's account when a server (a filter server, or a broker that is no longer master)
/// makes a request on the client's behalf. That account's quotas then apply.
pub const FOR_ACCOUNT: &str = "forAccount";

/// A frame flag on a send that is pipelined behind others. It keeps the send from overtaking an earlier send that a
/// quota has refused. After such a refusal, the broker refuses all sends with this flag until a send has
/// [`FLAG_RESUMES`]. The broker tracks this for each connection, producer group and queue. RocketMQ ignores both flags.
pub const FLAG_FOLLOWS: i32 = 1 << 8;
/// A frame flag on the first retry after a quota refusal: the producer has received all refusals, and resends from its
/// oldest refused message.
pub const FLAG_RESUMES: i32 = 1 << 9;

header! {
    /// Request `UPDATE_ACCOUNT_QUOTA` (31085).
    #[non_exhaustive]
    pub struct UpdateAccountQuotaRequest<'a> {
        /// The account's name.
        account: &'a str = b"account",
        /// Comma-separated changes: `+key=value` sets a quota, and `-key` removes it.
        attributes: &'a str = b"attributes",
    }
}
