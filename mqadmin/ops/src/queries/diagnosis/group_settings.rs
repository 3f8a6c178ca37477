//! Finds consumer groups that are missing at a master that has one of their topics. Such a group does not consume the
//! messages at that master.

use super::{Finding, Master, Severity, finding};
use crate::output::text;
use crate::queries::progress::GroupProgress;

/// Checks only groups with connected members. Skips clusters with a single master, and masters whose group list is
/// unknown.
pub(super) fn examine(
    masters: &[Master<'_>],
    configured_groups: &[GroupProgress],
    findings: &mut Vec<Finding>,
) {
    if masters.len() < 2 {
        return;
    }
    for progress in configured_groups
        .iter()
        .filter(|group| !group.clients.is_empty())
    {
        let group = &progress.group;
        let master_without_group = masters.iter().find(|Master { topics, groups, .. }| {
            progress.topics.iter().any(|name| topics.contains_key(name))
                && groups.as_ref().is_some_and(|all| !all.contains_key(group))
        });
        if let Some(master) = master_without_group {
            let subject = format!("group {group} at {}", master.address.broker_name);
            let reason = "that broker has one of the group's topics, and its messages wait";
            let remedy = format!(
                "add the group there with `mqadmin group create {} -b {}`",
                text::quoted(group),
                master.address.broker_name
            );
            let warning = finding(Severity::Warning, "group missing", subject, reason, remedy);
            findings.push(warning.with_group(group));
        }
    }
}
