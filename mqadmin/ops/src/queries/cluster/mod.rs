//! A snapshot of all servers of a cluster, including those that are down. The number of requests depends only on the
//! number of servers, not on topics or groups.
//!
//! The name servers that form a Raft group to elect masters are called *voters*.

mod members;
mod name_server;
mod node;
mod set;
mod summary;

use futures_util::future::join_all;
use minimq_protocol::body::BrokerReplicasInfo;

pub use self::name_server::{Elections, NameServer};
pub use self::node::Node;
pub use self::set::BrokerSet;
use super::overview::{FilterServerState, filter_server_states};
use super::proxies::{ProxyState, proxy_states};
use super::replication::elected_sets;
use crate::connection::context::{Context, brokers_in};
use crate::connection::topology::Topology;
use crate::failure::Failure;

/// How a cluster is deployed, which decides the remedies that its operator is offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// A single `minimq` process that runs all roles.
    OneProcess,
    /// `minimq node` processes, each with a broker and possibly a name server.
    Nodes,
    /// A separate process for each role, as in RocketMQ. Also assumed if no server reports its deployment.
    SeparateRoles,
}

pub struct ClusterState {
    pub layout: Layout,
    pub topology: Topology,
    pub sets: Vec<BrokerSet>,
    /// The name servers whose addresses `mqadmin` was given.
    pub name_servers: Vec<NameServer>,
    pub filter_servers: Vec<FilterServerState>,
    pub proxies: Vec<ProxyState>,
}

impl ClusterState {
    /// Reads one cluster, or all. Brokers and name servers are queried concurrently, so that the timeouts for an
    /// unreachable machine overlap.
    pub async fn read(cx: &Context, cluster: Option<&str>) -> Result<Self, Failure> {
        let read_nodes = async {
            let topology = cx.topology().await?;
            let addresses = brokers_in(&topology.info, cluster)?;
            let nodes = cx
                .map_concurrently(&addresses, |address| Node::read_registered(cx, address))
                .await;
            Ok::<_, Failure>((topology, nodes))
        };
        let (registered, name_servers, proxies) =
            tokio::join!(read_nodes, NameServer::read_all(cx), proxy_states(cx));
        let (topology, nodes) = registered?;
        let servers_with_leader = name_servers
            .iter()
            .filter(|server| server.elections == Elections::HasLeader);
        let addrs_with_leader =
            Vec::from_iter(servers_with_leader.map(|server| server.addr.clone()));
        let (election_state, filter_servers) = if lack_majority(&name_servers) {
            (BrokerReplicasInfo::default(), Vec::new())
        } else {
            let (election_state, filter_servers) = tokio::join!(
                elected_sets(cx, &addrs_with_leader),
                filter_server_states(cx)
            );
            (election_state.unwrap_or_default(), filter_servers)
        };
        let sources = members::Sources {
            topology: &topology,
            name_servers: &name_servers,
            election_state: &election_state,
        };
        let mut sets = sources.sets(cx, cluster, nodes).await;
        if !lack_majority(&name_servers) {
            join_all(sets.iter_mut().map(|set| set.check_routes(cx, &topology))).await;
        }
        Ok(Self {
            layout: layout_of(&sets),
            topology,
            sets,
            name_servers,
            filter_servers,
            proxies,
        })
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.sets.iter().flat_map(|set| &set.nodes)
    }

    /// The nodes whose brokers are in the routes, each master before its slaves.
    pub fn registered(&self) -> Vec<&Node> {
        let mut nodes = Vec::from_iter(self.nodes().filter(|node| node.is_registered));
        nodes.sort_by(|a, b| a.broker.address.cmp(&b.broker.address));
        nodes
    }

    /// How many more name servers may fail without the loss of the majority that elections need. `None` if the majority
    /// is already lost.
    pub fn tolerable_voter_failures(&self) -> Option<usize> {
        let total = self
            .name_servers
            .iter()
            .map(|server| server.group_size)
            .max()?;
        // With `minimq node`, `--peers` lists every name server, so count by node. Otherwise `mqadmin` knows only the
        // name servers whose addresses it was given.
        let lost = if self.nodes().any(|node| node.name_server_addr().is_some()) {
            self.nodes().filter(|node| node.has_lost_vote()).count()
        } else {
            self.name_servers
                .iter()
                .filter(|server| !server.can_vote())
                .count()
        };
        let majority = total / 2 + 1;
        total.checked_sub(lost + majority)
    }
}

/// Whether the name servers have lost their majority. Requests for routes or election state are then useless and slow:
/// each waits for the servers that are down, and gets no data.
fn lack_majority(name_servers: &[NameServer]) -> bool {
    let unreachable = name_servers
        .iter()
        .filter(|server| server.state.is_unreachable())
        .count();
    let mut voters = name_servers
        .iter()
        .filter(|server| server.elections != Elections::Unknown)
        .peekable();
    // The majority is lost if each voter either knows no leader, or belongs to a group of which at least half is
    // unreachable. The second test is needed because a surviving voter still reports its old leader for some seconds.
    voters.peek().is_some()
        && voters.all(|server| {
            server.elections == Elections::NoLeader
                || server.group_size > 1 && unreachable * 2 >= server.group_size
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
