//! Access control by the accounts of `plain_acl.yml` (`PlainPermissionManager` of RocketMQ 4.9.8) and by the users of
//! ACL 2.0. Used by broker, name server and filter server; each passes in what a request needs.
//!
//! * [`AccessControl`]: the rules in force. `check` checks a request, and `audit` logs refusals and changes
//! * `policy` evaluates the entries of users, and those into which `plain` translates an account
//! * [`needs_of`], [`Need`]: what a request needs · [`Permission`]: what an account has
//! * files are read at start, polled for changes, and changed by requests 50, 51, 53 and 3001 to 3008
//!
//! Deliberate differences to 4.9.8: all requests that send need PUB, retry and dead-letter topics belong to their
//! group, changes of accounts need an admin account, changes by request take effect at once, and `::` in a white-list
//! entry is expanded before its range.
//!
//! Signatures themselves are computed in `minimq_protocol::acl_signature`.

mod address;
mod audit;
mod catalog;
mod check;
mod entry;
mod explain;
mod file;
mod files;
mod first_users;
pub mod internal;
mod level;
mod needs;
mod network;
mod permission;
mod plain;
mod policy;
mod right;
mod rights;
mod rules;
mod servers;
mod settings;
mod user_file;
mod users;
mod withdrawal;

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use minimq_protocol::acl_signature::Proof;
use minimq_protocol::code::response;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use address::{AddressError, AddressList};
pub use file::{AccountUpdate, DataVersion, Secret};
pub use files::{AclFileError, FileVersion, Poll};
pub use needs::{BROKER_ADMIN_CODES, Need, Needs, Resource, is_declared, needs_of};
pub use permission::Permission;

use audit::Refusals;
use files::Files;
use rules::Rules;
use settings::UserSettings;
use user_file::UserFile;
use users::{UserError, Users};

use crate::clock::Clock;

/// Topic of message traces, to which every account may publish.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// Ext field of the answer to request 52 with [`AccessControl::digest`]. RocketMQ does not send it.
pub const DIGEST_FIELD: &str = "accountsDigest";

const REMARK_PREFIX: &str = "org.apache.rocketmq.acl.common.AclException: ";

/// Access-control settings of a role.
#[derive(Debug, Clone)]
pub struct AclSettings {
    /// The file that new accounts go to; created if it is missing.
    pub default_file: PathBuf,
    /// A folder. All its `.yml` and `.yaml` files, at any depth, are read too.
    pub folder: Option<PathBuf>,
    /// Request codes that need an admin account, as [`BROKER_ADMIN_CODES`].
    pub admin_codes: Vec<i32>,
    /// Admin codes that one more account may use. A filter server registers (301) without an admin account.
    pub grants: Vec<(i32, String)>,
}

/// The parts of a request that its check uses.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a, F> {
    /// Request code.
    pub code: i32,
    /// Returns all ext fields in the order of the frame. Called once or twice.
    pub fields: F,
    /// The body's bytes.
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
    /// The signature is correct, and the account has the permissions.
    Signed,
}

/// Why a request is refused. The texts are those of 4.9.8; [`AclError::remark`] returns the whole remark.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    /// No `AccessKey`.
    #[error("No accessKey is configured")]
    NoAccessKey,
    /// There is no such account.
    #[error("No acl config for {0}")]
    UnknownAccount(String),
    /// The signature is missing or wrong.
    #[error("Check signature failed for accessKey={0}")]
    WrongSignature(String),
    /// Only admin accounts may do this.
    #[error("Need admin permission for request code={code}, but accessKey={access_key} is not")]
    NeedsAdmin {
        /// Request code.
        code: i32,
        /// The account.
        access_key: String,
    },
    /// The account lacks a permission on a topic.
    #[error("No default permission for topic:{0}")]
    NoTopicPermission(String),
    /// The account lacks a permission on a group.
    #[error("No default permission for group:{0}")]
    NoGroupPermission(String),
}

impl AclError {
    /// Result code of the answer: SYSTEM_ERROR.
    pub const CODE: i32 = response::SYSTEM_ERROR;

    /// Remark of the answer; clients look for the class name.
    #[must_use]
    pub fn remark(&self) -> String {
        format!("{REMARK_PREFIX}{self}")
    }
}

/// The secrets in `conf/plain_acl.yml`.
const EXAMPLE_SECRETS: [&str; 2] = ["change-me-admin", "change-me-orders"];

/// The rules in force. Checks take no lock.
pub struct AccessControl {
    rules: ArcSwap<Rules>,
    stored: Mutex<Stored>,
    changes: watch::Sender<()>,
    refusals: Refusals,
    trouble: Mutex<Option<String>>,
    unstored: Mutex<Option<String>>,
    admin_codes: Vec<i32>,
    grants: Vec<(i32, String)>,
    has_users: bool,
    user_settings: UserSettings,
}

