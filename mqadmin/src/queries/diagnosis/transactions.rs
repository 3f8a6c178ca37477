//! Part of the cluster diagnosis: finds open transactions whose outcome a broker cannot check, because no producer of
//! their group is connected.

use std::collections::BTreeMap;

use minimq_protocol::header::UNASKED_TRANSACTIONS;

use super::{Finding, Severity, finding};

pub(super) fn examine(broker: &str, stats: &BTreeMap<String, String>, findings: &mut Vec<Finding>) {
    for (key, count) in stats {
        if let Some(group) = key.strip_prefix(UNASKED_TRANSACTIONS) {
            findings.push(finding(
                Severity::Warning,
                "transactions without producer",
                format!("producer group {group} at {broker}: {count} open"),
                "no producer can be asked for their outcome, and after transactionWaitForProducerMillis the broker begins to give them up",
                "start a producer of the group; for a gRPC SDK the group is the topic, and a producer in C# or Python needs a restart after that of its proxy",
            ));
        }
    }
}
