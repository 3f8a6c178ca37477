//! Maps the key of a keyed send to a queue, so that messages with the same key keep their order. With `strict_order`,
//! the list of queues comes from the topic's order configuration (a fixed list at the name servers), or else from all
//! brokers seen in its routes.

use minimq_protocol::body::MessageQueue;
use minimq_protocol::hash::java_string_hash;

use super::caches::StrictOrderQueues;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::route::{ordered_queues, push_queues};

/// The index of a key's queue, computed as the Java client does.
pub(super) fn index_of(key: &str, queue_count: usize) -> usize {
    let count = i64::try_from(queue_count).unwrap_or(i64::MAX).max(1);
    usize::try_from((i64::from(java_string_hash(key)) % count).abs()).unwrap_or(0)
}

impl ProducerState {
    /// Marks the cached queue list as stale. While a topic is resized, its order configuration may change although its
    /// route does not.
    pub(super) fn invalidate_queues(&self, topic: &str) {
        if let Some(mut cached) = self.strict_order_queues.get_mut(topic) {
            cached.route = None;
        }
    }

    /// The queue of a key. With strict order it does not change when a broker leaves the route.
    pub(super) async fn queue_of_key(&self, topic: &str, key: &str) -> Result<MessageQueue> {
        let route = self.route(topic).await?;
        let select_queue = |queues: &[MessageQueue]| {
            let queue = queues.get(index_of(key, queues.len())).cloned();
            queue.ok_or_else(|| Error::no_queue(topic, "send to"))
        };
        if !self.settings.strict_order {
            return select_queue(&route.writable);
        }
        let is_cached = self
            .strict_order_queues
            .get(topic)
            .is_some_and(|cached| cached.route.as_ref() == Some(&route));
        if !is_cached {
            // Fetch the order configuration separately: routes include it only if the name server has
            // `orderMessageEnable`.
            let order = crate::Admin::new(self.core.clone())
                .order_config(topic)
                .await?;
            // Merge the route's queue counts into the earlier ones, so that brokers that are down keep their queues.
            let counts = self
                .strict_order_queues
                .get(topic)
                .map(|cached| cached.counts.clone());
            let mut counts = counts.unwrap_or_default();
            counts.extend(
                route.data.queue_datas.iter().map(|queue_data| {
                    (queue_data.broker_name.clone(), queue_data.write_queue_nums)
                }),
            );
            let mut queues = ordered_queues(topic, order.as_deref().unwrap_or_default());
            if queues.is_empty() {
                counts
                    .iter()
                    .for_each(|(broker, count)| push_queues(&mut queues, topic, broker, *count));
            }
            self.strict_order_queues.insert(
                topic.to_owned(),
                StrictOrderQueues {
                    route: Some(route),
                    counts,
                    queues,
                },
            );
        }
        let cached = self.strict_order_queues.get(topic);
        select_queue(cached.as_ref().map_or(&[], |cached| &cached.queues))
    }
}
