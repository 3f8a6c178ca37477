//! The present state of all servers, by node, including those that are down. The number of requests depends only on that of the servers.

mod members;
mod name_server;
mod node;
mod set;
mod summary;

use minimq_protocol::body::BrokerReplicasInfo;

pub(crate) use self::name_server::{Elections, NameServer};
pub(crate) use self::node::Node;
pub(crate) use self::set::BrokerSet;
use super::overview::{FilterServerState, filter_server_states};
use super::proxies::{ProxyState, proxy_states};
use super::replication::elected_sets;
use crate::connection::context::{Context, brokers_in};
use crate::connection::topology::Topology;
use crate::failure::Failure;

/// Which programs a cluster consists of. That decides what its operator can do about a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Plain `minimq`.
    OneProcess,
    Nodes,
    /// Also assumed if no server says otherwise.
    SeparateRoles,
}

pub(crate) struct ClusterState {
    pub(crate) layout: Layout,
    pub(crate) topology: Topology,
    pub(crate) sets: Vec<BrokerSet>,
    /// Those that this program was given.
    pub(crate) name_servers: Vec<NameServer>,
    pub(crate) filter_servers: Vec<FilterServerState>,
    pub(crate) proxies: Vec<ProxyState>,
}

impl ClusterState {
    /// Reads one cluster, or all. Brokers and name servers are asked at once, so that the timeouts for a silent machine overlap.
    pub(crate) async fn read(cx: &Context, cluster: Option<&str>) -> Result<Self, Failure> {
        let registered = async {
            let topology = cx.topology().await?;
            let places = brokers_in(&topology.info, cluster)?;
            let nodes = cx
                .map_concurrently(&places, |place| Node::read_registered(cx, place))
                .await;
            Ok::<_, Failure>((topology, nodes))
        };
        let (registered, name_servers, proxies) =
            tokio::join!(registered, NameServer::read_all(cx), proxy_states(cx));
        let (topology, nodes) = registered?;
        let voters = name_servers
            .iter()
            .filter(|server| server.elections == Elections::HasLeader);
        let voters = Vec::from_iter(voters.map(|server| server.addr.clone()));
        let (elected, filter_servers) = if lack_majority(&name_servers) {
            (BrokerReplicasInfo::default(), Vec::new())
        } else {
            let (elected, filter_servers) =
                tokio::join!(elected_sets(cx, &voters), filter_server_states(cx));
            (elected.unwrap_or_default(), filter_servers)
        };
        let sources = members::Sources {
            topology: &topology,
            name_servers: &name_servers,
            elected: &elected,
        };
        let sets = sources.sets(cx, cluster, nodes).await;
        Ok(Self {
            layout: layout_of(&sets),
            topology,
            sets,
            name_servers,
            filter_servers,
            proxies,
        })
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.sets.iter().flat_map(|set| &set.nodes)
    }

    /// The nodes whose brokers are in the routes, each master before its slaves.
    pub(crate) fn registered(&self) -> Vec<&Node> {
        let mut nodes = Vec::from_iter(self.nodes().filter(|node| node.is_registered));
        nodes.sort_by(|a, b| a.broker.place.cmp(&b.broker.place));
        nodes
    }

    /// How many more name servers may fail before elections stop. `None` if too many have failed.
    pub(crate) fn spare_voters(&self) -> Option<usize> {
        let total = self
            .name_servers
            .iter()
            .map(|server| server.group_size)
            .max()?;
        let lost = if self.nodes().any(|node| node.name_server_addr().is_some()) {
            self.nodes().filter(|node| node.has_lost_vote()).count()
        } else {
            self.name_servers
                .iter()
                .filter(|server| !server.can_vote())
                .count()
        };
        total.checked_sub(lost + total / 2 + 1)
    }
}

/// Without a majority, name servers withhold routes and elections, and each such request waits for the servers that are down.
fn lack_majority(name_servers: &[NameServer]) -> bool {
    let away = name_servers
        .iter()
        .filter(|server| server.state.is_away())
        .count();
    let mut voters = name_servers
        .iter()
        .filter(|server| server.elections != Elections::Unknown)
        .peekable();
    // A survivor names its old leader for some seconds.
    voters.peek().is_some()
        && voters.all(|server| {
            server.elections == Elections::NoLeader
                || server.group_size > 1 && away * 2 >= server.group_size
        })
}

fn layout_of(sets: &[BrokerSet]) -> Layout {
    let nodes = || sets.iter().flat_map(|set| &set.nodes);
    if nodes().any(|node| node.peer.is_some()) {
        Layout::Nodes
    } else if nodes().any(|node| node.deployment().is_some()) {
        Layout::OneProcess
    } else {
        Layout::SeparateRoles
    }
}
