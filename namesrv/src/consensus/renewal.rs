//! A name server that has lost its log, or has an outdated one, could vote twice in a term. So it joins again as a new member.
//!
//! The list of peers names *slots*. The first member in a slot has the slot's number as its id in Raft, and each later one a random
//! [incarnation](ServerId::new_incarnation) of it. A name server takes one by beginning a new log. The leader sees the new id in its
//! [`Hello`], lets it copy the log, and only then exchanges the voters.

use std::collections::BTreeMap;
use std::fmt;

use openraft::raft::AppendEntriesRequest;
use openraft::{LogIdOptionExt, StoredMembership};

use super::log::Content;
use super::network::Hello;
use super::peers::ServerId;
use super::{Consensus, Ending, Server, Types};

/// Why a member must not vote any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfit {
    LostLog,
    OutdatedLog,
    Replaced,
}

impl fmt::Display for Unfit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::LostLog => "has lost its store",
            Self::OutdatedLog => "has an older store than it had before, as after a restore",
            Self::Replaced => "has the store of a member that was replaced",
        })
    }
}

impl Consensus {
    /// Compares this member with the one that the leader has in its slot.
    pub(super) fn check_slot(
        &self,
        known: &StoredMembership<u64, Server>,
        hellos: &BTreeMap<ServerId, Hello>,
    ) -> Option<Unfit> {
        let leader = hellos.values().find(|hello| hello.leads)?;
        let members = leader.members.as_ref()?;
        let is_slot_taken = members.keys().any(|id| ServerId::of_member(*id) == self.id);
        if !is_slot_taken || members.get(&self.member) == Some(&self.own) {
            return None;
        }
        if known.nodes().next().is_none() {
            // A new incarnation waits until the leader adds it.
            return (self.member == self.id.0).then_some(Unfit::LostLog);
        }
        // The log of another group is not given up, and a deposed leader may not know this member yet.
        let is_same_group = known
            .nodes()
            .any(|(id, server)| members.get(id) == Some(server));
        (is_same_group && leader.membership_index > known.log_id().index())
            .then_some(Unfit::Replaced)
    }

    /// Whether entries are gone that this member has confirmed to the sender, up to the index `confirmed`. Only a later leader may cut them.
    pub(super) fn has_lost_entries(
        &self,
        append: &AppendEntriesRequest<Types>,
        confirmed: Option<u64>,
    ) -> bool {
        self.log.read(|content: &Content| {
            let has_later_leader = content.vote.is_some_and(|own| own > append.vote);
            !has_later_leader && content.last().index() < confirmed
        })
    }

    /// Waits until this member is found unfit, and then gives up its log.
    pub(super) async fn renew_when_unfit(&self) -> Ending {
        let mut found = self.unfit.subscribe();
        // `self` owns the sender, so this cannot fail.
        let cause = found
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|cause| *cause);
        let (id, cause) = (self.id, cause.unwrap_or(Unfit::LostLog));
        let Some(member) = id.new_incarnation() else {
            return Ending::Failed(format!(
                "{id} {cause}: give it an unused controllerDLegerSelfId with fewer than ten digits"
            ));
        };
        match self.log.renew(member) {
            Ok(()) => Ending::Renewed(format!(
                "name server {id} {cause}, and joins the others as a new member when it starts again"
            )),
            Err(error) => Ending::of_store(error),
        }
    }
}
