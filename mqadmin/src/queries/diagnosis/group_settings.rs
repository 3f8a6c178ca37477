//! Finds groups in use that one broker lacks.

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
        found.extend(find_missing(&group.group, &serving.collect::<Vec<_>>()));
    }
}

/// `brokers` have a topic of the group. Each comes with the group's settings there.
fn find_missing(group: &str, brokers: &[(&Place, Option<&FullGroup>)]) -> Option<Finding> {
    let remedy = "add the group there with `mqadmin group create GROUP`";
    let (place, _) = brokers.iter().find(|(_, settings)| settings.is_none())?;
    let what = format!("group {group} at {}", place.broker);
    let reason = "that broker has one of the group's topics, and its messages wait";
    Some(finding(Severity::Warning, "group missing", what, reason, remedy).of_group(group))
}
