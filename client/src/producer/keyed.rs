//! Chooses the queue of a message group or a key, so that its messages keep their order.
//!
//! The choice is made among all writable queues of the topic, including those of sets that are down. A send for such a
//! queue waits and then fails, because in another queue its message could overtake earlier ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_protocol::body::{ClusterInfo, MASTER_ID, MessageQueue};
use minimq_protocol::catalog::map::announces_inactive_set;
use minimq_protocol::code::request;
use minimq_protocol::header::DescribeForSdkRequest;
use minimq_protocol::message::group;
use minimq_protocol::message::hash::java_string_hash;
use minimq_protocol::{Command, perm};

use super::caches::KeyedQueues;
use super::shared::ProducerState;
use crate::error::answers::body_of;
use crate::error::{Error, Result};
use crate::message::outgoing::OrderKey;
use crate::routes::route::{Route, push_queues};

/// By broker set: the number of a topic's writable queues.
type QueueCounts = BTreeMap<String, i32>;

/// The index that the classic Java client's `SelectMessageQueueByHash` computes.
fn classic_index(key: &str, queue_count: usize) -> usize {
    let count = i64::try_from(queue_count).unwrap_or(i64::MAX).max(1);
    usize::try_from((i64::from(java_string_hash(key)) % count).abs()).unwrap_or(0)
}

/// A set that is closed for writing has 0 queues.
fn queue_counts(route: &Route) -> QueueCounts {
    let counts = route.data.queue_datas.iter().map(|queues| {
        let is_writable = perm::is_writable(queues.perm);
        let count = if is_writable {
            queues.write_queue_nums
        } else {
            0
        };
        (queues.broker_name.clone(), count)
    });
    counts.collect()
}

impl KeyedQueues {
    fn new(topic: &str, route: Arc<Route>, counts: QueueCounts) -> Self {
        let mut queues = Vec::new();
        for (set, count) in &counts {
            push_queues(&mut queues, topic, set, *count);
        }
        Self {
            route,
            counts,
            queues,
        }
    }

    fn queue_of(&self, key: OrderKey<'_>) -> Option<&MessageQueue> {
        match key {
            OrderKey::MessageGroup(group) => {
                let count = i32::try_from(self.queues.len()).ok()?;
                self.queues.get(group::queue_index(group, count) as usize)
            }
            OrderKey::Classic(key) => {
                // As in Java, an order configuration in the route decides alone.
                let queues: &[MessageQueue] = match self.route.data.order_topic_conf.as_deref() {
                    None | Some("") => &self.queues,
                    Some(_) => &self.route.writable,
                };
                queues.get(classic_index(key, queues.len()))
            }
        }
    }
}

impl ProducerState {
    pub(super) async fn queue_of_key(
        &self,
        topic: &str,
        key: OrderKey<'_>,
    ) -> Result<MessageQueue> {
        let queue = self.keyed_queues(topic).await?.queue_of(key).cloned();
        queue.ok_or_else(|| Error::no_queue(topic, "send to"))
    }

    /// Asks the name servers only for the first list, after a change of the route, and while a set is down.
    pub(super) async fn keyed_queues(&self, topic: &str) -> Result<Arc<KeyedQueues>> {
        let cache = match self.keyed_queues.get(topic).map(|cache| cache.clone()) {
            Some(cache) => cache,
            None => self
                .keyed_queues
                .entry(topic.to_owned())
                .or_default()
                .clone(),
        };
        let route = Box::pin(self.route(topic)).await?;
        let mut cached = cache.lock().await;
        // The sends that have waited for the lock must not each bring an older route back.
        let route = self.core.routes.get(topic).unwrap_or(route);
        let (earlier, is_same_route) = match &*cached {
            Some(known) if Arc::ptr_eq(&known.route, &route) => return Ok(known.clone()),
            Some(known) => (known.counts.clone(), known.route == route),
            None => (QueueCounts::new(), false),
        };
        // The route does not show that a set which is down has been retired.
        let counts = if is_same_route && earlier.keys().all(|set| route.has_master(set)) {
            earlier
        } else {
            match Box::pin(self.fetch_queue_counts(topic, &route, &earlier)).await {
                Ok(counts) => counts,
                Err(_) if is_same_route => earlier,
                Err(error) => return Err(error),
            }
        };
        Ok(cached
            .insert(Arc::new(KeyedQueues::new(topic, route, counts)))
            .clone())
    }

    /// A set of `earlier` keeps its queues while it is down, even if the name servers have forgotten it.
    async fn fetch_queue_counts(
        &self,
        topic: &str,
        cached_route: &Arc<Route>,
        earlier: &QueueCounts,
    ) -> Result<QueueCounts> {
        let mut route = self.fetch_whole_route(topic).await?;
        if route.is_none()
            && self.core.is_provisional(topic)
            && cached_route.each_broker().count() > 1
        {
            self.create_at_all_sets(topic, cached_route).await;
            route = self.fetch_whole_route(topic).await?;
        }
        let route = route.unwrap_or_else(|| cached_route.clone());
        let counts = queue_counts(&route);
        if counts
            .keys()
            .chain(earlier.keys())
            .all(|set| route.has_master(set))
        {
            return Ok(counts);
        }
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let timeout = self.core.settings.request_timeout;
        let asking = self
            .core
            .name_servers
            .call(&self.core.remoting, &request, timeout);
        let (addr, answer) = asking.await?;
        let cluster = body_of(&addr, &answer, ClusterInfo::from_json)?;
        // Fetch the route again, so that a master that has just come back does not seem to have lost the topic.
        let route = self.fetch_whole_route(topic).await?.unwrap_or(route);
        let is_down = |set: &str| {
            let brokers = cluster.broker_addr_table.get(set);
            !brokers.is_some_and(|brokers| brokers.broker_addrs.contains_key(&MASTER_ID))
        };
        let is_inactive = |set: &str| {
            let mut clusters = cluster.cluster_addr_table.keys();
            clusters.any(|name| announces_inactive_set(&answer, name, set))
        };
        let mut counts = earlier.clone();
        counts.retain(|set, _| is_down(set));
        counts.extend(queue_counts(&route));
        // A set that an operator drains or retires cannot close its queues while it has no master.
        counts.retain(|set, _| route.has_master(set) || !is_inactive(set));
        Ok(counts)
    }

    /// The route with the queues of sets that are down. `None` if no running broker has the topic.
    async fn fetch_whole_route(&self, topic: &str) -> Result<Option<Arc<Route>>> {
        match self.core.fetch_route_with_absent_sets(topic).await {
            Ok(route) => Ok(Some(Arc::new(route))),
            Err(error) if error.is_route_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A send would create the topic only at its own set, and keys would move whenever another set follows.
    async fn create_at_all_sets(&self, topic: &str, provisional_route: &Route) {
        let header = DescribeForSdkRequest {
            topic: Some(topic),
            creates: true,
            new_topic_queues: Some(self.settings.new_topic_queues),
            ..Default::default()
        };
        let request = Command::request_with(request::DESCRIBE_FOR_SDK, &header);
        // Leave time for the send, in case a broker hangs. The send also reports why a broker refuses the topic.
        let timeout = self.settings.timeout / 2;
        let sets = &provisional_route.data.broker_datas;
        let mut calls = Vec::new();
        for master in sets
            .iter()
            .filter_map(|set| set.broker_addrs.get(&MASTER_ID))
        {
            calls.push(self.core.remoting.call(master, request.clone(), timeout));
        }
        join_all(calls).await;
    }
}
