//! Finds open transactions that a broker's checks do not end.

use std::collections::BTreeMap;

use minimq_protocol::header::{UNASKED_TRANSACTIONS, UNDECIDED_TRANSACTIONS};

use super::{Finding, Severity, finding};
use crate::output::text;

struct Cause {
    /// The start of the keys in the broker's runtime table.
    prefix: &'static str,
    kind: &'static str,
    effect: &'static str,
    remedy: &'static str,
}

const CAUSES: [Cause; 2] = [
    Cause {
        prefix: UNASKED_TRANSACTIONS,
        kind: "transactions without producer",
        effect: "no producer can be asked for their outcome, so their messages are not delivered",
        remedy: "start a producer of the group; for a gRPC SDK the group is the topic, and a producer in C# or Python \
                 needs a restart after that of its proxy",
    },
    Cause {
        prefix: UNDECIDED_TRANSACTIONS,
        kind: "undecided transactions",
        effect: "many checks have brought no outcome, so their messages are not delivered",
        remedy: "see in the producers' logs why their checker cannot decide",
    },
];

pub(super) fn examine(broker: &str, stats: &BTreeMap<String, String>, findings: &mut Vec<Finding>) {
    for (key, open_count) in stats {
        for cause in &CAUSES {
            let names = key.strip_prefix(cause.prefix);
            if let Some((topic, group)) = names.and_then(|names| names.split_once('@')) {
                findings.push(finding(
                    Severity::Warning,
                    cause.kind,
                    format!("topic {topic}, producer group {group} at {broker}: {open_count} open"),
                    cause.effect,
                    format!(
                        "{}. Or look at them with `mqadmin transaction list {} -g {}`, and then commit or roll back \
                         each",
                        cause.remedy,
                        text::quoted(topic),
                        text::quoted(group)
                    ),
                ));
            }
        }
    }
}
