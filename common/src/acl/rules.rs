//! The rules of all ACL files together. A check neither reads a file nor allocates.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use minimq_protocol::acl_signature::SigningKey;

use super::address::AddressList;
use super::file::{AccountText, FileText};
use super::needs::{DEAD_LETTER_PREFIX, Need, RETRY_PREFIX, Resource};
use super::permission::Permission;
use super::{AclError, TRACE_TOPIC};

/// Access keys and secrets must be longer than this, counted in UTF-16 units as in Java.
const LONGER_THAN: usize = 6;

/// The rules in force.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) white_list: AddressList,
    pub(super) accounts: HashMap<Box<str>, Account>,
}

/// One account.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) signing_key: SigningKey,
    pub(super) white_list: AddressList,
    pub(super) admin: bool,
    default_topic: Permission,
    default_group: Permission,
    topics: HashMap<Box<str>, Permission>,
    groups: HashMap<Box<str>, Permission>,
}

impl Rules {
    /// Combines files in order. If several have the same access key, the first entry counts. Reports what is unusual
    /// but not wrong to `warn`.
    ///
    /// # Errors
    /// Path, account and field of an error.
    pub(super) fn of<'a>(
        files: impl IntoIterator<Item = (&'a Path, &'a FileText)>,
        mut warn: impl FnMut(String),
    ) -> Result<Self, String> {
        let mut rules = Self::default();
        for (path, text) in files {
            for address in text.white_list() {
                let added = rules.white_list.add(address);
                added.map_err(|error| {
                    format!("{}: globalWhiteRemoteAddresses: {error}", path.display())
                })?;
            }
            for account in text.accounts() {
                let name = account.access_key.as_deref().unwrap_or_default();
                let in_file =
                    |message: String| format!("{}: account `{name}`: {message}", path.display());
                let compiled =
                    Account::of(account, |message| warn(in_file(message))).map_err(in_file)?;
                if rules.accounts.contains_key(name) {
                    warn(in_file(
                        "stands more than once; the first one counts".into(),
                    ));
                } else {
                    rules.accounts.insert(name.into(), compiled);
                }
            }
        }
        Ok(rules)
    }

    /// A hash that does not depend on the order of entries, or on their files.
    pub(super) fn digest(&self, with_secrets: bool) -> String {
        let sorted = |list: &HashMap<Box<str>, Permission>| -> BTreeMap<_, _> {
            list.iter()
                .map(|(name, has)| (name.clone(), has.byte()))
                .collect()
        };
        let accounts = self.accounts.iter().map(|(name, account)| {
            let content = (
                with_secrets.then(|| account.signing_key.prove(b"digest")),
                account.white_list.sorted(),
                account.admin,
                [account.default_topic, account.default_group].map(Permission::byte),
                [&account.topics, &account.groups].map(sorted),
            );
            (name, content)
        });
        let all = (
            self.white_list.sorted(),
            accounts.collect::<BTreeMap<_, _>>(),
        );
        let hash = SigningKey::new("").prove(format!("{all:?}").as_bytes());
        hash.map(|byte| format!("{byte:02x}")).concat()
    }
}

