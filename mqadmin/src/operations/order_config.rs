//! Makes the order configuration of a topic follow its queues. It is a list such as `broker-a:4;broker-b:4` at the name servers.

use std::collections::BTreeMap;

use minimq_client::Error;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::placements::in_catalog;

/// By the name of a set.
pub(crate) type WriteQueues<'s> = BTreeMap<&'s str, i32>;

/// What becomes of the parts of the sets that a change does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherSets {
    Keep,
    Remove,
}

/// Each set with its number of queues. Name servers store nothing else.
pub(crate) fn parts(order_config: &str) -> impl Iterator<Item = (&str, i32)> {
    order_config.split(';').filter_map(|part| {
        let (set, queues) = part.split_once(':')?;
        Some((set, queues.parse().ok()?))
    })
}

/// The parts keep their places, which decide the queue of a key.
pub(crate) fn with_queues(
    order_config: &str,
    mut write_queues: WriteQueues<'_>,
    others: OtherSets,
) -> String {
    let mut new = Vec::from_iter(parts(order_config).filter_map(|(set, old)| {
        let kept = (others == OtherSets::Keep).then_some(old);
        Some((set, write_queues.remove(set).or(kept)?))
    }));
    new.extend(write_queues);
    Vec::from_iter(new.iter().map(|(set, count)| format!("{set}:{count}"))).join(";")
}

/// Producers obey a configuration even where it names no queue of the topic, and those sends fail. Only a catalog knows that for
/// certain: without one, a set may just be down.
pub(crate) async fn check_queues(
    cx: &Context,
    topic: &str,
    order_config: &str,
) -> Result<(), Failure> {
    let mut known = BTreeMap::new();
    if let Ok(route) = cx.admin.topic_route(topic).await {
        let counts = route.data.queue_datas.into_iter();
        known.extend(counts.map(|set| {
            (
                set.broker_name,
                set.read_queue_nums.max(set.write_queue_nums),
            )
        }));
    }
    let mut is_certain = false;
    for catalog in cx.topology().await?.catalogs {
        if let Ok(Some(copies)) = in_catalog(cx, &catalog, topic).await {
            is_certain = true;
            known.extend(
                copies
                    .into_iter()
                    .map(|(set, own)| (set, own.read_queue_nums.max(own.write_queue_nums))),
            );
        }
    }
    for (set, wanted) in parts(order_config) {
        let has = match known.get(set) {
            None if wanted > 0 => "no queues".to_owned(),
            Some(&count) if wanted > count => format!("only {}", text::count(count, "queue")),
            _ => continue,
        };
        let problem = format!(
            "topic {topic} has {has} at {set}, so sends to {set}:{wanted} would fail: `mqadmin topic describe {topic}` shows its queues"
        );
        if is_certain {
            return Err(Failure::Refused(problem));
        }
        cx.reach.warn(problem);
    }
    Ok(())
}

/// Sets it at every name server. `None` removes it.
pub(crate) async fn store(cx: &Context, topic: &str, value: Option<&str>) -> Result<(), Error> {
    match value {
        Some(value) => cx.admin.set_order_config(topic, value, true).await,
        None => cx.admin.delete_order_config(topic).await,
    }
}
