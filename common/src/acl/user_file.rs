//! `users.json`, which holds users and policies in the form of their requests. They stay out of the journal, since whoever
//! copies the log would get the passwords.

use std::fmt::Write;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::acl_signature::SigningKey;
use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::internal::catalog::map::Version;
use minimq_protocol::json::{self, BodyError, Flavour, FromValue, Limits, ToJson, Value, Writer};

use super::file::Secret;
use super::files::{AclFileError, Poll, Stamp};
use super::users::{Origin, UserError, Users};
use super::{AccessControl, audit};
use crate::atomic_file::write_private_with_backup;
use crate::user_text;

/// The name of the file.
pub const USERS_FILE: &str = "users.json";
/// Each change writes the whole file, and a list of all entries must fit into a frame.
const MAX_LEN: usize = 8 << 20;
/// Leaves room for Deny entries in a full file. A change that adds no user, entry or address has no limit.
const MAX_LEN_WITH_DENIALS: usize = 12 << 20;
/// What was written must be readable, and writing adds the members that a handwritten file leaves out.
const FILE_LIMITS: Limits = Limits {
    nodes: usize::MAX,
    ..Limits::LARGE
};

pub(super) struct UserFile {
    path: PathBuf,
    stamp: Option<Stamp>,
    pub(super) users: Arc<Users>,
    /// Why the present content of the file is not in force.
    pub(super) fault: Option<String>,
    unstored: Option<Unstored>,
    /// See [`declare_only_writer`].
    is_only_writer: bool,
}

