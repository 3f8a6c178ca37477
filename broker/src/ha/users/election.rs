//! Keeps a new, empty broker from becoming master before it has received the ACL users of its set. With only the users
//! from its configuration, it would lock out the real users, and accept an initial password that has since been
//! changed.
//!
//! In a brand-new set, however, all brokers are new and empty, and one must be elected. So a broker is blocked only
//! once an election result shows that the set has had a master (`set_had_master`). There are three checks:
//!
//! - `has_users_to_lead` decides whether the broker's heartbeats offer it for election.
//! - `admit_election_result` ignores an election that a blocked broker has won.
//! - `promotion_blocker` refuses a promotion by an operator. This check applies even before any election result.

use std::sync::atomic::Ordering;

use crate::base::may_block;
use crate::ha::role::CommittedSetState;
use crate::ha::{Replication, epochs_of};

const FIRST_EPOCH: i64 = 1;

impl Replication {
    pub(in crate::ha) fn has_users_to_lead(&self) -> bool {
        self.users.as_ref().is_none_or(|users| {
            users.missing_file_problem().is_none() && self.election_blocker().is_none()
        })
    }

    /// Records whether the committed election result shows that the set has had a master. Returns false if the result
    /// must be ignored, because it elects this broker, which still lacks the users.
    pub(in crate::ha) fn admit_election_result(&self, committed: &CommittedSetState) -> bool {
        let Some(users) = self.users.as_ref().filter(|_| self.is_new_slave()) else {
            return true;
        };
        let is_elected = committed
            .master
            .as_ref()
            .is_some_and(|(id, _)| *id == self.identity.id);
        if committed.epoch == FIRST_EPOCH && committed.in_sync.iter().eq([&self.identity.id]) {
            // This broker is the set's first master, so its users become the set's users. `snapshot` saves their
            // revision to disk, after which this broker no longer counts as new, even if it restarts with an empty log.
            may_block(|| users.snapshot());
        } else if committed.epoch >= FIRST_EPOCH
            && !users.set_had_master.swap(true, Ordering::Relaxed)
            && let Some(reason) = self.promotion_blocker()
        {
            // The `swap` ensures that this is logged only once.
            tracing::info!("{reason}");
        }
        !is_elected || self.election_blocker().is_none()
    }

    /// Why this broker must not be elected.
    pub(super) fn election_blocker(&self) -> Option<String> {
        let had_master = self.users.as_ref()?.set_had_master.load(Ordering::Relaxed);
        if !had_master {
            return None;
        }
        self.promotion_blocker()
    }

    /// Why this broker must not replace a master, even if an operator forces the promotion: it is new, and has only the
    /// users from its configuration.
    pub(in crate::ha) fn promotion_blocker(&self) -> Option<String> {
        let users = self.users.as_ref().filter(|_| self.is_new_slave())?;
        // An earlier release saved no revision of the users, so a long-standing member with an empty log can look new.
        // The epochs in its store show that it already belongs to the set.
        let has_epochs = !epochs_of(&self.store).is_empty();
        let configured = self.config.get().users.configured_users().ok()?;
        (!has_epochs && configured.are_unchanged_in(&users.active())).then(|| {
            format!(
                "this member has yet to get the users of its set, and cannot become master with those of its \
                 configuration. It gets them from a master. If no other member is left, restore {} from a backup, or \
                 add a Super user to it and remove the first one",
                users.files.users.display()
            )
        })
    }
}
