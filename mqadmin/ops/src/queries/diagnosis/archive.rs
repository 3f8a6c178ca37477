//! Finds archives that fail or have gaps, and topics whose retention differs between brokers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::{ArchiveStatus, MASTER_ID};

use super::{Finding, KIND_AT_RISK, KIND_UNHEALTHY, Master, Severity, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::output::text;
use crate::queries::cluster::Node;

/// Archive errors are checked at all `nodes`, slaves included. Gaps and retention are checked only at masters.
pub(super) async fn examine(
    cx: &Context,
    nodes: &[&Node],
    masters: &[Master<'_>],
    findings: &mut Vec<Finding>,
) {
    let answers = cx
        .map_concurrently(nodes, |node| cx.admin.archive_status(node.addr(), None))
        .await;
    let mut archives = Vec::new();
    for (node, answer) in nodes.iter().zip(answers) {
        let address = &node.broker.address;
        // Brokers of RocketMQ and of earlier releases have no archive.
        let Ok(status) = answer else { continue };
        check_archive_error(node, &status, findings);
        if address.id == MASTER_ID {
            findings.extend(gap_findings(address, &status));
            let master = masters.iter().find(|master| master.address == address);
            archives.extend(master.map(|master| (master, status)));
        }
    }
    check_retention_differences(&archives, findings);
}

fn check_archive_error(node: &Node, status: &ArchiveStatus, findings: &mut Vec<Finding>) {
    let Some(error) = &status.trouble else {
        return;
    };
    let set = &node.broker.address.broker_name;
    // Replace the generic health finding, which has the same reason but no specific remedy.
    let is_generic = |existing: &Finding| [KIND_UNHEALTHY, KIND_AT_RISK].contains(&existing.kind);
    findings.retain(|existing| !(is_generic(existing) && existing.reason == *error));
    // An archive is read-only for a set that does not own it, as after a restore. `archive adopt` makes the set its
    // owner.
    let (kind, remedy) = if status.is_read_only {
        (
            "archive not adopted",
            format!(
                "if no other broker uses this archive any more, stop all members of {set}, run `mqbroker \
                 --restore-archive` on the master's store with the options in docs/reference/recovery.md, and start the \
                 others with empty stores; `mqadmin archive adopt -b {set}` takes only what this store knows"
            ),
        )
    } else {
        (
            "archive failing",
            "see that every member of the set can read and write archiveLocation before its disk fills up; `mqadmin \
             archive describe` shows what waits".to_owned(),
        )
    };
    findings.push(finding(Severity::Error, kind, node.title(), error, remedy));
}

fn gap_findings(address: &BrokerAddress, status: &ArchiveStatus) -> impl Iterator<Item = Finding> {
    let incomplete = status.topics.iter().filter(|topic| topic.lost_messages > 0);
    incomplete.map(|topic| {
        finding(
            Severity::Warning,
            "gap in the archive",
            format!(
                "topic {} at {}: {}",
                topic.topic,
                address.broker_name,
                text::count(topic.lost_messages, "message")
            ),
            "they were damaged, were given up, or had left the log before they could be archived, so readers skip them",
            "with archiveWhenDiskFull=HOLD, a broker keeps its log until it is archived; a backup may still have the \
             messages",
        )
    })
}

fn check_retention_differences(
    masters: &[(&Master<'_>, ArchiveStatus)],
    findings: &mut Vec<Finding>,
) {
    // (cluster, topic) -> broker name -> retention in hours.
    let mut retentions: BTreeMap<(&str, &str), BTreeMap<&str, i64>> = BTreeMap::new();
    for (Master { address, .. }, status) in masters {
        for topic in &status.topics {
            let hours_by_broker = retentions
                .entry((&address.cluster, &topic.topic))
                .or_default();
            hours_by_broker.insert(&address.broker_name, topic.hours);
        }
    }
    // Skip retry topics: each broker sets their retention only when it stores their first message.
    retentions.retain(|(_, topic), _| !topic.starts_with(minimq_protocol::name::RETRY_PREFIX));
    for ((cluster, topic), mut hours) in retentions {
        // The archive status omits a topic that has no retention attribute at that broker. The broker's default,
        // `local_hours`, applies to such a topic.
        for (
            Master {
                address, topics, ..
            },
            status,
        ) in masters
        {
            if topics.contains_key(topic) && address.cluster == cluster {
                hours
                    .entry(&address.broker_name)
                    .or_insert(status.local_hours);
            }
        }
        if BTreeSet::from_iter(hours.values()).len() > 1 {
            let per_broker = hours
                .iter()
                .map(|(broker, hours)| format!("{} at {broker}", text::hours(*hours)));
            findings.push(finding(
                Severity::Warning,
                "retention differs",
                format!("topic {topic}: {}", Vec::from_iter(per_broker).join(", ")),
                "how long a message is kept depends on the broker that gets it",
                format!(
                    "`mqadmin topic alter {} -c {cluster} --set reserve.time={}` gives all the longest time",
                    text::quoted(topic), hours.values().max().unwrap_or(&0)
                ),
            ));
        }
    }
}
