//! Asks a broker whether the producer may send it *large batches*: larger ones than the application has asked for.
//! They share a round of syncs among more messages, but only the broker knows its size limits and quotas.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::request;
use minimq_protocol::header::LARGE_BATCH_FIELD;
use tokio::time::{Instant, timeout};

use super::caches::LargeBatchLimit;
use super::shared::ProducerState;

const MAX_LARGE_BATCH_BYTES: usize = 512 * 1024;
const CACHE_TTL: Duration = Duration::from_secs(5);

impl ProducerState {
    /// The bytes that a large batch for this queue may have. `None` if its broker wants none, or does not say so within
    /// `wait`.
    pub(super) async fn large_batch_limit(
        &self,
        queue: &MessageQueue,
        wait: Duration,
    ) -> Option<usize> {
        let topic_and_set = (queue.topic.clone(), queue.broker_name.clone());
        if let Some(cached) = self.large_batch_limits.get(&topic_and_set)
            && Instant::now() < cached.valid_until
        {
            return cached.bytes;
        }
        let asking = Box::pin(self.query_large_batch_limit(queue, wait));
        let bytes = timeout(wait, asking).await.ok().flatten();
        let valid_until = Instant::now() + CACHE_TTL;
        self.large_batch_limits
            .insert(topic_and_set, LargeBatchLimit { bytes, valid_until });
        bytes
    }

    async fn query_large_batch_limit(&self, queue: &MessageQueue, wait: Duration) -> Option<usize> {
        let addr = self
            .core
            .master(&queue.topic, &queue.broker_name)
            .await
            .ok()?;
        let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext("topic", &queue.topic);
        let answer = self.core.remoting.call(&addr, request, wait).await.ok()?;
        let bytes: usize = answer.ext.get(LARGE_BATCH_FIELD)?.parse().ok()?;
        Some(
            bytes
                .min(self.settings.max_message_size)
                .min(MAX_LARGE_BATCH_BYTES),
        )
    }

    /// Whether all broker sets of the topic take large batches, and so have no quota that a burst would wait for.
    pub(super) async fn takes_bursts(&self, topic: &str) -> bool {
        let Ok(route) = self.route(topic).await else {
            return false;
        };
        let one_of_each_set = route.writable.iter().filter(|queue| queue.queue_id == 0);
        let wait = self.settings.timeout / 3;
        let limits = join_all(one_of_each_set.map(|queue| self.large_batch_limit(queue, wait)));
        limits.await.iter().all(Option::is_some)
    }
}
