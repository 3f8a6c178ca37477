//! Lets the user give a node's name wherever a command takes a broker's address.

use minimq_ops::connection::context::Context;
use minimq_ops::queries::cluster::ClusterState;
use minimq_protocol::body::ClusterInfo;

/// The clap id of the argument that names a broker. It is the same in all commands.
pub(super) const BROKER_ARGUMENT: &str = "broker";

pub(super) async fn broker_of_named_node(
    cx: &Context,
    clusters: &ClusterInfo,
    name: &str,
) -> Option<String> {
    // A node is named by its host, or by its name server's `host:port` if that port is not the default. If a broker set
    // has the same name, the set is meant.
    let may_be_node = if name.contains(':') {
        cx.admin.name_servers().iter().any(|addr| addr == name)
    } else {
        !clusters.broker_addr_table.contains_key(name)
    };
    if !may_be_node {
        return None;
    }
    // Use a fresh context, so that the command does not report the sets that only this search has failed to reach.
    let state = ClusterState::read(&cx.fresh(), None).await.ok()?;
    // Only brokers that run in `minimq node` have a `peer`.
    let mut nodes = state.nodes().filter(|node| node.peer.is_some());
    Some(nodes.find(|node| node.name() == name)?.addr().to_owned())
}
