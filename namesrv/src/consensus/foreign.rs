//! A name server whose log is of another Raft group than that of its peers stops.
//!
//! A name server that was once started alone leads a group of its own, which would elect masters beside the real group. By its own
//! log it cannot be told from a lone name server that grows to three, so it asks its peers. Until they answer, it takes on no broker
//! that has its epochs from elsewhere.

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;

use super::formation::ROUND;
use super::peers::ServerId;
use super::{Consensus, Ending, Server};

/// The members of a group, by their ids in Raft.
type Members = BTreeMap<u64, Server>;

impl Consensus {
    /// Whether this name server's group has no majority of its peers, or of the `listed` name servers that a broker knows. The others
    /// may then form another group.
    pub(super) fn is_minority_of(&self, listed: usize) -> bool {
        let all = listed.max(self.peers.ids().count());
        (1..=all / 2).contains(&self.voter_count())
    }

    /// 0 until the group has formed, which is a moment after Raft has started.
    pub(super) fn voter_count(&self) -> usize {
        self.raft.get().map_or(0, |raft| {
            let known = raft.metrics().borrow().membership_config.clone();
            known.voter_ids().count()
        })
    }

    /// Whether a store that is no member here knew epochs before this name server heard of it.
    pub(super) fn may_be_of_other_group(&self, report: &ReportMemberRequest<'_>) -> bool {
        let brokers = self.brokers.lock();
        let set = brokers.sets.get(report.broker_name);
        let heard = set.and_then(|set| set.get(&report.broker_id));
        report.newest_epoch > 0 && heard.is_none_or(|heard| heard.member.store != report.store_id)
    }

    /// A peer whose group takes precedence over this name server's. A group that has a majority and a leader asks nobody.
    pub(super) async fn find_rival(&self) -> Option<ServerId> {
        let peer_count = self.peers.ids().count();
        if !self.is_minority_of(peer_count) && self.leader().is_some() {
            return None;
        }
        let own = self.hello().into_group(self.id)?;
        rival(&own, &self.ask_for_groups().await, peer_count)
    }

    /// Returns when there is such a peer.
    pub(super) async fn end_if_foreign(&self) -> Ending {
        loop {
            if let Some(peer) = self.find_rival().await {
                return Ending::Failed(format!(
                    "name server {} stops, because its Raft log is of another group than that of {peer}. It was once started alone \
                     or with other peers, or has the folder of another cluster. Move its controllerStorePath away, or on a node the \
                     whole data folder, and start it again: it then joins the others",
                    self.id
                ));
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// The groups of the peers that answer and have one.
    async fn ask_for_groups(&self) -> BTreeMap<ServerId, Members> {
        let mut groups = BTreeMap::new();
        for id in self.peers.ids().filter(|id| *id != self.id) {
            if let Ok(hello) = self.network.hello(id).await {
                groups.extend(hello.into_group(id).map(|group| (id, group)));
            }
        }
        groups
    }
}

/// A peer whose group shares no member with `own`, and is larger or has a majority of all `peer_count` name servers.
fn rival(
    own: &Members,
    groups: &BTreeMap<ServerId, Members>,
    peer_count: usize,
) -> Option<ServerId> {
    let is_foreign = |group: &Members| group.iter().all(|(id, server)| own.get(id) != Some(server));
    let mut foreign = groups.iter().filter(|(_, group)| is_foreign(group));
    let are_majority = foreign.clone().count() > peer_count / 2;
    let rival = foreign.find(|(_, group)| are_majority || group.len() > own.len());
    rival.map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(size: u64) -> Members {
        (0..size).map(|id| (id, Server::new())).collect()
    }

    fn rival_among(own: &Members, others: &[&Members]) -> Option<ServerId> {
        let groups = (1..).zip(others);
        let groups = groups.map(|(id, group)| (ServerId(id), Members::clone(group)));
        rival(own, &groups.collect(), 3)
    }

    #[test]
    fn only_the_name_server_of_the_lesser_group_stops() {
        let (real, alone, other_cluster) = (group(3), group(1), group(3));
        assert_eq!(rival_among(&alone, &[&real]), Some(ServerId(1)));
        assert_eq!(
            rival_among(&other_cluster, &[&real, &real]),
            Some(ServerId(1))
        );
        for intruder in [&alone, &other_cluster] {
            assert_eq!(rival_among(&real, &[intruder, &real]), None);
            assert_eq!(rival_among(&real, &[intruder]), None);
        }
    }

    #[test]
    fn a_group_that_has_grown_is_not_foreign() {
        let grown = group(3);
        let before = grown.clone().into_iter().take(1).collect();
        assert_eq!(rival_among(&before, &[&grown, &grown]), None);
    }
}
