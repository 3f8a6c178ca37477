//! Merges what each broker reports about deployed message filters into cluster-wide lists of versions and attachments.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_client::admin::ClusterFilters;
use minimq_protocol::body::{AttachedFilter, FilterAttachment, FilterNote, FilterVersion};

use super::answers::is_unsupported_request;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;

/// An attachment's parameters as `name=value` pairs. Empty if the filter is an expression; [`FilterAttachment::filter`]
/// gives its text.
pub fn parameters_text(attachment: &FilterAttachment) -> String {
    if attachment.expression().is_some() {
        return String::new();
    }
    let pairs = attachment.parameters.iter();
    let pairs = pairs.map(|(name, value)| text::quoted(&format!("{name}={value}")));
    text::one_line(&Vec::from_iter(pairs).join(" "), usize::MAX)
}

pub fn broker_error_lines(brokers: &[(String, Error)]) -> Vec<String> {
    let line = |(name, error): &(String, Error)| Failure::describe_error_at(name, error);
    brokers.iter().map(line).collect()
}

/// One version of a deployed filter, with all brokers that have the same module under that version.
pub struct Version<'v> {
    pub version: &'v FilterVersion,
    pub brokers: Vec<&'v str>,
    /// The attachments that use this version, each as `TOPIC@GROUP`.
    pub used_by: Vec<String>,
}

pub fn versions(all: &ClusterFilters) -> Vec<Version<'_>> {
    let mut found = BTreeMap::new();
    for broker in &all.brokers {
        for version in &broker.filters.versions {
            let (brokers, used_by) = (Vec::new(), Vec::new());
            let entry = found.entry((&version.name, version.version, &version.hash));
            entry
                .or_insert(Version {
                    version,
                    brokers,
                    used_by,
                })
                .brokers
                .push(&broker.broker_name);
        }
        for AttachedFilter { attachment, .. } in &broker.filters.attached {
            let topic_at_group = format!("{}@{}", attachment.topic, attachment.group);
            let version = found.get_mut(&(&attachment.name, attachment.version, &attachment.hash));
            if let Some(version) =
                version.filter(|version| !version.used_by.contains(&topic_at_group))
            {
                version.used_by.push(topic_at_group);
            }
        }
    }
    found.into_values().collect()
}

/// An attachment, with all brokers that have an identical one.
pub struct Attachment {
    /// The attachment's settings, with its counters summed over `brokers`.
    pub totals: AttachedFilter,
    pub brokers: Vec<String>,
}

pub fn attachments(all: &ClusterFilters) -> Vec<Attachment> {
    let mut found = BTreeMap::new();
    for broker in &all.brokers {
        for attached in &broker.filters.attached {
            let attachment = &attached.attachment;
            let key = (
                &attachment.group,
                &attachment.topic,
                attachment.filter(),
                &attachment.hash,
                &attachment.parameters,
                &attachment.on_error,
            );
            let Attachment { totals, brokers } = found.entry(key).or_insert_with(|| {
                let mut totals = AttachedFilter::default();
                totals.attachment = attachment.clone();
                Attachment {
                    totals,
                    brokers: Vec::new(),
                }
            });
            totals.compiling |= attached.compiling;
            totals.kept += attached.kept;
            totals.dropped += attached.dropped;
            totals.failed += attached.failed;
            totals.mismatches.add(&attached.mismatches);
            brokers.push(broker.broker_name.clone());
        }
    }
    found.into_values().collect()
}

/// The attachments of one group, at the masters that answer. RocketMQ's brokers have none.
pub async fn attachments_of(cx: &Context, group: &str) -> Result<Vec<Attachment>, Failure> {
    let mut found = match cx.admin.deployed_filters().await {
        Err(error) if is_unsupported_request(&error) => Vec::new(),
        answer => attachments(&answer?),
    };
    found.retain(|row| row.totals.attachment.group == group);
    Ok(found)
}

impl Attachment {
    /// A line for each kind of type mismatch: a value in a message that the attachment's expression could not compare.
    pub fn mismatch_lines(&self) -> impl Iterator<Item = String> {
        let FilterAttachment { group, topic, .. } = &self.totals.attachment;
        self.totals.mismatches.descriptions().map(move |sentence| {
            format!("Mismatch in the filter of {group} for {topic}: {sentence}")
        })
    }

    /// Fetches the attachment's failures and log lines from its brokers, and prefixes each with the broker's name.
    pub async fn fetch_logs(&mut self, cx: &Context, all: &ClusterFilters) -> Result<(), Failure> {
        let AttachedFilter {
            attachment,
            failures,
            log,
            ..
        } = &mut self.totals;
        for broker in all
            .brokers
            .iter()
            .filter(|broker| self.brokers.contains(&broker.broker_name))
        {
            let found =
                cx.admin
                    .attached_filter(&broker.addr, &attachment.group, &attachment.topic);
            let found = found.await?.unwrap_or_default();
            let prefix_with_broker = |mut entry: FilterNote| {
                entry.text = text::one_line(
                    &format!("{}: {}", broker.broker_name, entry.text),
                    usize::MAX,
                );
                entry
            };
            failures.extend(found.failures.into_iter().map(prefix_with_broker));
            log.extend(found.log.into_iter().map(prefix_with_broker));
        }
        failures.sort_by_key(|entry| entry.timestamp);
        log.sort_by_key(|entry| entry.timestamp);
        Ok(())
    }
}
