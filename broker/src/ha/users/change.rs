//! Changes the ACL users on a master, as durably as a send.
//!
//! Admin tools may send the same request to a master and all its slaves, so one change can arrive several times. The
//! repeats should succeed even if the change has replaced the sender's own password, and so made their signature
//! invalid. A repeat of the last request is therefore recognised by its hash, in two places:
//!
//! 1. A request with that hash reaches its handler even if access control refuses it (`was_changed_by`).
//! 2. The handler also requires that the change is recent, and that the users have not changed since (`is_repeat`). It
//!    then succeeds without applying the request again.
//!
//! Only requests that tools send to each broker, and that can revoke a right, have a hash. A request without one
//! (`None`) never counts as a repeat.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_common::acl::{UserError, Users};
use minimq_protocol::refusal::RefusalKind;
use minimq_store::Shut;

use super::ReplicatedUsers;
use crate::base::{Refusal, boot_time};
use crate::ha::Replication;
use crate::log::PendingChange;
use crate::state::Change;

/// How long a tool may take to send one change to the master and all its slaves.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);

/// Equal for requests with the same content and signature.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestHash(pub(crate) i64);

pub(super) struct LastChange {
    request: RequestHash,
    /// The users after the change. Compared by pointer with the active users, to detect any later change.
    result: Weak<Users>,
    /// On the [`boot_time`] clock.
    time: Duration,
}

impl LastChange {
    fn is_repeated_by(&self, request: Option<RequestHash>, active: &Arc<Users>) -> bool {
        Some(self.request) == request
            && self.result.ptr_eq(&Arc::downgrade(active))
            && boot_time() < self.time + REPEAT_WINDOW
    }
}

impl ReplicatedUsers {
    pub(crate) fn is_repeat(&self, request: Option<RequestHash>) -> bool {
        let active = self.active();
        self.last_change
            .lock()
            .as_ref()
            .is_some_and(|last| last.is_repeated_by(request, &active))
    }

    /// Call this before the change takes effect, so that `was_changed_by` recognises a repeat as soon as its signature
    /// may be invalid.
    pub(crate) fn begin_change(&self, request: Option<RequestHash>) {
        self.last_request
            .store(request.map_or(0, |hash| hash.0), Ordering::Release);
    }

    /// Call this after the change has taken effect.
    pub(crate) fn end_change(&self, request: Option<RequestHash>) {
        let result = Arc::downgrade(&self.active());
        *self.last_change.lock() = request.map(|request| LastChange {
            request,
            result,
            time: boot_time(),
        });
    }

    /// Whether this request made the most recent change. Takes no lock.
    pub(crate) fn was_changed_by(&self, request: RequestHash) -> bool {
        self.last_request.load(Ordering::Acquire) == request.0
    }
}

impl Replication {
    /// Whether this broker may have replicas, to which a tool would send the same change. A master with a configured
    /// role learns of its replicas only when they connect.
    pub(crate) fn has_other_members(&self) -> bool {
        self.config.get().is_slave() || self.role.uses_elections() || self.slaves.has_served()
    }

    /// Changes the users of a master. Blocks on disk I/O.
    ///
    /// If `request` has just made the last change, `edit` is not called, and the response only waits until that change
    /// is durable.
    pub(crate) fn change_users(
        &self,
        request: Option<RequestHash>,
        edit: impl FnOnce(&mut Users) -> Result<(), Refusal>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability();
        let stepped_down = self.slaves.step_down_token();
        self.change_local_users(request, |users| {
            // Refuse only on a slave, or while the master role is being handed over. Unlike a send, the change is
            // allowed without in-sync slaves: a revocation must apply at once, and the change may create the very
            // account that the slaves need to connect.
            let is_handing_over =
                matches!(self.store.log_store().gate().shut(), Some((Shut::Slave, _)));
            if is_handing_over || self.config.get().is_slave() {
                return Err(not_master());
            }
            edit(users)
        })?;
        let pending_change = self.log.writer().and_then(|mut writer| {
            // If this broker has stepped down meanwhile, the new master's users may have overwritten the change.
            if stepped_down.is_cancelled() {
                return Err(not_master());
            }
            // Write a no-op record. A slave gets the new users before it gets this record, so the change is durable
            // once the record is.
            writer.write([Change::TopicsVersion(self.topics.version())])?;
            Ok(durability.for_change_ending_at(writer.end()))
        });
        pending_change.map_err(|cause| {
            let remark = format!(
                "the master has made the change, but a failover may undo it, so repeat it later: {}",
                cause.remark
            );
            Refusal::new(cause.code, remark).with_kind(RefusalKind::Unconfirmed)
        })
    }

    /// Like [`Replication::change_users`], but writes no journal record. A slave uses this if its master sends no
    /// users.
    pub(crate) fn change_local_users(
        &self,
        request: Option<RequestHash>,
        edit: impl FnOnce(&mut Users) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let replicated = self.users.as_ref().ok_or_else(UserError::switched_off)?;
        if let Some(reason) = replicated.missing_file_problem() {
            return Err(Refusal::error(reason));
        }
        let _state = replicated.state.lock();
        // Load any edit of `users.json`.
        replicated.control.poll();
        let before = replicated.active();
        if replicated.is_repeat(request) {
            return Ok(());
        }
        let mut after = Users::clone(&before);
        edit(&mut after)?;
        replicated.begin_change(request);
        replicated.control.change_users(|users| {
            if *users != *before {
                return Err("users.json was edited at the same moment: try again"
                    .to_owned()
                    .into());
            }
            *users = after;
            Ok(())
        })?;
        replicated.end_change(request);
        Ok(())
    }

    /// The access keys of the admin accounts with which this broker and its connected slaves sign their requests.
    pub(crate) fn member_accounts(&self) -> Vec<String> {
        let Some(replicated) = &self.users else {
            return Vec::new();
        };
        let slaves = replicated.slave_accounts.lock();
        slaves
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|account| account.is_admin(&replicated.control))
            .map(|account| account.access_key.clone())
            .chain(self.local_admin_account().map(str::to_owned))
            .collect()
    }
}

fn not_master() -> Refusal {
    Refusal::unavailable(
        RefusalKind::NotMaster,
        "Another broker becomes master in the place of this one",
    )
}
