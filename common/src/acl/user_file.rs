//! Reads, polls and writes `users.json`, which holds the users and policies in the JSON form of their admin requests.
//! Users are not stored in the commit log, because anyone who replicates the log would get the passwords.
//!
//! The file may be a local copy of the users in the catalog or on the master. A copy from the catalog records its
//! `origin`: the catalog version, and a digest by which edits by hand are detected.
//!
//! The *active* users are those in memory, against which requests are checked. After startup, they change in three
//! ways:
//!
//! - An admin request changes them: `save_or_revoke_in_memory`.
//! - The master or the catalog sends all users: `replace_users`.
//! - Someone else changes the file, and `poll` reloads it. A file that is invalid, or that would undo changes of the
//!   catalog, is ignored.
//!
//! A revocation of rights becomes active even if the file cannot be written. `poll` then retries the write.

use std::fmt::Write;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::catalog::map::Version;
use minimq_protocol::json::{self, BodyError, Flavour, FromValue, Limits, ToJson, Value, Writer};
use minimq_protocol::wire::signature::SigningKey;

use super::file::Secret;
use super::files::{AclFileError, FileStamp, Poll};
use super::users::{CatalogOrigin, UserError, Users};
use super::{AccessControl, audit};
use crate::atomic_file::write_private_with_backup;
use crate::user_text;

pub const USERS_FILE: &str = "users.json";
/// The size limit of the JSON. Each change writes the whole file, and a list of all entries must fit into a frame.
const MAX_LEN: usize = 8 << 20;
/// The size limit for changes that add only Deny entries or source addresses. It is higher, so that access can still be
/// restricted when the file has reached `MAX_LEN`. A change that adds no user, entry or address is never refused for
/// size.
const MAX_LEN_WITH_DENIALS: usize = 12 << 20;
/// The number of JSON values has no cap. Saving adds the optional members that a handwritten file omits, so with a cap
/// the saved file could become unreadable.
const FILE_LIMITS: Limits = Limits {
    nodes: usize::MAX,
    ..Limits::LARGE
};

pub(super) struct UserFile {
    path: PathBuf,
    /// The file's metadata at the last read or write, to detect changes. `None` if the file was missing.
    stamp: Option<FileStamp>,
    pub(super) users: Arc<Users>,
    /// Why the current content of the file could not be applied.
    pub(super) load_error: Option<String>,
    unsaved: Option<UnsavedRevocations>,
    /// Whether this is the only server that writes the file, so that any other change is an operator's. It is `false`
    /// for a filter server, which reads its broker's file, and for a master whose file lies outside its store, where
    /// other masters may use it too.
    is_only_writer: bool,
}

struct UnsavedRevocations {
    /// The users that the file held when it was last read or written.
    in_file: Arc<Users>,
    cause: String,
}

