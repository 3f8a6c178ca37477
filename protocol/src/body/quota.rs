//! The quotas of a broker: the answer to mini-MQ's own request 31086.

use super::body;

body! {
    /// One quota, and how it is used.
    #[non_exhaustive]
    pub struct QuotaUsage: Standard {
        /// How many one-way sends it has dropped. They count in `limited` too.
        dropped: i64 = "dropped";
        /// `topic`, `group` or `account`.
        kind: String = "kind";
        /// The messages or bytes that it allows per second.
        limit: i64 = "limit";
        /// How many requests it has refused or held since the broker's start.
        limited: i64 = "limited";
        /// How long ago it last did so, ms.
        limited_ago_ms: Option<i64> = "limitedAgoMs";
        /// The name of the topic, group or account.
        name: String = "name";
        /// `send.rate`, `send.bytes` or `consume.rate`.
        quota: String = "quota";
        /// Messages or bytes per second, over the last five seconds.
        rate: f64 = "rate";
        /// Messages or bytes since the broker's start.
        used: i64 = "used";
    }
}

body! {
    /// Answer to GET_QUOTAS (31086).
    #[non_exhaustive]
    pub struct QuotaList: Standard, large {
        /// Those of topics, of groups and of accounts, each sorted by name.
        quotas: Vec<QuotaUsage> = "quotas";
    }
}
