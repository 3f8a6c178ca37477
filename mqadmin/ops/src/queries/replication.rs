//! Queries the name servers that elect broker masters: which of them is the leader, and which members each broker set
//! has.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::body::BrokerReplicasInfo;
use minimq_protocol::code::request;
use minimq_protocol::header::fingerprint::{FINGERPRINTS_FIELD, fingerprints_in};

use super::answers::is_unsupported_request;
use crate::connection::context::{Context, brokers_in};
use crate::failure::Failure;

const NO_ELECTIONS: &str = "this cluster has no elections. `minimq node` has them, and so has `mqnamesrv` with \
    enableControllerInNamesrv=true";

/// The address of the leading name server. `controllers` overrides the list of name servers to ask.
pub async fn leader(cx: &Context, controllers: Option<&str>) -> Result<String, Failure> {
    let servers = match controllers {
        Some(list) => minimq_common::names::parse_list(list)
            .map_err(|error| Failure::Usage(format!("--controllerAddress: {error}")))?,
        None => cx.admin.name_servers(),
    };
    let mut reasons = Vec::new();
    for server in &servers {
        match cx.admin.leading_name_server(server).await {
            // The leader's address is valid inside the cluster's network, but from this machine it may lead to a
            // different cluster.
            Ok(Some(leader))
                if !servers.contains(&leader)
                    && have_disjoint_brokers(cx, server, &leader).await =>
            {
                reasons.push(format!(
                    "{server} names the leader {leader}, but from here that address leads to another cluster: give -n \
                     the address of the gateway (port 8081)"
                ));
            }
            Ok(Some(leader)) => return Ok(leader),
            Ok(None) => reasons.push(format!(
                "{server} knows no leader: more than half of the nodes or name servers must run"
            )),
            Err(error) if is_unsupported_request(&error) => reasons.push(NO_ELECTIONS.to_owned()),
            Err(error) => reasons.push(Failure::describe_error_at(server, &error)),
        }
    }
    reasons.dedup();
    Err(Failure::Refused(reasons.join("; ")))
}

/// Whether both name servers know brokers, but have none in common. Brokers are compared by the fingerprints that
/// identify them, not by address.
async fn have_disjoint_brokers(cx: &Context, first: &str, second: &str) -> bool {
    let brokers_at = async |server: &str| {
        let lookup =
            Command::request(request::GET_BROKER_CLUSTER_INFO).with_ext(FINGERPRINTS_FIELD, "true");
        let answer = cx.admin.raw(server, lookup).await;
        let brokers = answer.iter().flat_map(fingerprints_in);
        BTreeSet::from_iter(brokers.map(|(_, fingerprint)| fingerprint.to_owned()))
    };
    let (first, second) = tokio::join!(brokers_at(first), brokers_at(second));
    !first.is_empty() && !second.is_empty() && first.is_disjoint(&second)
}

/// The sets whose masters are elected, as the leader of these name servers reports them. Empty if elections are off.
pub(super) async fn elected_sets(
    cx: &Context,
    servers: &[String],
) -> Result<BrokerReplicasInfo, Failure> {
    // An empty list of names asks for all sets.
    let answers = cx
        .map_concurrently(servers, |server| cx.admin.in_sync_sets(server, &[]))
        .await;
    let not_leader = Some(minimq_protocol::code::response::CONTROLLER_NOT_LEADER);
    let has_elections = answers.iter().any(|answer| {
        answer
            .as_ref()
            .is_err_and(|error| error.code() == not_leader)
    });
    // Only the leader returns the sets. If none of `servers` does, but one says "not the leader", find the leader and
    // ask it.
    Ok(match answers.into_iter().flatten().next() {
        Some(sets) => sets,
        None if has_elections => cx.admin.in_sync_sets(&leader(cx, None).await?, &[]).await?,
        None => BrokerReplicasInfo::default(),
    })
}

/// Describes the members of elected sets that are not registered at the name servers.
///
/// With `cluster`, the sets of other clusters are left out. A set's cluster is known only from its registered members,
/// so a set without any is always included.
pub async fn absent_members(cx: &Context, cluster: Option<&str>) -> Result<Vec<String>, Failure> {
    let sets = elected_sets(cx, &cx.admin.name_servers()).await?;
    if sets.replicas_info_table.is_empty() {
        return Ok(Vec::new());
    }
    let topology = cx.topology().await?;
    let brokers = brokers_in(&topology.info, None)?;
    let mut absent = Vec::new();
    for (name, set) in &sets.replicas_info_table {
        let registered = || brokers.iter().filter(|broker| broker.broker_name == *name);
        if topology.is_retired(name)
            || registered()
                .any(|broker| cluster.is_some_and(|requested| requested != broker.cluster))
        {
            continue;
        }
        for member in set.in_sync_replicas.iter().chain(&set.not_in_sync_replicas) {
            let (id, addr) = (member.broker_id, &member.broker_address);
            if !registered().any(|broker| broker.addr == *addr) {
                absent.push(format!("{name} ({id}) at {addr}"));
            }
        }
    }
    Ok(absent)
}
