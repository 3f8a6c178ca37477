//! Access control for the broker, the name server and the filter server. Each server passes in the rights that a
//! request needs, and [`AccessControl`] checks them. Plain accounts follow `PlainPermissionManager` of RocketMQ 4.9.8.
//!
//! A user has two policies, Custom and Default, of which Custom takes precedence. A *subject* names a user as
//! `User:NAME`.
//!
//! The files are read at startup, polled for changes, and edited by admin requests (codes 50, 51, 53 and 3001 to 3008).
//!
//! Deliberate differences from RocketMQ 4.9.8:
//!
//! * Every request that sends a message needs the publish permission (PUB).
//! * Retry and dead-letter topics are governed by the permissions on their consumer group.
//! * Changing accounts needs an admin account, and takes effect at once.
//! * In an IPv6 white-list entry, `::` is expanded before an address range is interpreted.
//!
//! Signatures themselves are computed in `minimq_protocol::wire::signature`.

mod address;
mod audit;
mod catalog;
mod check;
mod entry;
mod explain;
mod file;
mod files;
mod initial_users;
mod level;
mod needs;
mod network;
mod permission;
mod plain;
mod policy;
mod revocation;
mod right;
mod rights;
mod rules;
mod servers;
mod settings;
mod user_file;
mod users;

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use address::{AddressError, AddressList};
use arc_swap::ArcSwap;
use audit::RefusalLog;
pub use audit::{AuditedChange, audit_change_via};
pub use catalog::CatalogUsers;
pub use check::{Caller, Denied, ViaGateway};
pub use file::{AccountUpdate, DataVersion, Secret};
use files::AccountFiles;
pub use files::{AclFileError, FileVersion, Poll};
pub use initial_users::{ConfiguredUsers, create_initial_users};
pub use level::{AccessLevel, is_retry_or_dlq_topic};
use minimq_protocol::code::response;
use minimq_protocol::remark::ACL_EXCEPTION;
use minimq_protocol::wire::signature::Proof;
pub use needs::{
    BROKER_ADMIN_CODES, Need, Needs, REQUIRED_RIGHTS, Requirement, RequirementRow, Resource,
    is_declared, needs_of, requirements_of, rights_in_fields,
};
pub use network::Network;
use parking_lot::Mutex;
pub use permission::Permission;
pub use right::{Actions, PlainRequirement, Right, Target};
pub use rights::Rights;
use rules::Rules;
pub use servers::SERVER_ACCOUNTS_FILE;
pub use settings::{Exemptions, UserSettings};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use user_file::UserFile;
pub use user_file::{
    USERS_FILE, declare_only_writer, reload_changed_users, replace_users,
    unsaved_revocation_warning,
};
pub use users::{UserError, Users};

use crate::clock::Clock;

/// Topic of message traces, to which every account may publish.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// The ext field that carries [`AccessControl::digest`] in the answer to `GET_BROKER_CLUSTER_ACL_INFO`. RocketMQ does
/// not send it.
pub const DIGEST_FIELD: &str = "accountsDigest";

/// The access-control settings of a server.
#[derive(Debug, Clone)]
pub struct AclSettings {
    /// The file that new accounts go to; created if it is missing.
    pub default_file: PathBuf,
    /// A folder whose `.yml` and `.yaml` files, at any depth, are read too.
    pub folder: Option<PathBuf>,
    /// Request codes that need an admin account, such as [`BROKER_ADMIN_CODES`].
    pub admin_codes: Vec<i32>,
    /// Exceptions to `admin_codes`: each lets one non-admin account use one request code. A filter server needs one to
    /// register (code 301).
    pub grants: Vec<(i32, String)>,
}

/// The parts of a request that its check uses.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a, F> {
    pub code: i32,
    /// A closure that returns the request's header fields (`extFields`) in wire order. Called once or twice.
    pub fields: F,
    pub body: &'a [u8],
    /// Address of the sender's connection.
    pub peer: IpAddr,
}

/// Why a request is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// The address is in a global white list. Nothing else was checked.
    GlobalWhiteList,
    /// The address is in the account's white list. The signature was not checked.
    AccountWhiteList,
    /// The signature is correct and the account has the permissions, as far as the configuration requires these checks.
    Signed,
}

