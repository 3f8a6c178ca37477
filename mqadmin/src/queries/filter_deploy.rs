//! The versions of deployed filters, and the groups that they are attached to.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_client::admin::ClusterFilters;
use minimq_protocol::body::{AttachedFilter, FilterAttachment, FilterNote, FilterVersion};

use super::answers::is_foreign;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;

/// Empty for an expression, which [`FilterAttachment::filter`] shows.
pub(crate) fn parameters_text(attachment: &FilterAttachment) -> String {
    if attachment.expression().is_some() {
        return String::new();
    }
    let pairs = attachment.parameters.iter();
    let pairs = pairs.map(|(name, value)| text::quoted(&format!("{name}={value}")));
    text::one_line(&Vec::from_iter(pairs).join(" "), usize::MAX)
}

/// A line for each broker that was missed.
pub(crate) fn missed(brokers: &[(String, Error)]) -> Vec<String> {
    let line = |(name, error): &(String, Error)| Failure::describe_error_at(name, error);
    brokers.iter().map(line).collect()
}

/// A version, with all brokers that have the same module for it.
pub(crate) struct Version<'v> {
    pub(crate) version: &'v FilterVersion,
    pub(crate) brokers: Vec<&'v str>,
    /// `TOPIC@GROUP`
    pub(crate) users: Vec<String>,
}

pub(crate) fn versions(all: &ClusterFilters) -> Vec<Version<'_>> {
    let mut found = BTreeMap::new();
    for broker in &all.brokers {
        for version in &broker.filters.versions {
            let (brokers, users) = (Vec::new(), Vec::new());
            let entry = found.entry((&version.name, version.version, &version.hash));
            entry
                .or_insert(Version {
                    version,
                    brokers,
                    users,
                })
                .brokers
                .push(&broker.broker_name);
        }
        for AttachedFilter {
            attachment: one, ..
        } in &broker.filters.attached
        {
            let user = format!("{}@{}", one.topic, one.group);
            let version = found.get_mut(&(&one.name, one.version, &one.hash));
            if let Some(version) = version.filter(|version| !version.users.contains(&user)) {
                version.users.push(user);
            }
        }
    }
    found.into_values().collect()
}

/// An attachment, with all brokers that have an equal one. Its figures are their sums.
pub(crate) struct Attachment {
    pub(crate) sums: AttachedFilter,
    pub(crate) brokers: Vec<String>,
}

pub(crate) fn attachments(all: &ClusterFilters) -> Vec<Attachment> {
    let mut found = BTreeMap::new();
    for broker in &all.brokers {
        for attached in &broker.filters.attached {
            let one = &attached.attachment;
            let key = (
                &one.group,
                &one.topic,
                one.filter(),
                &one.hash,
                &one.parameters,
                &one.on_error,
            );
            let Attachment { sums, brokers } = found.entry(key).or_insert_with(|| {
                let mut sums = AttachedFilter::default();
                sums.attachment = one.clone();
                Attachment {
                    sums,
                    brokers: Vec::new(),
                }
            });
            sums.compiling |= attached.compiling;
            sums.kept += attached.kept;
            sums.dropped += attached.dropped;
            sums.failed += attached.failed;
            sums.mismatches.add(&attached.mismatches);
            brokers.push(broker.broker_name.clone());
        }
    }
    found.into_values().collect()
}

/// The attachments of one group, at the masters that answer. RocketMQ's brokers have none.
pub(crate) async fn attachments_of(cx: &Context, group: &str) -> Result<Vec<Attachment>, Failure> {
    let mut found = match cx.admin.deployed_filters().await {
        Err(error) if is_foreign(&error) => Vec::new(),
        all => attachments(&all?),
    };
    found.retain(|row| row.sums.attachment.group == group);
    Ok(found)
}

impl Attachment {
    /// A line for each kind of mismatch that its expression has met.
    pub(crate) fn mismatch_lines(&self) -> impl Iterator<Item = String> {
        let FilterAttachment { group, topic, .. } = &self.sums.attachment;
        self.sums.mismatches.sentences().map(move |sentence| {
            format!("Mismatch in the filter of {group} for {topic}: {sentence}")
        })
    }

    /// Fetches the failures and log lines of its brokers. Each then begins with the broker's name.
    pub(crate) async fn add_notes(
        &mut self,
        cx: &Context,
        all: &ClusterFilters,
    ) -> Result<(), Failure> {
        let AttachedFilter {
            attachment,
            failures,
            log,
            ..
        } = &mut self.sums;
        for broker in all
            .brokers
            .iter()
            .filter(|one| self.brokers.contains(&one.broker_name))
        {
            let found =
                cx.admin
                    .attached_filter(&broker.addr, &attachment.group, &attachment.topic);
            let found = found.await?.unwrap_or_default();
            let named = |mut note: FilterNote| {
                note.text = text::one_line(
                    &format!("{}: {}", broker.broker_name, note.text),
                    usize::MAX,
                );
                note
            };
            failures.extend(found.failures.into_iter().map(named));
            log.extend(found.log.into_iter().map(named));
        }
        failures.sort_by_key(|note| note.timestamp);
        log.sort_by_key(|note| note.timestamp);
        Ok(())
    }
}
