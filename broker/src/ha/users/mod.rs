//! Replicates ACL 2.0 users and policies within a broker set.
//!
//! Passwords must stay out of the commit log, so the users are sent separately over the replication connection. Three
//! rules order them relative to the log:
//!
//! 1. The master stores a change in `users.json`, and then appends a no-op record to the log.
//! 2. The master sends a slave the changed users before any data that it has read from the log after the change.
//! 3. The slave stores the users before it appends or acknowledges that log data.
//!
//! So every broker that has the no-op record has the change. The waits for slaves, the in-sync set and elections
//! therefore depend only on the log. A slave always replaces all its users by the master's, which also undoes
//! unconfirmed changes of a former master.
//!
//! The *active* users are those that access control enforces.

mod catalog;
mod change;
mod election;
mod files;
mod folder_lock;
mod receive;
mod send;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use change::LastChange;
pub(crate) use change::RequestHash;
use files::{Revision, UserFiles};
pub(crate) use folder_lock::UsersFolderLock;
use minimq_common::acl::{AccessControl, Users, declare_only_writer, unsaved_revocation_warning};
pub(super) use receive::{ReceiveError, UserReceiver};
pub(super) use send::UserSender;
use tokio::sync::watch;

use super::Replication;
use super::slave_access::SlaveAccount;
use crate::base::{Mutex, rank};
use crate::config::BrokerConfig;
use crate::log::Log;

/// This broker's copy of the users of its set.
pub(crate) struct ReplicatedUsers {
    control: Arc<AccessControl>,
    log: Arc<Log>,
    files: UserFiles,
    /// Held while the users are changed or replaced, which waits for the disk.
    state: Mutex<State, { rank::TABLE }>,
    /// The accounts with which the connected slaves have authenticated.
    slave_accounts: Mutex<Vec<Weak<SlaveAccount>>>,
    /// The [`RequestHash`] of the last change in the set.
    last_request: AtomicI64,
    last_change: Mutex<Option<LastChange>>,
    /// The revision of the users that this broker has last received from a master.
    received_revision: watch::Sender<i64>,
    /// `users.json` was missing at startup, and no master has sent the users since.
    file_was_lost: AtomicBool,
    /// This broker has sent users to a slave or received them from a master, or has learnt that its master has none.
    has_joined: AtomicBool,
    /// The name servers have reported that the set already had a master. A new member must then get that master's users
    /// before it may be elected.
    set_had_master: AtomicBool,
}

struct State {
    /// `None` until users were sent to a slave or received from a master.
    revision: Option<Revision>,
    /// The last users that were found equal to the catalog's. While they are active, they need not be compared again.
    applied_from_catalog: Weak<Users>,
}

impl ReplicatedUsers {
    /// `None` if ACL 2.0 is off.
    pub(crate) fn open(
        control: Option<&Arc<AccessControl>>,
        log: &Arc<Log>,
        config: &BrokerConfig,
    ) -> Option<Arc<Self>> {
        let control = control.filter(|control| control.users().is_ok())?.clone();
        // Masters with configured roles may share a `users.json` that lies outside their stores. In every other case
        // this broker is the file's only writer, so an outside change must be an operator's edit.
        if config.is_slave()
            || config
                .users_file()
                .starts_with(config.store_config().store_path_root_dir)
        {
            declare_only_writer(&control);
        }
        let files = UserFiles {
            users: config.users_file(),
            revision: config.users_revision_file(),
        };
        let state = State {
            revision: files.read_revision(),
            applied_from_catalog: Weak::new(),
        };
        let users = Self {
            control,
            log: log.clone(),
            files,
            has_joined: state.revision.is_some().into(),
            state: Mutex::new(state),
            slave_accounts: Mutex::default(),
            last_request: AtomicI64::new(0),
            last_change: Mutex::default(),
            received_revision: watch::Sender::new(0),
            set_had_master: AtomicBool::new(false),
            file_was_lost: config.has_lost_users().into(),
        };
        if let Some(reason) = users.missing_file_problem() {
            tracing::error!("{reason}");
        }
        Some(Arc::new(users))
    }

    pub(crate) fn active(&self) -> Arc<Users> {
        self.control.users().unwrap_or_default()
    }

    fn missing_file_problem(&self) -> Option<String> {
        (self.file_was_lost.load(Ordering::Relaxed) && self.active().is_empty()).then(|| {
            format!(
                "{} is missing. A slave gets it from its master; otherwise copy it from another member. Or delete {} \
                 and restart: the broker then takes the users of its catalog, which a node has, and without one begins \
                 with new users",
                self.files.users.display(),
                self.files.revision.display()
            )
        })
    }
}

impl Replication {
    pub(crate) fn missing_users_problem(&self) -> Option<String> {
        self.users.as_ref()?.missing_file_problem().or_else(|| {
            if !self.role.is_known() {
                // Before the first election, missing users are a problem only if they keep this broker from being
                // elected.
                return self.election_blocker();
            }
            self.is_new_slave().then(|| {
                let cause = self.master.trouble();
                format!(
                    "this slave has yet to get the users of its set: {}",
                    cause.as_deref().unwrap_or("it waits for its master")
                )
            })
        })
    }

    /// Why revocations that are in effect could not be saved, and so would not survive a restart.
    pub(crate) fn unsaved_users_problem(&self) -> Option<String> {
        unsaved_revocation_warning(self.access.as_ref()?)
    }

    /// Whether this is a slave that has received nothing from a master yet. An empty log alone does not show that,
    /// because in a new set all logs are empty.
    fn is_new_slave(&self) -> bool {
        let has_joined = |users: &Arc<ReplicatedUsers>| users.has_joined.load(Ordering::Relaxed);
        self.config.get().is_slave()
            && self.log.end() == 0
            && !self.users.as_ref().is_some_and(has_joined)
    }

    /// A problem with the users that needs an operator, but does not stop this broker from serving clients.
    pub(crate) fn users_warning(&self) -> Option<String> {
        let users = self.users.as_ref()?;
        if let Ok(Some((name, _))) = self.config.get().users.inner_account()
            && self.local_admin_account().is_none()
        {
            return Some(format!(
                "innerClientAuthenticationCredentials names {name}, which is no enabled Super user with that password, \
                 so a slave cannot copy its master with it: correct the user, or correct the key and restart"
            ));
        }
        // A quarantined file is a copy of this broker's own users from before they were replaced.
        users
            .files
            .quarantined()
            .first()
            .map(|path| files::quarantine_message(path, &users.active()))
    }

    /// The name of the account with which this broker signs its requests. `None` unless the local users accept it as an
    /// administrator. A slave needs such an account to copy its master.
    fn local_admin_account(&self) -> Option<&str> {
        let account = self.account.as_ref()?;
        let name = account.access_key();
        // Signing any content shows whether the account's secret matches the user's password.
        self.access
            .as_ref()?
            .is_proved_admin(name, b"", &account.prove(b""))
            .then_some(name)
    }
}
