//! Finds broker sets whose members have different keys, so that a failover would change how the set behaves.

use std::collections::{BTreeMap, BTreeSet};

use minimq_broker::internal::cluster_key;

use super::{Finding, Severity, finding};
use crate::queries::cluster::Node;
use crate::queries::topics::TIME_KEYS;

/// A cluster can set these keys, but they follow from a member's role, or concern only its log output.
const MAY_DIFFER: [&str; 3] = [
    "logLevel",
    "brokerHeartbeatInterval",
    "haMaxTimeSlaveNotCatchup",
];
/// No catalog has these keys, but members should agree on them.
const STATIC_KEYS: [&str; 7] = [
    "messageDelayLevel",
    "messageIndexEnable",
    "traceTopicEnable",
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "tls.server.mode",
];
/// The same where any member may be elected. A configured slave often lacks them.
const MASTER_KEYS: [&str; 2] = ["flushDiskType", "minInSyncReplicas"];
/// RocketMQ lacks this key. Its defaults are not ours, so only its times are compared.
const KEY_OF_MINIMQ: &str = "maxHeldPulls";

pub(super) fn examine(nodes: &[&Node], found: &mut Vec<Finding>) {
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
            found.push(difference(set, key, &members));
        }
    }
}

fn is_compared(key: &str, config: &BTreeMap<String, String>) -> bool {
    if !config.contains_key(KEY_OF_MINIMQ) {
        return TIME_KEYS.contains(&key);
    }
    let is_elected = config
        .get("enableControllerMode")
        .is_some_and(|value| value == "true");
    STATIC_KEYS.contains(&key)
        || is_elected && MASTER_KEYS.contains(&key)
        || cluster_key(key).is_ok() && !MAY_DIFFER.contains(&key)
}

fn difference(set: &str, key: &str, members: &BTreeMap<&str, &str>) -> Finding {
    let values = Vec::from_iter(
        members
            .iter()
            .map(|(addr, value)| format!("{value} at {addr}")),
    );
    let (kind, reason) = match TIME_KEYS.contains(&key) {
        true => (
            "retention differs",
            "how long a message is kept depends on which member is master",
        ),
        false => (
            "member keys differ",
            "how the set behaves depends on which member is master",
        ),
    };
    let remedy = match cluster_key(key) {
        Ok(_) => format!("`mqadmin cluster alter --set {key}=VALUE` sets it on all brokers, and `broker alter HOST:PORT` on one"),
        Err(_) => "start all members with the same value; `mqadmin broker describe HOST:PORT` shows where each comes from".to_owned(),
    };
    finding(
        Severity::Warning,
        kind,
        format!("{key} of {set}: {}", values.join(", ")),
        reason,
        remedy,
    )
}
