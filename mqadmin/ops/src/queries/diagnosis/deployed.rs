//! Finds masters that differ in the versions or the attachments of their deployed filters.

use super::{Finding, Master, Severity, finding};
use crate::connection::context::Context;
use crate::queries::answers::is_unsupported_request;
use crate::queries::filter_deploy::{Attachment, attachments, parameters_text, versions};

const FINDING_KIND: &str = "filters differ";

pub(super) async fn examine(cx: &Context, masters: &[Master<'_>], findings: &mut Vec<Finding>) {
    // Brokers that cannot be reached were already reported.
    let Ok(mut filters) = cx.admin.deployed_filters().await else {
        return;
    };
    let is_examined = |name: &String| {
        masters
            .iter()
            .any(|master| master.address.broker_name == *name)
    };
    filters
        .brokers
        .retain(|broker| is_examined(&broker.broker_name));
    // Compare the masters that have answered, and those that do not support deployed filters, which count as having
    // none.
    let unsupported = filters
        .missed
        .iter()
        .filter(|(name, error)| is_examined(name) && is_unsupported_request(error));
    let answered = filters.brokers.iter().map(|broker| &*broker.broker_name);
    let compared_masters = Vec::from_iter(answered.chain(unsupported.map(|(name, _)| &**name)));
    for variants in attachments(&filters).chunk_by(|a, b| {
        let [a, b] = [a, b].map(|entry| &entry.totals.attachment);
        (&a.group, &a.topic) == (&b.group, &b.topic)
    }) {
        findings.extend(compare_attachments(cx, variants, &compared_masters).await);
    }
    for entry in versions(&filters)
        .iter()
        .filter(|entry| entry.brokers.len() < compared_masters.len())
    {
        let (version, holders) = (entry.version, entry.brokers.join(", "));
        findings.push(finding(
            Severity::Warning,
            FINDING_KIND,
            format!(
                "{}@{} ({:.12}) is at {holders}, but not at {}",
                version.name,
                version.version,
                version.hash,
                masters_except(&compared_masters, &entry.brokers)
            ),
            "a command has missed a broker, or the broker is new",
            "`filter attach` copies the version that it attaches; `filter delete` removes one that is not needed, or \
             whose number stands for two modules",
        ));
    }
}

/// The finding for a group and topic whose attachment is not the same at all masters. `variants` has each distinct
/// attachment, with the masters that have it.
async fn compare_attachments(
    cx: &Context,
    variants: &[Attachment],
    compared_masters: &[&str],
) -> Option<Finding> {
    let holders = Vec::from_iter(
        variants
            .iter()
            .flat_map(|entry| &entry.brokers)
            .map(String::as_str),
    );
    let mut descriptions = Vec::from_iter(variants.iter().map(|entry| {
        let attachment = &entry.totals.attachment;
        let settings = format!(
            "{} on-error={} {:.12}",
            parameters_text(attachment),
            attachment.on_error,
            attachment.hash
        );
        format!(
            "{} ({}) at {}",
            attachment.filter(),
            settings.trim_start(),
            entry.brokers.join(", ")
        )
    }));
    descriptions.extend(
        (holders.len() < compared_masters.len())
            .then(|| format!("none at {}", masters_except(compared_masters, &holders))),
    );
    if descriptions.len() <= 1 {
        return None;
    }
    let attachment = &variants[0].totals.attachment;
    let what = format!(
        "group {} for {}: {}",
        attachment.group,
        attachment.topic,
        descriptions.join("; ")
    );
    let topic_brokers = cx
        .admin
        .brokers_of(&attachment.topic)
        .await
        .unwrap_or_default();
    // Either the masters have different attachments, or a broker of the topic has none.
    let affects_messages_now = variants.len() > 1
        || topic_brokers
            .iter()
            .any(|(name, _)| !holders.contains(&&**name));
    let (severity, why) = match affects_messages_now {
        true => (
            Severity::Error,
            "which messages the group gets depends on the broker",
        ),
        false => (
            Severity::Warning,
            "if such a broker gets the topic, the group gets its messages unfiltered",
        ),
    };
    let remedy = "repeat your `filter attach` or `filter detach`. Only brokers of this release keep deployed filters";
    Some(finding(severity, FINDING_KIND, what, why, remedy).with_group(&attachment.group))
}

fn masters_except(masters: &[&str], excluded: &[&str]) -> String {
    let others = masters
        .iter()
        .copied()
        .filter(|name| !excluded.contains(name));
    Vec::from_iter(others).join(", ")
}
