//! Part of the cluster diagnosis: finds consumer groups with connected members that do not exist at a master that has
//! one of their topics.

use super::{Finding, Master, Severity, finding};
use crate::queries::progress::GroupProgress;

pub(super) fn examine(
    masters: &[Master<'_>],
    groups: &[GroupProgress],
    findings: &mut Vec<Finding>,
) {
    if masters.len() < 2 {
        return;
    }
    for progress in groups.iter().filter(|group| !group.clients.is_empty()) {
        let group = &progress.group;
        let lacking = masters.iter().find(|Master { topics, groups, .. }| {
            progress.topics.iter().any(|name| topics.contains_key(name))
                && groups.as_ref().is_some_and(|all| !all.contains_key(group))
        });
        if let Some(master) = lacking {
            let subject = format!("group {group} at {}", master.address.broker_name);
            let reason = "that broker has one of the group's topics, and its messages wait";
            let remedy = "add the group there with `mqadmin group create GROUP`";
            let missing = finding(Severity::Warning, "group missing", subject, reason, remedy);
            findings.push(missing.with_group(group));
        }
    }
}
