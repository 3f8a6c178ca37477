//! Handles `PREVIEW_EXPIRY`, the dry run of a retention change: counts the messages that the change would expire.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::Command;
use minimq_protocol::body::attribute_changes;
use minimq_protocol::header::{PreviewExpiryRequest, PreviewExpiryResponse};
use minimq_protocol::settings::attributes::Owner;

use super::context::{Handled, success};
use crate::base::Refusal;
use crate::metadata::{RetentionReduction, changes_retention};
use crate::services::Broker;

/// If the header names a topic, previews a change of that topic's attributes. Otherwise previews the broker settings in
/// the body, which may affect many topics.
pub(super) fn preview(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: PreviewExpiryRequest<'_> = request.header()?;
    let mut reductions = if let Some(topic) = header.topic {
        Vec::from_iter(
            header
                .attributes
                .and_then(|changes| topic_reduction(broker, topic, changes)),
        )
    } else {
        let settings = PropertiesFile::parse(&request.body).map_err(|error| {
            Refusal::error(format!("the body is not a list of settings: {error}"))
        })?;
        broker.metadata.reductions_by_settings(&settings)
    };
    reductions.retain(|reduction| rights.sees_topic(&reduction.topic));
    let mut answer = PreviewExpiryResponse::default();
    answer.topics = reductions.len() as i64;
    answer.old_hours = reductions
        .iter()
        .map(|reduction| reduction.old_hours)
        .max()
        .unwrap_or(0);
    answer.new_hours = reductions
        .iter()
        .map(|reduction| reduction.new_hours)
        .min()
        .unwrap_or(0);
    for reduction in &reductions {
        answer.messages += broker
            .retention
            .count_older(&reduction.topic, reduction.new_hours)?;
    }
    Ok(success(request).with_header(&answer))
}

/// The retention reduction that these attribute changes would cause. Invalid changes cause none, since the real request
/// would be refused.
fn topic_reduction(broker: &Broker, name: &str, changes: &str) -> Option<RetentionReduction> {
    let changes = attribute_changes(changes).ok().filter(changes_retention)?;
    let mut topic = Arc::unwrap_or_clone(broker.topics.get(name)?);
    topic.attributes = Owner::Topic
        .apply_changes(topic.attributes, &changes)
        .ok()?;
    broker.metadata.retention_reduction_of(&topic)
}
