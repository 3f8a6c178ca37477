//! Hashes the key of `send_keyed` to a queue, so that messages with the same key keep their order.
//!
//! By default the key selects among the writable queues of the topic's current route, so keys change queues when a
//! broker goes down. The setting `strict_order` uses a stable list instead: the topic's order configuration or, if it
//! has none, the queues of every broker seen in the topic's routes so far.

use minimq_protocol::body::MessageQueue;
use minimq_protocol::hash::java_string_hash;

use super::caches::StrictOrderQueues;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::route::{ordered_queues, push_queues};

/// The Java client computes the same index.
pub(super) fn index_of(key: &str, queue_count: usize) -> usize {
    let count = i64::try_from(queue_count).unwrap_or(i64::MAX).max(1);
    usize::try_from((i64::from(java_string_hash(key)) % count).abs()).unwrap_or(0)
}

impl ProducerState {
    /// Makes the next send rebuild the topic's queue list. Normally only a changed route triggers a rebuild, but a
    /// resize may change the order configuration without changing the route.
    pub(super) fn invalidate_queues(&self, topic: &str) {
        if let Some(mut cached) = self.strict_order_queues.get_mut(topic) {
            cached.route = None;
        }
    }

    pub(super) async fn queue_of_key(&self, topic: &str, key: &str) -> Result<MessageQueue> {
        let route = self.route(topic).await?;
        let select_queue = |queues: &[MessageQueue]| {
            let queue = queues.get(index_of(key, queues.len())).cloned();
            queue.ok_or_else(|| Error::no_queue(topic, "send to"))
        };
        if !self.settings.strict_order {
            return select_queue(&route.writable);
        }
        let is_cache_current = self
            .strict_order_queues
            .get(topic)
            .is_some_and(|cached| cached.route.as_ref() == Some(&route));
        if !is_cache_current {
            // Fetch the order configuration separately: routes include it only if the name server has
            // `orderMessageEnable`.
            let order_config = crate::Admin::new(self.core.clone())
                .order_config(topic)
                .await?;
            // Merge the route's queue counts into the earlier ones, so that brokers that are down keep their queues.
            let earlier_counts = self
                .strict_order_queues
                .get(topic)
                .map(|cached| cached.queue_counts.clone());
            let mut queue_counts = earlier_counts.unwrap_or_default();
            queue_counts.extend(
                route.data.queue_datas.iter().map(|queue_data| {
                    (queue_data.broker_name.clone(), queue_data.write_queue_nums)
                }),
            );
            let mut queues = ordered_queues(topic, order_config.as_deref().unwrap_or_default());
            if queues.is_empty() {
                queue_counts
                    .iter()
                    .for_each(|(broker, count)| push_queues(&mut queues, topic, broker, *count));
            }
            self.strict_order_queues.insert(
                topic.to_owned(),
                StrictOrderQueues {
                    route: Some(route),
                    queue_counts,
                    queues,
                },
            );
        }
        let cached = self.strict_order_queues.get(topic);
        select_queue(cached.as_ref().map_or(&[], |cached| &cached.queues))
    }
}
