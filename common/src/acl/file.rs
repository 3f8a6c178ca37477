//! Reads and edits one ACL file (`PlainPermissionManager` of RocketMQ 4.9.8). Edits preserve unknown fields but lose
//! their order, and the comments, because the YAML writer drops them. The old content is kept as `.bak`.

use std::fmt;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::yaml;

type Mapping = Map<String, Value>;

const WHITE_LIST: &str = "globalWhiteRemoteAddresses";
const ACCOUNTS: &str = "accounts";
const DATA_VERSION: &str = "dataVersion";
const ACCESS_KEY: &str = "accessKey";
const SECRET_KEY: &str = "secretKey";
const WHITE_ADDRESS: &str = "whiteRemoteAddress";
const ADMIN: &str = "admin";
const DEFAULT_TOPIC_PERM: &str = "defaultTopicPerm";
const DEFAULT_GROUP_PERM: &str = "defaultGroupPerm";
const TOPIC_PERMS: &str = "topicPerms";
const GROUP_PERMS: &str = "groupPerms";

/// A secret key. Its `Debug` output hides it.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("******")
    }
}

/// The time of the last admin request that changed an ACL file, and the number of such changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct DataVersion {
    /// Milliseconds since 1970 of the last change.
    #[serde(default)]
    pub timestamp: i64,
    /// Number of changes.
    #[serde(default)]
    pub counter: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RawAccount {
    pub(super) access_key: Option<String>,
    pub(super) secret_key: Option<Secret>,
    pub(super) white_remote_address: Option<String>,
    /// Kept as text, because both `true` and `"true"` are used.
    pub(super) admin: Option<String>,
    pub(super) default_topic_perm: Option<String>,
    pub(super) default_group_perm: Option<String>,
    pub(super) topic_perms: Option<Vec<String>>,
    pub(super) group_perms: Option<Vec<String>>,
}

impl RawAccount {
    /// RocketMQ reads YAML 1.1, in which words such as `yes` and `on` are booleans, so they are accepted here too.
    /// Returns `None` for an unknown word.
    pub(super) fn is_admin(&self) -> Option<bool> {
        let word = self.admin.as_deref().unwrap_or_default();
        match word.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" | "t" | "1" => Some(true),
            "false" | "no" | "off" | "n" | "f" | "0" | "" => Some(false),
            _ => None,
        }
    }
}

/// The content of a file, before validation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RawAclFile {
    global_white_remote_addresses: Option<Vec<String>>,
    accounts: Option<Vec<RawAccount>>,
    data_version: Option<Vec<DataVersion>>,
}

impl RawAclFile {
    /// `None` if the file is empty or has only comments.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Self>, String> {
        // Scalars are read as text, so that a numeric secret keeps its spelling.
        yaml::parse::<Option<Self>>(bytes).map_err(|error| {
            let hint = yaml::syntax_hint(&String::from_utf8_lossy(bytes)).unwrap_or_default();
            format!("{error}{hint}")
        })
    }

    pub(super) fn white_list(&self) -> &[String] {
        self.global_white_remote_addresses
            .as_deref()
            .unwrap_or_default()
    }

    pub(super) fn accounts(&self) -> &[RawAccount] {
        self.accounts.as_deref().unwrap_or_default()
    }

    pub(super) fn data_version(&self) -> Option<DataVersion> {
        self.data_version
            .as_ref()
            .and_then(|list| list.first().copied())
    }
}

/// A change of an account, as requested by `UPDATE_AND_CREATE_ACL_CONFIG` (code 50). Fields that are `None` stay as
/// they are.
#[derive(Debug, Clone, Default)]
pub struct AccountUpdate {
    pub access_key: String,
    /// Required for a new account.
    pub secret_key: Option<Secret>,
    /// The account's white list. An empty text removes the list.
    pub white_remote_address: Option<String>,
    /// Unlike the other fields, this one always replaces the old value.
    pub admin: bool,
    /// Permission on topics that are not listed.
    pub default_topic_perm: Option<String>,
    /// Permission on groups that are not listed.
    pub default_group_perm: Option<String>,
    /// `name=perm` items.
    pub topic_perms: Option<Vec<String>>,
    /// `name=perm` items.
    pub group_perms: Option<Vec<String>>,
}

