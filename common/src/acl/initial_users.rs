//! Creates the initial users at broker startup: the Super users named in the configuration, and accounts migrated from
//! `plain_acl.yml`. Each name is recorded in `Users::migrated`, so that a restart does not recreate a deleted user.

use std::path::Path;
use std::sync::Arc;

use minimq_protocol::body::UserInfo;

use super::files::{AccountFiles, AclFileError};
use super::user_file::UserFile;
use super::users::{UserError, Users};
use super::{AclSettings, AddressList, audit};
use crate::clock::Clock;

/// The Super users named in a broker's configuration.
#[derive(Default)]
pub struct ConfiguredUsers {
    /// The *first administrator*: the user with which an operator sets up the other users.
    pub initial: Option<UserInfo>,
    /// The user that signs the broker's own requests.
    pub inner: Option<UserInfo>,
}

impl ConfiguredUsers {
    pub fn is_empty(&self) -> bool {
        self.initial.is_none() && self.inner.is_none()
    }

    /// Whether `users` has only users created at startup, and the first administrator still has the configured
    /// password.
    pub fn are_unchanged_in(&self, users: &Users) -> bool {
        users.are_all_initial()
            && self.initial.as_ref().is_none_or(|initial| {
                let user = users.by_name.get(&initial.username);
                user.map(|user| &user.password.0) == initial.password.as_ref()
            })
    }
}

/// Adds the `configured` users to the users file at `path`. If `migrate` is given, also adds the plain accounts from
/// the ACL files of those settings. If `persist` is false, only validates, and writes nothing.
///
/// # Errors
/// A file cannot be read or written, or an account cannot be a user.
pub fn create_initial_users(
    path: &Path,
    configured: &ConfiguredUsers,
    migrate: Option<&AclSettings>,
    persist: bool,
) -> Result<(), AclFileError> {
    let mut file = UserFile::open(path)?;
    let before = file.users.clone();
    let mut users = Users::clone(&before);
    let inner_name = configured.inner.as_ref().map(|inner| &inner.username);
    if let Some(initial) = &configured.initial {
        // Earlier releases did not record the first administrator in `migrated`, so a missing name does not rule out
        // that an operator has deleted that user. The user is therefore not created if an enabled Super user exists
        // besides the broker's own. This rule does not apply if the first administrator is also the broker's own user,
        // which the broker needs.
        let has_other_admin = users
            .by_name
            .iter()
            .any(|(name, user)| user.is_super && user.is_enabled && Some(name) != inner_name);
        if has_other_admin && Some(&initial.username) != inner_name {
            // Recording the name makes `create_once` skip this user.
            users.migrated.insert(initial.username.clone());
        }
        create_once(&mut users, initial)?;
    }
    if let Some(inner) = &configured.inner {
        create_once(&mut users, inner)?;
    }
    if let Some(settings) = migrate {
        migrate_accounts(settings, &mut users)?;
    }
    if persist {
        file.save(&users)?;
        for name in file
            .users
            .by_name
            .keys()
            .filter(|name| !before.by_name.contains_key(*name))
        {
            audit::log_local_change(&format!("create the user {name} at the start"));
        }
    }
    Ok(())
}

/// Creates the user, unless it exists or an earlier startup has recorded its name.
fn create_once(users: &mut Users, info: &UserInfo) -> Result<(), AclFileError> {
    let name = &info.username;
    let is_first_time = users.migrated.insert(name.clone());
    let by_super_user = true;
    match users.by_name.get(name) {
        None if is_first_time => users
            .create(info, by_super_user)
            .map_err(|error| invalid_user_error(name, &error))?,
        None => tracing::warn!(
            "the configured user {name} is not created, because it was deleted or another Super user exists: `mqadmin \
             user create` adds it"
        ),
        Some(user) if Some(&user.password.0) != info.password.as_ref() => tracing::warn!(
            "the user {name} keeps its password, which is not the configured one: `mqadmin user alter` changes it"
        ),
        Some(_) => {}
    }
    Ok(())
}

fn migrate_accounts(settings: &AclSettings, users: &mut Users) -> Result<(), AclFileError> {
    let (_, rules) = AccountFiles::open(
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
        let is_first_time = users.migrated.insert(name.to_string());
        if !is_first_time || users.by_name.contains_key(&**name) {
            continue;
        }
        let mut info = UserInfo::default();
        info.username = name.to_string();
        info.password = Some(account.secret.0.clone());
        let by_super_user = true;
        let created = users
            .create(&info, by_super_user)
            .and_then(|()| users.user_mut(name));
        let user = created.map_err(|error| invalid_user_error(name, &error))?;
        user.is_super = account.admin;
        user.policies = Arc::new(permissions.migrated_policies());
        if account.white_list != AddressList::default() {
            tracing::warn!(
                "the whiteRemoteAddress of {name} is not migrated: the user must sign its requests"
            );
        }
        if account.admin && permissions.has_named_permissions() {
            tracing::warn!(
                "the admin account {name} becomes a Super user, which topicPerms and groupPerms do not limit"
            );
        }
    }
    Ok(())
}

fn invalid_user_error(name: &str, error: &UserError) -> AclFileError {
    AclFileError::Wrong(format!("`{name}` cannot become a user: {error}"))
}