/// The files that the rules come from. A kind that is switched off has none.
#[derive(Default)]
struct Stored {
    account_files: Option<Files>,
    accounts: Rules,
    user_file: Option<UserFile>,
    /// Users that no request can change here: the servers of a node, or at a name server the administrators of its catalogs.
    fixed_users: Users,
}

impl Stored {
    fn rules(&self) -> Rules {
        let mut rules = self.accounts.clone();
        if let Some(file) = &self.user_file {
            rules.add_users(&file.users);
        }
        rules.add_users(&self.fixed_users);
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
    /// The first error in any file. A role does not start with rules that it understands only in part.
    pub fn open(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        Self::open_kinds(settings, true, None, clock)
    }

    /// As [`AccessControl::open`], but writes nothing. For checking a configuration.
    ///
    /// # Errors
    /// As [`AccessControl::open`].
    pub fn read(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        Self::read_kinds(settings, true, None, clock)
    }

    /// As [`AccessControl::open`], with the accounts of `plain_acl.yml`, with users, or with both.
    ///
    /// # Errors
    /// As there.
    pub fn open_kinds(
        settings: AclSettings,
        has_accounts: bool,
        users: Option<UserSettings>,
        clock: Clock,
    ) -> Result<Self, AclFileError> {
        if has_accounts {
            Files::create(&settings.default_file)?;
        }
        Self::read_kinds(settings, has_accounts, users, clock)
    }

    /// As [`AccessControl::open_kinds`], but writes nothing.
    ///
    /// # Errors
    /// As there.
    pub fn read_kinds(
        mut settings: AclSettings,
        has_accounts: bool,
        users: Option<UserSettings>,
        clock: Clock,
    ) -> Result<Self, AclFileError> {
        let mut stored = Stored::default();
        if has_accounts {
            let (files, accounts) = Files::open(settings.default_file, settings.folder, clock)?;
            stored.account_files = Some(files);
            stored.accounts = accounts;
        }
        if let Some(users) = &users {
            stored.user_file = Some(UserFile::open(&users.file)?);
            stored.fixed_users = servers::read_beside(&users.file)?;
        }
        settings.admin_codes.sort_unstable();
        let control = Self {
            rules: ArcSwap::from_pointee(stored.rules()),
            stored: Mutex::new(stored),
            changes: watch::Sender::new(()),
            refusals: Refusals::default(),
            trouble: Mutex::default(),
            unstored: Mutex::default(),
            admin_codes: settings.admin_codes,
            grants: settings.grants,
            has_users: users.is_some(),
            user_settings: users.unwrap_or_default(),
        };
        if let Some(warning) = control.published_secrets() {
            tracing::warn!("{warning}");
        }
        Ok(control)
    }

    /// Names the accounts that still have a secret of the example file.
    pub(crate) fn published_secrets(&self) -> Option<String> {
        let rules = self.rules.load();
        let mut names: Vec<String> = rules
            .accounts
            .iter()
            .filter(|(_, account)| {
                account.is_enabled && EXAMPLE_SECRETS.contains(&account.secret.0.as_str())
            })
            .map(|(name, _)| name.to_string())
            .collect();
        names.sort();
        (!names.is_empty()).then(|| {
        format!(
            "anyone can sign as {}, because the secrets of the example plain_acl.yml are published: set secrets of your own",
            names.join(" and ")
        )
    })
    }

    /// Puts these users in force, each in the place of an account with its name. They replace those of an earlier call.
    #[doc(hidden)]
    pub fn set_fixed_users(&self, users: Users) {
        let mut stored = self.stored.lock();
        if stored.fixed_users != users {
            stored.fixed_users = users;
            self.put_in_force(&stored);
        }
    }

    /// Tells when other rules have come into force.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Why the content of the file of users is not in force, if it is not.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// Whether `proof` shows that its sender knows the secret of an account that may do everything.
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

    /// A hash of accounts and white lists, equal at servers with equal rules. It covers the secrets only if `asker` is
    /// an admin account, because others could test guesses against it.
    #[must_use]
    pub fn digest(&self, asker: &str) -> String {
        let rules = self.rules.load();
        rules.digest(rules.accounts.get(asker).is_some_and(|a| a.admin))
    }

    /// Whether every request is refused, because there is no account and no white list.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let rules = self.rules.load();
        rules.accounts.is_empty() && rules.white_list == AddressList::default()
    }

    /// Checks the files once and applies changes. If a file is broken or empty, its old rules stay in force, and the
    /// reason is logged once for each content.
    pub fn poll(&self) -> Poll {
        self.refusals.end_period_if_due();
        self.reload(&mut self.stored.lock())
    }

