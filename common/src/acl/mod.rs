//! Access control by `plain_acl.yml` (`PlainPermissionManager` of RocketMQ 4.9.8): a request with a correct
//! signature, or from a white-listed address, may do what its account allows. Used by broker, name server and filter
//! server; each passes in what a request needs.
//!
//! * [`AccessControl`]: the rules in force, and the check of a request
//! * [`needs_of`], [`Need`]: what a request needs · [`Permission`]: what an account has
//! * files are read at start, polled for changes, and changed by requests 50, 51 and 53
//!
//! Deliberate differences to 4.9.8: all requests that send need PUB, retry and dead-letter topics belong to their
//! group, changes of accounts need an admin account, changes by request take effect at once, and `::` in a white-list
//! entry is expanded before its range.
//!
//! Signatures themselves are computed in `minimq_protocol::acl_signature`.

mod address;
mod file;
mod files;
mod needs;
mod permission;
mod rules;

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use minimq_protocol::acl_signature::{ACCESS_KEY, Proof, SIGNATURE};
use minimq_protocol::header::SdkCaller;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub use address::{AddressError, AddressList};
pub use file::{AccountUpdate, DataVersion, Secret};
pub use files::{AclFileError, FileVersion, Poll};
pub use needs::{BROKER_ADMIN_CODES, Need, Needs, Resource, is_declared, needs_of};
pub use permission::Permission;

use files::Files;
use rules::Rules;

use crate::clock::Clock;

/// Topic of message traces, to which every account may publish.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// Ext field of the answer to request 52 with [`AccessControl::digest`]. RocketMQ does not send it.
pub const DIGEST_FIELD: &str = "accountsDigest";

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
    pub const CODE: i32 = minimq_protocol::code::response::SYSTEM_ERROR;

    /// Remark of the answer; clients look for the class name.
    #[must_use]
    pub fn remark(&self) -> String {
        format!("org.apache.rocketmq.acl.common.AclException: {self}")
    }
}

/// The rules in force. Checks take no lock.
pub struct AccessControl {
    rules: ArcSwap<Rules>,
    files: Mutex<Files>,
    admin_codes: Vec<i32>,
    grants: Vec<(i32, String)>,
}

impl AccessControl {
    /// Reads all files. Creates the default file if it is missing.
    ///
    /// # Errors
    /// The first error in any file. A role does not start with rules that it understands only in part.
    pub fn open(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        Files::create(&settings.default_file)?;
        Self::read(settings, clock)
    }

    /// As [`AccessControl::open`], but writes nothing. For checking a configuration.
    ///
    /// # Errors
    /// As [`AccessControl::open`].
    pub fn read(settings: AclSettings, clock: Clock) -> Result<Self, AclFileError> {
        let AclSettings {
            default_file,
            folder,
            mut admin_codes,
            grants,
        } = settings;
        admin_codes.sort_unstable();
        let (files, rules) = Files::open(default_file, folder, clock)?;
        Ok(Self {
            rules: ArcSwap::from_pointee(rules),
            files: Mutex::new(files),
            admin_codes,
            grants,
        })
    }

    /// Checks a request. Calls `needs` only if permissions decide.
    ///
    /// # Errors
    /// [`AclError`], in the order of `PlainPermissionManager`.
    pub fn check<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        let rules = self.rules.load();
        if rules.white_list.matches(request.peer) {
            return Ok(Pass::GlobalWhiteList);
        }
        let (mut access_key, mut signature) = ("", "");
        for (name, value) in (request.fields)() {
            match name {
                ACCESS_KEY => access_key = value,
                SIGNATURE => signature = value,
                _ => {}
            }
        }
        if access_key.trim().is_empty() {
            return Err(AclError::NoAccessKey);
        }
        let account = rules
            .accounts
            .get(access_key)
            .ok_or_else(|| AclError::UnknownAccount(access_key.to_owned()))?;
        if account.white_list.matches(request.peer) {
            return Ok(Pass::AccountWhiteList);
        }
        if !account
            .signing_key
            .verify((request.fields)(), request.body, signature)
        {
            return Err(AclError::WrongSignature(access_key.to_owned()));
        }
        if self.admin_codes.binary_search(&request.code).is_ok()
            && !account.admin
            && !self
                .grants
                .iter()
                .any(|(code, key)| *code == request.code && key == access_key)
        {
            return Err(AclError::NeedsAdmin {
                code: request.code,
                access_key: access_key.to_owned(),
            });
        }
        account.satisfies(needs).map(|()| Pass::Signed)
    }

    /// Checks a request that a proxy makes for an SDK client. White lists do not count, because the connection is the proxy's.
    ///
    /// # Errors
    /// As [`AccessControl::check`].
    pub fn check_sdk<'n>(
        &self,
        caller: &SdkCaller<'_>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError> {
        let rules = self.rules.load();
        let access_key = caller.access_key.ok_or(AclError::NoAccessKey)?;
        let account = rules
            .accounts
            .get(access_key)
            .ok_or_else(|| AclError::UnknownAccount(access_key.to_owned()))?;
        let (date, signature) = (
            caller.date.unwrap_or_default(),
            caller.signature.unwrap_or_default(),
        );
        if !account.signing_key.verify_date(date, signature) {
            return Err(AclError::WrongSignature(access_key.to_owned()));
        }
        account.satisfies(needs).map(|()| Pass::Signed)
    }

    /// Whether `proof` shows that its sender knows the secret of an account that may do everything.
    #[must_use]
    pub fn is_proved_admin(&self, access_key: &str, content: &[u8], proof: &Proof) -> bool {
        let rules = self.rules.load();
        let account = rules.accounts.get(access_key);
        account.is_some_and(|a| a.admin && a.signing_key.proves(content, proof))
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
        let mut files = self.files.lock();
        let (poll, rules) = files.poll();
        if let Some(rules) = rules {
            self.rules.store(Arc::new(rules));
        }
        poll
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
        self.change(|files| files.update_account(update))
    }

    /// Deletes an account (request 51). Writes the file, and takes effect at once.
    ///
    /// # Errors
    /// The account does not exist, or its file could not be written; for code 210.
    pub fn delete_account(&self, access_key: &str) -> Result<(), AclFileError> {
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
        self.files.lock().versions()
    }

    fn change(
        &self,
        change: impl FnOnce(&mut Files) -> Result<Rules, AclFileError>,
    ) -> Result<(), AclFileError> {
        let mut files = self.files.lock();
        // First apply what was edited by hand since the last check, so that this change does not undo it.
        let (poll, rules) = files.poll();
        if let Some(rules) = rules {
            self.rules.store(Arc::new(rules));
        }
        if poll == Poll::Kept {
            let fault = files.fault().unwrap_or("a file cannot be read");
            return Err(AclFileError::Refused(format!(
                "no change while the files are not in order: {fault}"
            )));
        }
        let rules = change(&mut files)?;
        self.rules.store(Arc::new(rules));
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