/// Why a request is refused. The texts are those of 4.9.8; [`AclError::remark`] returns the whole remark.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    #[error("No accessKey is configured")]
    NoAccessKey,
    #[error("No acl config for {0}")]
    UnknownAccount(String),
    /// The signature is missing or wrong.
    #[error("Check signature failed for accessKey={0}")]
    WrongSignature(String),
    /// Only admin accounts may do this.
    #[error("Need admin permission for request code={code}, but accessKey={access_key} is not")]
    NeedsAdmin { code: i32, access_key: String },
    #[error("No default permission for topic:{0}")]
    NoTopicPermission(String),
    #[error("No default permission for group:{0}")]
    NoGroupPermission(String),
}

impl AclError {
    /// Result code of the answer: SYSTEM_ERROR.
    pub const CODE: i32 = response::SYSTEM_ERROR;

    /// The remark of the answer. It starts with the name of a Java exception class, which clients look for.
    #[must_use]
    pub fn remark(&self) -> String {
        format!("{ACL_EXCEPTION}{self}")
    }
}

/// A server's access control. Checks take no lock.
pub struct AccessControl {
    rules: ArcSwap<Rules>,
    sources: Mutex<RuleSources>,
    changes: watch::Sender<()>,
    refusals: RefusalLog,
    user_file_error: Mutex<Option<String>>,
    /// Set while a revocation of rights is in effect but could not be written to the users file.
    unsaved_warning: Mutex<Option<String>>,
    admin_codes: Vec<i32>,
    grants: Vec<(i32, String)>,
    /// Whether ACL 2.0 is enabled.
    has_users: bool,
    user_settings: UserSettings,
}

/// `account_files` is `None` without plain accounts, and `user_file` is `None` without ACL 2.0.
#[derive(Default)]
struct RuleSources {
    account_files: Option<AccountFiles>,
    /// The compiled rules of `account_files` alone.
    plain_rules: Rules,
    user_file: Option<UserFile>,
    /// On a name server, the users in the catalogs. They count unless `user_file` has users.
    catalog_users: Users,
    /// The accounts with which the servers of a `minimq node` cluster call each other.
    server_accounts: Users,
}

impl RuleSources {
    fn rules(&self) -> Rules {
        let mut rules = self.plain_rules.clone();
        match &self.user_file {
            // The file comes first, because an operator may have withdrawn rights there that the catalog still has.
            Some(file) if !file.users.is_empty() => rules.add_users(&file.users),
            _ => rules.add_catalog_users(&self.catalog_users),
        }
        rules.add_users(&self.server_accounts);
        rules
    }

    fn user_file(&mut self) -> Result<&mut UserFile, UserError> {
        self.user_file.as_mut().ok_or_else(UserError::switched_off)
    }
}

impl AccessControl {
    /// Reads all files. Creates the default file if it is missing.
    ///
    /// # Errors
    /// The first error in any file. A server does not start if any rule is invalid.
    pub fn open(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        let (has_accounts, users) = (true, None);
        Self::open_kinds(settings, has_accounts, users, clock)
    }

    /// As [`AccessControl::open`], but writes nothing. For checking a configuration.
    ///
    /// # Errors
    /// As [`AccessControl::open`].
    pub fn read(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        let (has_accounts, users) = (true, None);
        Self::read_kinds(settings, has_accounts, users, clock)
    }

    /// As [`AccessControl::open`], but chooses the kinds of accounts: `has_accounts` enables plain accounts, and
    /// `users` enables ACL 2.0.
    ///
    /// # Errors
    /// The first error in any file.
    pub fn open_kinds(
        settings: AclSettings,
        has_accounts: bool,
        users: Option<UserSettings>,
        clock: Clock,
    ) -> Result<Self, AclFileError> {
        if has_accounts {
            AccountFiles::create(&settings.default_file)?;
        }
        Self::read_kinds(settings, has_accounts, users, clock)
    }

    /// As [`AccessControl::open_kinds`], but writes nothing.
    ///
    /// # Errors
    /// The first error in any file.
    pub fn read_kinds(
        mut settings: AclSettings,
        has_accounts: bool,
        users: Option<UserSettings>,
        clock: Clock,
    ) -> Result<Self, AclFileError> {
        let mut sources = RuleSources::default();
        if has_accounts {
            let (files, plain_rules) =
                AccountFiles::open(settings.default_file, settings.folder, clock)?;
            sources.account_files = Some(files);
            sources.plain_rules = plain_rules;
        }
        if let Some(users) = &users {
            sources.user_file = Some(UserFile::open(&users.file)?);
            sources.server_accounts = servers::read_server_accounts(&users.file)?;
        }
        settings.admin_codes.sort_unstable();
        Ok(Self {
            rules: ArcSwap::from_pointee(sources.rules()),
            sources: Mutex::new(sources),
            changes: watch::Sender::new(()),
            refusals: RefusalLog::default(),
            user_file_error: Mutex::default(),
            unsaved_warning: Mutex::default(),
            admin_codes: settings.admin_codes,
            grants: settings.grants,
            has_users: users.is_some(),
            // A server without a user file may still get users from a catalog, whose policies must be enforced.
            user_settings: users.unwrap_or_else(|| UserSettings {
                authorizes: true,
                ..UserSettings::default()
            }),
        })
    }

