//! Finds groups in use that one broker lacks, or serves with other settings than the rest of its cluster.

use minimq_protocol::body::FullGroup;

use super::{Finding, Severity, finding};
use crate::context::{Context, Place};
use crate::queries::progress::GroupProgress;

pub(super) async fn examine(
    cx: &Context,
    masters: &[&Place],
    groups: &[GroupProgress],
    found: &mut Vec<Finding>,
) {
    if masters.len() < 2 {
        return;
    }
    let tables = cx
        .all(masters, |place| async {
            let topics = cx.admin.topic_configs(&place.addr).await.ok()?;
            let groups = cx.admin.full_groups(&place.addr).await.ok()?;
            Some((topics.topic_config_table, groups.subscription_group_table))
        })
        .await;
    for group in groups.iter().filter(|group| !group.clients.is_empty()) {
        let serving = masters.iter().zip(&tables).filter_map(|(place, tables)| {
            let (topics, settings) = tables.as_ref()?;
            let has_topic = group.topics.iter().any(|topic| topics.contains_key(topic));
            has_topic.then(|| (*place, settings.get(&group.group)))
        });
        found.extend(compare(&group.group, &serving.collect::<Vec<_>>()));
    }
}

/// `brokers` have a topic of the group. Each comes with the group's settings there.
fn compare(group: &str, brokers: &[(&Place, Option<&FullGroup>)]) -> Option<Finding> {
    let remedy = "set the group at all brokers with `mqadmin updateSubGroup -c CLUSTER -g GROUP`";
    if let Some((place, _)) = brokers.iter().find(|(_, settings)| settings.is_none()) {
        let what = format!("group {group} at {}", place.broker);
        let reason = "that broker has one of the group's topics, and its messages wait";
        return Some(
            finding(Severity::Warning, "group missing", what, reason, remedy).of_group(group),
        );
    }
    let behaviour = |settings: &FullGroup| {
        let in_order = settings.extras.consume_message_orderly == Some(true);
        (in_order, settings.retry_max_times)
    };
    let what = brokers.iter().find_map(|(place, settings)| {
        let (first, expected) = brokers
            .iter()
            .find(|(other, _)| other.cluster == place.cluster)?;
        let differs = settings.map(behaviour) != expected.map(behaviour);
        differs.then(|| format!("group {group} at {} and {}", first.broker, place.broker))
    })?;
    let reason = "the order or the number of retries depends on the broker that has a message";
    Some(
        finding(
            Severity::Warning,
            "group settings differ",
            what,
            reason,
            remedy,
        )
        .of_group(group),
    )
}
