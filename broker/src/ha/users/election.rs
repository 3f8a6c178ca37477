//! An empty member must not lead a set that has users: it would lock them out, and accept a first password that the set has retired.

use std::sync::atomic::Ordering;

use crate::base::may_block;
use crate::ha::Replication;
use crate::ha::role::CommittedSetState;

const FIRST_EPOCH: i64 = 1;

impl Replication {
    pub(in crate::ha) fn has_users_to_lead(&self) -> bool {
        self.users
            .as_ref()
            .is_none_or(|users| users.why_lost().is_none() && self.why_unelectable().is_none())
    }

    /// Learns whether the set has had a master. Returns false for an election that this member has won before it knew that.
    pub(in crate::ha) fn check_users_for(&self, agreed: &CommittedSetState) -> bool {
        let Some(users) = self.users.as_ref().filter(|_| self.is_new_slave()) else {
            return true;
        };
        let is_elected = agreed
            .master
            .as_ref()
            .is_some_and(|(id, _)| *id == self.identity.id);
        if agreed.epoch == FIRST_EPOCH && agreed.in_sync.iter().eq([&self.identity.id]) {
            // The users of the first master are those of the set, even if it restarts with an empty log.
            may_block(|| users.snapshot());
        } else if agreed.epoch >= FIRST_EPOCH
            && !users.set_had_master.swap(true, Ordering::Relaxed)
            && let Some(reason) = self.why_no_successor()
        {
            tracing::info!("{reason}");
        }
        !is_elected || self.why_unelectable().is_none()
    }

    /// The first master of a set has nobody to get users from.
    pub(super) fn why_unelectable(&self) -> Option<String> {
        let had_master = self.users.as_ref()?.set_had_master.load(Ordering::Relaxed);
        had_master.then(|| self.why_no_successor())?
    }

    /// Why not even force lets this member take the place of a master.
    pub(in crate::ha) fn why_no_successor(&self) -> Option<String> {
        let users = self.users.as_ref().filter(|_| self.is_new_slave())?;
        // An earlier release has left no other sign that a store with an empty log belongs to the set.
        let has_epochs = self
            .store
            .log_store()
            .epochs()
            .is_some_and(|own| !own.epochs.is_empty());
        let configured = self.config.get().users.configured().ok()?;
        (!has_epochs && configured.are_unchanged_in(&users.in_force())).then(|| {
            format!(
                "this member has yet to get the users of its set, and cannot become master with those of its configuration. It gets \
                 them from a master. If no other member is left, restore {} from a backup, or add a Super user to it and remove the first one",
                users.files.users.display()
            )
        })
    }
}
