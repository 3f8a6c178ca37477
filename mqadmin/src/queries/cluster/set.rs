//! The observed state of a broker set: a master and its slaves, which share a broker name and replicate one commit log.

use super::node::Node;
use crate::connection::context::BrokerAddress;
use crate::queries::brokers::number;

pub(crate) struct BrokerSet {
    /// The cluster's name. Empty if the set is known only from the name servers' election state.
    pub(crate) cluster: String,
    pub(crate) name: String,
    /// The members, including those that are down. Empty if only the set's name is known.
    pub(crate) nodes: Vec<Node>,
}

impl BrokerSet {
    /// The registered master, if it answers.
    pub(crate) fn master(&self) -> Option<&Node> {
        self.nodes
            .iter()
            .find(|node| node.is_master() && node.is_broker_reachable())
    }

    pub(crate) fn running_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_running()).count()
    }

    /// How many members must have a message: `minInSyncReplicas`.
    pub(crate) fn required_copies(&self) -> usize {
        let mut nodes = self.master().into_iter().chain(&self.nodes);
        let known = nodes.find(|node| !node.config.is_empty());
        known.map_or(1, |node| {
            number(&node.config, "minInSyncReplicas").max(1) as usize
        })
    }

    pub(crate) fn lacks_members(&self) -> bool {
        self.running_count() < self.required_copies()
    }

    /// The node with this broker address. It is added as absent if the set lacks it.
    pub(crate) fn get_or_insert_node(&mut self, addr: &str, id: i64) -> &mut Node {
        let known = self.nodes.iter().position(|node| node.addr() == addr);
        let index = known.unwrap_or(self.nodes.len());
        if known.is_none() {
            self.nodes.push(Node::absent(BrokerAddress {
                cluster: self.cluster.clone(),
                broker_name: self.name.clone(),
                id,
                addr: addr.to_owned(),
            }));
        }
        &mut self.nodes[index]
    }

    pub(super) fn measure_lags(&mut self) {
        let end = self.master().and_then(|master| master.broker.log_end());
        for node in self.nodes.iter_mut().filter(|node| !node.is_master()) {
            node.broker.set_replication_lag(end);
        }
    }
}
