//! The in-memory table of users, with the operations behind the admin requests that manage them (codes 3001 to 3010).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::body::{AclInfo, PolicyInfo, UserInfo};
use minimq_protocol::catalog::map::Version;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;

use super::entry::{Decision, Entry, ResourcePattern, keyword_of, parse_keyword};
use super::file::Secret;
use super::policy::{POLICY_TYPES, Policies, PolicyType};

const MAX_USERS: usize = 10_000;
/// The limit per user on policy entries whose pattern ends in `*`. A check scans these entries linearly.
const MAX_PREFIX_ENTRIES: usize = 1_000;
/// Applies to names and passwords, in bytes.
const MAX_CREDENTIAL_LEN: usize = 255;
/// The keywords for `is_super`.
const USER_TYPES: [(bool, &str); 2] = [(false, "Normal"), (true, "Super")];
/// The keywords for `is_enabled`.
const USER_STATUSES: [(bool, &str); 2] = [(true, "enable"), (false, "disable")];
const ONLY_SUPER: &str = "only a Super user may create, change or delete a Super user";

/// Why a request about users is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{remark}")]
pub struct UserError {
    /// The result code that RocketMQ gives.
    pub code: i32,
    /// Cause and remedy. It holds no password.
    pub remark: String,
    pub kind: RefusalKind,
}

impl UserError {
    /// The refusal of a broker without ACL 2.0.
    #[must_use]
    pub fn switched_off() -> Self {
        let error = Self::new(
            response::SYSTEM_ERROR,
            "this broker has no users: run `minimq node` with --key, which has them (docs/operate/deploy.md). With \
             separate roles, start the broker with authenticationEnabled=true and \
             initAuthenticationUser or migrateAuthFromV1Enabled=true",
        );
        Self {
            kind: RefusalKind::AccessControlOff,
            ..error
        }
    }

    pub(super) fn new(code: i32, remark: impl Into<String>) -> Self {
        Self {
            code,
            remark: remark.into(),
            kind: RefusalKind::UserChange,
        }
    }
}

impl From<String> for UserError {
    fn from(remark: String) -> Self {
        Self::new(response::NO_PERMISSION, remark)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) password: Secret,
    pub(super) is_super: bool,
    pub(super) is_enabled: bool,
    pub(super) policies: Arc<Policies>,
}

/// All users. A method that fails changes nothing. The parameter `by_super` says whether a Super user has requested the
/// change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Users {
    pub(super) by_name: BTreeMap<String, User>,
    /// The names of users that were created at startup, from the configuration or from `plain_acl.yml`. If such a user
    /// is deleted, the next startup does not recreate it.
    pub(super) migrated: BTreeSet<String>,
    pub(super) origin: Option<CatalogOrigin>,
}

/// The state of the catalog from which the users were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CatalogOrigin {
    pub(super) version: Version,
    /// [`Users::digest`] of the users when they were read from the catalog. Distinguishes a hand-edited users file from
    /// one that is merely out of date.
    pub(super) digest: Secret,
}

impl Users {
    /// Creates a user (request 3001).
    pub fn create(&mut self, info: &UserInfo, by_super: bool) -> Result<(), UserError> {
        let name = checked_name(&info.username)?;
        let defaults = User {
            password: Secret::default(),
            is_super: false,
            is_enabled: true,
            policies: Arc::default(),
        };
        let user = defaults.with_changes(info, by_super)?;
        if self.by_name.contains_key(name) {
            return Err(format!(
                "the user {name} exists already: change it with `mqadmin user alter`"
            )
            .into());
        }
        if user.password.0.is_empty() {
            return Err(format!(
                "the new user {name} needs a password. To copy users, use copyUser of mini-MQ's mqadmin"
            )
            .into());
        }
        if self.by_name.len() >= MAX_USERS {
            return Err(format!("a broker has at most {MAX_USERS} users: delete one first").into());
        }
        self.by_name.insert(name.to_owned(), user);
        Ok(())
    }

    /// Updates a user's password, type or status (request 3002).
    pub fn update(&mut self, info: &UserInfo, by_super: bool) -> Result<(), UserError> {
        let user = self.user_mut(checked_name(&info.username)?)?;
        *user = user.with_changes(info, by_super)?;
        Ok(())
    }

    /// Deletes a user (request 3003). An unknown user is not an error.
    pub fn delete(&mut self, name: &str, by_super: bool) -> Result<(), UserError> {
        if name.trim().is_empty() {
            return Err("the username is blank".to_owned().into());
        }
        if !by_super && self.by_name.get(name).is_some_and(|user| user.is_super) {
            return Err(ONLY_SUPER.to_owned().into());
        }
        self.by_name.remove(name);
        Ok(())
    }

