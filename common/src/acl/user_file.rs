//! `users.json`, which holds users and policies in the form of their requests. They stay out of the journal, since backups
//! and slaves would get the passwords.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::json::{self, BodyError, Flavour, Limits, ToJson, Value, Writer};

use super::files::{AclFileError, Files, Poll, Stamp};
use super::users::{UserError, Users};
use super::{AclSettings, AddressList, audit};
use crate::atomic_file::write_private_with_backup;
use crate::clock::Clock;
use crate::user_text;

/// The name of the file.
pub const USERS_FILE: &str = "users.json";
/// Each change writes the whole file, and a list of all entries must fit into a frame.
const LARGEST: usize = 8 << 20;

pub(super) struct UserFile {
    path: PathBuf,
    stamp: Option<Stamp>,
    pub(super) users: Arc<Users>,
    /// Why the present content of the file is not in force.
    pub(super) fault: Option<String>,
}

impl UserFile {
    /// A missing file has no users. A damaged one is an error: its `.bak` may hold rights that were withdrawn.
    pub(super) fn open(path: &Path) -> Result<Self, AclFileError> {
        let stamp = Stamp::of(path).ok();
        let users = match read(path) {
            Err(AclFileError::Unreadable { source, .. })
                if source.kind() == ErrorKind::NotFound =>
            {
                Users::default()
            }
            other => other?,
        };
        Ok(Self {
            path: path.into(),
            stamp,
            users: Arc::new(users),
            fault: None,
        })
    }

    /// Reads the file again if something else has changed it.
    pub(super) fn poll(&mut self) -> Poll {
        let stamp = Stamp::of(&self.path).ok();
        if stamp == self.stamp && self.fault.is_none() {
            return Poll::Unchanged;
        }
        self.stamp = stamp;
        match read(&self.path) {
            Ok(users) => {
                self.users = Arc::new(users);
                self.fault = None;
                audit::own_change(&format!("read the changed {}", self.path.display()));
                Poll::Reloaded
            }
            Err(error) => {
                let fault = Some(error.to_string());
                if fault != self.fault {
                    tracing::error!("access control: the users of before stay in force: {error}");
                }
                self.fault = fault;
                Poll::Kept
            }
        }
    }

    pub(super) fn save(&mut self, users: Users) -> Result<(), AclFileError> {
        if users == *self.users {
            return Ok(());
        }
        let content = json::encode_pretty(&Content(&users), Flavour::Fastjson);
        if content.len() > LARGEST {
            return Err(AclFileError::Refused(format!(
                "users and policies may take {} MiB: delete some, or replace names by prefixes",
                LARGEST >> 20
            )));
        }
        write_private_with_backup(&self.path, &content)?;
        self.stamp = Stamp::of(&self.path).ok();
        self.users = Arc::new(users);
        Ok(())
    }
}

struct Content<'a>(&'a Users);

impl ToJson for Content<'_> {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        object.field("acls", &self.0.acls("", ""));
        object.field("migrated", &self.0.migrated);
        object.field("users", &self.0.list("", true));
        object.end();
    }
}

fn read(path: &Path) -> Result<Users, AclFileError> {
    let bytes = fs::read(path).map_err(|source| AclFileError::Unreadable {
        path: path.into(),
        source,
    })?;
    parse(&bytes).map_err(|error| {
        AclFileError::Wrong(format!(
            "{}: {error}. Correct the file, or copy it from another broker",
            path.display()
        ))
    })
}

fn parse(bytes: &[u8]) -> Result<Users, UserError> {
    let text = user_text::read(bytes).map_err(|error| error.to_string())?;
    let root = json::read_with(&text, Limits::LARGE).map_err(|error| error.to_string())?;
    check_members("", &root)?;
    let members = root.members()?;
    let mut users = Users {
        migrated: members.field(&["migrated"], Default::default)?,
        ..Users::default()
    };
    for user in members.field::<Vec<UserInfo>>(&["users"], Vec::new)? {
        users.create(&user, true)?;
    }
    for acl in members.field::<Vec<AclInfo>>(&["acls"], Vec::new)? {
        users.merge_acl(&acl)?;
    }
    Ok(users)
}

