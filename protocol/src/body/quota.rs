//! The rate quotas of a broker and their usage: the JSON answer to the request GET_QUOTAS, which only mini-MQ has.

use super::body;

body! {
    /// One quota, and how it is used.
    #[non_exhaustive]
    pub struct QuotaUsage: Standard {
        /// One-way sends that the quota has dropped. They are included in `limited`.
        dropped: i64 = "dropped";
        /// Whether nobody has set this `log.bytes`, which keeps the largest topic from filling the disk.
        is_disk_share: bool = "isDiskShare";
        /// What the quota applies to: `topic`, `group` or `account`.
        kind: String = "kind";
        /// The allowed messages or bytes per second. If `quota` is `log.bytes`, the allowed bytes in the log.
        limit: i64 = "limit";
        /// Requests that the quota has refused or delayed since the broker started.
        limited: i64 = "limited";
        /// Time since the quota last refused or delayed a request, ms.
        limited_ago_ms: Option<i64> = "limitedAgoMs";
        /// The name of the topic, group or account.
        name: String = "name";
        /// What the quota limits: `send.rate`, `send.bytes`, `consume.rate` or `log.bytes`.
        quota: String = "quota";
        /// Messages or bytes per second, over the last five seconds.
        rate: f64 = "rate";
        /// For `log.bytes`, an estimate of the topic's bytes in the log.
        stored: Option<i64> = "stored";
        /// Messages or bytes since the broker's start.
        used: i64 = "used";
    }
}

body! {
    /// The answer to GET_QUOTAS.
    #[non_exhaustive]
    pub struct QuotaList: Standard, large {
        /// The quotas of topics, of groups and of accounts, each sorted by name.
        quotas: Vec<QuotaUsage> = "quotas";
    }
}