    /// Replaces the users that a name server knows from its catalogs.
    pub fn set_catalog_users(&self, users: Users) {
        let mut sources = self.sources.lock();
        if sources.catalog_users != users {
            sources.catalog_users = users;
            self.activate_rules(&sources);
        }
    }

    /// Returns a receiver that is notified whenever the rules change.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Why the current content of the users file could not be applied. `None` if it was applied.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        self.user_file_error.lock().clone()
    }

    /// Whether `access_key` is an enabled admin account, and `proof` is the HMAC of `content` under its secret.
    #[must_use]
    pub fn is_proved_admin(&self, access_key: &str, content: &[u8], proof: &Proof) -> bool {
        let rules = self.rules.load();
        let account = rules.accounts.get(access_key);
        account.is_some_and(|a| a.admin && a.is_enabled && a.signing_key.proves(content, proof))
    }

    /// Whether an address is in a global white list. This is the only check for a peer that does not sign.
    #[must_use]
    pub fn is_white_listed(&self, peer: IpAddr) -> bool {
        self.rules.load().white_list.matches(peer)
    }

    /// A hash of accounts and white lists, equal on servers with equal rules. It covers the secrets only if `requester`
    /// is an admin account, because other callers could use the hash to test guessed secrets.
    #[must_use]
    pub fn digest(&self, requester: &str) -> String {
        let rules = self.rules.load();
        rules.digest(rules.accounts.get(requester).is_some_and(|a| a.admin))
    }

    /// Whether every request is refused, because there is no account and no white list.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let rules = self.rules.load();
        rules.accounts.is_empty() && rules.white_list == AddressList::default()
    }

    /// Checks the files once and applies changes. If a file is invalid or empty, its old rules stay in force. The
    /// reason is logged once for each change of the file.
    pub fn poll(&self) -> Poll {
        // This periodic call also ends the audit log's rate-limit window.
        self.refusals.end_window_if_due();
        self.reload(&mut self.sources.lock())
    }

    fn reload(&self, sources: &mut RuleSources) -> Poll {
        let (accounts_poll, new_plain_rules) = sources
            .account_files
            .as_mut()
            .map_or((Poll::Unchanged, None), AccountFiles::poll);
        let users_poll = sources
            .user_file
            .as_mut()
            .map_or(Poll::Unchanged, UserFile::poll);
        let has_changed = new_plain_rules.is_some() || users_poll == Poll::Reloaded;
        if let Some(plain_rules) = new_plain_rules {
            audit::log_local_change("read the changed files of accounts");
            sources.plain_rules = plain_rules;
        }
        if has_changed {
            self.activate_rules(sources);
        }
        self.update_health(sources);
        // Report the more important of the two results: `Kept` (a file is unusable), then `Reloaded`, then `Unchanged`.
        match (accounts_poll, users_poll) {
            (Poll::Kept, _) | (_, Poll::Unchanged) => accounts_poll,
            _ => users_poll,
        }
    }

    /// Copies the problems of the users file to fields that health checks can read without locking `sources`.
    fn update_health(&self, sources: &RuleSources) {
        let Some(file) = &sources.user_file else {
            return;
        };
        *self.unsaved_warning.lock() = file.unsaved_warning();
        *self.user_file_error.lock() = file.load_error.as_ref().map(|fault| {
            file.unsaved_warning().unwrap_or_else(|| {
                format!("users cannot be changed, except to withdraw rights: {fault}")
            })
        });
    }

    fn activate_rules(&self, sources: &RuleSources) {
        self.rules.store(Arc::new(sources.rules()));
        self.changes.send_replace(());
    }

    /// Polls the files every `period`, until `stop` is cancelled.
    pub async fn watch(self: Arc<Self>, period: Duration, stop: CancellationToken) {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let control = Arc::clone(&self);
            if tokio::task::spawn_blocking(move || control.poll())
                .await
                .is_err()
            {
                tracing::error!(
                    "the look at the access-control files failed; the next one is tried in time"
                );
            }
        }
    }

    /// Adds or changes a plain account (request 50). Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// The change is invalid or cannot be written, and nothing is changed. Servers answer with result code 209.
    pub fn update_account(&self, update: &AccountUpdate) -> Result<(), AclFileError> {
        let name = &update.access_key;
        if self
            .users()
            .is_ok_and(|users| users.by_name.contains_key(name))
        {
            return Err(AclFileError::Refused(format!(
                "{name} is a user of ACL 2.0: change it with `mqadmin user alter` and `user grant`"
            )));
        }
        self.change_account_files(|files| files.update_account(update))
    }

    /// Deletes a plain account (request 51). Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// The account does not exist, or its file could not be written. Servers answer with result code 210.
    pub fn delete_account(&self, access_key: &str) -> Result<(), AclFileError> {
        let rules = self.rules.load_full();
        let is_user = rules
            .accounts
            .get(access_key)
            .is_some_and(|account| account.plain.is_none());
        if is_user {
            return Err(AclFileError::Refused(format!(
                "{access_key} is a user of ACL 2.0, and would keep its rights: run `mqadmin user delete` first"
            )));
        }
        self.change_account_files(|files| files.delete_account(access_key))
    }

    /// Replaces the global white list in `file`, or in the default file if `file` is `None` or empty (request 53).
    /// Takes effect at once.
    ///
    /// # Errors
    /// An entry is not an address, or the file is not in use. Servers answer with result code 211.
    pub fn update_white_list(
        &self,
        addresses: &[String],
        file: Option<&str>,
    ) -> Result<(), AclFileError> {
        self.change_account_files(|files| files.update_white_list(addresses, file))
    }

    /// The ACL files in use with their versions, the default file first (request 52).
    #[must_use]
    pub fn versions(&self) -> Vec<FileVersion> {
        let sources = self.sources.lock();
        sources
            .account_files
            .as_ref()
            .map(AccountFiles::versions)
            .unwrap_or_default()
    }

    /// The users in force, except those that no request can change.
    ///
    /// # Errors
    /// ACL 2.0 is switched off.
    pub fn users(&self) -> Result<Arc<Users>, UserError> {
        Ok(self.sources.lock().user_file()?.users.clone())
    }

    /// Whether a plain account or a user has this name.
    #[must_use]
    pub fn has_account(&self, name: &str) -> bool {
        self.rules.load().accounts.contains_key(name)
    }

    /// Whether `plain_acl.yml` is enabled and has this account, even if a user with the same name overrides it.
    #[must_use]
    pub fn has_plain_account(&self, name: &str) -> bool {
        self.sources.lock().plain_rules.accounts.contains_key(name)
    }

    /// Changes users or policies. Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// `change` fails, or the file cannot be written. Nothing is changed then, with one exception: a change that only
    /// revokes rights takes effect even if it cannot be written. The error text says so.
    pub fn change_users(
        &self,
        change: impl FnOnce(&mut Users) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        let mut sources = self.sources.lock();
        self.reload(&mut sources);
        let file = sources.user_file()?;
        let mut users = Users::clone(&file.users);
        change(&mut users)?;
        file.save_or_revoke_in_memory(users).map_err(|error| {
            UserError::new(
                response::SYSTEM_ERROR,
                format!("nothing is changed: {error}"),
            )
        })?;
        let unsaved_warning = file.unsaved_warning();
        self.activate_rules(&sources);
        self.update_health(&sources);
        unsaved_warning.map_or(Ok(()), |remark| {
            Err(UserError::new(response::SYSTEM_ERROR, remark))
        })
    }

    fn change_account_files(
        &self,
        change: impl FnOnce(&mut AccountFiles) -> Result<Rules, AclFileError>,
    ) -> Result<(), AclFileError> {
        let mut sources = self.sources.lock();
        // Reload first, so that this change does not undo a recent edit by hand.
        self.reload(&mut sources);
        let Some(files) = &mut sources.account_files else {
            return Err(AclFileError::Refused(
                "this broker has only users of ACL 2.0: see `mqadmin user create` and `user grant`"
                    .to_owned(),
            ));
        };
        if let Some(fault) = files.last_error() {
            return Err(AclFileError::Refused(format!(
                "no change while the files are not in order: {fault}"
            )));
        }
        sources.plain_rules = change(files)?;
        self.activate_rules(&sources);
        Ok(())
    }
}

impl std::fmt::Debug for AccessControl {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AccessControl")
            .field("accounts", &self.rules.load().accounts.len())
            .finish_non_exhaustive()
    }
}