/// The users in force have withdrawals that the file lacks.
struct Unstored {
    /// The users when the file was last read or written.
    in_file: Arc<Users>,
    cause: String,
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
            unstored: None,
            is_only_writer: false,
        })
    }

    /// Reads the file again if something else has changed it, and stores the withdrawals that it lacks.
    pub(super) fn poll(&mut self) -> Poll {
        let outcome = self.read_if_changed();
        // A damaged file may be an edit in progress.
        if self.unstored.is_some() && self.fault.is_none() {
            let users = Users::clone(&self.users);
            match self.write(&users) {
                Ok(()) => audit::own_change("store the withdrawn rights"),
                Err(error) => self.keep_unstored(users, error.to_string()),
            }
        }
        outcome
    }

    /// Whether the file was written, replaced or removed since this server last read or wrote it.
    fn has_changed(&self) -> bool {
        Stamp::of(&self.path).ok() != self.stamp
    }

    fn read_if_changed(&mut self) -> Poll {
        if self.fault.is_none() && !self.has_changed() {
            return Poll::Unchanged;
        }
        self.stamp = Stamp::of(&self.path).ok();
        match read(&self.path) {
            Ok(users) if self.is_rolled_back_by(&users) => self.refuse_rollback(),
            Ok(mut users) => {
                // A generated file may lack these names.
                users.migrated.extend(self.users.migrated.iter().cloned());
                if users.origin.is_none() {
                    users.origin = self.users.origin.clone().map(Origin::of_unknown_age);
                }
                if let Some(unstored) = &mut self.unstored {
                    let before = std::mem::replace(&mut unstored.in_file, Arc::new(users.clone()));
                    users.reapply(&before, &self.users);
                }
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

    /// Whether `read` is older than the catalog's users that are in force. Such a file counts only if it was edited to withdraw rights.
    fn is_rolled_back_by(&self, read: &Users) -> bool {
        let Some(own) = self.users.catalog_version() else {
            return false;
        };
        // For a server that only reads the file, its broker may have undone an edit, or have gone over to a rebuilt catalog.
        let is_older = match read.catalog_version() {
            _ if !self.is_only_writer && self.users.are_edited() => false,
            Some(version) if version.id == own.id => version.revision < own.revision,
            Some(_) => self.is_only_writer,
            None => true,
        };
        let is_handwritten = || read.origin.is_none() || read.are_edited();
        let only_withdraws =
            || read.grant_no_more_than(&self.users) && read.have_passwords_of(&self.users);
        is_older && !read.has_same_users(&self.users) && !(is_handwritten() && only_withdraws())
    }

    fn refuse_rollback(&mut self) -> Poll {
        let fault = format!(
            "{} is older than the users in force, or not of their catalog, so it does not count. The broker writes it again when it \
             reaches the catalog or its master",
            self.path.display()
        );
        if self.fault.as_ref() == Some(&fault) {
            return Poll::Kept;
        }
        tracing::warn!("access control: {fault}");
        self.fault = Some(fault);
        // Masters and slaves repair their file when the users in force are another instance than the one that they have stored.
        self.users = Arc::new(Users::clone(&self.users));
        Poll::Reloaded
    }

    /// Stores a change that is within the limits.
    pub(super) fn save(&mut self, users: &Users) -> Result<(), AclFileError> {
        self.check_size(users)?;
        self.write(users)
    }

    /// As [`Self::save`], but a withdrawal that cannot be stored counts all the same.
    pub(super) fn save_or_withdraw(&mut self, users: Users) -> Result<(), String> {
        self.check_size(&users).map_err(|error| error.to_string())?;
        let failure = self
            .fault
            .clone()
            .or_else(|| Some(self.write(&users).err()?.to_string()));
        let Some(cause) = failure else {
            return Ok(());
        };
        let differs_from_file = self.unstored.is_some() || users != *self.users;
        if !(differs_from_file && users.grant_no_more_than(&self.users)) {
            return Err(cause);
        }
        self.keep_unstored(users, cause);
        Ok(())
    }

    fn keep_unstored(&mut self, users: Users, cause: String) {
        let before = std::mem::replace(&mut self.users, Arc::new(users));
        let in_file = self
            .unstored
            .take()
            .map_or(before, |earlier| earlier.in_file);
        self.unstored = Some(Unstored { in_file, cause });
    }

    pub(super) fn why_unstored(&self) -> Option<String> {
        self.unstored.as_ref().map(|unstored| {
            format!(
                "a withdrawal of rights is in force but not stored, so a restart would undo it. The running broker stores it as soon \
                 as it can: {}",
                self.fault.as_ref().unwrap_or(&unstored.cause)
            )
        })
    }

    fn check_size(&self, users: &Users) -> Result<(), AclFileError> {
        let limit = if users.grant_count() > self.users.grant_count() {
            Some(MAX_LEN)
        } else {
            (users.rule_count() > self.users.rule_count()).then_some(MAX_LEN_WITH_DENIALS)
        };
        if let Some(limit) = limit
            && users.to_json().len() > limit
        {
            return Err(AclFileError::Refused(format!(
                "users and policies may take {} MiB: delete some, or replace names by prefixes",
                limit >> 20
            )));
        }
        Ok(())
    }

    fn write(&mut self, users: &Users) -> Result<(), AclFileError> {
        let in_file = self
            .unstored
            .as_ref()
            .map_or(&self.users, |unstored| &unstored.in_file);
        let is_in_file = self.fault.is_none() && users.by_name == in_file.by_name;
        if is_in_file && self.unstored.is_none() && *users == **in_file {
            return Ok(());
        }
        let content = json::encode_pretty(&Content(users), Flavour::Fastjson);
        match write_private_with_backup(&self.path, &content) {
            Ok(()) => self.stamp = Stamp::of(&self.path).ok(),
            // A read-only file with the right users is usable.
            Err(error) if is_in_file => {
                tracing::warn!("cannot note where the users come from: {error}");
            }
            Err(error) => return Err(error.into()),
        }
        self.users = Arc::new(users.clone());
        self.fault = None;
        self.unstored = None;
        Ok(())
    }
}

/// Why withdrawals that are in force would not survive a restart. It does not wait for the disk.
pub fn why_unstored(control: &AccessControl) -> Option<String> {
    control.unstored.lock().clone()
}

/// No other server writes this one's file of users, so only an operator can have changed it.
pub fn declare_only_writer(control: &AccessControl) {
    if let Some(file) = &mut control.stored.lock().user_file {
        file.is_only_writer = true;
    }
}

/// Reads the file now if it has changed, for a server that shares it with the one that writes it. Otherwise this costs one `stat`.
pub fn reload_changed_users(control: &AccessControl) {
    let mut stored = control.stored.lock();
    if stored.user_file.as_ref().is_some_and(UserFile::has_changed) {
        control.reload(&mut stored);
    }
}

/// Stores the users of a master or a catalog, and puts them in force, whatever their size, and even if the file is damaged.
///
/// # Errors
/// The file cannot be written. No user is added then, but the others are changed or deleted, since that may withdraw a right.
pub fn replace_users(control: &AccessControl, mut users: Users) -> Result<(), UserError> {
    let mut stored = control.stored.lock();
    let file = stored.user_file()?;
    let before = file.users.clone();
    // The keys of this broker may name other users than those of its master.
    users.migrated.extend(before.migrated.iter().cloned());
    let written = file.write(&users).map_err(|error| error.to_string());
    if let Err(cause) = &written {
        users.by_name.retain(|name, _| before.contains(name));
        if let Some(origin) = users.origin.take() {
            users.set_origin(origin.version);
        }
        if users.by_name != before.by_name {
            file.keep_unstored(users, cause.clone());
        }
    }
    if file.users.by_name != before.by_name || file.users.origin != before.origin {
        let source = file.users.origin.as_ref().map_or("master", |_| "catalog");
        control.put_in_force(&stored);
        audit::own_change(&format!("take the users and policies of the {source}"));
    }
    control.update_health(&stored);
    Ok(written?)
}

impl Users {
    /// The content of the file, without indentation. It has the passwords.
    pub fn to_json(&self) -> Vec<u8> {
        json::encode(&Content(self), Flavour::Fastjson)
    }

    /// Reads the content of the file.
    pub fn from_json(bytes: &[u8]) -> Result<Self, UserError> {
        let text = user_text::read(bytes).map_err(|error| error.to_string())?;
        let root = json::read_with(&text, FILE_LIMITS).map_err(|error| error.to_string())?;
        check_members("", &root)?;
        let members = root.members()?;
        let users: Vec<UserInfo> = members.field(&["users"], Vec::new)?;
        let acls: Vec<AclInfo> = members.field(&["acls"], Vec::new)?;
        Ok(Self {
            migrated: members.field(&["migrated"], Default::default)?,
            origin: members.field(&["catalog"], || None)?,
            ..Self::from_lists(&users, &acls)?
        })
    }

    /// The reverse of [`Users::list`] and [`Users::acls`].
    pub fn from_lists(users: &[UserInfo], acls: &[AclInfo]) -> Result<Self, UserError> {
        let mut all = Self::default();
        users.iter().try_for_each(|user| all.create(user, true))?;
        acls.iter().try_for_each(|acl| all.merge_acl(acl))?;
        Ok(all)
    }

    pub(super) fn set_origin(&mut self, version: Version) {
        self.origin = Some(Origin {
            version,
            digest: Secret(self.digest()),
        });
    }

    /// A hash of users and policies. It is a secret, because guesses of passwords can be tested against it.
    pub fn digest(&self) -> String {
        // Not the JSON, which allocates for each entry: sends wait while a slave computes this.
        let mut content = String::new();
        for (name, user) in &self.by_name {
            let _ = writeln!(
                content,
                "{name}\n{:?} {} {}",
                user.password.0, user.is_super, user.is_enabled
            );
            for (_, policy) in user.policies.both() {
                for entry in policy.entries() {
                    let _ = writeln!(
                        content,
                        "{} {:?} {:?} {:?}",
                        entry.pattern, entry.decision, entry.actions, entry.networks
                    );
                }
                content.push('\n');
            }
        }
        let hash = SigningKey::new("").prove(content.as_bytes());
        hash.map(|byte| format!("{byte:02x}")).concat()
    }
}

struct Content<'a>(&'a Users);

impl ToJson for Content<'_> {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        object.field("acls", &self.0.acls("", ""));
        object.field("catalog", &self.0.origin);
        object.field("migrated", &self.0.migrated);
        object.field("users", &self.0.list("", true));
        object.end();
    }
}

