//! Users and their policies (`UserInfo` and `AclInfo` of RocketMQ 5.5).

use super::body;

body! {
    /// A user of ACL 2.0. In a change, what is `None` stays as it is.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct UserInfo: Fastjson {
        /// The secret key with which the user signs.
        password: Option<String> = "password";
        /// `enable` or `disable`.
        user_status: Option<String> = "userStatus";
        /// `Normal` or `Super`.
        user_type: Option<String> = "userType";
        /// The access key with which the user signs.
        username: String = "username";
    }
}

body! {
    /// The policies of one user.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct AclInfo: Fastjson {
        /// The policies.
        policies: Vec<PolicyInfo> = "policies";
        /// `User:NAME`.
        subject: String = "subject";
    }
}

body! {
    /// A list of entries.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct PolicyInfo: Fastjson {
        /// The entries.
        entries: Vec<PolicyEntryInfo> = "entries";
        /// `Custom`, which `None` also means, or `Default`. Default entries count only if no Custom one fits.
        policy_type: Option<String> = "policyType";
    }
}

body! {
    /// Allows or denies actions on a resource.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct PolicyEntryInfo: Fastjson {
        /// `Pub`, `Sub`, `Create`, `Update`, `Delete`, `Get`, `List` or `All`.
        actions: Vec<String> = "actions";
        /// `Allow` or `Deny`.
        decision: String = "decision";
        /// Such as `Topic:Orders`, `Group:billing-*` or `*`.
        resource: String = "resource";
        /// The addresses and CIDR blocks of the clients for which it counts. If there is none, it counts for all.
        source_ips: Vec<String> = "sourceIps";
    }
}

body! {
    /// Whether a user may do something: the answer to CHECK_ACCESS (31050).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct AccessVerdict: Fastjson {
        /// Whether the broker allows it.
        allowed: bool = "allowed";
        /// The rule that decides, for people.
        rule: String = "rule";
    }
}