impl UserFile {
    /// A missing file means no users. A damaged file is an error. Its `.bak` is not used instead, because the backup
    /// may hold rights that were revoked.
    pub(super) fn open(path: &Path) -> Result<Self, AclFileError> {
        let stamp = FileStamp::of(path).ok();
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
            load_error: None,
            unsaved: None,
            is_only_writer: false,
        })
    }

    pub(super) fn poll(&mut self) -> Poll {
        let outcome = self.read_if_changed();
        // Do not overwrite an invalid file: it may be an edit in progress.
        if self.unsaved.is_some() && self.load_error.is_none() {
            let users = Users::clone(&self.users);
            match self.write(&users) {
                Ok(()) => audit::log_local_change("store the withdrawn rights"),
                Err(error) => self.activate_unsaved(users, error.to_string()),
            }
        }
        outcome
    }

    fn has_changed(&self) -> bool {
        FileStamp::of(&self.path).ok() != self.stamp
    }

    fn read_if_changed(&mut self) -> Poll {
        if self.load_error.is_none() && !self.has_changed() {
            return Poll::Unchanged;
        }
        self.stamp = FileStamp::of(&self.path).ok();
        match read(&self.path) {
            Ok(users) if self.is_rolled_back_by(&users) => self.refuse_rollback(),
            Ok(mut users) => {
                // Keep the record of the users that were created at startup, which the new file may lack.
                users.migrated.extend(self.users.migrated.iter().cloned());
                // A handwritten file has no origin. It inherits that of the active users, so that its differences from
                // the catalog are recognised as edits.
                if users.origin.is_none() {
                    users.origin = self
                        .users
                        .origin
                        .clone()
                        .map(CatalogOrigin::with_unknown_revision);
                }
                // The reload must not undo the unsaved revocations.
                if let Some(unsaved) = &mut self.unsaved {
                    let before = std::mem::replace(&mut unsaved.in_file, Arc::new(users.clone()));
                    users.replay_change(&before, &self.users);
                }
                self.users = Arc::new(users);
                self.load_error = None;
                audit::log_local_change(&format!("read the changed {}", self.path.display()));
                Poll::Reloaded
            }
            Err(error) => {
                let load_error = Some(error.to_string());
                if load_error != self.load_error {
                    tracing::error!("access control: the users of before stay in force: {error}");
                }
                self.load_error = load_error;
                Poll::Kept
            }
        }
    }

    /// Whether a changed file must be ignored, because it would roll the active users back to an older catalog state.
    /// For example, an old copy of the file could bring back a deleted user.
    ///
    /// An older file is still accepted if it has the same users, or if it was edited by hand and only revokes rights.
    fn is_rolled_back_by(&self, from_file: &Users) -> bool {
        let Some(active_version) = self.users.catalog_version() else {
            return false;
        };
        let is_older = match from_file.catalog_version() {
            // Another broker that shares the file may replace hand-edited users with those of the catalog.
            _ if !self.is_only_writer && self.users.are_edited() => false,
            Some(version) if version.id == active_version.id => {
                version.revision < active_version.revision
            }
            // The file comes from a different catalog. That is accepted only for a shared file, because another broker
            // may have switched to a rebuilt catalog.
            Some(_) => self.is_only_writer,
            None => true,
        };
        let is_handwritten = || from_file.origin.is_none() || from_file.are_edited();
        let only_revokes = || {
            from_file.grant_no_more_than(&self.users) && from_file.have_passwords_of(&self.users)
        };
        is_older && !from_file.has_same_users(&self.users) && !(is_handwritten() && only_revokes())
    }

    /// Keeps the active users, and records why the file is ignored. Returns `Reloaded` the first time, although no user
    /// has changed, so that a slave that watches the rules wakes up and rewrites the file.
    fn refuse_rollback(&mut self) -> Poll {
        let load_error = format!(
            "{} is older than the users in force, or not of their catalog, so it does not count. The broker writes it \
             again when it reaches the catalog or its master",
            self.path.display()
        );
        if self.load_error.as_ref() == Some(&load_error) {
            return Poll::Kept;
        }
        tracing::warn!("access control: {load_error}");
        self.load_error = Some(load_error);
        // The broker rewrites the file whenever this `Arc` is not the one that it last saved, so put the same users
        // into a new `Arc`.
        self.users = Arc::new(Users::clone(&self.users));
        Poll::Reloaded
    }

    pub(super) fn save(&mut self, users: &Users) -> Result<(), AclFileError> {
        self.check_size(users)?;
        self.write(users)
    }

    /// Like [`Self::save`], but a change that only revokes rights takes effect even if it cannot be written.
    pub(super) fn save_or_revoke_in_memory(&mut self, users: Users) -> Result<(), String> {
        self.check_size(&users).map_err(|error| error.to_string())?;
        // Try to write, unless the file is invalid and may be an edit in progress.
        let failure = self
            .load_error
            .clone()
            .or_else(|| Some(self.write(&users).err()?.to_string()));
        let Some(cause) = failure else {
            return Ok(());
        };
        // Unless revocations are unsaved, the active users are the file's last valid content.
        let differs_from_file = self.unsaved.is_some() || users != *self.users;
        if !(differs_from_file && users.grant_no_more_than(&self.users)) {
            return Err(cause);
        }
        self.activate_unsaved(users, cause);
        Ok(())
    }

    fn activate_unsaved(&mut self, users: Users, cause: String) {
        let before = std::mem::replace(&mut self.users, Arc::new(users));
        let in_file = self
            .unsaved
            .take()
            .map_or(before, |earlier| earlier.in_file);
        self.unsaved = Some(UnsavedRevocations { in_file, cause });
    }

    pub(super) fn unsaved_warning(&self) -> Option<String> {
        self.unsaved.as_ref().map(|unsaved| {
            format!(
                "a withdrawal of rights is in force but not stored, so a restart would undo it. The running broker \
                 stores it as soon as it can: {}",
                self.load_error.as_ref().unwrap_or(&unsaved.cause)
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

    /// Writes `users` unless the file is up to date, and makes them the active users.
    fn write(&mut self, users: &Users) -> Result<(), AclFileError> {
        let in_file = self
            .unsaved
            .as_ref()
            .map_or(&self.users, |unsaved| &unsaved.in_file);
        let file_has_same_users = self.load_error.is_none() && users.by_name == in_file.by_name;
        if file_has_same_users && self.unsaved.is_none() && *users == **in_file {
            return Ok(());
        }
        let content = json::encode_pretty(&UsersJson(users), Flavour::Fastjson);
        match write_private_with_backup(&self.path, &content) {
            Ok(()) => self.stamp = FileStamp::of_written(&self.path, &content),
            // The write failed, but the file already has the right users, and lacks only bookkeeping such as the
            // catalog version. Succeed, so that a read-only file stays usable.
            Err(error) if file_has_same_users => {
                tracing::warn!("cannot note where the users come from: {error}");
            }
            Err(error) => return Err(error.into()),
        }
        self.users = Arc::new(users.clone());
        self.load_error = None;
        self.unsaved = None;
        Ok(())
    }
}

/// A warning if active revocations are unsaved and would not survive a restart. Never blocks on disk I/O.
pub fn unsaved_revocation_warning(control: &AccessControl) -> Option<String> {
    control.unsaved_warning.lock().clone()
}

/// Declares that no other server writes this server's users file, so any other change was made by an operator.
pub fn declare_only_writer(control: &AccessControl) {
    if let Some(file) = &mut control.sources.lock().user_file {
        file.is_only_writer = true;
    }
}

/// Reloads the file if it has changed, for a server whose file another server writes. Costs one `stat` if nothing has
/// changed.
pub fn reload_changed_users(control: &AccessControl) {
    let mut sources = control.sources.lock();
    if sources
        .user_file
        .as_ref()
        .is_some_and(UserFile::has_changed)
    {
        control.reload(&mut sources);
    }
}

/// Saves and activates the users received from the master or the catalog. Ignores the size limits, and overwrites a
/// damaged file. Returns them as they became active, so that any later change is another `Arc`.
///
/// # Errors
/// The file cannot be written. No user is added then, but existing users are still changed or deleted, since that may
/// revoke a right.
pub fn replace_users(control: &AccessControl, mut users: Users) -> Result<Arc<Users>, UserError> {
    let mut sources = control.sources.lock();
    let file = sources.user_file()?;
    let before = file.users.clone();
    // Keep the record of the users that this broker created at startup, because its master may be configured with
    // different initial users.
    users.migrated.extend(before.migrated.iter().cloned());
    let written = file.write(&users).map_err(|error| error.to_string());
    if let Err(cause) = &written {
        users.by_name.retain(|name, _| before.contains(name));
        // Recompute the origin's digest, so that the reduced set of users does not look edited by hand.
        if let Some(origin) = users.origin.take() {
            users.set_origin(origin.version);
        }
        if users.by_name != before.by_name {
            file.activate_unsaved(users, cause.clone());
        }
    }
    let activated = file.users.clone();
    if activated.by_name != before.by_name || activated.origin != before.origin {
        let source = activated.origin.as_ref().map_or("master", |_| "catalog");
        control.activate_rules(&sources);
        audit::log_local_change(&format!("take the users and policies of the {source}"));
    }
    control.update_health(&sources);
    written?;
    Ok(activated)
}

impl Users {
    /// The content of the file, without indentation. It has the passwords.
    pub fn to_json(&self) -> Vec<u8> {
        json::encode(&UsersJson(self), Flavour::Fastjson)
    }

    /// Reads the content of the file.
    pub fn from_json(bytes: &[u8]) -> Result<Self, UserError> {
        let text = user_text::read(bytes).map_err(|error| error.to_string())?;
        let root = json::read_with(&text, FILE_LIMITS).map_err(|error| error.to_string())?;
        reject_unknown_members("", &root)?;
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
        let by_super = true;
        users
            .iter()
            .try_for_each(|user| all.create(user, by_super))?;
        acls.iter().try_for_each(|acl| all.merge_acl(acl))?;
        Ok(all)
    }

    /// Records the catalog version of these users, with a digest by which later edits are detected.
    pub(super) fn set_origin(&mut self, version: Version) {
        self.origin = Some(CatalogOrigin {
            version,
            digest: Secret(self.digest()),
        });
    }

    /// A hash of users and policies. Keep it secret, because it can be used to test guessed passwords.
    ///
    /// The hash is stored, and compared between brokers. It covers the `Debug` output of `Decision`, `Actions` and
    /// `Network`, so the names in these types must not change.
    pub fn digest(&self) -> String {
        // JSON would be too slow here, because encoding it allocates for each entry. A slave computes this hash before
        // it acknowledges more of the log, so sends may be waiting.
        let mut content = String::new();
        for (name, user) in &self.by_name {
            let _ = writeln!(
                content,
                "{name}\n{:?} {} {}",
                user.password.0, user.is_super, user.is_enabled
            );
            for (_, policy) in user.policies.by_precedence() {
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
        // An HMAC with an empty key serves as a plain hash.
        let hash = SigningKey::new("").prove(content.as_bytes());
        hash.map(|byte| format!("{byte:02x}")).concat()
    }
}

struct UsersJson<'a>(&'a Users);

impl ToJson for UsersJson<'_> {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        // The empty filters select all entries and users, and `true` includes the passwords.
        object.field("acls", &self.0.acls("", ""));
        object.field("catalog", &self.0.origin);
        object.field("migrated", &self.0.migrated);
        object.field("users", &self.0.list("", true));
        object.end();
    }
}

impl CatalogOrigin {
    /// The origin for a handwritten file that names no catalog version. The file counts as edited, but its passwords
    /// are not copied to the catalog: revision 0 makes the file older than every user there.
    fn with_unknown_revision(mut self) -> Self {
        self.version.revision = 0;
        self
    }
}

impl ToJson for CatalogOrigin {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        object.field("digest", &self.digest.0);
        object.field("id", &self.version.id);
        object.field("revision", &self.version.revision);
        object.end();
    }
}

impl FromValue for CatalogOrigin {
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

/// Rejects unknown JSON members, because a misspelt or misplaced `sourceIps` or `userStatus` would allow more than
/// intended. `parent` is the name of the member that holds `value`, or empty at the root.
fn reject_unknown_members(parent: &str, value: &Value<'_>) -> Result<(), String> {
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
            .try_for_each(|item| reject_unknown_members(parent, item)),
        Value::Object(members) => members.iter().try_for_each(|(name, value)| {
            let name = name.as_text().unwrap_or_default();
            if !known.contains(&name) {
                return Err(format!(
                    "`{name:.64}` is no member at its place: expected one of {known:?}"
                ));
            }
            reject_unknown_members(name, value)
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
