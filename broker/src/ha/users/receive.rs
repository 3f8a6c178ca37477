//! A slave takes the users of its master.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::internal::{UserError, Users, replace_users};
use minimq_protocol::code::response;
use minimq_protocol::json::{self, FromValue, Limits};
use tokio::sync::watch;

use crate::base::{MasterTable, PeerError, Target, may_block};
use crate::ha::Replication;
use crate::ha::frame::UsersPart;

use super::SetUsers;
use super::files::Revision;

/// Far more than requests can create.
const MAX_LEN: usize = 64 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a slave lacks the users. "It" is the master.
#[derive(Debug, thiserror::Error)]
pub(in crate::ha) enum ReceiveError {
    #[error("this slave cannot store its users: {0}")]
    Unusable(#[from] UserError),
    #[error(
        "it refuses to list its users ({0}): set innerClientAuthenticationCredentials to one of its Super users"
    )]
    Refused(String),
    #[error("it does not list its users: {0}")]
    Call(PeerError),
}

/// The users as a master has sent them.
struct Received {
    json: Vec<u8>,
    revision: i64,
    last_request: i64,
}

enum Phase {
    /// A master that sends users does so before its log, and neither has arrived.
    Undecided,
    /// The master sends none. If it runs an earlier release, it may have some all the same.
    MustFetch,
    MustStore(Received),
    /// `stored` was in force when the master's users had been stored.
    Stored {
        received: Received,
        stored: Arc<Users>,
        changes: watch::Receiver<()>,
    },
    /// No users are expected on this connection.
    Idle,
}

/// The slave's end of one connection.
pub(in crate::ha) struct UserReceiver<'b> {
    ha: &'b Replication,
    phase: Phase,
    parts: Vec<u8>,
}

impl<'b> UserReceiver<'b> {
    pub(in crate::ha) fn new(ha: &'b Replication) -> Self {
        // A master that gets its log back after a power cut has its users on disk.
        let expects_users = ha.users.is_some() && ha.config.get().is_slave();
        Self {
            ha,
            phase: if expects_users {
                Phase::Undecided
            } else {
                Phase::Idle
            },
            parts: Vec::new(),
        }
    }

    pub(in crate::ha) fn is_undecided(&self) -> bool {
        matches!(self.phase, Phase::Undecided)
    }

    pub(in crate::ha) fn log_has_begun(&mut self) {
        if self.is_undecided() {
            self.phase = Phase::MustFetch;
        }
    }

    pub(in crate::ha) fn take(&mut self, part: &UsersPart) -> Result<(), ReceiveError> {
        if matches!(self.phase, Phase::Idle) {
            return Err(UserError::from("they were not asked for".to_owned()).into());
        }
        if self.parts.len() + part.bytes.len() > MAX_LEN {
            let remark = format!("they take more than {} MiB: delete some", MAX_LEN >> 20);
            return Err(UserError::from(remark).into());
        }
        self.parts.extend_from_slice(&part.bytes);
        if part.is_last {
            self.phase = Phase::MustStore(Received {
                json: std::mem::take(&mut self.parts),
                revision: part.revision,
                last_request: part.last_request,
            });
        }
        Ok(())
    }

    /// Returns when an edit of this slave's file has displaced the master's users. [`Self::store`] then undoes it.
    pub(in crate::ha) async fn edited(&mut self) {
        let (
            Some(users),
            Phase::Stored {
                stored, changes, ..
            },
        ) = (&self.ha.users, &mut self.phase)
        else {
            return std::future::pending().await;
        };
        while changes.changed().await.is_ok() && Arc::ptr_eq(stored, &users.in_force()) {}
        if let Phase::Stored { received, .. } = std::mem::replace(&mut self.phase, Phase::Idle) {
            self.phase = Phase::MustStore(received);
        }
    }

