//! The basic steps of `minimq demo`: create a topic, send, and inspect the route, consumer lag and statistics.

use std::time::Duration;

use minimq_client::{Filter, Message};
use minimq_protocol::body::{FilterStats, TopicConfig};

use super::filters::{EVERY_THIRD, FILTERED_GROUP};
use super::seen::{consumer_from_beginning, sequence_id, start_recording};
use super::{MESSAGES, StepResult, TOPIC, Tour, check, error_text, poll_until};

/// Number of messages sent while `FILTERED_GROUP` is offline.
const EXTRA_MESSAGES: u32 = 20;

impl Tour {
    pub(super) fn describe_cluster(&self, startup_time: Duration) -> String {
        let cluster = &self.cluster;
        format!(
            "name server {}, broker {}, filter servers {}: ready in {} ms",
            cluster.name_server(),
            cluster.brokers().join(", "),
            cluster.filter_servers().join(", "),
            startup_time.as_millis()
        )
    }

    pub(super) async fn create_topic(&self) -> StepResult {
        let admin = self.client.admin();
        let config = TopicConfig {
            read_queue_nums: 4,
            write_queue_nums: 4,
            ..TopicConfig::new(TOPIC)
        };
        let brokers = admin
            .create_topic_in_cluster("DefaultCluster", &config)
            .await
            .map_err(error_text)?;
        poll_until("the name server knows the topic", async || {
            self.client.route(TOPIC).await.ok()
        })
        .await?;
        Ok(format!("{TOPIC} has 4 queues at {}", brokers.join(", ")))
    }

    pub(super) async fn send(&self) -> StepResult {
        self.send_numbered(0..MESSAGES).await?;
        Ok(format!(
            "{MESSAGES} messages with the properties SequenceId 0 … 99 and price, twice that"
        ))
    }

    async fn send_numbered(&self, numbers: std::ops::Range<u32>) -> Result<(), String> {
        let producer = self.producer("demo-producer").await?;
        for n in numbers {
            let message = Message::new(TOPIC, format!("message {n}"))
                .property("SequenceId", n.to_string())
                .property("price", (2 * n).to_string());
            producer.send(message).await.map_err(error_text)?;
        }
        producer.shutdown().await;
        Ok(())
    }

    pub(super) async fn check_route(&self) -> StepResult {
        let admin = self.client.admin();
        let mut expected = self.cluster.filter_servers().to_vec();
        expected.sort();
        let route = poll_until("the route names both filter servers", async || {
            let route = admin.topic_route(TOPIC).await.ok()?;
            let mut listed: Vec<String> = route
                .data
                .filter_server_table
                .values()
                .flatten()
                .cloned()
                .collect();
            listed.sort();
            (listed == expected).then_some(route)
        })
        .await?;
        check(route.readable.len() == 4, || {
            format!("{} queues instead of 4", route.readable.len())
        })?;
        Ok(format!(
            "{TOPIC} is read from 4 queues of broker-a, filtered at {}",
            expected.join(" or ")
        ))
    }

    async fn lag_of(&self, group: &str) -> Result<i64, String> {
        let stats = self.client.admin().consume_stats(group, Some(TOPIC)).await;
        let queues = stats.map_err(error_text)?.offset_table.into_values();
        Ok(queues
            .map(|queue| queue.broker_offset - queue.consumer_offset)
            .sum())
    }

    pub(super) async fn check_lag(&self) -> StepResult {
        self.send_numbered(MESSAGES..MESSAGES + EXTRA_MESSAGES)
            .await?;
        // Poll, because a message appears in the broker's offsets only a moment after it was stored.
        let expected_lag = i64::from(EXTRA_MESSAGES);
        poll_until("the group lags by what was sent", async || {
            self.lag_of(FILTERED_GROUP)
                .await
                .ok()
                .filter(|lag| *lag == expected_lag)
        })
        .await?;
        let consumer = consumer_from_beginning(
            &self.client,
            FILTERED_GROUP,
            TOPIC,
            Filter::wasm(EVERY_THIRD),
        );
        let (consumer, seen) = start_recording(consumer, sequence_id).await?;
        self.wait_for_zero_lag(FILTERED_GROUP, &consumer).await?;
        consumer.stop().await.map_err(error_text)?;
        // The filter keeps the multiples of 3 among the new ids, 100 to 119.
        let expected = [102, 105, 108, 111, 114, 117];
        check(seen.sorted() == expected, || {
            format!(
                "{FILTERED_GROUP} got {:?} instead of {expected:?}",
                seen.sorted()
            )
        })?;
        Ok(format!(
            "{EXTRA_MESSAGES} more messages while {FILTERED_GROUP} was away: lag {EXTRA_MESSAGES}; it came back, took \
             the {} it wants: lag 0",
            expected.len()
        ))
    }

    async fn filter_stats(&self, group: &str) -> Result<Vec<FilterStats>, String> {
        let admin = self.client.admin();
        let mut all = Vec::new();
        for addr in self.cluster.filter_servers() {
            let filter_stats = admin.filter_stats(addr).await.map_err(error_text)?;
            all.extend(filter_stats.filters);
        }
        all.retain(|filter| filter.consumer_group == group);
        Ok(all)
    }

    pub(super) async fn check_statistics(&self) -> StepResult {
        let filter_stats = self.filter_stats(FILTERED_GROUP).await?;
        let sum = |field: fn(&FilterStats) -> i64| filter_stats.iter().map(field).sum::<i64>();
        let (received, matched) = (sum(|stats| stats.received), sum(|stats| stats.matched));
        // The filter keeps the multiples of 3 from 12 to 117, which are 36 ids. The servers may count more, because
        // long polls that were still open when the group left have filtered messages too.
        check(
            received >= i64::from(MESSAGES + EXTRA_MESSAGES)
                && matched >= 36
                && sum(|stats| stats.failed) == 0,
            || format!("the filter servers count {received} messages and {matched} matches"),
        )?;
        let slowest_median_ns = filter_stats
            .iter()
            .map(|stats| stats.p50_nanos)
            .max()
            .unwrap_or(0);
        let stats = self.client.admin().topic_stats(TOPIC).await;
        let queues = stats.map_err(error_text)?.offset_table;
        let stored: i64 = queues
            .values()
            .map(|queue| queue.max_offset - queue.min_offset)
            .sum();
        check(stored == i64::from(MESSAGES + EXTRA_MESSAGES), || {
            format!("the broker counts {stored} messages")
        })?;
        Ok(format!(
            "{stored} messages stored in {TOPIC}; for {FILTERED_GROUP} the filter servers looked at {received} and let \
             {matched} through, {:.1} µs each",
            slowest_median_ns as f64 / 1000.0
        ))
    }

    pub(super) async fn wait_for_zero_lag(
        &self,
        group: &str,
        consumer: &minimq_client::PushConsumer,
    ) -> Result<(), String> {
        poll_until("the group has passed all messages", async || {
            consumer.commit().await.ok()?;
            self.lag_of(group).await.ok().filter(|lag| *lag == 0)
        })
        .await
        .map(drop)
    }
}
