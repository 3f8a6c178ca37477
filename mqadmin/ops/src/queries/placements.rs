//! Reads a topic's placements. They come from the catalog, and so include the sets that are down.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::{TopicConfig, TopicFilterType};
use minimq_protocol::name;

use super::by_name::find;
use crate::connection::context::Context;
use crate::connection::topology::CatalogView;

/// A topic's configuration, by set name.
pub type TopicBySet = BTreeMap<String, TopicConfig>;

/// Whether the catalog manages this topic's queues. False for system, retry and dead-letter topics, which each set
/// manages locally.
pub fn has_placements(topic: &str) -> bool {
    !name::is_system_topic(topic) && !is_retry_or_dlq_topic(topic)
}

/// The topic's configuration at each set. `None` if the catalog has no entry for it.
pub async fn read_from_catalog(
    cx: &Context,
    catalog: &CatalogView,
    name: &str,
) -> Result<Option<TopicBySet>, Error> {
    let Some(entry) = cx.admin.topic_entry(&catalog.proposer, name).await? else {
        return Ok(None);
    };
    let topics = entry.sets.iter().map(|(set, placement)| {
        let topic = TopicConfig {
            read_queue_nums: placement.read,
            write_queue_nums: placement.write,
            perm: placement.perm,
            topic_sys_flag: entry.sys_flag,
            topic_filter_type: if entry.multi_tag {
                TopicFilterType::MultiTag
            } else {
                TopicFilterType::SingleTag
            },
            attributes: Some(entry.attributes.clone()),
            ..TopicConfig::new(name)
        };
        (set.clone(), topic)
    });
    Ok(Some(topics.collect()))
}

/// Reads an auto-created topic, which has no catalog entry, from the masters. Sets that are down are omitted.
pub async fn read_auto_created(cx: &Context, catalog: &CatalogView, name: &str) -> TopicBySet {
    let sets = Vec::from_iter(&catalog.sets);
    let found = cx.map_concurrently(&sets, async |&(set, view)| {
        let config_if_present = find(cx, view.master()?, name).await.ok()?;
        Some((set.clone(), config_if_present?))
    });
    found.await.into_iter().flatten().collect()
}
