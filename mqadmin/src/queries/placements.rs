//! A topic at each set of a cluster that has a catalog, including the sets that are down.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::body::{FullTopic, TopicConfig, TopicFilterType};
use minimq_protocol::name;

use super::by_name::find;
use crate::connection::context::Context;
use crate::connection::topology::CatalogView;

/// By the name of the set.
pub(crate) type TopicBySet = BTreeMap<String, FullTopic>;

/// Each set keeps the queues of the other topics for itself.
pub(crate) fn has_placements(topic: &str) -> bool {
    !name::is_system_topic(topic) && !is_retry_or_dlq_topic(topic)
}

/// `None` if the topic has no entry.
pub(crate) async fn in_catalog(
    cx: &Context,
    catalog: &CatalogView,
    name: &str,
) -> Result<Option<TopicBySet>, Error> {
    let Some(entry) = cx.admin.topic_entry(&catalog.proposer, name).await? else {
        return Ok(None);
    };
    let topics = entry.sets.iter().map(|(set, placement)| {
        let mut topic = FullTopic::from(TopicConfig {
            read_queue_nums: placement.read,
            write_queue_nums: placement.write,
            perm: placement.perm,
            topic_sys_flag: entry.sys_flag,
            topic_filter_type: if entry.multi_tag {
                TopicFilterType::MultiTag
            } else {
                TopicFilterType::SingleTag
            },
            ..TopicConfig::new(name)
        });
        topic.extras.attributes = Some(entry.attributes.clone());
        (set.clone(), topic)
    });
    Ok(Some(topics.collect()))
}

/// For a topic without an entry. Only running sets can tell.
pub(crate) async fn of_first_use(cx: &Context, catalog: &CatalogView, name: &str) -> TopicBySet {
    let sets = Vec::from_iter(&catalog.sets);
    let found = cx.map_concurrently(&sets, async |&(set, view)| {
        Some((set.clone(), find(cx, view.master()?, name).await.ok()??))
    });
    found.await.into_iter().flatten().collect()
}
