//! Code 31080: tells what a shorter time would remove, and changes nothing.

use std::sync::Arc;

use minimq_common::acl::internal::Rights;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::Command;
use minimq_protocol::body::attribute_changes;
use minimq_protocol::header::{PreviewExpiryRequest, PreviewExpiryResponse};
use minimq_protocol::internal::attributes::Owner;

use crate::base::Refusal;
use crate::metadata::{RetentionReduction, changes_retention};
use crate::services::Broker;

use super::context::{Handled, success};

pub(super) fn preview(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: PreviewExpiryRequest<'_> = request.header()?;
    let mut shortenings = if let Some(topic) = header.topic {
        Vec::from_iter(
            header
                .attributes
                .and_then(|changes| of_topic(broker, topic, changes)),
        )
    } else {
        let settings = PropertiesFile::parse(&request.body).map_err(|error| {
            Refusal::error(format!("the body is not a list of settings: {error}"))
        })?;
        broker.metadata.reductions_by_settings(&settings)
    };
    shortenings.retain(|shorter| rights.sees_topic(&shorter.topic));
    let mut answer = PreviewExpiryResponse::default();
    answer.topics = shortenings.len() as i64;
    answer.old_hours = shortenings
        .iter()
        .map(|shorter| shorter.old_hours)
        .max()
        .unwrap_or(0);
    answer.new_hours = shortenings
        .iter()
        .map(|shorter| shorter.new_hours)
        .min()
        .unwrap_or(0);
    for shorter in &shortenings {
        answer.messages += broker
            .retention
            .count_older(&shorter.topic, shorter.new_hours)?;
    }
    Ok(success(request).with_header(&answer))
}

/// Changes that are not valid shorten nothing, since their request is refused.
fn of_topic(broker: &Broker, name: &str, changes: &str) -> Option<RetentionReduction> {
    let changes = attribute_changes(changes).ok().filter(changes_retention)?;
    let mut topic = broker.topics.entry(name)?;
    topic.extras.attributes = Owner::Topic
        .changed(topic.extras.attributes, &changes)
        .ok()?;
    broker.metadata.reduction_by_attribute(&topic)
}
