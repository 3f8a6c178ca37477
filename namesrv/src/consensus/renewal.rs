//! Lets a name server *renew* a lost or outdated Raft log: it starts an empty log as a new
//! [incarnation](ServerId::new_incarnation). `membership` describes how the leader then admits it. A log whose
//! committed entries conflict with the leader's only forgets its commit index.
//!
//! A name server learns from the leader that it must rejoin: `check_slot` examines the leader's `Hello`, and
//! `check_log` each append request and snapshot. Their callers set `rejoin_reason`, which wakes `renew_when_needed`.
//! The name server then restarts.

use std::collections::BTreeMap;
use std::fmt;

use openraft::{LogId, LogIdOptionExt, StoredMembership, Vote};

use super::log::{Conflict, Content};
use super::network::Hello;
use super::peers::ServerId;
use super::{Consensus, Ending, ServerIdentity};

/// Why a member cannot go on with its log as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejoinReason {
    LostLog,
    OutdatedLog,
    Replaced,
    DivergedLog(Conflict),
}

impl fmt::Display for RejoinReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::LostLog => "has lost its store",
            Self::OutdatedLog => "has an older store than it had before, as after a restore",
            Self::Replaced => "has the store of a member that was replaced",
            Self::DivergedLog(_) => {
                "has committed changes that its leader lacks, as after a restore of most name servers"
            }
        })
    }
}

impl Consensus {
    /// Returns a reason to rejoin if the leader lists a different member in this name server's slot. Store ids are
    /// compared too, so a name server that has lost its log differs from its former self even under the same Raft id.
    pub(super) fn check_slot(
        &self,
        local_membership: &StoredMembership<u64, ServerIdentity>,
        hellos: &BTreeMap<ServerId, Hello>,
    ) -> Option<RejoinReason> {
        let leader = hellos.values().find(|hello| hello.leads)?;
        let leader_members = leader.members.as_ref()?;
        let is_slot_taken = leader_members
            .keys()
            .any(|id| ServerId::from_raft_id(*id) == self.id);
        if !is_slot_taken || leader_members.get(&self.raft_id) == Some(&self.identity) {
            return None;
        }
        if local_membership.nodes().next().is_none() {
            // The log is empty. If this name server still has the slot's original Raft id, it has lost its log. A new
            // incarnation, in contrast, just waits until the leader adds it.
            let has_original_raft_id = self.raft_id == self.id.0;
            return has_original_raft_id.then_some(RejoinReason::LostLog);
        }
        // This member was replaced only if both memberships are of the same Raft group and the leader's membership is
        // the newer one. An older membership may come from a deposed leader that never learned of this member.
        let is_same_group = local_membership
            .nodes()
            .any(|(id, server)| leader_members.get(id) == Some(server));
        (is_same_group && leader.membership_index > local_membership.log_id().index())
            .then_some(RejoinReason::Replaced)
    }

    /// Returns a reason to rejoin if the local log does not fit a message of the leader with `vote`. `leader_entries`
    /// are the ids that the message names. Up to `acknowledged_index`, this member has acknowledged entries to that
    /// leader.
    pub(super) fn check_log(
        &self,
        vote: Vote<u64>,
        mut leader_entries: impl Iterator<Item = LogId<u64>>,
        acknowledged_index: Option<u64>,
    ) -> Option<RejoinReason> {
        self.log.read(|content: &Content| {
            // A later leader may have truncated the log, and committed other entries.
            if content.vote.is_some_and(|local_vote| local_vote > vote) {
                return None;
            }
            if content.last().index() < acknowledged_index {
                return Some(RejoinReason::OutdatedLog);
            }
            leader_entries
                .find_map(|id| content.conflict_with(id))
                .map(RejoinReason::DivergedLog)
        })
    }

    pub(super) async fn renew_when_needed(&self) -> Ending {
        let mut reasons = self.rejoin_reason.subscribe();
        // `self` owns the sender, so this cannot fail.
        let cause = reasons
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|cause| *cause);
        let (id, cause) = (self.id, cause.unwrap_or(RejoinReason::LostLog));
        // Several members can have such a conflict at once. They keep their Raft ids, because the leader needs a
        // majority of the old ids to admit a new one.
        if cause == RejoinReason::DivergedLog(Conflict::InEntries) {
            return match self.log.forget_commit_index() {
                Ok(()) => Ending::Renewed(format!(
                    "name server {id} {cause}, and takes the leader's changes instead when it starts again"
                )),
                Err(error) => Ending::storage_failure(error),
            };
        }
        let Some(new_raft_id) = id.new_incarnation() else {
            return Ending::Failed(format!(
                "{id} {cause}: give it an unused controllerDLegerSelfId with fewer than ten digits"
            ));
        };
        match self.log.reset_for_new_raft_id(new_raft_id) {
            Ok(()) => Ending::Renewed(format!(
                "name server {id} {cause}, and joins the others as a new member when it starts again"
            )),
            Err(error) => Ending::storage_failure(error),
        }
    }
}
