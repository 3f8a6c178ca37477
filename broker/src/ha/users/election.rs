//! Keeps a new, empty broker from becoming master before it has received the ACL users of its broker set (a master and
//! its slaves). With only the users from its configuration, it would lock out the real users, and accept an initial
//! password that has since been changed.

use std::sync::atomic::Ordering;

use crate::base::may_block;
use crate::ha::Replication;
use crate::ha::role::CommittedSetState;

const FIRST_EPOCH: i64 = 1;

impl Replication {
    pub(in crate::ha) fn has_users_to_lead(&self) -> bool {
        self.users.as_ref().is_none_or(|users| {
            users.missing_file_problem().is_none() && self.election_blocker().is_none()
        })
    }

    /// Records from the name servers' committed state whether the set has had a master. Returns false if that state
    /// must be ignored, because it elects this broker although it lacks the users.
    pub(in crate::ha) fn check_users_for(&self, committed: &CommittedSetState) -> bool {
        let Some(users) = self.users.as_ref().filter(|_| self.is_new_slave()) else {
            return true;
        };
        let is_elected = committed
            .master
            .as_ref()
            .is_some_and(|(id, _)| *id == self.identity.id);
        if committed.epoch == FIRST_EPOCH && committed.in_sync.iter().eq([&self.identity.id]) {
            // This broker is the set's first master, so its users are those of the set. `snapshot` saves a revision for
            // them, so that it no longer counts as new, even if it restarts with an empty log.
            may_block(|| users.snapshot());
        } else if committed.epoch >= FIRST_EPOCH
            && !users.set_had_master.swap(true, Ordering::Relaxed)
            && let Some(reason) = self.promotion_blocker()
        {
            // Logged once, on first learning that the set has had a master.
            tracing::info!("{reason}");
        }
        !is_elected || self.election_blocker().is_none()
    }

    /// Why this broker must not be elected, if so. The first master of a set is exempt, since it has no broker to get
    /// users from.
    pub(super) fn election_blocker(&self) -> Option<String> {
        let had_master = self.users.as_ref()?.set_had_master.load(Ordering::Relaxed);
        had_master.then(|| self.promotion_blocker())?
    }

    /// Why this broker must not replace a master, even with `--force`: it has only the users from its configuration.
    pub(in crate::ha) fn promotion_blocker(&self) -> Option<String> {
        let users = self.users.as_ref().filter(|_| self.is_new_slave())?;
        // In a store of an earlier release with an empty log, the epochs are the only sign that it belongs to the set.
        let has_epochs = self
            .store
            .log_store()
            .epochs()
            .is_some_and(|epoch_state| !epoch_state.epochs.is_empty());
        let configured = self.config.get().users.configured_users().ok()?;
        (!has_epochs && configured.are_unchanged_in(&users.active())).then(|| {
            format!(
                "this member has yet to get the users of its set, and cannot become master with those of its configuration. It gets \
                 them from a master. If no other member is left, restore {} from a backup, or add a Super user to it and remove the first one",
                users.files.users.display()
            )
        })
    }
}
