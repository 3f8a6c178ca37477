//! Fields and flags that concern quotas. RocketMQ has none of them.

use super::header;

/// The ext field with the time to wait, in the refusal of a send by a quota.
pub const RETRY_AFTER_MS: &str = "retryAfterMs";
/// The ext field in which a filter server or a former master names the account of its client, whose quotas then apply.
pub const FOR_ACCOUNT: &str = "forAccount";

/// A bit in the flag of a send's frame: the send must not overtake one that a quota has refused. It is refused too if there was such a
/// refusal for its connection, producer group and queue since the last [`FLAG_RESUMES`]. RocketMQ ignores both bits.
pub const FLAG_FOLLOWS: i32 = 1 << 8;
/// A bit in the flag of a send's frame: the producer has seen all refusals, and goes on with its oldest send.
pub const FLAG_RESUMES: i32 = 1 << 9;

header! {
    /// Code 31085.
    #[non_exhaustive]
    pub struct UpdateAccountQuotaRequest<'a> {
        /// An account of `plain_acl.yml`, or a user.
        account: &'a str = b"account",
        /// `+key=value` or `-key`, separated by commas.
        attributes: &'a str = b"attributes",
    }
}
