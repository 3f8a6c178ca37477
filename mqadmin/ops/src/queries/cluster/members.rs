//! Finds all members of each broker set, including those that are down.
//!
//! Three sources are combined:
//! - The routes, which forget a broker that stops.
//! - The name servers' election state, which remembers a stopped broker, but needs a majority of the name servers.
//! - The `Deployment` that each running `minimq node` reports, whose `--peers` option lists all members of its set.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::body::{BrokerReplicasInfo, ReplicasInfo};
use minimq_protocol::report::health::Deployment;

use super::name_server::NameServer;
use super::node::{Membership, Node};
use super::set::BrokerSet;
use crate::connection::context::Context;
use crate::connection::topology::Topology;

pub(super) struct Sources<'s> {
    pub(super) topology: &'s Topology,
    pub(super) name_servers: &'s [NameServer],
    pub(super) election_state: &'s BrokerReplicasInfo,
}

impl Sources<'_> {
    /// Groups the `registered` nodes into sets, adds the unregistered members, and queries those that may be running. A
    /// retired set appears only with its registered nodes.
    pub(super) async fn sets(
        &self,
        cx: &Context,
        cluster: Option<&str>,
        mut registered: Vec<Node>,
    ) -> Vec<BrokerSet> {
        let mut sets = self.empty_sets();
        sets.retain(|set| set.cluster.is_empty() || cluster.is_none_or(|name| name == set.cluster));
        for set in &mut sets {
            set.nodes = registered
                .extract_if(.., |node| node.broker.address.broker_name == set.name)
                .collect();
            if !self.topology.is_retired(&set.name) {
                self.add_absent_members(set);
            }
        }
        sets.retain(|set| !set.nodes.is_empty() || !self.topology.is_retired(&set.name));
        let nodes = sets.iter_mut().flat_map(|set| &mut set.nodes);
        let unregistered = nodes.filter(|node| !node.is_registered && may_be_running(node));
        join_all(unregistered.map(|node| node.query_broker(cx))).await;
        for set in &mut sets {
            set.measure_lags();
            set.nodes.sort_by(|a, b| a.name().cmp(b.name()));
        }
        sets
    }

    fn deployments(&self) -> impl Iterator<Item = &Deployment> {
        self.name_servers
            .iter()
            .filter_map(|server| server.deployment.as_ref())
    }

    /// Creates a set without nodes for each set name that any source knows. The election state names no cluster, so a
    /// set known only from there has an empty cluster name.
    fn empty_sets(&self) -> Vec<BrokerSet> {
        let mut cluster_by_set = BTreeMap::from_iter(
            self.election_state
                .replicas_info_table
                .keys()
                .map(|set| (set, "")),
        );
        cluster_by_set.extend(
            self.deployments()
                .map(|deployment| (&deployment.set, deployment.cluster.as_str())),
        );
        for (cluster, sets) in &self.topology.info.cluster_addr_table {
            cluster_by_set.extend(sets.iter().map(|set| (set, cluster.as_str())));
        }
        let mut sets =
            Vec::from_iter(cluster_by_set.into_iter().map(|(name, cluster)| BrokerSet {
                cluster: cluster.to_owned(),
                name: name.clone(),
                nodes: Vec::new(),
                has_closed_routes: false,
            }));
        sets.sort_by(|a, b| a.cluster.cmp(&b.cluster));
        sets
    }

    /// Adds the members that the election state or `--peers` lists. Each node in `--peers` also gets its `peer` and
    /// `name_server` fields.
    fn add_absent_members(&self, set: &mut BrokerSet) {
        if let Some(elected) = self.election_state.replicas_info_table.get(&set.name) {
            add_members_from_election_state(set, elected);
        }
        let name_server_deployments = self
            .deployments()
            .filter(|deployment| deployment.set == set.name)
            .cloned();
        let deployments = set
            .nodes
            .iter()
            .filter_map(Node::deployment)
            .chain(name_server_deployments);
        // Take the longest `--peers` list: the lists differ while a set grows or shrinks. A peer's position is its
        // broker id.
        let longest_list = deployments
            .max_by_key(|deployment| deployment.peers.len())
            .unwrap_or_default();
        for (id, peer) in (0..).zip(&longest_list.peers) {
            let name_server = self
                .name_servers
                .iter()
                .find(|server| match &server.deployment {
                    Some(deployment) => deployment.set == set.name && deployment.id == id,
                    None => peer.name_server.as_ref() == Some(&server.addr),
                });
            let addr = matching_node_addr(set, &longest_list, id)
                .unwrap_or(&peer.broker)
                .to_owned();
            let node = set.get_or_insert_node(&addr, id);
            node.name_server = name_server.cloned();
            node.peer = Some(peer.clone());
        }
    }
}

fn add_members_from_election_state(set: &mut BrokerSet, elected: &ReplicasInfo) {
    for (members, is_in_sync) in [
        (&elected.in_sync_replicas, true),
        (&elected.not_in_sync_replicas, false),
    ] {
        for member in members {
            let id = member.broker_id;
            set.get_or_insert_node(&member.broker_address, id)
                .membership = Some(Membership {
                id,
                is_in_sync,
                is_alive: member.alive,
            });
        }
    }
}

/// The address of the set's node that matches entry `id` of `--peers`, or `None` if no node does.
///
/// Nodes are matched by id, because a broker that sets `brokerIP1` registers under another address than the one in
/// `--peers`. A node's id comes from the first source that has one: the node's own report, the election state, or the
/// position of its address in `--peers`.
fn matching_node_addr<'s>(set: &'s BrokerSet, list: &Deployment, id: i64) -> Option<&'s str> {
    let id_of = |node: &Node| {
        let entry_in_peers = (0..)
            .zip(&list.peers)
            .find(|(_, peer)| peer.broker == node.addr());
        let reported_id = node.deployment().map(|deployment| deployment.id);
        reported_id
            .or(node.membership.map(|member| member.id))
            .or(entry_in_peers.map(|(id, _)| id))
    };
    // A node whose `peer` is set has matched an earlier entry.
    let unmatched_with_id = |id| {
        set.nodes
            .iter()
            .find(|node| node.peer.is_none() && id_of(node) == id)
    };
    // While the name servers have no leader, a registered but unreachable broker has no known id. So if no node has
    // this id, take a node without an id as the peer. Otherwise the same broker would be listed twice.
    unmatched_with_id(Some(id))
        .or_else(|| unmatched_with_id(None))
        .map(Node::addr)
}

/// Whether an unregistered broker is worth querying. It may be running, because a broker is in no route until it has
/// become master or slave. Querying one that is known to be down would only cost a timeout.
fn may_be_running(node: &Node) -> bool {
    match &node.name_server {
        Some(server) => !server.state.is_unreachable(),
        None => node.membership.is_none_or(|member| member.is_alive),
    }
}
