//! Finds sets whose members are configured differently, so that a failover would change how the set behaves.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::catalog::broker_keys::CLUSTER_KEYS;
use minimq_protocol::header::MINIMQ_VERSION;
use minimq_protocol::replication::release;

use super::{Finding, Severity, finding};
use crate::output::text;
use crate::queries::cluster::Node;
use crate::queries::topics::RETENTION_KEYS;

/// Keys that can be set cluster-wide, but may differ because they depend on a member's role or disk, or affect only its
/// logging.
const MAY_DIFFER: [&str; 4] = [
    "logLevel",
    "haSlowSyncMillis",
    "brokerHeartbeatInterval",
    "haMaxTimeSlaveNotCatchup",
];
/// Keys that cannot be set cluster-wide, but on which members should agree.
const STATIC_KEYS: [&str; 7] = [
    "messageDelayLevel",
    "messageIndexEnable",
    "traceTopicEnable",
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "tls.server.mode",
];
/// Keys that matter only on a master. They are compared only if masters are elected, because a slave with a fixed role
/// often leaves them unset.
const MASTER_KEYS: [&str; 2] = ["flushDiskType", "minInSyncReplicas"];
/// A broker without this key is taken to be Apache RocketMQ's. Only its retention keys are compared, because the
/// defaults of its other keys differ from ours.
const MINIMQ_ONLY_KEY: &str = "maxHeldPulls";

pub(super) fn examine(nodes: &[&Node], findings: &mut Vec<Finding>) {
    // For each set and key, the value at each member's address.
    let mut values: BTreeMap<(&str, &str), BTreeMap<&str, &str>> = BTreeMap::new();
    for node in nodes {
        let (member, config) = (&node.broker.address, &node.config);
        for (key, value) in config.iter().filter(|(key, _)| is_compared(key, config)) {
            values
                .entry((&member.broker_name, key))
                .or_default()
                .insert(&member.addr, value);
        }
    }
    for ((set, key), members) in values {
        if BTreeSet::from_iter(members.values()).len() > 1 {
            findings.push(difference_finding(set, key, &members));
        }
    }
}

fn is_compared(key: &str, config: &BTreeMap<String, String>) -> bool {
    if !config.contains_key(MINIMQ_ONLY_KEY) {
        return RETENTION_KEYS.contains(&key);
    }
    let uses_elections = config
        .get("enableControllerMode")
        .is_some_and(|value| value == "true");
    STATIC_KEYS.contains(&key)
        || uses_elections && MASTER_KEYS.contains(&key)
        || CLUSTER_KEYS.contains(&key) && !MAY_DIFFER.contains(&key)
}

fn difference_finding(set: &str, key: &str, members: &BTreeMap<&str, &str>) -> Finding {
    let values = Vec::from_iter(
        members
            .iter()
            .map(|(addr, value)| format!("{value} at {addr}")),
    );
    let (kind, reason) = match RETENTION_KEYS.contains(&key) {
        true => (
            "retention differs",
            "how long a message is kept depends on which member is master",
        ),
        false => (
            "member keys differ",
            "how the set behaves depends on which member is master",
        ),
    };
    // Suggest the largest number, because a smaller time or limit could lose messages.
    let suggested = members
        .iter()
        .max_by_key(|(_, value)| value.parse::<i64>().ok());
    let (addr, value) = suggested.unwrap_or((&"", &""));
    let remedy = match CLUSTER_KEYS.contains(&key) {
        true => format!(
            "give all brokers the right value, as with `mqadmin cluster alter --set {}`",
            text::quoted(&format!("{key}={value}"))
        ),
        false => format!(
            "start all members with the same value; `mqadmin broker describe {addr}` shows where that member's comes \
             from"
        ),
    };
    finding(
        Severity::Warning,
        kind,
        format!("{key} of {set}: {}", values.join(", ")),
        reason,
        remedy,
    )
}

/// Finds the brokers whose release is too old to run beside this one.
pub(super) fn examine_releases(nodes: &[&Node], findings: &mut Vec<Finding>) {
    for broker in nodes.iter().map(|node| &node.broker) {
        if let Some(found) = broker
            .stat(MINIMQ_VERSION)
            .filter(|found| release::is_too_old(found))
        {
            findings.push(finding(
                Severity::Error,
                "release too old",
                format!("{} runs mini-MQ {found}", broker.address.addr),
                format!(
                    "servers of this release run only beside {} or later",
                    release::OLDEST_PEER
                ),
                format!(
                    "upgrade all servers to {} first, or stop them all for the upgrade",
                    release::OLDEST_PEER
                ),
            ));
        }
    }
}
