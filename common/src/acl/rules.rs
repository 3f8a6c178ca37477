//! Validates plain accounts and users, and merges them into the one table that request checks read.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use minimq_protocol::wire::signature::{Proof, SigningKey};

use super::address::AddressList;
use super::file::{RawAccount, RawAclFile, Secret};
use super::permission::Permission;
use super::plain::PlainPermissions;
use super::policy::Policies;
use super::users::{User, Users};

/// Access keys and secrets must be longer than this, counted in UTF-16 units as in Java.
const MIN_KEY_LEN_EXCLUSIVE: usize = 6;

#[derive(Debug, Clone, Default)]
pub(super) struct Rules {
    pub(super) white_list: AddressList,
    pub(super) accounts: HashMap<Arc<str>, Arc<Account>>,
}

/// A plain account or a user.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) secret: Secret,
    pub(super) signing_key: SigningKey,
    /// A hash of the secret, to detect that it has changed.
    pub(super) fingerprint: Proof,
    pub(super) white_list: AddressList,
    pub(super) admin: bool,
    pub(super) is_enabled: bool,
    pub(super) policies: Arc<Policies>,
    /// The permissions from which `policies` was translated. `None` for a user.
    pub(super) plain: Option<PlainPermissions>,
}

impl Rules {
    /// A user overrides a plain account with the same name.
    pub(super) fn add_users(&mut self, users: &Users) {
        for (name, user) in &users.by_name {
            self.accounts
                .insert(name.as_str().into(), Arc::new(Account::from_user(user)));
        }
    }

    /// Only a Super user overrides a plain account with the same name. Otherwise anyone who may create ordinary users
    /// could lock out a name server's administrators.
    pub(super) fn add_catalog_users(&mut self, users: &Users) {
        for (name, user) in &users.by_name {
            if user.is_super || !self.accounts.contains_key(name.as_str()) {
                self.accounts
                    .insert(name.as_str().into(), Arc::new(Account::from_user(user)));
            }
        }
    }

    /// Combines files in order. If several accounts have the same access key, the first counts. Calls `warn` for values
    /// that are suspicious but accepted.
    ///
    /// # Errors
    /// A message with the path, account and field of the first invalid value.
    pub(super) fn compile<'a>(
        files: impl IntoIterator<Item = (&'a Path, &'a RawAclFile)>,
        mut warn: impl FnMut(String),
    ) -> Result<Self, String> {
        let mut rules = Self::default();
        for (path, file) in files {
            for address in file.white_list() {
                let added = rules.white_list.add(address);
                added.map_err(|error| {
                    format!("{}: globalWhiteRemoteAddresses: {error}", path.display())
                })?;
            }
            for account in file.accounts() {
                let name = account.access_key.as_deref().unwrap_or_default();
                let with_location =
                    |message: String| format!("{}: account `{name}`: {message}", path.display());
                let compiled = Account::compile(account, |message| warn(with_location(message)))
                    .map_err(with_location)?;
                if rules.accounts.contains_key(name) {
                    warn(with_location(
                        "stands more than once; the first one counts".into(),
                    ));
                } else {
                    rules.accounts.insert(name.into(), Arc::new(compiled));
                }
            }
        }
        Ok(rules)
    }

    /// A hash of the rules, for comparing servers. It does not depend on the order of entries, or on the files that
    /// they come from.
    pub(super) fn digest(&self, with_secrets: bool) -> String {
        let permission_bytes = |list: &BTreeMap<Box<str>, Permission>| -> BTreeMap<_, _> {
            list.iter()
                .map(|(name, permission)| (name.clone(), permission.byte()))
                .collect()
        };
        let mut accounts = BTreeMap::new();
        let mut users = BTreeMap::new();
        for (name, account) in &self.accounts {
            let secret = with_secrets.then_some(account.fingerprint);
            if let Some(plain) = &account.plain {
                let content = (
                    secret,
                    account.white_list.sorted_entries(),
                    account.admin,
                    [plain.default_topic, plain.default_group].map(Permission::byte),
                    [&plain.topics, &plain.groups].map(permission_bytes),
                );
                accounts.insert(name, content);
            } else {
                let entries = account.policies.by_precedence().map(|(_, policy)| {
                    policy
                        .entries()
                        .map(ToString::to_string)
                        .collect::<Vec<_>>()
                });
                users.insert(name, (secret, account.admin, account.is_enabled, entries));
            }
        }
        let mut hashed_text = format!("{:?}", (self.white_list.sorted_entries(), accounts));
        // Leave out an empty map of users, so that a server without users computes the same hash as a release that does
        // not support them.
        if !users.is_empty() {
            hashed_text.push_str(&format!("{users:?}"));
        }
        // An HMAC with an empty key serves as a plain hash.
        let hash = SigningKey::new("").prove(hashed_text.as_bytes());
        hash.map(|byte| format!("{byte:02x}")).concat()
    }
}

