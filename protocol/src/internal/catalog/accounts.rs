//! The values of users, and of the quotas of accounts.

use std::collections::BTreeSet;

use crate::body::{Attributes, PolicyInfo};

use super::map::Opaque;
use super::setting::setting;

setting! {
    /// A user of ACL 2.0. It has a password, so it must reach no journal.
    pub struct UserEntry: User {
        /// Whether its requests are refused.
        is_disabled: bool = "disabled";
        /// Whether it may do everything.
        is_super: bool = "super";
        /// The secret key with which it signs.
        password: Opaque = "password";
        /// Its policies that have entries.
        policies: Vec<PolicyInfo> = "policies";
    }
}

setting! {
    /// Changes with each deletion of a user, which would otherwise leave no revision behind.
    pub struct UserDeletions: UserDeletions {
        /// How many there were.
        count: i64 = "count";
    }
}

setting! {
    /// The accounts with which the members of a set sign. No other set may change them, because that would stop its replication.
    pub struct Signers: Signers {
        /// Their names.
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