    /// Returns a user without its password (request 3004).
    pub fn get(&self, name: &str) -> Result<Option<UserInfo>, UserError> {
        let user = self.by_name.get(checked_name(name)?);
        let with_password = false;
        Ok(user.map(|user| user.info(name, with_password)))
    }

    /// Lists the users whose names contain `filter` (request 3005).
    pub fn list(&self, filter: &str, with_passwords: bool) -> Vec<UserInfo> {
        let users = self
            .by_name
            .iter()
            .filter(|(name, _)| name.contains(filter));
        users
            .map(|(name, user)| user.info(name, with_passwords))
            .collect()
    }

    /// Adds policy entries to a user, replacing those for the same resources (requests 3006 and 3007).
    pub fn merge_acl(&mut self, acl: &AclInfo) -> Result<(), UserError> {
        let user = self.user_mut(parse_subject(&acl.subject)?)?;
        let mut custom = Vec::new();
        let mut defaults = Vec::new();
        for policy in &acl.policies {
            let entries = match policy_type(policy.policy_type.as_deref())? {
                PolicyType::Custom => &mut custom,
                PolicyType::Default => &mut defaults,
            };
            for entry in &policy.entries {
                entries.push(Entry::parse(entry)?);
            }
        }
        if custom.is_empty() && defaults.is_empty() {
            return Err(
                "an ACL needs an entry with a resource, actions and a decision"
                    .to_owned()
                    .into(),
            );
        }
        let mut policies = Policies::clone(&user.policies);
        policies.custom.merge(custom);
        policies.default.merge(defaults);
        if policies
            .entries()
            .filter(|entry| entry.pattern.is_prefix)
            .count()
            > MAX_PREFIX_ENTRIES
        {
            return Err(format!(
                "a user has at most {MAX_PREFIX_ENTRIES} entries that end in *: use shorter prefixes"
            )
            .into());
        }
        user.policies = Arc::new(policies);
        Ok(())
    }

    /// Removes the entries for `resource` from one of a user's policies, or empties both policies if no resource is
    /// given (request 3008).
    pub fn delete_acl(
        &mut self,
        subject: &str,
        policy: Option<&str>,
        resource: Option<&str>,
    ) -> Result<(), UserError> {
        let user = self.user_mut(parse_subject(subject)?)?;
        let policy = policy_type(policy)?;
        if user.policies.entries().next().is_none() {
            return Err(format!("{subject} has no ACL").into());
        }
        let Some(resource) = non_blank(resource) else {
            user.policies = Arc::default();
            return Ok(());
        };
        let pattern = ResourcePattern::parse(resource)?;
        let mut policies = Policies::clone(&user.policies);
        policies.get_mut(policy).remove(|other| *other == pattern);
        // Fail if the resource is only in the user's other policy. RocketMQ's `mqadmin` cannot say whether it means
        // Custom or Default, and would otherwise report success while the entry stays active.
        if policies == *user.policies && policies.entries().any(|entry| entry.pattern == pattern) {
            let policy = keyword_of(&policy, &POLICY_TYPES);
            return Err(format!(
                "the entry for {pattern} is not in the {policy} policy: name the other one with --policyType of \
                 mini-MQ's mqadmin"
            )
            .into());
        }
        user.policies = Arc::new(policies);
        Ok(())
    }

    /// Returns a user's policies (request 3009).
    pub fn acl(&self, subject: &str) -> Result<Option<AclInfo>, UserError> {
        let name = parse_subject(subject)?;
        let user = self
            .by_name
            .get(name)
            .ok_or_else(|| unknown_user_error(name))?;
        let any_resource = "";
        Ok(user.acl(name, any_resource))
    }

    /// Lists the entries whose subject (`User:NAME`) and resource contain the given filters (request 3010).
    pub fn acls(&self, subject_filter: &str, resource_filter: &str) -> Vec<AclInfo> {
        self.by_name
            .iter()
            .filter_map(|(name, user)| user.acl(name, resource_filter))
            .filter(|acl| acl.subject.contains(subject_filter))
            .collect()
    }

