//! Finds the members of each set. Routes forget a broker that stops, and elections answer only with a majority, so the `--peers` of the
//! surviving nodes complete both.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::body::{BrokerReplicasInfo, ReplicasInfo};
use minimq_protocol::internal::health::Deployment;

use super::name_server::NameServer;
use super::node::{Membership, Node};
use super::set::BrokerSet;
use crate::connection::context::Context;
use crate::connection::topology::Topology;

pub(super) struct Sources<'s> {
    pub(super) topology: &'s Topology,
    pub(super) name_servers: &'s [NameServer],
    pub(super) elected: &'s BrokerReplicasInfo,
}

impl Sources<'_> {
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
                .extract_if(.., |node| node.broker.place.broker_name == set.name)
                .collect();
            if !self.topology.is_retired(&set.name) {
                self.add_absent_members(set);
            }
        }
        sets.retain(|set| !set.nodes.is_empty() || !self.topology.is_retired(&set.name));
        let nodes = sets.iter_mut().flat_map(|set| &mut set.nodes);
        let unregistered = nodes.filter(|node| !node.is_registered && may_run(node));
        join_all(unregistered.map(|node| node.ask_broker(cx))).await;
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

    fn empty_sets(&self) -> Vec<BrokerSet> {
        let mut clusters =
            BTreeMap::from_iter(self.elected.replicas_info_table.keys().map(|set| (set, "")));
        clusters.extend(
            self.deployments()
                .map(|node| (&node.set, node.cluster.as_str())),
        );
        for (cluster, sets) in &self.topology.info.cluster_addr_table {
            clusters.extend(sets.iter().map(|set| (set, cluster.as_str())));
        }
        let mut sets = Vec::from_iter(clusters.into_iter().map(|(name, cluster)| BrokerSet {
            cluster: cluster.to_owned(),
            name: name.clone(),
            nodes: Vec::new(),
        }));
        sets.sort_by(|a, b| a.cluster.cmp(&b.cluster));
        sets
    }

    fn add_absent_members(&self, set: &mut BrokerSet) {
        if let Some(elected) = self.elected.replicas_info_table.get(&set.name) {
            add_elected(set, elected);
        }
        let of_name_servers = self
            .deployments()
            .filter(|node| node.set == set.name)
            .cloned();
        let lists = set
            .nodes
            .iter()
            .filter_map(Node::deployment)
            .chain(of_name_servers);
        // The lists differ while a set grows or shrinks.
        let longest = lists
            .max_by_key(|list| list.peers.len())
            .unwrap_or_default();
        for (id, peer) in (0..).zip(&longest.peers) {
            let name_server = self
                .name_servers
                .iter()
                .find(|server| match &server.deployment {
                    Some(own) => own.set == set.name && own.id == id,
                    None => peer.name_server.as_ref() == Some(&server.addr),
                });
            let addr = advertised_addr(set, &longest, id)
                .unwrap_or(&peer.broker)
                .to_owned();
            let node = set.node_at(&addr, id);
            node.name_server = name_server.cloned();
            node.peer = Some(peer.clone());
        }
    }
}

fn add_elected(set: &mut BrokerSet, elected: &ReplicasInfo) {
    for (members, is_in_sync) in [
        (&elected.in_sync_replicas, true),
        (&elected.not_in_sync_replicas, false),
    ] {
        for member in members {
            let id = member.broker_id;
            set.node_at(&member.broker_address, id).membership = Some(Membership {
                id,
                is_in_sync,
                is_alive: member.alive,
            });
        }
    }
}

/// The address under which the set has a peer already. With `brokerIP1`, it differs from the one in the list.
fn advertised_addr<'s>(set: &'s BrokerSet, list: &Deployment, id: i64) -> Option<&'s str> {
    let id_of = |node: &Node| {
        let listed = (0..)
            .zip(&list.peers)
            .find(|(_, peer)| peer.broker == node.addr());
        let own = node.deployment().map(|own| own.id);
        own.or(node.membership.map(|member| member.id))
            .or(listed.map(|(id, _)| id))
    };
    let unnamed_with = |id| {
        set.nodes
            .iter()
            .find(|node| node.peer.is_none() && id_of(node) == id)
    };
    // Without a leader, nobody knows the id of a silent broker. It must not be counted twice.
    unnamed_with(Some(id))
        .or_else(|| unnamed_with(None))
        .map(Node::addr)
}

/// A broker without a role is in no route. Asking one that is known to be down would only cost a timeout.
fn may_run(node: &Node) -> bool {
    match &node.name_server {
        Some(server) => !server.state.is_away(),
        None => node.membership.is_none_or(|member| member.is_alive),
    }
}
