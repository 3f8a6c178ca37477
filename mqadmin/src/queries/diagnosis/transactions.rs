//! Finds open transactions that a broker cannot resolve, because no producer of their group is connected.

use std::collections::BTreeMap;

use minimq_protocol::header::UNASKED_TRANSACTIONS;

use super::{Finding, Severity, finding};

/// `stats` has an entry for each producer group that `broker` cannot ask: the key is `UNASKED_TRANSACTIONS` plus the
/// group's name, and the value is the number of transactions.
pub(super) fn examine(broker: &str, stats: &BTreeMap<String, String>, findings: &mut Vec<Finding>) {
    for (key, open_count) in stats {
        if let Some(group) = key.strip_prefix(UNASKED_TRANSACTIONS) {
            findings.push(finding(
                Severity::Warning,
                "transactions without producer",
                format!("producer group {group} at {broker}: {open_count} open"),
                "no producer can be asked for their outcome, and after transactionWaitForProducerMillis the broker \
                 begins to give them up",
                "start a producer of the group; for a gRPC SDK the group is the topic, and a producer in C# or Python \
                 needs a restart after that of its proxy",
            ));
        }
    }
}