/// A misspelt or misplaced `sourceIps` or `userStatus` would let in more than was meant. `parent` is the member that has this value.
fn check_members(parent: &str, value: &Value<'_>) -> Result<(), String> {
    let known: &[&str] = match parent {
        "" => &["users", "acls", "migrated"],
        "users" => &["username", "password", "userType", "userStatus"],
        "acls" => &["subject", "policies"],
        "policies" => &["policyType", "entries"],
        "entries" => &["resource", "actions", "sourceIps", "decision"],
        _ => &[],
    };
    match value {
        Value::Array(items) => items
            .iter()
            .try_for_each(|item| check_members(parent, item)),
        Value::Object(members) => members.iter().try_for_each(|(name, value)| {
            let name = name.as_text().unwrap_or_default();
            if !known.contains(&name) {
                return Err(format!(
                    "`{name:.64}` is no member at its place: expected one of {known:?}"
                ));
            }
            check_members(name, value)
        }),
        _ => Ok(()),
    }
}

impl From<BodyError> for UserError {
    /// Leaves out the value that was found, which may be a password.
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Mismatch { at, expected, .. } => format!("{at}: expected {expected}").into(),
            other => other.to_string().into(),
        }
    }
}

/// Adds the users that a start makes, unless they exist: `configured`, and the accounts in the files of `migrate`. Without
/// `writes` it only checks them.
///
/// # Errors
/// A file cannot be read or written, or an account cannot be a user.
pub fn provide_users(
    path: &Path,
    configured: &[UserInfo],
    migrate: Option<&AclSettings>,
    writes: bool,
) -> Result<(), AclFileError> {
    let mut file = UserFile::open(path)?;
    let before = file.users.clone();
    let mut users = Users::clone(&before);
    for info in configured {
        let name = &info.username;
        match users.by_name.get(name) {
            None => users
                .create(info, true)
                .map_err(|error| no_user(name, &error))?,
            Some(user) if Some(&user.password.0) != info.password.as_ref() => {
                tracing::warn!(
                    "the user {name} keeps its password, which is not the configured one: updateUser changes it"
                );
            }
            Some(_) => {}
        }
    }
    if let Some(settings) = migrate {
        migrate_accounts(settings, &mut users)?;
    }
    if writes {
        file.save(users)?;
        for name in file
            .users
            .by_name
            .keys()
            .filter(|name| !before.by_name.contains_key(*name))
        {
            audit::own_change(&format!("create the user {name} at the start"));
        }
    }
    Ok(())
}

fn migrate_accounts(settings: &AclSettings, users: &mut Users) -> Result<(), AclFileError> {
    let (_, rules) = Files::open(
        settings.default_file.clone(),
        settings.folder.clone(),
        Clock::system(),
    )?;
    if rules.accounts.is_empty() {
        tracing::warn!(
            "migrateAuthFromV1Enabled=true, but {} has no accounts (aclFile)",
            settings.default_file.display()
        );
    }
    if rules.white_list != AddressList::default() {
        tracing::warn!(
            "globalWhiteRemoteAddresses is not migrated: it counts only with aclEnable=true"
        );
    }
    for (name, account) in &rules.accounts {
        let Some(permissions) = &account.plain else {
            continue;
        };
        if !users.migrated.insert(name.to_string()) || users.by_name.contains_key(&**name) {
            continue;
        }
        let mut info = UserInfo::default();
        info.username = name.to_string();
        info.password = Some(account.secret.0.clone());
        let created = users
            .create(&info, true)
            .and_then(|()| users.user_mut(name));
        let user = created.map_err(|error| no_user(name, &error))?;
        user.is_super = account.admin;
        user.policies = Arc::new(permissions.migrated());
        if account.white_list != AddressList::default() {
            tracing::warn!(
                "the whiteRemoteAddress of {name} is not migrated: the user must sign its requests"
            );
        }
        if account.admin && permissions.has_lists() {
            tracing::warn!(
                "the admin account {name} becomes a Super user, which topicPerms and groupPerms do not limit"
            );
        }
    }
    Ok(())
}

fn no_user(name: &str, error: &UserError) -> AclFileError {
    AclFileError::Wrong(format!("`{name}` cannot become a user: {error}"))
}
