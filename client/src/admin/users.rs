//! Admin requests for ACL 2.0, RocketMQ 5's access control. A *subject* (a user, written `User:NAME`) has *policies*,
//! whose *entries* each allow or deny actions on one resource.
//!
//! A change made at any broker of a mini-MQ set reaches the whole set. With RocketMQ, the
//! change must be made at every master and slave.

use minimq_protocol::Command;
use minimq_protocol::body::{AccessVerdict, AclInfo, UserInfo};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    AclRequest, CheckAccessRequest, ListAclsRequest, ListUsersRequest, REVEAL_PASSWORDS,
    UserRequest,
};
use minimq_protocol::json::{self, FromValue, Limits};

use super::Admin;
use crate::error::Result;
use crate::error::answers::body_of;

fn user_request(code: i32, name: &str) -> Command {
    let mut header = UserRequest::default();
    header.username = Some(name);
    Command::request_with(code, &header)
}

fn subject_header(subject: &str) -> AclRequest<'_> {
    let mut header = AclRequest::default();
    header.subject = Some(subject);
    header
}

impl Admin {
    /// Creates a user (3001).
    pub async fn create_user(&self, addr: &str, user: &UserInfo) -> Result<()> {
        self.put_user(addr, request::AUTH_CREATE_USER, user.clone())
            .await
    }

    /// Changes the password, type or status of a user (3002).
    pub async fn update_user(&self, addr: &str, user: &UserInfo) -> Result<()> {
        self.put_user(addr, request::AUTH_UPDATE_USER, user.clone())
            .await
    }

    async fn put_user(&self, addr: &str, code: i32, mut user: UserInfo) -> Result<()> {
        // Mask the password, because the requests of a dry run get printed.
        if self.dry_run_log.is_some() {
            user.password = user.password.map(|_| "******".to_owned());
        }
        let request = user_request(code, &user.username).with_body(user.to_wire());
        self.call(addr, request).await.map(drop)
    }

    /// Deletes a user and its policies, if it exists (3003).
    pub async fn delete_user(&self, addr: &str, name: &str) -> Result<()> {
        self.call(addr, user_request(request::AUTH_DELETE_USER, name))
            .await
            .map(drop)
    }

    /// One user (3004). mini-MQ leaves the password out.
    pub async fn user(&self, addr: &str, name: &str) -> Result<Option<UserInfo>> {
        self.fetch_optional(addr, user_request(request::AUTH_GET_USER, name))
            .await
    }

    /// The users whose names contain `filter` (3005). mini-MQ leaves the passwords out.
    pub async fn users(&self, addr: &str, filter: Option<&str>) -> Result<Vec<UserInfo>> {
        let mut header = ListUsersRequest::default();
        header.filter = filter;
        let request = Command::request_with(request::AUTH_LIST_USER, &header);
        Ok(self
            .fetch_optional(addr, request)
            .await?
            .unwrap_or_default())
    }

    /// All users with their passwords, for copying them to another broker (3005). The caller must be a user of type
    /// `Super`.
    pub async fn users_with_passwords(&self, addr: &str) -> Result<Vec<UserInfo>> {
        let mut header = ListUsersRequest::default();
        header.reveal = Some(REVEAL_PASSWORDS);
        let request = Command::request_with(request::AUTH_LIST_USER, &header);
        Ok(self
            .fetch_optional(addr, request)
            .await?
            .unwrap_or_default())
    }

    /// Adds entries to a user's policies (3007). If a policy already has an entry for the same resource, the new entry
    /// replaces it.
    pub async fn update_acl(&self, addr: &str, acl: &AclInfo) -> Result<()> {
        let request =
            Command::request_with(request::AUTH_UPDATE_ACL, &subject_header(&acl.subject));
        self.call(addr, request.with_body(acl.to_wire()))
            .await
            .map(drop)
    }

    /// Removes all entries of a subject such as `User:billing` (3008).
    pub async fn delete_acl(&self, addr: &str, subject: &str) -> Result<()> {
        let request = Command::request_with(request::AUTH_DELETE_ACL, &subject_header(subject));
        self.call(addr, request).await.map(drop)
    }

    /// Removes a subject's entry for one resource from its `Custom` or `Default` policy (3008).
    pub async fn delete_acl_entry(
        &self,
        addr: &str,
        subject: &str,
        policy_type: &str,
        resource: &str,
    ) -> Result<()> {
        let mut header = subject_header(subject);
        header.policy_type = Some(policy_type);
        header.resource = Some(resource);
        self.call(
            addr,
            Command::request_with(request::AUTH_DELETE_ACL, &header),
        )
        .await
        .map(drop)
    }

    /// The policies of a subject (3009). `None` if the subject has no entries.
    pub async fn acl(&self, addr: &str, subject: &str) -> Result<Option<AclInfo>> {
        let request = Command::request_with(request::AUTH_GET_ACL, &subject_header(subject));
        self.fetch_optional(addr, request).await
    }

    /// The entries whose subject and resource contain these texts (3010).
    pub async fn acls(
        &self,
        addr: &str,
        subject_filter: Option<&str>,
        resource_filter: Option<&str>,
    ) -> Result<Vec<AclInfo>> {
        let mut header = ListAclsRequest::default();
        header.subject_filter = subject_filter;
        header.resource_filter = resource_filter;
        let request = Command::request_with(request::AUTH_LIST_ACL, &header);
        Ok(self
            .fetch_optional(addr, request)
            .await?
            .unwrap_or_default())
    }

    /// Checks whether `user` may take an action such as `Pub` on a resource such as `Topic:Orders`, and returns the
    /// deciding rule (31050). `user` may also be an account of `plain_acl.yml`. Rules that are limited to client
    /// addresses apply only if `source_ip` is given.
    pub async fn check_access(
        &self,
        addr: &str,
        user: &str,
        action: &str,
        resource: &str,
        source_ip: Option<&str>,
    ) -> Result<AccessVerdict> {
        let mut header = CheckAccessRequest::default();
        header.username = user;
        header.action = action;
        header.resource = resource;
        header.source_ip = source_ip;
        let request = Command::request_with(request::CHECK_ACCESS, &header);
        self.fetch(addr, request, AccessVerdict::from_json).await
    }

    /// An empty body means "not found".
    async fn fetch_optional<T: FromValue>(
        &self,
        addr: &str,
        request: Command,
    ) -> Result<Option<T>> {
        let answer = self.call(addr, request).await?;
        if answer.body.is_empty() {
            return Ok(None);
        }
        body_of(addr, &answer, |bytes| {
            json::decode_with(bytes, Limits::LARGE)
        })
        .map(Some)
    }
}
