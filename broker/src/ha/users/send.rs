//! The master's side of replicating ACL users: sends all users and policies on a slave's replication connection, when
//! the connection starts and after each change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use minimq_common::acl::Users;
use tokio::sync::watch;

use super::ReplicatedUsers;
use super::files::Revision;
use crate::base::in_thread;
use crate::ha::exchange::{ConnectionError, WriteHalf, send};
use crate::ha::frame::{Frame, MAX_PAYLOAD_LEN, UsersPart};
use crate::ha::join::JoinError;
use crate::ha::slave_access::SlaveAccount;

pub(crate) struct Snapshot {
    users: Arc<Users>,
    pub(crate) revision: i64,
    /// The hash of the admin request that last changed the users.
    last_request: i64,
}

impl ReplicatedUsers {
    /// Fails unless the slave may get the users, which include passwords. It must have authenticated as an admin; being
    /// on an IP white list is not enough.
    pub(in crate::ha) fn check_receiver(&self, account: &SlaveAccount) -> Result<(), String> {
        if !account.is_admin(&self.control) {
            return Err("the slave needs the master's users, and a white list gives no access to passwords: set \
                        innerClientAuthenticationCredentials on the slave to a Super user of the master".to_owned());
        }
        self.missing_file_problem()
            .map_or(Ok(()), |reason| Err(format!("on the master, {reason}")))
    }

    /// Returns the active users, and saves a new revision number if they have changed. Blocks on disk I/O.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let mut state = self.state.lock();
        let users = self.active();
        let digest = users.digest();
        let number = match &state.revision {
            None => 1,
            Some(last) if last.digest == digest => last.number,
            // The users are not in the commit log, so truncating the log after a failover does not undo their change.
            // The revision number therefore says where in the log the change belongs. For example, a slave that has
            // revision 900 and truncates its log at 800 knows that its users come from the discarded history.
            Some(last) => self.log.end().max(last.number.saturating_add(1)),
        };
        self.files
            .update_revision(&mut state.revision, Revision { number, digest });
        self.has_joined.store(true, Ordering::Relaxed);
        Snapshot {
            users,
            revision: number,
            last_request: self.last_request.load(Ordering::Acquire),
        }
    }
}

impl Snapshot {
    fn to_frames(&self) -> Vec<Frame> {
        let mut remaining_json = Bytes::from(self.users.to_json());
        let mut frames = Vec::new();
        while !remaining_json.is_empty() {
            let bytes = remaining_json.split_to(remaining_json.len().min(MAX_PAYLOAD_LEN));
            frames.push(Frame::Users(UsersPart {
                revision: self.revision,
                last_request: self.last_request,
                is_last: remaining_json.is_empty(),
                bytes,
            }));
        }
        frames
    }
}

/// Sends the users to one slave. It holds `None`, and does nothing, unless both master and slave have ACL users
/// enabled.
pub(in crate::ha) struct UserSender(Option<Subscription>);

struct Subscription {
    users: Arc<ReplicatedUsers>,
    account: Arc<SlaveAccount>,
    changes: watch::Receiver<()>,
}

impl UserSender {
    /// `account` is the one with which the slave has authenticated. It is added to `slave_accounts` even if the slave
    /// wants no users, because replication still depends on it.
    pub(in crate::ha) fn new(
        users: Option<&Arc<ReplicatedUsers>>,
        account: Option<&Arc<SlaveAccount>>,
    ) -> Self {
        let Some((users, account)) = users.zip(account) else {
            return Self(None);
        };
        let mut accounts = users.slave_accounts.lock();
        accounts.retain(|account| account.strong_count() > 0);
        accounts.push(Arc::downgrade(account));
        let mut changes = users.control.changes();
        // Make the first `send_if_changed` send the users.
        changes.mark_changed();
        Self(account.wants_users.then(|| Subscription {
            users: users.clone(),
            account: account.clone(),
            changes,
        }))
    }

    pub(in crate::ha) async fn changed(&mut self) {
        let Some(Subscription { changes, .. }) = &mut self.0 else {
            return std::future::pending().await;
        };
        // `users` owns the watch channel's sender, so this cannot fail.
        let _ = changes.changed().await;
        // Awaiting `changed` has marked the change as seen. Undo that, because `send_if_changed` checks the same flag.
        changes.mark_changed();
    }

    pub(in crate::ha) async fn send_if_changed(
        &mut self,
        writer: &mut WriteHalf<'_>,
    ) -> Result<(), JoinError> {
        let Some(subscription) = &mut self.0 else {
            return Ok(());
        };
        if !subscription.changes.has_changed().unwrap_or(false) {
            return Ok(());
        }
        subscription.changes.mark_unchanged();
        let users = subscription.users.clone();
        let frames = in_thread(move || users.snapshot().to_frames()).await;
        let frames = frames.map_err(|error| ConnectionError::Io(error.into()))?;
        // Check the account again: this very change may have replaced the slave's password.
        subscription
            .users
            .check_receiver(&subscription.account)
            .map_err(JoinError::Refused)?;
        for frame in &frames {
            send(writer, frame).await?;
        }
        Ok(())
    }
}
