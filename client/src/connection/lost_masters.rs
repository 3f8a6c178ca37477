//! Polls the name servers for the lost masters of consumed topics. The client sends no requests to a lost master, so it
//! would otherwise notice the master's return only at the next periodic route refresh.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;

use crate::connection::core::Core;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the client is dropped. Each round makes one route request for each lost master, however many topics that
/// master had.
pub(crate) async fn poll_lost_masters(core: Weak<Core>) {
    for round in 0_usize.. {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(core) = core.upgrade() else { return };
        let lost = lost_masters(&core);
        let polls = lost
            .iter()
            .map(|(broker, topics)| poll_master(&core, broker, topics, round));
        join_all(polls).await;
    }
}

/// By broker name: the consumed topics whose routes have lost that set's master.
fn lost_masters(core: &Core) -> BTreeMap<String, Vec<String>> {
    let mut lost: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for topic in core.consumed_topics() {
        for broker in core.routes.lost_masters(&topic) {
            lost.entry(broker).or_default().push(topic.clone());
        }
    }
    lost
}

async fn poll_master(core: &Core, broker: &str, topics: &[String], round: usize) {
    // Rotate through the topics, because one of them may have been deleted at that broker.
    let topic = &topics[round % topics.len()];
    let max_cache_age = Duration::ZERO;
    let route = core.refresh_route(topic, max_cache_age).await;
    if route.is_ok_and(|route| route.has_master(broker)) {
        let other_topics: Vec<_> = topics
            .iter()
            .filter(|other| *other != topic)
            .cloned()
            .collect();
        core.refresh_routes(&other_topics, max_cache_age).await;
    }
}