impl Account {
    fn compile(raw: &RawAccount, mut warn: impl FnMut(String)) -> Result<Self, String> {
        let secret = raw.secret_key.as_ref().map_or("", |secret| &secret.0);
        check_length("accessKey", raw.access_key.as_deref().unwrap_or_default())?;
        check_secret(secret)?;
        let white_list =
            AddressList::parse(raw.white_remote_address.as_deref().unwrap_or_default())
                .map_err(|error| format!("whiteRemoteAddress: {error}"))?;
        let admin = raw.is_admin().unwrap_or_else(|| {
            let word = raw.admin.as_deref().unwrap_or_default();
            warn(format!(
                "admin: `{word}` counts as false; known are true and false"
            ));
            false
        });
        let mut parse_permission = |field: &str, text: &str| {
            Permission::parse(text).unwrap_or_else(|| {
                warn(format!(
                    "{field}: `{text}` counts as DENY; known are DENY, PUB, SUB, PUB|SUB"
                ));
                Permission::DENY
            })
        };
        let mut parse_default = |field, text: &Option<String>| match text.as_deref() {
            None | Some("") => Permission::DENY,
            Some(text) => parse_permission(field, text),
        };
        let default_topic = parse_default("defaultTopicPerm", &raw.default_topic_perm);
        let default_group = parse_default("defaultGroupPerm", &raw.default_group_perm);
        let mut parse_list = |field: &str, items: &Option<Vec<String>>| {
            let mut list = BTreeMap::new();
            for item in items.iter().flatten() {
                let (name, text) = split_item(item)
                    .ok_or_else(|| format!("{field}: {}", invalid_item_message(item)))?;
                list.insert(name.into(), parse_permission(field, text));
            }
            Ok::<_, String>(list)
        };
        let topics = parse_list("topicPerms", &raw.topic_perms)?;
        let groups = parse_list("groupPerms", &raw.group_perms)?;
        let permissions = PlainPermissions {
            default_topic,
            default_group,
            topics,
            groups,
        };
        let as_user = User {
            password: Secret(secret.to_owned()),
            is_super: admin,
            is_enabled: true,
            policies: Arc::new(permissions.to_policies()),
        };
        Ok(Self {
            white_list,
            plain: Some(permissions),
            ..Self::from_user(&as_user)
        })
    }

    fn from_user(user: &User) -> Self {
        let signing_key = SigningKey::new(&user.password.0);
        Self {
            secret: user.password.clone(),
            fingerprint: signing_key.prove(b"digest"),
            signing_key,
            white_list: AddressList::default(),
            admin: user.is_super,
            is_enabled: user.is_enabled,
            policies: user.policies.clone(),
            plain: None,
        }
    }
}

pub(super) fn check_secret(secret: &str) -> Result<(), String> {
    /// Those of `conf/plain_acl.yml`.
    const PUBLISHED: [&str; 2] = ["change-me-admin", "change-me-orders"];
    if PUBLISHED.contains(&secret) {
        return Err(
            "secretKey is that of the example, which anyone can read: set a secret of your own"
                .to_owned(),
        );
    }
    check_length("secretKey", secret)
}

/// The error does not show `text`, which may be a secret.
pub(super) fn check_length(field: &str, text: &str) -> Result<(), String> {
    if text.encode_utf16().take(MIN_KEY_LEN_EXCLUSIVE + 1).count() > MIN_KEY_LEN_EXCLUSIVE {
        return Ok(());
    }
    Err(format!(
        "{field} must be longer than {MIN_KEY_LEN_EXCLUSIVE} characters"
    ))
}

pub(super) fn check_permission_item(item: &str) -> Result<(), String> {
    let is_valid = split_item(item).is_some_and(|(_, text)| Permission::parse(text).is_some());
    if is_valid {
        Ok(())
    } else {
        Err(invalid_item_message(item))
    }
}

fn invalid_item_message(item: &str) -> String {
    format!("`{item}` is wrong: expected name=perm with DENY, PUB, SUB or PUB|SUB")
}

fn split_item(item: &str) -> Option<(&str, &str)> {
    let (name, permission) = item.split_once('=')?;
    let (name, permission) = (name.trim(), permission.trim());
    (!name.is_empty() && !permission.contains('=')).then_some((name, permission))
}
