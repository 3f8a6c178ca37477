//! Headers about users and policies: codes 3001 to 3010 (`RequestCode` of RocketMQ 5.5), and our own 31050 and 31051.

use super::header;

/// The value of [`ListUsersRequest::reveal`]. A signature covers the values of fields but not their names, so with a
/// common value such as `true`, the signature of another request could be replayed.
pub const REVEAL_PASSWORDS: &str = "passwords of all users";

header! {
    /// Requests `AUTH_CREATE_USER` (3001) to `AUTH_GET_USER` (3004).
    #[non_exhaustive]
    pub struct UserRequest<'a> {
        /// The user. It overrides the name in the body.
        username: Option<&'a str> = b"username",
    }

    /// Request `AUTH_LIST_USER` (3005).
    #[non_exhaustive]
    pub struct ListUsersRequest<'a> {
        /// Lists only users whose name contains this text.
        filter: Option<&'a str> = b"filter",
        /// mini-MQ only: [`REVEAL_PASSWORDS`] includes the passwords, so that a Super user can copy users.
        reveal: Option<&'a str> = b"reveal",
    }

    /// Requests `AUTH_CREATE_ACL` (3006) to `AUTH_GET_ACL` (3009).
    #[non_exhaustive]
    pub struct AclRequest<'a> {
        /// `User:NAME`. A subject in the body overrides it.
        subject: Option<&'a str> = b"subject",
        /// For a deletion: the policy type of the entry.
        policy_type: Option<&'a str> = b"policyType",
        /// For a deletion: the resource of the entry.
        resource: Option<&'a str> = b"resource",
    }

    /// Request `AUTH_LIST_ACL` (3010).
    #[non_exhaustive]
    pub struct ListAclsRequest<'a> {
        /// Lists only subjects that contain this text.
        subject_filter: Option<&'a str> = b"subjectFilter",
        /// Lists only resources that contain this text.
        resource_filter: Option<&'a str> = b"resourceFilter",
    }

    /// Request `CHECK_ACCESS` (31050).
    #[non_exhaustive]
    pub struct CheckAccessRequest<'a> {
        /// A user, or an account of `plain_acl.yml`.
        username: &'a str = b"username",
        /// One action.
        action: &'a str = b"action",
        /// One topic, group or cluster, as in `Topic:Orders`.
        resource: &'a str = b"resource",
        /// The address of the client.
        source_ip: Option<&'a str> = b"sourceIp",
    }

    /// Request `FORWARD_USER_CHANGE` (31051): a slave forwards a client's change to its master. The body is the
    /// client's frame. The optional fields are for the master's audit log.
    #[non_exhaustive]
    pub struct ForwardUserChangeRequest<'a> {
        /// The IP address from which the slave has got the request.
        client_addr: &'a str = b"clientAddr",
        /// The account that the client has named.
        client: Option<&'a str> = b"client",
        /// The name of the client's request code.
        change: Option<&'a str> = b"change",
        /// The user or subject that is changed.
        target: Option<&'a str> = b"target",
    }
}
