//! Headers of the requests that manage users and their ACL policies. A *subject* is the user to whom a policy applies.
//!
//! The codes 3001 to 3010 are those of RocketMQ 5.5, and the others are mini-MQ extensions.

use super::header;

/// The value of [`ListUsersRequest::reveal`] that asks for passwords. It is deliberately unusual, because a request's
/// signature covers the values of its fields but not their names. If the value were `true`, an eavesdropper could
/// reuse the signature of any request with that value to read the passwords.
pub const REVEAL_PASSWORDS: &str = "passwords of all users";

header! {
    /// The requests that create, update, delete or get a user (3001 to 3004).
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
        /// mini-MQ only: if set to [`REVEAL_PASSWORDS`], the answer includes passwords, so that a superuser can copy
        /// users.
        reveal: Option<&'a str> = b"reveal",
    }

    /// The requests that create, update, delete or get a subject's ACL (3006 to 3009).
    #[non_exhaustive]
    pub struct AclRequest<'a> {
        /// `User:NAME`. A subject in the body overrides it.
        subject: Option<&'a str> = b"subject",
        /// For a deletion: the policy type of the ACL entry.
        policy_type: Option<&'a str> = b"policyType",
        /// For a deletion: the resource of the ACL entry.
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

    /// Request `CHECK_ACCESS` (31050): asks whether a user may perform an action on a resource.
    #[non_exhaustive]
    pub struct CheckAccessRequest<'a> {
        /// A user, or an account in `plain_acl.yml`.
        username: &'a str = b"username",
        /// The action to check, such as `Pub` or `Sub`.
        action: &'a str = b"action",
        /// One topic, group or cluster, as in `Topic:Orders`.
        resource: &'a str = b"resource",
        /// The address of the client.
        source_ip: Option<&'a str> = b"sourceIp",
    }

    /// Request `FORWARD_USER_CHANGE` (31051): a slave forwards a change of a user or ACL to its master. The body is the
    /// client's frame. The optional fields are for the master's audit log.
    #[non_exhaustive]
    pub struct ForwardUserChangeRequest<'a> {
        /// The IP address from which the slave received the request.
        client_addr: &'a str = b"clientAddr",
        /// The account name in the client's request.
        client: Option<&'a str> = b"client",
        /// The name of the client's request code.
        change: Option<&'a str> = b"change",
        /// The user or subject that is changed.
        target: Option<&'a str> = b"target",
    }
}
