//! JSON bodies of the requests that manage and check users and their access policies in ACL 2.0, the access control of
//! RocketMQ 5.x (`UserInfo` and `AclInfo` of RocketMQ 5.5).

use super::body;

body! {
    /// A user of ACL 2.0. In an update, a field that is `None` keeps its value.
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
        /// The user to whom the policies apply, as `User:NAME`.
        subject: String = "subject";
    }
}

body! {
    /// An access policy: a list of entries that allow or deny actions.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct PolicyInfo: Fastjson {
        /// The entries.
        entries: Vec<PolicyEntryInfo> = "entries";
        /// `Custom` (also if `None`) or `Default`. Default entries apply only if no Custom entry matches.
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
        /// The client addresses and CIDR blocks to which the entry applies. Empty means all clients.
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
        /// A human-readable description of the deciding rule.
        rule: String = "rule";
    }
}