impl Account {
    fn of(text: &AccountText, mut warn: impl FnMut(String)) -> Result<Self, String> {
        let secret = text.secret_key.as_ref().map_or("", |secret| &secret.0);
        check_length("accessKey", text.access_key.as_deref().unwrap_or_default())?;
        check_length("secretKey", secret)?;
        let white_list =
            AddressList::parse(text.white_remote_address.as_deref().unwrap_or_default())
                .map_err(|error| format!("whiteRemoteAddress: {error}"))?;
        let admin = text.is_admin().unwrap_or_else(|| {
            let word = text.admin.as_deref().unwrap_or_default();
            warn(format!(
                "admin: `{word}` counts as false; known are true and false"
            ));
            false
        });
        let mut permission = |field: &str, text: &str| {
            Permission::parse(text).unwrap_or_else(|| {
                warn(format!(
                    "{field}: `{text}` counts as DENY; known are DENY, PUB, SUB, PUB|SUB"
                ));
                Permission::DENY
            })
        };
        let mut default = |field, text: &Option<String>| match text.as_deref() {
            None | Some("") => Permission::DENY,
            Some(text) => permission(field, text),
        };
        let default_topic = default("defaultTopicPerm", &text.default_topic_perm);
        let default_group = default("defaultGroupPerm", &text.default_group_perm);
        let mut list = |field: &str, items: &Option<Vec<String>>| {
            let mut list = HashMap::new();
            for item in items.iter().flatten() {
                let (name, text) =
                    split_item(item).ok_or_else(|| format!("{field}: {}", not_an_item(item)))?;
                list.insert(name.into(), permission(field, text));
            }
            Ok::<_, String>(list)
        };
        let topics = list("topicPerms", &text.topic_perms)?;
        let groups = list("groupPerms", &text.group_perms)?;
        Ok(Self {
            signing_key: SigningKey::new(secret),
            white_list,
            admin,
            default_topic,
            default_group,
            topics,
            groups,
        })
    }

    /// Whether it is an admin without permissions of its own for topics or groups. Such an account may do everything.
    fn is_unlimited(&self) -> bool {
        self.admin && self.topics.is_empty() && self.groups.is_empty()
    }

    /// Refuses the first need that this account does not satisfy.
    pub(super) fn satisfies<'a>(
        &self,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), AclError> {
        if self.is_unlimited() {
            return Ok(());
        }
        let mut needs = needs
            .into_iter()
            .filter(|need| *need != Need::publish(TRACE_TOPIC));
        needs
            .try_for_each(|need| self.has(need))
            .map_err(|resource| match resource {
                Resource::Topic(name) => AclError::NoTopicPermission(name.to_owned()),
                Resource::Group(name) => AclError::NoGroupPermission(name.to_owned()),
            })
    }

    /// Whether this account satisfies a need. If not, returns the topic or group that decided.
    fn has<'a>(&self, need: Need<'a>) -> Result<(), Resource<'a>> {
        let of_group = |name| self.groups.get(name).copied();
        let (decides, owned, needed) = match need.resource {
            Resource::Group(group) => (
                need.resource,
                of_group(group).unwrap_or(self.default_group),
                need.permission,
            ),
            Resource::Topic(topic) => {
                let listed = self.topics.get(topic).copied();
                let group = topic
                    .strip_prefix(RETRY_PREFIX)
                    .or_else(|| topic.strip_prefix(DEAD_LETTER_PREFIX));
                match (listed, group) {
                    // The topic belongs to a group and has no entry of its own: the permission on the group decides.
                    (None, Some(group)) => (
                        Resource::Group(group),
                        of_group(group).unwrap_or(self.default_group),
                        Permission::SUB,
                    ),
                    (listed, _) => (
                        need.resource,
                        listed.unwrap_or(self.default_topic),
                        need.permission,
                    ),
                }
            }
        };
        if owned.allows(needed) {
            Ok(())
        } else {
            Err(decides)
        }
    }
}

/// Refuses access keys and secrets that are too short. The error does not show them.
pub(super) fn check_length(field: &str, text: &str) -> Result<(), String> {
    if text.encode_utf16().take(LONGER_THAN + 1).count() > LONGER_THAN {
        return Ok(());
    }
    Err(format!(
        "{field} must be longer than {LONGER_THAN} characters"
    ))
}

/// Refuses an item that is not `name=perm` with a known permission.
pub(super) fn check_item(item: &str) -> Result<(), String> {
    let known = split_item(item).is_some_and(|(_, text)| Permission::parse(text).is_some());
    if known {
        Ok(())
    } else {
        Err(not_an_item(item))
    }
}

fn not_an_item(item: &str) -> String {
    format!("`{item}` is wrong: expected name=perm with DENY, PUB, SUB or PUB|SUB")
}

/// Splits `name=perm` and trims both.
fn split_item(item: &str) -> Option<(&str, &str)> {
    let (name, permission) = item.split_once('=')?;
    let (name, permission) = (name.trim(), permission.trim());
    (!name.is_empty() && !permission.contains('=')).then_some((name, permission))
}
