//! Applies one admin request of ACL 2.0 to a table of users and policies. The caller persists and replicates the
//! result.

use minimq_common::acl::{AccessControl, UserError, Users};
use minimq_protocol::Command;
use minimq_protocol::body::{AclInfo, KvTable, UserInfo};
use minimq_protocol::code::request;
use minimq_protocol::header::{AclRequest, UserRequest};
use minimq_protocol::json::{self, FromValue, Limits};

use crate::base::Refusal;

pub(super) struct Edit<'a> {
    pub(super) control: &'a AccessControl,
    pub(super) request: &'a Command,
    /// Whether creating an identical user, or deleting an absent ACL, succeeds. Tools send each change to the master
    /// and to every slave, so the same request can arrive several times.
    pub(super) allows_repeat: bool,
    /// The accounts with which the master and its slaves sign their own requests.
    pub(super) broker_accounts: Vec<String>,
}

impl Edit<'_> {
    /// Applies the request to `users`, and returns the body of the answer.
    pub(super) fn apply(&self, users: &mut Users) -> Result<Vec<u8>, Refusal> {
        let is_signed_by_admin = self.control.is_signed_by_admin(self.request);
        match self.request.code {
            request::AUTH_CREATE_USER => self.create(users, is_signed_by_admin)?,
            request::AUTH_UPDATE_USER => {
                let user = self.parse_user()?;
                self.change_unless_broker_account(users, &user.username, |users| {
                    users.update(&user, is_signed_by_admin)
                })?;
            }
            request::AUTH_DELETE_USER => {
                let name = username(self.request)?;
                self.refuse_plain_account(name)?;
                self.change_unless_broker_account(users, name, |users| {
                    users.delete(name, is_signed_by_admin)
                })?;
            }
            request::AUTH_CREATE_ACL | request::AUTH_UPDATE_ACL => self.merge_acl(users)?,
            request::AUTH_DELETE_ACL => self.delete_acl(users)?,
            request::COPY_USERS => {
                return self.apply_each(
                    |user: &UserInfo| &user.username,
                    |user| {
                        if !users.contains(&user.username) {
                            self.refuse_plain_account(&user.username)?;
                        }
                        self.change_unless_broker_account(users, &user.username, |users| {
                            users.put(user, is_signed_by_admin)
                        })
                    },
                );
            }
            request::COPY_ACLS => {
                return self.apply_each(|acl: &AclInfo| &acl.subject, |acl| users.merge_acl(acl));
            }
            code => {
                return Err(Refusal::error(format!(
                    "request {code} is no change of users"
                )));
            }
        }
        Ok(Vec::new())
    }

    fn create(&self, users: &mut Users, is_signed_by_admin: bool) -> Result<(), Refusal> {
        let user = self.parse_user()?;
        self.refuse_plain_account(&user.username)?;
        // To detect a repeat, create the user in an empty table, and compare its password, type and status with those
        // of the existing user.
        let mut trial_table = Users::default();
        let is_repeat = trial_table.create(&user, is_signed_by_admin).is_ok()
            && trial_table.has_same_login(users, &user.username);
        if !(is_repeat && self.allows_repeat) {
            users.create(&user, is_signed_by_admin)?;
        }
        Ok(())
    }

    /// Applies `change` to the user `name`, but refuses to alter or delete an account with which brokers sign, since
    /// that would stop replication. A warning would not be enough, because RocketMQ's tools do not show warnings.
    fn change_unless_broker_account(
        &self,
        users: &mut Users,
        name: &str,
        change: impl FnOnce(&mut Users) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        if !self.broker_accounts.iter().any(|account| account == name) {
            return change(users);
        }
        // Try the change on a copy, and accept it only if it leaves the user as it was.
        let mut changed = users.clone();
        change(&mut changed)?;
        if changed.has_same_login(users, name) {
            return Ok(());
        }
        Err(format!(
            "brokers sign as {name}, so changing or deleting that user would stop replication to slaves. First create \
             another Super user, name it in innerClientAuthenticationCredentials, and restart the brokers one by one"
        ).into())
    }

    fn merge_acl(&self, users: &mut Users) -> Result<(), Refusal> {
        let header: AclRequest<'_> = self.request.header()?;
        let mut acl = AclInfo::from_json(&self.request.body).map_err(UserError::from)?;
        if acl.subject.trim().is_empty() {
            acl.subject = header.subject.unwrap_or_default().to_owned();
        }
        Ok(users.merge_acl(&acl)?)
    }

    fn delete_acl(&self, users: &mut Users) -> Result<(), Refusal> {
        let header: AclRequest<'_> = self.request.header()?;
        let subject = header.subject.unwrap_or_default();
        let already_deleted = users.acl(subject)?.is_none();
        if !(already_deleted && self.allows_repeat) {
            users.delete_acl(subject, header.policy_type, header.resource)?;
        }
        Ok(())
    }

    /// Applies each item of the body's list. Returns a table of those that are refused, with the reasons.
    fn apply_each<T: FromValue>(
        &self,
        name_of: fn(&T) -> &String,
        mut apply: impl FnMut(&T) -> Result<(), UserError>,
    ) -> Result<Vec<u8>, Refusal> {
        let items: Vec<T> =
            json::decode_with(&self.request.body, Limits::LARGE).map_err(UserError::from)?;
        let mut refused = KvTable::default();
        for item in &items {
            if let Err(error) = apply(item) {
                refused.table.insert(name_of(item).clone(), error.remark);
            }
        }
        Ok(refused.to_wire())
    }

    fn parse_user(&self) -> Result<UserInfo, Refusal> {
        let mut user = if self.request.body.is_empty() {
            UserInfo::default()
        } else {
            UserInfo::from_json(&self.request.body).map_err(UserError::from)?
        };
        user.username = username(self.request)?.to_owned();
        Ok(user)
    }

    /// Refuses the name of a plain (ACL 1.0) account in `aclFile`. A new user would shadow that account, and deleting
    /// the user would reactivate the account.
    fn refuse_plain_account(&self, name: &str) -> Result<(), UserError> {
        if self.control.has_plain_account(name) {
            return Err(format!(
                "{name} is an account of aclFile: first remove it there, or with deleteAclConfig"
            )
            .into());
        }
        Ok(())
    }
}

pub(super) fn username(request: &Command) -> Result<&str, Refusal> {
    Ok(request
        .header::<UserRequest<'_>>()?
        .username
        .unwrap_or_default())
}
