//! Finds sets without a master or slaves, slaves that lag or do not replicate, and members that differ in failover
//! settings, accounts or filter servers.

use minimq_common::acl::DIGEST_FIELD;
use minimq_protocol::Command;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::{request, response};
use minimq_protocol::report::health::{IS_LONE_NODE, NEEDS_NO_SLAVE};

use super::{Finding, Severity, causes, disks, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::queries::brokers::number;
use crate::queries::cluster::{BrokerSet, ClusterState, Layout, Node};
use crate::queries::overview::size;

/// The lag limit for a master that does not report `haSlaveFallbehindMax`.
const DEFAULT_MAX_LAG_BYTES: i64 = 256 << 20;

/// Configuration keys that take effect only at the master, so that a difference shows only after a failover.
const FAILOVER_KEYS: [&str; 4] = [
    "masterAddress",
    "remotingAccessAddr",
    "minInSyncReplicas",
    "quickFailover",
];

/// The [`FAILOVER_KEYS`] in which a member of an elected set differs from its master.
fn check_failover_keys(master: &Node, slave: &Node) -> Vec<Finding> {
    // Compare only brokers that have `quickFailover`: an earlier release does not know all of these keys.
    let is_comparable =
        |node: &Node| node.uses_elections() && node.config.contains_key("quickFailover");
    if !is_comparable(master) || !is_comparable(slave) {
        return Vec::new();
    }
    let differences = FAILOVER_KEYS.into_iter().filter_map(|key| {
        let [at_master, at_slave] =
            [master, slave].map(|node| node.config.get(key).filter(|value| !value.is_empty()));
        (at_master != at_slave).then(|| {
            let [at_master, at_slave] =
                [at_master, at_slave].map(|value| value.map_or("not set", String::as_str));
            finding(
                Severity::Warning,
                "members differ",
                format!(
                    "{key} of {} is {at_master} at {}, and {at_slave} at {}",
                    master.broker.address.broker_name,
                    master.addr(),
                    slave.addr()
                ),
                "the set would behave differently after a failover",
                "give all members the same value, and restart them one by one",
            )
        })
    });
    differences.collect()
}

/// Skips sets that accept no sends because of lost nodes, and slaves with a failed disk. Other checks report those
/// causes.
pub(super) fn examine(state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    for set in state
        .sets
        .iter()
        .filter(|set| !causes::is_halted_by_lost_nodes(state, set))
    {
        findings.extend(check_has_master(state, set));
        findings.extend(check_routes(set));
        findings.extend(check_filter_servers(state, set));
        let master = set.master();
        findings.extend(master.and_then(|master| check_has_slaves(state.layout, set, master)));
        for slave in set
            .nodes
            .iter()
            .filter(|node| !node.is_master() && !disks::has_failed(node))
        {
            findings.extend(
                master
                    .into_iter()
                    .flat_map(|master| check_failover_keys(master, slave)),
            );
            findings.extend(check_replicating(set, slave).or_else(|| check_lag(master?, slave)));
        }
    }
    findings
}

fn check_has_master(state: &ClusterState, set: &BrokerSet) -> Option<Finding> {
    if set.nodes.iter().any(Node::is_master) {
        return None;
    }
    let (name, member_noun) = (&set.name, state.noun());
    let slaves = Vec::from_iter(
        set.nodes
            .iter()
            .filter(|node| node.is_registered)
            .map(Node::addr),
    );
    if slaves.is_empty() && set.running_count() == 0 {
        let is_in_catalog = state
            .topology
            .catalogs
            .iter()
            .any(|catalog| catalog.sets.contains_key(name));
        let removal = if is_in_catalog {
            &format!("use `mqadmin broker retire {name}`")
        } else {
            "the name servers forget it after absentBrokerKeepTime"
        };
        return Some(finding(
            Severity::Error,
            "broker set away",
            format!("no broker of {name} is registered"),
            format!("{name} has no master, and consumers cannot get the messages that it stores"),
            format!("start its {member_noun}s; if it has left for good, {removal}"),
        ));
    }
    let (subject, reason) = match slaves.is_empty() {
        true => (
            format!("{name} has no broker in the routes"),
            "it takes no messages, and consumers get none",
        ),
        false => (
            format!("{name} has only slaves: {}", slaves.join(", ")),
            "it takes no messages; consumers get those that the slaves have",
        ),
    };
    let remedy = match state.layout {
        Layout::Nodes => {
            "an election takes some seconds. If this lasts, check that the nodes reach each other; `mqadmin broker \
             elections` shows which can become master"
        }
        _ if slaves.is_empty() => {
            "`mqadmin broker elections` shows its members. Start one of the in-sync set; a new set needs brokerId=0 \
             and a brokerRole other than SLAVE"
        }
        _ => &format!(
            "start its master; if that is lost, `mqadmin broker elect {name}` makes a slave the master"
        ),
    };
    let remedy = match causes::forced_election(set) {
        Some(advice) => format!("start the member that is down. {advice}"),
        None => remedy.to_owned(),
    };
    Some(finding(
        Severity::Error,
        "no master",
        subject,
        reason,
        remedy,
    ))
}

fn check_routes(set: &BrokerSet) -> Option<Finding> {
    let name = &set.name;
    set.has_closed_routes.then(|| {
        finding(
            Severity::Error,
            "routes closed",
            name,
            "its master would take messages, but the name servers offer producers none of its queues, as after \
             wipeWritePerm",
            format!("`mqadmin addWritePerm -b {name}` opens them"),
        )
    })
}

/// The finding for a master that cannot accept slaves, or that should have one and has none.
fn check_has_slaves(layout: Layout, set: &BrokerSet, master: &Node) -> Option<Finding> {
    let info = master.replication.as_ref();
    let severity = if master.needs_slave() {
        Severity::Error
    } else {
        Severity::Warning
    };
    if let Some(error) = info.and_then(|info| info.trouble.as_ref()) {
        let reason = format!("{error}. Its messages are on one disk only");
        let remedy = match layout {
            Layout::SeparateRoles => {
                "to have slaves, free that port and start the broker again, or choose another listenPort"
            }
            Layout::Nodes | Layout::OneProcess => {
                "to have slaves, free that port and start `minimq` again, or choose another --port"
            }
        };
        return Some(finding(
            severity,
            "slaves cannot connect",
            master.title(),
            reason,
            remedy,
        ));
    }
    // Without a replication report, assume that all other running members are connected.
    let connected_slaves = info.map_or(set.running_count() - 1, |info| {
        info.ha_connection_info.len()
    });
    if connected_slaves > 0 {
        return None;
    }
    let reason = if master.needs_slave() {
        "no slave copies this SYNC_MASTER: its messages are on one disk only, and sends are refused or answered with \
         SLAVE_NOT_AVAILABLE"
    } else if master.has_stat(NEEDS_NO_SLAVE) && !master.has_stat(IS_LONE_NODE) {
        "no slave copies it: it takes messages, but they are on one disk only"
    } else {
        return None;
    };
    let remedy = match layout {
        Layout::OneProcess => {
            "start `minimq` without brokerRole; for copies, run `minimq node` on three machines"
        }
        Layout::Nodes => {
            "start the other nodes of --peers; if they run, check that they reach this one"
        }
        Layout::SeparateRoles => {
            "start a slave: a broker with the same brokerName and another brokerId. Without elections, it needs \
             brokerRole=SLAVE"
        }
    };
    Some(finding(
        severity,
        "no slave",
        master.title(),
        reason,
        remedy,
    ))
}

fn check_replicating(set: &BrokerSet, slave: &Node) -> Option<Finding> {
    let replication = slave.replication.as_ref()?;
    let error = replication.trouble.as_ref()?;
    let remedy = match replication.needs_operator.unwrap_or(false) {
        _ if set.master().is_none() => {
            "see why the set has no master, and keep this member's data, which may be the last copy. If half of the \
             nodes or more have lost theirs, follow \"If two disks are lost\" in docs/reference/nodes.md"
        }
        true => {
            "waiting does not help, so do what is said above; to empty a node, move its whole data folder away"
        }
        false => {
            "check that it reaches its master, and read the logs of both; until then new messages have one copy less"
        }
    };
    Some(finding(
        Severity::Error,
        "nothing copied",
        slave.title(),
        error.clone(),
        remedy,
    ))
}

fn check_lag(master: &Node, slave: &Node) -> Option<Finding> {
    let max_lag_bytes = match number(&master.config, "haSlaveFallbehindMax") {
        configured @ 1.. => configured,
        _ => DEFAULT_MAX_LAG_BYTES,
    };
    let lag_bytes = slave
        .broker
        .lag_bytes
        .filter(|lag_bytes| *lag_bytes >= max_lag_bytes)?;
    Some(finding(
        Severity::Warning,
        "copy far behind",
        format!("{}: {} are missing", slave.title(), size(lag_bytes)),
        "they would be lost with the master's disk, and sends do not wait for this slave",
        "`mqadmin broker replicas -i 5` shows whether it catches up; if not, network or disk of the slave are too slow",
    ))
}

fn same_set(member: &BrokerAddress, other: &BrokerAddress) -> bool {
    (&member.cluster, &member.broker_name) == (&other.cluster, &other.broker_name)
}

/// A digest of a broker's accounts. `None` if it does not answer or reports none.
async fn accounts_digest(cx: &Context, broker: &BrokerAddress) -> Option<String> {
    let request = Command::request(request::GET_BROKER_CLUSTER_ACL_INFO);
    let answer = cx.admin.raw(&broker.addr, request).await.ok()?;
    // A broker that denies this request, or has no access control, gets an empty digest. It then differs from any
    // broker that returns a digest.
    match answer.code {
        response::SYSTEM_ERROR | response::NO_PERMISSION => Some(String::new()),
        _ => answer.ext.get(DIGEST_FIELD).map(str::to_owned),
    }
}

/// Compares each broker's accounts with those of the first broker that answers. Returns `(first, other)` for each
/// broker that differs.
pub(super) async fn differing_accounts<'p>(
    cx: &Context,
    brokers: &[&'p BrokerAddress],
) -> Vec<(&'p BrokerAddress, &'p BrokerAddress)> {
    let digests = cx.map_concurrently(brokers, async |&broker| {
        Some((broker, accounts_digest(cx, broker).await?))
    });
    let mut digests = digests.await.into_iter().flatten();
    let Some((first, expected)) = digests.next() else {
        return Vec::new();
    };
    let differing = digests.filter(|(_, digest)| *digest != expected);
    differing.map(|(broker, _)| (first, broker)).collect()
}

/// Finds brokers whose accounts or white lists differ from their master's. Skips sets without a master, because their
/// members have nobody to copy from.
pub(super) async fn check_accounts(
    cx: &Context,
    alive: &[&BrokerAddress],
    layout: Layout,
    findings: &mut Vec<Finding>,
) {
    let remedy = match layout {
        Layout::Nodes => {
            "`mqadmin broker replicas` shows whether it copies its master; give all nodes the same --key and --set"
        }
        _ => {
            "repeat the changes that it missed with `-c`, see `mqadmin broker replicas`, or give both the same keys \
             and files for access control"
        }
    };
    let sets = alive.chunk_by(|member, other| same_set(member, other));
    // The brokers are sorted, so a set's master comes first.
    for set in sets.filter(|members| members.len() > 1 && members[0].id == MASTER_ID) {
        for (first, broker) in differing_accounts(cx, set).await {
            findings.push(finding(
                Severity::Warning,
                "accounts differ",
                format!("{} ({}) at {} differs from {}", broker.broker_name, broker.id, broker.addr, first.addr),
                "accounts of aclFile and white lists are not copied, and users reach only a connected slave: after a \
                 failover, deleted accounts may work again and new ones fail",
                remedy,
            ));
        }
    }
}

/// Finds the members that lack a filter server, although another member of their set has one.
fn check_filter_servers(state: &ClusterState, set: &BrokerSet) -> Vec<Finding> {
    let has_filter_server = |node: &Node| {
        state
            .filter_servers
            .iter()
            .any(|server| server.broker_addr == node.addr())
    };
    if !set.nodes.iter().any(has_filter_server) {
        return Vec::new();
    }
    let reason = "another member of its set has one; while this one is master, consumers with a WebAssembly filter get \
                  nothing";
    let remedy = match state.layout {
        Layout::Nodes => "start this node without `--filter-servers 0`",
        _ => "start a mqfiltersrv with this address as connectWhichBroker",
    };
    let is_registered_and_reachable = |node: &Node| node.role().is_some();
    let lacking = set
        .nodes
        .iter()
        .filter(|node| is_registered_and_reachable(node) && !has_filter_server(node));
    Vec::from_iter(lacking.map(|node| {
        finding(
            Severity::Warning,
            "no filter server",
            node.title(),
            reason,
            remedy,
        )
    }))
}

#[cfg(test)]
mod tests {
    use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};

    use super::super::server_findings;
    use super::*;
    use crate::queries::health::Health;

    #[test]
    fn a_slave_that_keeps_its_messages_is_one_finding_that_needs_an_operator() {
        let error = "this slave keeps them: `mqadmin broker elect b1:1 --force`";
        let mut problems = ProblemList::default();
        for reason in [
            &format!("{error}. It serves no consumers"),
            "it is behind",
            "it has yet to copy all",
        ] {
            problems.add(Impact::NotReady, ProblemKind::Replication, Some(reason));
        }
        let nodes = [(0, ProblemList::default()), (1, problems)].map(|(id, problems)| {
            let mut node = Node::absent(BrokerAddress {
                cluster: "c".into(),
                broker_name: "b".into(),
                id,
                addr: format!("b{id}:1"),
            });
            node.is_registered = true;
            node.broker.state = Health::Reported(problems);
            let replication = node.replication.get_or_insert_default();
            replication.trouble = (id == 1).then(|| error.to_owned());
            replication.needs_operator = (id == 1).then_some(true);
            node
        });
        let set = BrokerSet {
            cluster: "c".into(),
            name: "b".into(),
            nodes: nodes.into(),
            has_closed_routes: false,
        };
        let state = ClusterState {
            layout: Layout::SeparateRoles,
            topology: Default::default(),
            sets: vec![set],
            name_servers: Vec::new(),
            filter_servers: Vec::new(),
            proxies: Vec::new(),
        };
        let findings = server_findings(&state);
        let [found] = &findings[..] else {
            panic!("{findings:#?}")
        };
        assert!(found.reason.contains("elect b1:1 --force"), "{found:?}");
        assert!(
            found.remedy.starts_with("waiting does not help"),
            "{found:?}"
        );
    }
}