impl Origin {
    /// For a file that has replaced one with this origin, and names none. It counts as edited, and its passwords as old.
    fn of_unknown_age(mut self) -> Self {
        self.version.revision = 0;
        self
    }
}

impl ToJson for Origin {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        object.field("digest", &self.digest.0);
        object.field("id", &self.version.id);
        object.field("revision", &self.version.revision);
        object.end();
    }
}

impl FromValue for Origin {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let digest = Secret(value.members()?.field(&["digest"], String::new)?);
        Ok(Version::from_value(value)?.map(|version| Self { version, digest }))
    }
}

fn read(path: &Path) -> Result<Users, AclFileError> {
    let bytes = fs::read(path).map_err(|source| AclFileError::Unreadable {
        path: path.into(),
        source,
    })?;
    Users::from_json(&bytes).map_err(|error| {
        AclFileError::Wrong(format!(
            "{}: {error}. Correct the file, or copy it from another broker",
            path.display()
        ))
    })
}

/// A misspelt or misplaced `sourceIps` or `userStatus` would let in more than was meant. `parent` is the member that has this value.
fn check_members(parent: &str, value: &Value<'_>) -> Result<(), String> {
    let known: &[&str] = match parent {
        "" => &["users", "acls", "migrated", "catalog"],
        "catalog" => &["id", "revision", "digest"],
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
