//! Lets the name of a node stand for the address of its broker, in every command that takes one.

use minimq_protocol::body::ClusterInfo;

use crate::connection::context::Context;
use crate::queries::cluster::ClusterState;

/// The id that all commands give their argument for a broker.
pub(super) const BROKER_ARGUMENT: &str = "broker";

/// The broker's address, if `name` is that of a node.
pub(super) async fn broker_of_named_node(
    cx: &Context,
    clusters: &ClusterInfo,
    name: &str,
) -> Option<String> {
    // A node that does not use the default port is named by the address of its name server.
    let may_be_node = if name.contains(':') {
        cx.admin.name_servers().iter().any(|addr| addr == name)
    } else {
        !clusters.broker_addr_table.contains_key(name)
    };
    if !may_be_node {
        return None;
    }
    // What the search fails to reach is no failure of the command.
    let state = ClusterState::read(&cx.fresh(), None).await.ok()?;
    let mut nodes = state.nodes().filter(|node| node.peer.is_some());
    Some(nodes.find(|node| node.name() == name)?.addr().to_owned())
}
