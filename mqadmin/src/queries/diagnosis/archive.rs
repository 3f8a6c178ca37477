//! Finds archives that do not work or have gaps, and topics whose time differs between brokers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::ArchiveStatus;

use super::{Finding, Master, Severity, UNWELL, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::output::text;
use crate::queries::cluster::Node;

pub(super) async fn examine(
    cx: &Context,
    nodes: &[&Node],
    masters: &[Master<'_>],
    found: &mut Vec<Finding>,
) {
    let answers = cx
        .map_concurrently(nodes, |node| cx.admin.archive_status(node.addr(), None))
        .await;
    let mut archives = Vec::new();
    for (node, answer) in nodes.iter().zip(answers) {
        let place = &node.broker.address;
        // Brokers of RocketMQ and of earlier releases have no archive.
        let Ok(status) = answer else { continue };
        trouble(node, &status, found);
        if place.id == 0 {
            found.extend(gaps(place, &status));
            let master = masters.iter().find(|master| master.place == place);
            archives.extend(master.map(|master| (master, status)));
        }
    }
    different_times(&archives, found);
}

fn trouble(node: &Node, status: &ArchiveStatus, found: &mut Vec<Finding>) {
    let Some(trouble) = &status.trouble else {
        return;
    };
    let set = &node.broker.address.broker_name;
    // The broker's health has the same reason, without a remedy.
    found.retain(|one| !(one.kind == UNWELL && one.reason == *trouble));
    let (kind, remedy) = if status.is_read_only {
        (
            "archive not adopted",
            format!(
                "if no other broker uses this archive any more, stop this one and run `mqbroker --restore-archive`; `mqadmin archive adopt -b {set}` takes only what this store knows"
            ),
        )
    } else {
        (
            "archive failing",
            "see that every member of the set can read and write archiveLocation before its disk fills up; `mqadmin archive describe` shows what waits".to_owned(),
        )
    };
    found.push(finding(
        Severity::Error,
        kind,
        node.title(),
        trouble,
        remedy,
    ));
}

fn gaps(place: &BrokerAddress, status: &ArchiveStatus) -> impl Iterator<Item = Finding> {
    let incomplete = status.topics.iter().filter(|topic| topic.lost_messages > 0);
    incomplete.map(|topic| {
        finding(
            Severity::Warning,
            "gap in the archive",
            format!("topic {} at {}: {}", topic.topic, place.broker_name, text::count(topic.lost_messages, "message")),
            "they were damaged, were given up, or had left the log before they could be archived, so readers skip them",
            "with archiveWhenDiskFull=HOLD, a broker keeps its log until it is archived; a backup may still have the messages",
        )
    })
}

fn different_times(masters: &[(&Master<'_>, ArchiveStatus)], found: &mut Vec<Finding>) {
    let mut times: BTreeMap<(&str, &str), BTreeMap<&str, i64>> = BTreeMap::new();
    for (Master { place, .. }, status) in masters {
        for topic in &status.topics {
            let of_topic = times.entry((&place.cluster, &topic.topic)).or_default();
            of_topic.insert(&place.broker_name, topic.hours);
        }
    }
    // A retry topic gets its time with its first message at each broker.
    times.retain(|(_, topic), _| !topic.starts_with(minimq_protocol::name::RETRY_PREFIX));
    for ((cluster, topic), mut hours) in times {
        // A broker does not list a topic that lacks the attribute there.
        for (Master { place, topics, .. }, status) in masters {
            if topics.contains_key(topic) && place.cluster == cluster {
                hours
                    .entry(&place.broker_name)
                    .or_insert(status.local_hours);
            }
        }
        if BTreeSet::from_iter(hours.values()).len() > 1 {
            let each = hours
                .iter()
                .map(|(broker, hours)| format!("{} at {broker}", text::hours(*hours)));
            found.push(finding(
                Severity::Warning,
                "retention differs",
                format!("topic {topic}: {}", Vec::from_iter(each).join(", ")),
                "how long a message is kept depends on the broker that gets it",
                format!("`mqadmin topic alter {topic} -c {cluster} --set reserve.time=TIME` sets one time"),
            ));
        }
    }
}
