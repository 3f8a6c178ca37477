//! Changes the users, and makes that as durable as a send.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_common::acl::internal::{UserError, Users};
use minimq_protocol::refusal::RefusalKind;
use minimq_store::Shut;

use crate::base::{Refusal, boot_time};
use crate::ha::Replication;
use crate::log::PendingChange;
use crate::state::Change;

use super::SetUsers;

/// How long a tool may take to send one change to all members.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);

/// Equal for requests with the same content and signature.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestHash(pub(crate) i64);

pub(super) struct LastChange {
    request: RequestHash,
    result: Weak<Users>,
    /// As [`boot_time`].
    time: Duration,
}

impl LastChange {
    fn is_repeated_by(&self, request: Option<RequestHash>, in_force: &Arc<Users>) -> bool {
        Some(self.request) == request
            && self.result.ptr_eq(&Arc::downgrade(in_force))
            && boot_time() < self.time + REPEAT_WINDOW
    }
}

impl SetUsers {
    /// Whether this request has just made the users in force.
    pub(crate) fn is_repeat(&self, request: Option<RequestHash>) -> bool {
        let in_force = self.in_force();
        self.last_change
            .lock()
            .as_ref()
            .is_some_and(|last| last.is_repeated_by(request, &in_force))
    }

    /// To be called before the change is in force, since from then on the signature of a repeat may be refused.
    pub(crate) fn begin_change(&self, request: Option<RequestHash>) {
        self.last_request
            .store(request.map_or(0, |hash| hash.0), Ordering::Release);
    }

    /// To be called once it is in force.
    pub(crate) fn end_change(&self, request: Option<RequestHash>) {
        let result = Arc::downgrade(&self.in_force());
        *self.last_change.lock() = request.map(|request| LastChange {
            request,
            result,
            time: boot_time(),
        });
    }

    /// Whether this request has made the last change in the set. It takes no lock.
    pub(crate) fn was_changed_by(&self, request: RequestHash) -> bool {
        self.last_request.load(Ordering::Acquire) == request.0
    }
}

impl Replication {
    /// Whether tools may send the same change to other members too.
    pub(crate) fn has_other_members(&self) -> bool {
        self.config.get().is_slave() || self.role.uses_elections() || self.slaves.has_served()
    }

    /// Changes the users of a master. Waits for the disk.
    ///
    /// If `request` has just made the last change, `edit` is not called, and the answer only waits for that change.
    pub(crate) fn change_users(
        &self,
        request: Option<RequestHash>,
        edit: impl FnOnce(&mut Users) -> Result<(), Refusal>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.begin_change();
        let stepped_down = self.slaves.steps_down();
        self.change_own_users(request, |users| {
            // Too few slaves are no reason to refuse: a right must go at once, and the slaves may be waiting for their account.
            let hands_over = matches!(self.store.log_store().gate().shut(), Some((Shut::Slave, _)));
            if hands_over || self.config.get().is_slave() {
                return Err(not_master());
            }
            edit(users)
        })?;
        let marked = self.log.writer().and_then(|mut writer| {
            // Another master's users may have replaced the change since.
            if stepped_down.is_cancelled() {
                return Err(not_master());
            }
            writer.write([Change::TopicsVersion(self.topics.version())])?;
            Ok(durability.until(writer.end()))
        });
        marked.map_err(|cause| {
            let remark = format!(
                "the master has made the change, but a failover may undo it, so repeat it later: {}",
                cause.remark
            );
            Refusal::new(cause.code, remark).of_kind(RefusalKind::Unconfirmed)
        })
    }

    /// As [`Replication::change_users`] without the mark, for a slave whose master sends no users.
    pub(crate) fn change_own_users(
        &self,
        request: Option<RequestHash>,
        edit: impl FnOnce(&mut Users) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let set = self.users.as_ref().ok_or_else(UserError::switched_off)?;
        if let Some(reason) = set.why_lost() {
            return Err(Refusal::error(reason));
        }
        let _state = set.state.lock();
        set.control.poll();
        let before = set.in_force();
        if set.is_repeat(request) {
            return Ok(());
        }
        let mut after = Users::clone(&before);
        edit(&mut after)?;
        set.begin_change(request);
        set.control.change_users(|users| {
            if *users != *before {
                return Err("users.json was edited at the same moment: try again"
                    .to_owned()
                    .into());
            }
            *users = after;
            Ok(())
        })?;
        set.end_change(request);
        Ok(())
    }

    /// The accounts with which this broker and its connected slaves sign.
    pub(crate) fn member_accounts(&self) -> Vec<String> {
        let Some(set) = &self.users else {
            return Vec::new();
        };
        let slaves = set.slave_accounts.lock();
        slaves
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|account| account.is_admin(&set.control))
            .map(|account| account.access_key.clone())
            .chain(self.own_admin_account().map(str::to_owned))
            .collect()
    }
}

fn not_master() -> Refusal {
    Refusal::unavailable(
        RefusalKind::NotMaster,
        "Another broker becomes master in the place of this one",
    )
}