    /// Stores what has arrived, and puts it in force.
    ///
    /// It blocks this task, because another thread could go on writing after this broker has become master.
    pub(in crate::ha) async fn store(&mut self) -> Result<(), ReceiveError> {
        let Some(users) = &self.ha.users else {
            return Ok(());
        };
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::MustFetch => {
                if let Some(theirs) = self.fetch().await? {
                    may_block(|| users.adopt(theirs, 0, self.ha.is_new_slave()))?;
                }
            }
            Phase::MustStore(received) => {
                let changes = users.control.changes();
                users
                    .last_request
                    .store(received.last_request, Ordering::Release);
                may_block(|| {
                    let theirs = Users::from_json(&received.json)?;
                    users.adopt(theirs, received.revision, self.ha.is_new_slave())
                })?;
                self.phase = Phase::Stored {
                    received,
                    stored: users.in_force(),
                    changes,
                };
            }
            unchanged => self.phase = unchanged,
        }
        users.has_joined.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// An upgrade makes a slave master before the master is upgraded. Without this, the slave's file would replace the master's.
    async fn fetch(&self) -> Result<Option<Users>, ReceiveError> {
        let Some(master) = self.ha.master.places() else {
            return Ok(None);
        };
        let list = |table| {
            self.ha
                .peers
                .table(Target::new(&master.clients, FETCH_TIMEOUT), table)
        };
        let users = match list(MasterTable::Users).await {
            // It has ACL 2.0 off, or does not know it.
            Err(PeerError::Refused {
                code: response::SYSTEM_ERROR | response::REQUEST_CODE_NOT_SUPPORTED,
                ..
            }) => return Ok(None),
            Err(PeerError::Refused {
                code: response::NO_PERMISSION,
                remark,
            }) => return Err(ReceiveError::Refused(remark)),
            answer => answer.map_err(ReceiveError::Call)?,
        };
        let acls = list(MasterTable::Acls).await.map_err(ReceiveError::Call)?;
        Ok(Some(may_block(|| {
            Users::from_lists(&items_in(&users)?, &items_in(&acls)?)
        })?))
    }
}

/// An empty list has no body.
fn items_in<T: FromValue>(body: &[u8]) -> Result<Vec<T>, UserError> {
    if body.is_empty() {
        return Ok(Vec::new());
    }
    Ok(json::decode_with(body, Limits::LARGE)?)
}

impl SetUsers {
    /// Replaces the users by the master's. The file is kept aside if it may have something that the master never had.
    fn adopt(&self, mut theirs: Users, number: i64, is_new_member: bool) -> Result<(), UserError> {
        let mut state = self.state.lock();
        self.control.poll();
        let own = self.in_force();
        let own_digest = own.digest();
        let is_of_same_catalog = theirs
            .catalog_version()
            .is_some_and(|version| own.revision_in(&version.id).is_some() && !own.are_edited());
        let revision = |users: &Users| Some(users.catalog_version()?.revision);
        // A master that has not caught up must not bring back a deleted user. Its operator can still withdraw a right by an edit.
        if is_of_same_catalog && revision(&own) > revision(&theirs) && !theirs.are_edited() {
            theirs = Users::clone(&own);
        }
        let digest = theirs.digest();
        let is_only_behind = match &state.revision {
            _ if is_of_same_catalog => true,
            Some(last) => last.digest == own_digest && last.number < number,
            None => is_new_member && own.are_all_initial(),
        };
        let is_damaged = self.control.trouble().is_some();
        if is_damaged || own_digest != digest && !is_only_behind {
            self.files
                .keep_aside(&theirs)
                .map_err(|error| format!("its own cannot be kept aside: {error}"))?;
        }
        replace_users(&self.control, theirs).inspect_err(|_| {
            // What is in force now has come from the master, so the next attempt need not keep it aside.
            state.revision = Some(Revision {
                number: number.saturating_sub(1),
                digest: self.in_force().digest(),
            });
        })?;
        self.files
            .update_revision(&mut state.revision, Revision { number, digest });
        self.was_lost.store(false, Ordering::Relaxed);
        self.received.send_replace(number);
        Ok(())
    }

    /// The master lacks this slave's log from `offset` on, and so may lack users that were shared there. Waits for the disk.
    pub(in crate::ha) fn log_is_lost_from(&self, offset: i64) {
        let mut state = self.state.lock();
        if let Some(last) = state.revision.clone().filter(|last| last.number >= offset) {
            self.files
                .update_revision(&mut state.revision, last.unconfirmed());
        }
    }

    /// Returns when this slave has put a revision of its master's users in force.
    pub(crate) async fn wait_for_revision(&self, number: i64) {
        // `self` owns the sender, so this cannot fail.
        let _ = self
            .received
            .subscribe()
            .wait_for(|received| *received >= number)
            .await;
    }
}
