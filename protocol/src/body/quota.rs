//! The rate quotas of a broker and their usage: the JSON answer to GET_QUOTAS, which only mini-MQ has.

use super::body;

body! {
    /// One quota, and how it is used.
    #[non_exhaustive]
    pub struct QuotaUsage: Standard {
        /// One-way sends that the quota has dropped. They count in `limited` too.
        dropped: i64 = "dropped";
        /// `topic`, `group` or `account`.
        kind: String = "kind";
        /// The allowed messages or bytes per second.
        limit: i64 = "limit";
        /// Requests that the quota has refused or delayed since the broker started.
        limited: i64 = "limited";
        /// Time since the quota last refused or delayed a request, ms.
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
        /// The quotas of topics, of groups and of accounts, each sorted by name.
        quotas: Vec<QuotaUsage> = "quotas";
    }
}