    fn reload(&self, stored: &mut Stored) -> Poll {
        let (of_accounts, accounts) = stored
            .account_files
            .as_mut()
            .map_or((Poll::Unchanged, None), Files::poll);
        let of_users = stored
            .user_file
            .as_mut()
            .map_or(Poll::Unchanged, UserFile::poll);
        let has_changed = accounts.is_some() || of_users == Poll::Reloaded;
        if let Some(accounts) = accounts {
            audit::own_change("read the changed files of accounts");
            stored.accounts = accounts;
        }
        if has_changed {
            self.put_in_force(stored);
        }
        self.update_health(stored);
        match (of_accounts, of_users) {
            (Poll::Kept, _) | (_, Poll::Unchanged) => of_accounts,
            _ => of_users,
        }
    }

    fn update_health(&self, stored: &Stored) {
        let Some(file) = &stored.user_file else {
            return;
        };
        *self.unstored.lock() = file.why_unstored();
        *self.trouble.lock() = file.fault.as_ref().map(|fault| {
            file.why_unstored().unwrap_or_else(|| {
                format!("users cannot be changed, except to withdraw rights: {fault}")
            })
        });
    }

    fn put_in_force(&self, stored: &Stored) {
        self.rules.store(Arc::new(stored.rules()));
        self.changes.send_replace(());
    }

    /// Polls until it is cancelled. RocketMQ polls every 5 s.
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

    /// Adds or changes an account (request 50). Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// What is wrong with the change, for the remark of code 209. Nothing is changed.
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
        self.change(|files| files.update_account(update))
    }

    /// Deletes an account (request 51). Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// The account does not exist, or its file could not be written; for code 210.
    pub fn delete_account(&self, access_key: &str) -> Result<(), AclFileError> {
        let rules = self.rules.load_full();
        if rules
            .accounts
            .get(access_key)
            .is_some_and(|account| account.plain.is_none())
        {
            return Err(AclFileError::Refused(format!(
                "{access_key} is a user of ACL 2.0, and would keep its rights: run `mqadmin user delete` first"
            )));
        }
        self.change(|files| files.delete_account(access_key))
    }

    /// Replaces the global white list of one file (request 53), of the default file if `file` is `None` or empty.
    /// Takes effect at once.
    ///
    /// # Errors
    /// An entry is not an address, or the file is not in use; for code 211.
    pub fn update_white_list(
        &self,
        addresses: &[String],
        file: Option<&str>,
    ) -> Result<(), AclFileError> {
        self.change(|files| files.update_white_list(addresses, file))
    }

    /// The ACL files in use with their versions, the default file first (request 52).
    #[must_use]
    pub fn versions(&self) -> Vec<FileVersion> {
        let stored = self.stored.lock();
        stored
            .account_files
            .as_ref()
            .map(Files::versions)
            .unwrap_or_default()
    }

    /// The users in force.
    ///
    /// # Errors
    /// ACL 2.0 is switched off.
    pub fn users(&self) -> Result<Arc<Users>, UserError> {
        Ok(self.stored.lock().user_file()?.users.clone())
    }

    /// Whether an account or a user has this name.
    #[doc(hidden)]
    #[must_use]
    pub fn has_account(&self, name: &str) -> bool {
        self.rules.load().accounts.contains_key(name)
    }

    /// Whether `plain_acl.yml` is in force and has this account, even if a user has taken its place.
    #[must_use]
    pub fn has_plain_account(&self, name: &str) -> bool {
        self.stored.lock().accounts.accounts.contains_key(name)
    }

    /// Changes users or policies. Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// That of `change`, or the file cannot be written. Nothing is changed, unless the error says that a withdrawal is in force.
    pub fn change_users(
        &self,
        change: impl FnOnce(&mut Users) -> Result<(), UserError>,
    ) -> Result<(), UserError> {
        let mut stored = self.stored.lock();
        self.reload(&mut stored);
        let file = stored.user_file()?;
        let mut users = Users::clone(&file.users);
        change(&mut users)?;
        file.save_or_withdraw(users).map_err(|error| {
            UserError::new(
                response::SYSTEM_ERROR,
                format!("nothing is changed: {error}"),
            )
        })?;
        let unstored = file.why_unstored();
        self.put_in_force(&stored);
        self.update_health(&stored);
        unstored.map_or(Ok(()), |remark| {
            Err(UserError::new(response::SYSTEM_ERROR, remark))
        })
    }

    fn change(
        &self,
        change: impl FnOnce(&mut Files) -> Result<Rules, AclFileError>,
    ) -> Result<(), AclFileError> {
        let mut stored = self.stored.lock();
        // First apply what was edited by hand since the last check, so that this change does not undo it.
        self.reload(&mut stored);
        let Some(files) = &mut stored.account_files else {
            return Err(AclFileError::Refused(
                "this broker has only users of ACL 2.0: see `mqadmin user create` and `user grant`"
                    .to_owned(),
            ));
        };
        if let Some(fault) = files.fault() {
            return Err(AclFileError::Refused(format!(
                "no change while the files are not in order: {fault}"
            )));
        }
        stored.accounts = change(files)?;
        self.put_in_force(&stored);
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
