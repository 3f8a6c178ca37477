//! The catalog's entries for access control and for the quotas of accounts.

use std::collections::BTreeSet;

use super::map::Opaque;
use super::setting::setting;
use crate::body::{Attributes, PolicyInfo};

setting! {
    /// A user of ACL 2.0, the access control of RocketMQ 5.x. The entry holds a password, so it must never be written
    /// to a broker's journal.
    pub struct UserEntry: User {
        /// Whether the user's requests are refused.
        is_disabled: bool = "disabled";
        /// Whether the user has all rights.
        is_super: bool = "super";
        /// The secret key with which the user signs requests.
        password: Opaque = "password";
        /// The user's non-empty policies.
        policies: Vec<PolicyInfo> = "policies";
    }
}

setting! {
    /// A counter of user deletions. The highest revision among the user entries and this entry tells when the users
    /// last changed. Without the counter a deletion would go unnoticed, because it leaves no entry.
    pub struct UserDeletions: UserDeletions {
        count: i64 = "count";
    }
}

setting! {
    /// The accounts with which the brokers of one broker set sign their requests. No other set may change these
    /// accounts, because that would stop this set's replication.
    pub struct Signers: Signers {
        accounts: BTreeSet<String> = "accounts";
    }
}

setting! {
    /// The quotas of an account.
    pub struct QuotaEntry: AccountQuota {
        /// The limits, such as `send.rate`.
        attributes: Attributes = "attributes";
    }
}
