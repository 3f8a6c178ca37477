//! The slave's side of replicating ACL users. It stores the master's users in `users.json`, and reverts local edits of
//! that file.
//!
//! The loop that reads the connection drives a `UserReceiver`:
//!
//! 1. It calls `receive_part` for each frame with users, and `on_log_data` for each chunk of the log.
//! 2. It calls `store`, but only once the slave's log is known to match this master's.
//! 3. While it waits for more data, it also awaits `wait_for_local_edit`, after which `store` writes the users again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::{UserError, Users, replace_users};
use tokio::sync::watch;

use super::ReplicatedUsers;
use super::files::Revision;
use crate::base::may_block;
use crate::ha::Replication;
use crate::ha::frame::UsersPart;

/// Maximum size of the users as JSON; far more than admin requests can create.
const MAX_LEN: usize = 64 << 20;

/// In the error messages, "it" and "its" refer to the master.
#[derive(Debug, thiserror::Error)]
pub(in crate::ha) enum ReceiveError {
    #[error("this slave cannot store its users: {0}")]
    Unusable(#[from] UserError),
}

struct Received {
    json: Vec<u8>,
    revision: i64,
    /// The hash of the admin request that last changed the users.
    last_request: i64,
}

enum Phase {
    /// Nothing has arrived yet. A master that replicates users sends them before any log data, so the first data shows
    /// whether it does.
    Undecided,
    MustStore(Received),
    /// The master's users are stored. `stored` holds them as they became active, to detect a local edit.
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
        // A master also receives a log, when it restores its own log from a slave after a power cut. The master expects
        // no users then, because it has them on disk.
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

    pub(in crate::ha) fn on_log_data(&mut self) {
        if self.is_undecided() {
            self.phase = Phase::Idle;
        }
    }

    pub(in crate::ha) fn receive_part(&mut self, part: &UsersPart) -> Result<(), ReceiveError> {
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

    /// Waits until an edit of the local `users.json` has replaced the master's users. The next [`Self::store`] reverts
    /// it.
    pub(in crate::ha) async fn wait_for_local_edit(&mut self) {
        let (
            Some(users),
            Phase::Stored {
                stored, changes, ..
            },
        ) = (&self.ha.users, &mut self.phase)
        else {
            return std::future::pending().await;
        };
        while changes.changed().await.is_ok() && Arc::ptr_eq(stored, &users.active()) {}
        if let Phase::Stored { received, .. } = std::mem::replace(&mut self.phase, Phase::Idle) {
            self.phase = Phase::MustStore(received);
        }
    }

    /// Stores and activates the users that have arrived.
    ///
    /// The write blocks this task on purpose: a separate thread could still be writing after this broker has become
    /// master.
    pub(in crate::ha) async fn store(&mut self) -> Result<(), ReceiveError> {
        let Some(users) = &self.ha.users else {
            return Ok(());
        };
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::MustStore(received) => {
                let changes = users.control.changes();
                users
                    .last_request
                    .store(received.last_request, Ordering::Release);
                let stored = may_block(|| {
                    let master_users = Users::from_json(&received.json)?;
                    users.replace_with_master_users(
                        master_users,
                        received.revision,
                        self.ha.is_new_slave(),
                    )
                })?;
                self.phase = Phase::Stored {
                    received,
                    stored,
                    changes,
                };
            }
            unchanged => self.phase = unchanged,
        }
        users.has_joined.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl ReplicatedUsers {
    /// Replaces the users by the master's, whose revision is `number`. The local file is quarantined first if it may
    /// have changes that the master never had. Returns the users that it has activated. The active ones may already be
    /// others, because the file can be edited and reloaded while the revision is synced.
    fn replace_with_master_users(
        &self,
        mut master_users: Users,
        number: i64,
        is_new_slave: bool,
    ) -> Result<Arc<Users>, UserError> {
        let mut state = self.state.lock();
        // Load any edit of `users.json`.
        self.control.poll();
        let local = self.active();
        let local_digest = local.digest();
        // If the local users are an unedited copy from the same catalog as the master's, the catalog's revisions show
        // which are newer. Those revisions are unrelated to `number`.
        let is_of_same_catalog = master_users
            .catalog_version()
            .is_some_and(|version| local.revision_in(&version.id).is_some() && !local.are_edited());
        let catalog_revision = |users: &Users| Some(users.catalog_version()?.revision);
        // Keep the local users if they are newer: a master that lags behind the catalog must not bring back a deleted
        // user. Users that were edited by hand on the master still win, so that its operator can revoke a permission.
        if is_of_same_catalog
            && catalog_revision(&local) > catalog_revision(&master_users)
            && !master_users.are_edited()
        {
            master_users = Users::clone(&local);
        }
        let new_digest = master_users.digest();
        // No quarantine is needed in three cases: the local users came from the catalog, they are an unchanged earlier
        // revision from a master, or they are a new slave's initial users.
        let has_no_local_changes = match &state.revision {
            _ if is_of_same_catalog => true,
            Some(last) => last.digest == local_digest && last.number < number,
            None => is_new_slave && local.are_all_initial(),
        };
        let is_file_invalid = self.control.trouble().is_some();
        if is_file_invalid || local_digest != new_digest && !has_no_local_changes {
            self.files
                .quarantine(&master_users)
                .map_err(|error| format!("its own cannot be kept aside: {error}"))?;
        }
        let stored = replace_users(&self.control, master_users).inspect_err(|_| {
            // The file could not be written, but changes and deletions of users are active in memory. Record the active
            // users as the preceding revision, so that the next attempt does not quarantine them as local changes.
            state.revision = Some(Revision {
                number: number.saturating_sub(1),
                digest: self.active().digest(),
            });
        })?;
        self.files.update_revision(
            &mut state.revision,
            Revision {
                number,
                digest: new_digest,
            },
        );
        self.file_was_lost.store(false, Ordering::Relaxed);
        self.received_revision.send_replace(number);
        Ok(stored)
    }

    /// Called when the master turns out to lack this slave's log from `offset` on. If the revision of the local users
    /// is at or above that offset, the master may lack these users too. They then count as local changes, and are
    /// quarantined before they are replaced. Blocks on disk I/O.
    pub(in crate::ha) fn mark_unconfirmed_from(&self, offset: i64) {
        let mut state = self.state.lock();
        if let Some(last) = state.revision.clone().filter(|last| last.number >= offset) {
            self.files
                .update_revision(&mut state.revision, last.unconfirmed());
        }
    }

    /// Waits until this slave has activated revision `number` of its master's users, or a later one.
    pub(crate) async fn wait_for_revision(&self, number: i64) {
        // `self` owns the sender, so this cannot fail.
        let _ = self
            .received_revision
            .subscribe()
            .wait_for(|received| *received >= number)
            .await;
    }
}
