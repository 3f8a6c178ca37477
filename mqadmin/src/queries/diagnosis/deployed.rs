//! Brokers whose deployed filters differ.

use super::{Finding, Master, Severity, finding};
use crate::connection::context::Context;
use crate::queries::answers::is_foreign;
use crate::queries::filter_deploy::{attachments, parameters_text, versions};

const KIND: &str = "filters differ";

pub(super) async fn examine(cx: &Context, masters: &[Master<'_>], found: &mut Vec<Finding>) {
    // Brokers that cannot be reached were already reported.
    let Ok(mut all) = cx.admin.deployed_filters().await else {
        return;
    };
    let is_examined = |name: &String| {
        masters
            .iter()
            .any(|master| master.place.broker_name == *name)
    };
    all.brokers
        .retain(|broker| is_examined(&broker.broker_name));
    let foreign = all
        .missed
        .iter()
        .filter(|(name, error)| is_examined(name) && is_foreign(error));
    let names = all.brokers.iter().map(|broker| &*broker.broker_name);
    let names = Vec::from_iter(names.chain(foreign.map(|(name, _)| &**name)));
    let others = |these: &[&str]| {
        Vec::from_iter(names.iter().copied().filter(|name| !these.contains(name))).join(", ")
    };
    for same in attachments(&all).chunk_by(|a, b| {
        let [a, b] = [a, b].map(|one| &one.sums.attachment);
        (&a.group, &a.topic) == (&b.group, &b.topic)
    }) {
        let having = Vec::from_iter(same.iter().flat_map(|one| &one.brokers).map(String::as_str));
        let mut parts = Vec::from_iter(same.iter().map(|one| {
            let attachment = &one.sums.attachment;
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
                one.brokers.join(", ")
            )
        }));
        parts.extend((having.len() < names.len()).then(|| format!("none at {}", others(&having))));
        if parts.len() > 1 {
            let attachment = &same[0].sums.attachment;
            let what = format!(
                "group {} for {}: {}",
                attachment.group,
                attachment.topic,
                parts.join("; ")
            );
            let serving = cx
                .admin
                .brokers_of(&attachment.topic)
                .await
                .unwrap_or_default();
            let (severity, why) = match same.len() > 1
                || serving.iter().any(|(name, _)| !having.contains(&&**name))
            {
                true => (
                    Severity::Error,
                    "which messages the group gets depends on the broker",
                ),
                false => (
                    Severity::Warning,
                    "if such a broker gets the topic, the group gets its messages unfiltered",
                ),
            };
            let remedy = "repeat `mqadmin filter attach` or `filter detach`. Only brokers of this release keep deployed filters";
            found.push(finding(severity, KIND, what, why, remedy).of_group(&attachment.group));
        }
    }
    for one in versions(&all)
        .iter()
        .filter(|one| one.brokers.len() < names.len())
    {
        let (version, having) = (one.version, one.brokers.join(", "));
        found.push(finding(
            Severity::Warning,
            KIND,
            format!("{}@{} ({:.12}) is at {having}, but not at {}", version.name, version.version, version.hash, others(&one.brokers)),
            "a command has missed a broker, or the broker is new",
            "`mqadmin filter attach` copies the version that it attaches; `filter delete` removes one that is not needed, or whose number stands for two modules",
        ));
    }
}