/// An ACL file as a generic YAML tree, so that edits preserve unknown fields.
pub(super) struct EditableAclFile {
    root: Mapping,
    version: Option<DataVersion>,
}

impl EditableAclFile {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let raw_file = RawAclFile::parse(bytes)?.unwrap_or_default();
        let root = yaml::parse::<Option<Mapping>>(bytes).map_err(|error| error.to_string())?;
        let mut document = Self {
            root: root.unwrap_or_default(),
            version: raw_file.data_version(),
        };
        // YAML reads a secret of digits as a number. Restore the text as it was written.
        for (account, raw_account) in document
            .accounts_or_insert()
            .into_iter()
            .flatten()
            .zip(raw_file.accounts())
        {
            let Value::Object(account) = account else {
                continue;
            };
            let secret = raw_account.secret_key.as_ref().map(|secret| &secret.0);
            for (name, value) in [
                (ACCESS_KEY, raw_account.access_key.as_ref()),
                (SECRET_KEY, secret),
            ] {
                if let Some(value) = value {
                    put(account, name, value.as_str());
                }
            }
            // Store `admin` as a boolean. Otherwise the YAML writer would quote a word such as `yes`, and RocketMQ does
            // not accept `"yes"`.
            if let (Some(_), Some(admin)) = (&raw_account.admin, raw_account.is_admin()) {
                put(account, ADMIN, admin);
            }
        }
        Ok(document)
    }

    pub(super) fn put_account(&mut self, update: &AccountUpdate) {
        let Some(accounts) = self.accounts_or_insert() else {
            return;
        };
        let index = match accounts
            .iter()
            .position(|account| has_access_key(account, &update.access_key))
        {
            Some(index) => index,
            None => {
                accounts.push(Value::Object(Mapping::new()));
                accounts.len() - 1
            }
        };
        let Some(Value::Object(account)) = accounts.get_mut(index) else {
            return;
        };
        put(account, ACCESS_KEY, update.access_key.as_str());
        if let Some(secret) = &update.secret_key {
            put(account, SECRET_KEY, secret.0.as_str());
        }
        put(account, ADMIN, update.admin);
        for (name, value) in [
            (WHITE_ADDRESS, &update.white_remote_address),
            (DEFAULT_TOPIC_PERM, &update.default_topic_perm),
            (DEFAULT_GROUP_PERM, &update.default_group_perm),
        ] {
            if let Some(value) = value {
                put(account, name, value.as_str());
            }
        }
        for (name, value) in [
            (TOPIC_PERMS, &update.topic_perms),
            (GROUP_PERMS, &update.group_perms),
        ] {
            if let Some(value) = value {
                put(account, name, value.clone());
            }
        }
    }

    pub(super) fn remove_account(&mut self, access_key: &str) {
        if let Some(accounts) = self.accounts_or_insert() {
            accounts.retain(|account| !has_access_key(account, access_key));
        }
    }

    pub(super) fn set_white_list(&mut self, addresses: &[String]) {
        put(&mut self.root, WHITE_LIST, addresses.to_vec());
    }

    /// The file's bytes, with the next data version.
    pub(super) fn into_bytes(mut self, now_ms: i64) -> Result<Vec<u8>, String> {
        let counter = self
            .version
            .map_or(0, |version| version.counter)
            .saturating_add(1);
        put(
            &mut self.root,
            DATA_VERSION,
            json!([{ "counter": counter, "timestamp": now_ms }]),
        );
        yaml::to_text(&self.root)
            .map(String::into_bytes)
            .map_err(|error| error.to_string())
    }

    fn accounts_or_insert(&mut self) -> Option<&mut Vec<Value>> {
        let entry = self.root.entry(ACCOUNTS).or_insert(Value::Null);
        if !entry.is_array() {
            *entry = Value::Array(Vec::new());
        }
        entry.as_array_mut()
    }
}

fn has_access_key(account: &Value, access_key: &str) -> bool {
    account.get(ACCESS_KEY).and_then(Value::as_str) == Some(access_key)
}

fn put(mapping: &mut Mapping, name: &str, value: impl Into<Value>) {
    mapping.insert(name.into(), value.into());
}