    /// Creates a user, or updates it if it exists.
    pub fn put(&mut self, info: &UserInfo, by_super: bool) -> Result<(), UserError> {
        if self.contains(&info.username) {
            self.update(info, by_super)
        } else {
            self.create(info, by_super)
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Whether `self` and `other` agree on the password, type and status of the user `name`, or both lack that user.
    pub fn has_same_login(&self, other: &Self, name: &str) -> bool {
        let with_password = true;
        let login = |users: &Self| Some(users.by_name.get(name)?.info(name, with_password));
        login(self) == login(other)
    }

    /// Whether every user was created at startup, and none by an operator.
    pub fn are_all_initial(&self) -> bool {
        self.by_name.keys().all(|name| self.migrated.contains(name))
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.by_name
            .values()
            .flat_map(|user| user.policies.entries())
    }

    /// The number of users plus the number of Allow entries.
    pub(super) fn grant_count(&self) -> usize {
        let allowing = self
            .entries()
            .filter(|entry| entry.decision == Decision::Allow);
        self.by_name.len() + allowing.count()
    }

    /// The number of policy entries plus the number of source networks that they list.
    pub(super) fn rule_count(&self) -> usize {
        self.entries().map(|entry| 1 + entry.networks.len()).sum()
    }

    pub(super) fn user_mut(&mut self, name: &str) -> Result<&mut User, UserError> {
        self.by_name
            .get_mut(name)
            .ok_or_else(|| unknown_user_error(name))
    }
}

impl User {
    fn with_changes(&self, info: &UserInfo, by_super: bool) -> Result<Self, UserError> {
        let mut user = self.clone();
        if let Some(text) = non_blank(info.user_type.as_deref()) {
            user.is_super = parse_keyword("userType", text, &USER_TYPES)?;
            if user.is_super && !by_super {
                return Err(UserError::new(response::SYSTEM_ERROR, ONLY_SUPER));
            }
        }
        if self.is_super && !by_super {
            return Err(ONLY_SUPER.to_owned().into());
        }
        if let Some(text) = non_blank(info.user_status.as_deref()) {
            user.is_enabled = parse_keyword("userStatus", text, &USER_STATUSES)?;
        }
        if let Some(password) = &info.password {
            if password.trim().is_empty() || password.len() > MAX_CREDENTIAL_LEN {
                return Err(format!(
                    "a password is not blank, and has at most {MAX_CREDENTIAL_LEN} bytes"
                )
                .into());
            }
            user.password = Secret(password.clone());
        }
        Ok(user)
    }

    fn info(&self, name: &str, with_password: bool) -> UserInfo {
        let mut info = UserInfo::default();
        info.username = name.to_owned();
        info.password = with_password.then(|| self.password.0.clone());
        info.user_type = Some(keyword_of(&self.is_super, &USER_TYPES).to_owned());
        info.user_status = Some(keyword_of(&self.is_enabled, &USER_STATUSES).to_owned());
        info
    }

    pub(super) fn acl(&self, name: &str, resource_filter: &str) -> Option<AclInfo> {
        let mut acl = AclInfo::default();
        acl.subject = format!("User:{name}");
        for (kind, policy) in self.policies.by_precedence() {
            let mut info = PolicyInfo::default();
            info.policy_type = Some(keyword_of(&kind, &POLICY_TYPES).to_owned());
            info.entries = policy.entries().map(Entry::to_info).collect();
            info.entries
                .retain(|entry| entry.resource.contains(resource_filter));
            if !info.entries.is_empty() {
                acl.policies.push(info);
            }
        }
        (!acl.policies.is_empty()).then_some(acl)
    }
}

fn non_blank(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.trim().is_empty())
}

fn checked_name(name: &str) -> Result<&str, UserError> {
    if (1..=MAX_CREDENTIAL_LEN).contains(&name.len())
        && name == name.trim()
        && !name.contains(char::is_control)
    {
        return Ok(name);
    }
    let remark = format!(
        "a username has 1 to {MAX_CREDENTIAL_LEN} printable bytes, and no blank at either end"
    );
    Err(UserError::new(response::INVALID_PARAMETER, remark))
}

fn parse_subject(subject: &str) -> Result<&str, String> {
    match subject.split_once(':') {
        Some((kind, name)) if kind.eq_ignore_ascii_case("User") => Ok(name),
        _ => Err(format!(
            "`{subject:.MAX_CREDENTIAL_LEN$}` is no subject: write it as User:NAME"
        )),
    }
}

fn policy_type(text: Option<&str>) -> Result<PolicyType, String> {
    non_blank(text).map_or(Ok(PolicyType::Custom), |text| {
        parse_keyword("policyType", text, &POLICY_TYPES)
    })
}

fn unknown_user_error(name: &str) -> UserError {
    format!("there is no user {name:.MAX_CREDENTIAL_LEN$}: `mqadmin user list` shows the users, and `user create` adds \
             one")
        .into()
}
