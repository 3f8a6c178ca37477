//! Edits and validates a topic's order configuration, which must be updated when the topic's queues change.

use std::collections::BTreeMap;

use minimq_client::Error;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::placements::read_from_catalog;

/// The number of write queues, by set name.
pub type WriteQueues<'s> = BTreeMap<&'s str, i32>;

/// What happens to the entries of the sets that a change does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OtherSets {
    Keep,
    Remove,
}

/// Parses the entries, each of the form `SET:QUEUES`. Malformed entries are skipped, but name servers never store any.
pub fn parse_order_config(order_config: &str) -> impl Iterator<Item = (&str, i32)> {
    order_config.split(';').filter_map(|part| {
        let (set, queues) = part.split_once(':')?;
        Some((set, queues.parse().ok()?))
    })
}

/// Returns the configuration with new queue counts. Existing entries keep their positions, which decide the queue that
/// a message key maps to.
pub fn with_queues(
    order_config: &str,
    mut write_queues: WriteQueues<'_>,
    others: OtherSets,
) -> String {
    let mut entries = Vec::from_iter(parse_order_config(order_config).filter_map(
        |(set, old_count)| {
            let kept_count = (others == OtherSets::Keep).then_some(old_count);
            Some((set, write_queues.remove(set).or(kept_count)?))
        },
    ));
    entries.extend(write_queues);
    Vec::from_iter(entries.iter().map(|(set, count)| format!("{set}:{count}"))).join(";")
}

/// Checks that a configuration names only queues that exist. Producers would send to any queue that it names, and fail.
///
/// A mismatch is an error if the catalog lists the topic's queues. If only the route is known, a mismatch is a warning,
/// because the route omits a set that is down.
pub async fn check_queues(cx: &Context, topic: &str, order_config: &str) -> Result<(), Failure> {
    let mut queue_counts = BTreeMap::new();
    if let Ok(route) = cx.admin.topic_route(topic).await {
        let counts = route.data.queue_datas.into_iter();
        queue_counts.extend(counts.map(|set| {
            (
                set.broker_name,
                set.read_queue_nums.max(set.write_queue_nums),
            )
        }));
    }
    let mut is_in_catalog = false;
    for catalog in cx.topology().await?.catalogs {
        if let Ok(Some(configs_by_set)) = read_from_catalog(cx, &catalog, topic).await {
            is_in_catalog = true;
            queue_counts.extend(
                configs_by_set.into_iter().map(|(set, config)| {
                    (set, config.read_queue_nums.max(config.write_queue_nums))
                }),
            );
        }
    }
    for (set, configured) in parse_order_config(order_config) {
        let actual = match queue_counts.get(set) {
            None if configured > 0 => "no queues".to_owned(),
            Some(&count) if configured > count => format!("only {}", text::count(count, "queue")),
            _ => continue,
        };
        let problem = format!(
            "topic {topic} has {actual} at {set}, so sends to {set}:{configured} would fail: `mqadmin topic describe \
             {topic}` shows its queues"
        );
        if is_in_catalog {
            return Err(Failure::Refused(problem));
        }
        cx.reach.warn(problem);
    }
    Ok(())
}

/// Stores the configuration at every name server. `None` removes it.
pub async fn store(cx: &Context, topic: &str, value: Option<&str>) -> Result<(), Error> {
    let replace_all = true;
    match value {
        Some(value) => cx.admin.set_order_config(topic, value, replace_all).await,
        None => cx.admin.delete_order_config(topic).await,
    }
}
