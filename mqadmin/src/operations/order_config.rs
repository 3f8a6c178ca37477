//! Makes the order configuration of a topic follow its queues. It is a list such as `broker-a:4;broker-b:4` at the name servers.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::Error;

use crate::context::Context;
use crate::failure::Failure;

/// By the name of a set.
pub(crate) type WriteQueues<'s> = BTreeMap<&'s str, i32>;

/// What becomes of the parts of the sets that a change does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherSets {
    Keep,
    Remove,
}

/// The parts keep their places, which decide the queue of a key.
pub(crate) fn with_queues(
    order_config: &str,
    mut write_queues: WriteQueues<'_>,
    others: OtherSets,
) -> String {
    let mut parts = Vec::new();
    for (set, old) in order_config
        .split(';')
        .filter_map(|part| part.split_once(':'))
    {
        match write_queues.remove(set) {
            Some(count) => parts.push(format!("{set}:{count}")),
            None if others == OtherSets::Keep => parts.push(format!("{set}:{old}")),
            None => {}
        }
    }
    parts.extend(
        write_queues
            .iter()
            .map(|(set, count)| format!("{set}:{count}")),
    );
    parts.join(";")
}

/// Sets it at every name server. `None` removes it.
pub(crate) async fn store(cx: &Context, topic: &str, value: Option<&str>) -> Result<(), Error> {
    match value {
        Some(value) => cx.admin.set_order_config(topic, value, true).await,
        None => cx.admin.delete_order_config(topic).await,
    }
}

/// Gives each topic that a master knows as ordered an order configuration, if it has none. Returns these topics.
///
/// The sets are sorted by name, as producers sort them without one. So this moves no key.
pub(crate) async fn replace_lost(cx: &Context, cluster: &str) -> Result<Vec<String>, Failure> {
    let mut ordered = BTreeSet::new();
    for master in cx
        .places(Some(cluster))
        .await?
        .iter()
        .filter(|place| place.id == 0)
    {
        let mut topics = cx.admin.full_topics(&master.addr).await?.topic_config_table;
        topics.retain(|_, topic| topic.order && topic.write_queue_nums > 0);
        ordered.extend(topics.into_keys());
    }
    // All are read first: once a name server has one order configuration, brokers take the other topics for unordered.
    let mut lost = BTreeMap::new();
    for topic in ordered {
        if cx.admin.order_config(&topic).await?.is_none() {
            let route = cx.admin.topic_route(&topic).await?;
            let writable = route
                .data
                .queue_datas
                .iter()
                .filter(|set| set.write_queue_nums > 0);
            let queues = WriteQueues::from_iter(
                writable.map(|set| (set.broker_name.as_str(), set.write_queue_nums)),
            );
            if !queues.is_empty() {
                lost.insert(topic, with_queues("", queues, OtherSets::Remove));
            }
        }
    }
    if !cx.dry_run {
        for (topic, value) in &lost {
            store(cx, topic, Some(value)).await?;
        }
    }
    Ok(lost.into_keys().collect())
}
