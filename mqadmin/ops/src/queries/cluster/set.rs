//! What `mqadmin` has observed about one broker set.

use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::perm;

use super::node::Node;
use crate::connection::context::{BrokerAddress, Context};
use crate::connection::topology::{CatalogView, Topology};
use crate::queries::brokers::number;

pub struct BrokerSet {
    /// Empty if the set is known only from the name servers' election state.
    pub cluster: String,
    pub name: String,
    /// The members, including those that are down. Empty if only the set's name is known.
    pub nodes: Vec<Node>,
    /// Whether the routes mark the set as not writable, although its master would accept messages.
    pub has_closed_routes: bool,
}

impl BrokerSet {
    /// The registered master, if it answers.
    pub fn master(&self) -> Option<&Node> {
        self.nodes
            .iter()
            .find(|node| node.is_master() && node.is_broker_reachable())
    }

    pub fn running_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_running()).count()
    }

    /// How many members must store a message before it is acknowledged: `minInSyncReplicas`. Uses the master's
    /// configuration if it is known, else another member's, else 1.
    pub fn required_copies(&self) -> usize {
        let mut nodes = self.master().into_iter().chain(&self.nodes);
        let node_with_config = nodes.find(|node| !node.config.is_empty());
        node_with_config.map_or(1, |node| {
            number(&node.config, "minInSyncReplicas").max(1) as usize
        })
    }

    pub fn lacks_members(&self) -> bool {
        self.running_count() < self.required_copies()
    }

    /// The member with this broker address. If there is none, adds an unregistered placeholder.
    pub fn get_or_insert_node(&mut self, addr: &str, broker_id: i64) -> &mut Node {
        let existing_index = self.nodes.iter().position(|node| node.addr() == addr);
        let index = existing_index.unwrap_or(self.nodes.len());
        if existing_index.is_none() {
            self.nodes.push(Node::absent(BrokerAddress {
                cluster: self.cluster.clone(),
                broker_name: self.name.clone(),
                id: broker_id,
                addr: addr.to_owned(),
            }));
        }
        &mut self.nodes[index]
    }

    /// Updates `has_closed_routes` from the route of the topic that is named after the set, which brokers create with
    /// `brokerTopicEnable`. Skips a draining or retired set, which is read-only on purpose.
    pub(super) async fn check_routes(&mut self, cx: &Context, topology: &Topology) {
        let is_active = |catalog: &CatalogView| {
            catalog
                .state_of(&self.name)
                .is_none_or(|state| state == SetState::Active)
        };
        let accepts_messages = |master: &Node| {
            master.broker.state.is_healthy()
                && master.has_setting("brokerTopicEnable", "true")
                && perm::is_writable(number(&master.config, "brokerPermission") as i32)
        };
        if self.master().is_some_and(accepts_messages)
            && topology.catalogs.iter().all(is_active)
            && let Ok(route) = cx.admin.topic_route(&self.name).await
        {
            let mut queues = route.data.queue_datas.iter();
            self.has_closed_routes = queues
                .any(|queues| queues.broker_name == self.name && !perm::is_writable(queues.perm));
        }
    }

    pub(super) fn measure_lags(&mut self) {
        let master_log_end = self.master().and_then(|master| master.broker.log_end());
        for node in self.nodes.iter_mut().filter(|node| !node.is_master()) {
            node.broker.set_replication_lag(master_log_end);
        }
    }
}
