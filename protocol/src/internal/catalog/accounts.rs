//! The entries for users and account quotas in the catalog, the cluster-wide settings that the name servers store.

use std::collections::BTreeSet;

use crate::body::{Attributes, PolicyInfo};

use super::map::Opaque;
use super::setting::setting;

setting! {
    /// A user of ACL 2.0. The entry holds a password, so it must never be written to a broker's journal.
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
    /// A counter that changes with each deletion of a user, so that the catalog records the revision of the deletion.
    pub struct UserDeletions: UserDeletions {
        /// The number of deletions.
        count: i64 = "count";
    }
}

setting! {
    /// The accounts with which the brokers of one broker set sign their requests. No other set may change these
    /// accounts, because that would stop this set's replication.
    pub struct Signers: Signers {
        /// The account names.
        accounts: BTreeSet<String> = "accounts";
    }
}

setting! {
    /// The quotas of a user, or of an account of `plain_acl.yml`.
    pub struct QuotaEntry: AccountQuota {
        /// The limits, such as `send.rate`.
        attributes: Attributes = "attributes";
    }
}
