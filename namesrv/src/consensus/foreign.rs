//! Stops a name server whose Raft log belongs to a different group than its peers' logs, to prevent a split brain.
//!
//! A name server that was once started alone has formed a Raft group of its own. If it is later configured with peers
//! that already have a group, both groups would elect broker masters. From its own log alone, the name server cannot
//! tell this mistake from a legitimate expansion from one name server to three. There are two defences:
//!
//! - The name server asks its peers for their groups, and stops if one of those groups takes precedence
//!   (`wait_until_superseded`).
//! - The peers may be unreachable. So while its group is a minority (`is_minority_of`), it also refuses the heartbeats
//!   of brokers that another group may have managed (`may_be_of_other_group`).

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;

use super::membership::ROUND_INTERVAL;
use super::peers::ServerId;
use super::{Consensus, Ending, ServerIdentity};

/// The members of a group, by Raft id.
type Members = BTreeMap<u64, ServerIdentity>;

impl Consensus {
    /// Whether this name server's Raft group has at most half of all name servers, so that the rest may form another
    /// group. The total is the number of configured peers, or `broker_list_len` (the length of a broker's name server
    /// list) if that is larger.
    pub(super) fn is_minority_of(&self, broker_list_len: usize) -> bool {
        let total = broker_list_len.max(self.peers.ids().count());
        (1..=total / 2).contains(&self.voter_count())
    }

    /// The number of voters in this name server's Raft group. It is 0 until the group forms, a moment after Raft has
    /// started.
    pub(super) fn voter_count(&self) -> usize {
        self.raft.get().map_or(0, |raft| {
            let membership = raft.metrics().borrow().membership_config.clone();
            membership.voter_ids().count()
        })
    }

    /// Whether another Raft group may have managed a broker that this group has not admitted. That is assumed if the
    /// broker has seen an election, although this name server has had no earlier heartbeat from its store.
    pub(super) fn may_be_of_other_group(&self, heartbeat: &ReportMemberRequest<'_>) -> bool {
        let brokers = self.brokers.lock();
        let set = brokers.sets.get(heartbeat.broker_name);
        let broker = set.and_then(|set| set.get(&heartbeat.broker_id));
        heartbeat.newest_epoch > 0
            && broker.is_none_or(|broker| broker.member.store != heartbeat.store_id)
    }

    /// Finds a peer whose group takes precedence over this name server's. The check is skipped if this group has a
    /// majority and a leader.
    pub(super) async fn find_superseding_peer(&self) -> Option<ServerId> {
        let peer_count = self.peers.ids().count();
        if !self.is_minority_of(peer_count) && self.leader().is_some() {
            return None;
        }
        let local_group = self.hello().into_group()?;
        superseding_peer(&local_group, &self.ask_for_groups().await, peer_count)
    }

    pub(super) async fn wait_until_superseded(&self) -> Ending {
        loop {
            if let Some(peer) = self.find_superseding_peer().await {
                return Ending::Failed(format!(
                    "name server {} stops, because its Raft log is of another group than that of {peer}. It was once \
                     started alone or with other peers, or has the folder of another cluster. Move its \
                     controllerStorePath away, or on a node the whole data folder, and start it again: it then joins \
                     the others",
                    self.id
                ));
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    async fn ask_for_groups(&self) -> BTreeMap<ServerId, Members> {
        let mut groups = BTreeMap::new();
        for id in self.peers.ids().filter(|id| *id != self.id) {
            if let Ok(hello) = self.network.hello(id).await {
                groups.extend(hello.into_group().map(|group| (id, group)));
            }
        }
        groups
    }
}

/// Finds a peer to which this name server must yield. The peer must be *foreign*: its group shares no member with
/// `local_group`. In addition, its group must be larger, or the foreign peers together must be a majority of all
/// `peer_count` name servers.
fn superseding_peer(
    local_group: &Members,
    groups: &BTreeMap<ServerId, Members>,
    peer_count: usize,
) -> Option<ServerId> {
    let is_foreign = |group: &Members| {
        group
            .iter()
            .all(|(id, server)| local_group.get(id) != Some(server))
    };
    let mut foreign = groups.iter().filter(|(_, group)| is_foreign(group));
    let are_majority = foreign.clone().count() > peer_count / 2;
    let peer = foreign.find(|(_, group)| are_majority || group.len() > local_group.len());
    peer.map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(size: u64) -> Members {
        (0..size).map(|id| (id, ServerIdentity::new())).collect()
    }

    fn superseding_peer_among(local_group: &Members, others: &[&Members]) -> Option<ServerId> {
        let groups = (1..).zip(others);
        let groups = groups.map(|(id, group)| (ServerId(id), Members::clone(group)));
        superseding_peer(local_group, &groups.collect(), 3)
    }

    #[test]
    fn only_the_name_server_of_the_lesser_group_stops() {
        let (real, alone, other_cluster) = (group(3), group(1), group(3));
        assert_eq!(superseding_peer_among(&alone, &[&real]), Some(ServerId(1)));
        assert_eq!(
            superseding_peer_among(&other_cluster, &[&real, &real]),
            Some(ServerId(1))
        );
        for intruder in [&alone, &other_cluster] {
            assert_eq!(superseding_peer_among(&real, &[intruder, &real]), None);
            assert_eq!(superseding_peer_among(&real, &[intruder]), None);
        }
    }

    #[test]
    fn a_group_that_has_grown_is_not_foreign() {
        let grown = group(3);
        let before = grown.clone().into_iter().take(1).collect();
        assert_eq!(superseding_peer_among(&before, &[&grown, &grown]), None);
    }
}
