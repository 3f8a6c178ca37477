//! The receiving consumers, which call the broker directly or as gRPC SDKs do through a proxy. Flaky consumers extend
//! invisible times, request retries and abandon messages. Consumers behind a proxy also lose answers.
//!
//! They check that a message is not redelivered while it is invisible or after its acknowledgement, that a retry ends
//! its receipt, and that order is kept.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    AckMessageRequest, ChangeInvisibleTimeRequest, PopMessageRequest, PopMessageResponse,
    ReceiptHandle, SDK_CLIENT, SDK_PASSED_ON, SDK_PEER, STALE, UnregisterClientRequest,
};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::{MessageView, split_records};
use minimq_remoting::CloseReason;

use super::ConsumeStyle;
use crate::simulation::client::{Client, OLD_TAG, Release};
use crate::simulation::model::{
    DEDUP_TOPIC, FILTERED_GROUP, ORDERED_GROUP, RECEIVE_GROUP, RECREATED_GROUP, TOPICS,
    starts_at_end,
};
use crate::simulation::now_ms;
use crate::simulation::scenario::Access;
use crate::simulation::world::QUIET_TICK;
use crate::state::MAX_QUEUES;

/// How long after its poll time a receive may be answered: the second that a proxy allows, plus one simulation tick.
const PROXY_DEADLINE_SLACK_MS: i64 = 1_000 + QUIET_TICK.as_millis() as i64;
/// The same for clients without a proxy. Only an ordered delivery may be this late, because it waits for the slaves.
const DIRECT_DEADLINE_SLACK_MS: i64 = 10_000;
/// The invisible time for reliable consumers, and for messages that the broker renews automatically.
const LONG_INVISIBLE_MS: i64 = 2_000;
/// The number of a message that every [`Selector`](crate::simulation::scenario::Selector) matches.
const STUBBORN_MESSAGE: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DeliveryKey {
    group: &'static str,
    log_offset: i64,
}

/// The period in which a message must stay invisible to other consumers.
struct Lease {
    since_ms: i64,
    until_ms: i64,
}

/// Identifies a sequence of messages that must be delivered in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OrderingKey {
    group: &'static str,
    topic: &'static str,
    queue_id: i32,
    message_group: String,
}

#[derive(Default)]
pub(in crate::simulation) struct ReceiveState {
    acknowledged_ms: BTreeMap<DeliveryKey, i64>,
    leases: BTreeMap<DeliveryKey, Lease>,
    /// The commit log offset of the last delivered message of each sequence.
    last_in_order: BTreeMap<OrderingKey, i64>,
}

impl ReceiveState {
    /// Resets the order check at a power cut: a delayed message whose delivery was not flushed is delivered again at
    /// another offset.
    pub(in crate::simulation) fn forget_order(&mut self) {
        self.last_in_order.clear();
    }
}

#[derive(Clone, Copy)]
struct Consumer {
    group: &'static str,
    topic: &'static str,
    style: ConsumeStyle,
    /// Whether the broker extends the invisible time automatically while the consumer stays connected.
    auto_renews: bool,
    /// The id of a client behind a proxy.
    sdk_client: Option<u64>,
}

struct Delivery {
    message_number: usize,
    key: DeliveryKey,
    handle: ReceiptHandle<'static>,
}

impl Consumer {
    fn with_proxy_fields(self, request: Command) -> Command {
        match self.sdk_client {
            Some(id) => request
                .with_ext(SDK_PEER, "127.0.0.1:9")
                .with_ext(SDK_CLIENT, &id.to_string()),
            None => request,
        }
    }

    fn request_for_handle(self, code: i32, handle: &ReceiptHandle<'_>) -> Command {
        let header = AckMessageRequest {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: handle.queue_id,
            offset: handle.offset,
            extra_info: &handle.to_string(),
        };
        self.with_proxy_fields(Command::request_with(code, &header))
    }

    fn change_invisible_request(
        self,
        handle: &ReceiptHandle<'_>,
        invisible_time: i64,
        outcome: Option<&str>,
    ) -> Command {
        let header = ChangeInvisibleTimeRequest {
            invisible_time,
            outcome,
            ..Default::default()
        };
        self.request_for_handle(request::CHANGE_MESSAGE_INVISIBLETIME, handle)
            .with_header(&header)
    }

    fn deadline_slack_ms(self, is_in_order: bool) -> i64 {
        if is_in_order && self.sdk_client.is_none() {
            DIRECT_DEADLINE_SLACK_MS
        } else {
            PROXY_DEADLINE_SLACK_MS
        }
    }

    fn check_batch(self, records: &[MessageView], purged_below: i64) {
        let Self { group, topic, .. } = self;
        // Leave out retried messages, which appear under queue ids beyond those of any topic.
        let topic_records = || {
            records
                .iter()
                .filter(|record| record.queue_id() < MAX_QUEUES)
        };
        assert!(
            topic_records().all(|record| record.physical_offset() >= purged_below),
            "{group} receives a purged message"
        );
        // `DEDUP_TOPIC` is also a priority topic: higher queue ids must come first.
        let is_by_priority = topic == DEDUP_TOPIC && group != ORDERED_GROUP;
        assert!(
            !is_by_priority
                || topic_records()
                    .rev()
                    .is_sorted_by_key(|record| record.queue_id()),
            "a lower priority comes first"
        );
    }

    /// Whether the group never pulls. A group that also pulls rewinds to its oldest unacknowledged message, so it may
    /// see redeliveries.
    fn only_receives(self) -> bool {
        [RECEIVE_GROUP, ORDERED_GROUP].contains(&self.group)
    }
}

impl Client {
    async fn receive(
        &mut self,
        consumer: Consumer,
        attempt_id: Option<&str>,
    ) -> Option<Vec<Delivery>> {
        let Consumer {
            group,
            topic,
            style,
            auto_renews,
            ..
        } = consumer;
        let (language, expression) = self.filter_in(group);
        let is_in_order = self.model.get().is_in_order(group, topic);
        let header = PopMessageRequest {
            consumer_group: group,
            topic,
            // Any queue.
            queue_id: -1,
            max_msg_nums: style.batch_size(&mut self.rng),
            invisible_time: if auto_renews || style == ConsumeStyle::Reliable {
                LONG_INVISIBLE_MS
            } else {
                self.rng.i64(200..2_000)
            },
            poll_time: self.rng.choice([0, 100, 500])?,
            init_mode: starts_at_end(group, topic).into(),
            exp_type: Some(language),
            exp: Some(expression),
            order: group == ORDERED_GROUP,
            attempt_id,
            auto_renew: auto_renews,
            ..Default::default()
        };
        let (started_ms, purged_below) = (now_ms(), self.purged_below(topic));
        let stalled_ms_before = self.stalled_ms();
        let answer = self
            .call(consumer.with_proxy_fields(Command::request_with(request::POP_MESSAGE, &header)))
            .await;
        // The answer must be on time. Time in which the simulation paused the broker does not count.
        let late_ms =
            now_ms() - started_ms - header.poll_time - (self.stalled_ms() - stalled_ms_before);
        assert!(
            late_ms <= consumer.deadline_slack_ms(is_in_order),
            "a receive of {group} is answered {late_ms} ms after its deadline"
        );
        let answer = answer.ok()?;
        let PopMessageResponse {
            pop_time,
            invisible_time,
            revive_qid,
            ..
        } = answer.header().unwrap();
        let records = Vec::from_iter(split_records(answer.body.clone()).map(Result::unwrap));
        consumer.check_batch(&records, purged_below);
        // A client acknowledges a message with another tag without handling it, unless it comes from the retry topic.
        let is_dropped =
            |record: &MessageView| record.queue_id() < MAX_QUEUES && record.tags() != Some(OLD_TAG);
        assert!(
            self.release == Release::New || !records.iter().any(is_dropped),
            "an old member of {group} gets a message that only the new one wants"
        );
        let deliveries = records.iter().map(|record| {
            let message_number = self.model.get().record_delivery(group, record);
            let key = DeliveryKey {
                group,
                log_offset: record.physical_offset(),
            };
            if consumer.only_receives() {
                // An automatically renewed lease lasts until the consumer releases it.
                let until_ms = if auto_renews {
                    i64::MAX
                } else {
                    started_ms + invisible_time
                };
                self.acquire_lease(
                    key,
                    Lease {
                        since_ms: started_ms,
                        until_ms,
                    },
                );
            }
            // A retry queue also serves the group's other topic, so it is in order only if the whole group is.
            let has_own_queue = group == ORDERED_GROUP || record.queue_id() < MAX_QUEUES;
            if is_in_order && consumer.only_receives() && has_own_queue {
                self.check_order(group, topic, record);
            }
            let handle = ReceiptHandle {
                pop_time,
                invisible_time,
                revive_qid,
                broker_name: self.scenario.name,
                queue_id: record.queue_id(),
                offset: record.queue_offset(),
            };
            Delivery {
                message_number,
                key,
                handle,
            }
        });
        Some(deliveries.collect())
    }

    /// Records a new lease. Panics if the message was already acknowledged, or if an earlier lease is still valid and
    /// no fault can explain its loss.
    fn acquire_lease(&self, key: DeliveryKey, lease: Lease) {
        let DeliveryKey { group, log_offset } = key;
        let mut model = self.model.get();
        let acknowledged_ms = model.actor_state.receives.acknowledged_ms.get(&key);
        assert!(
            acknowledged_ms.is_none_or(|at_ms| *at_ms > lease.since_ms),
            "{group} has acknowledged the message at {log_offset}"
        );
        let previous = model.actor_state.receives.leases.insert(key, lease);
        let is_held = previous.is_some_and(|previous| {
            now_ms() < previous.until_ms && model.is_fault_free_since(previous.since_ms)
        });
        assert!(
            !is_held,
            "the message at {log_offset} is still invisible for {group}"
        );
    }

    fn check_order(&self, group: &'static str, topic: &'static str, record: &MessageView) {
        let message_group = record
            .properties()
            .get(property::SHARDING_KEY)
            .unwrap_or_default()
            .to_owned();
        let ordering_key = OrderingKey {
            group,
            topic,
            queue_id: record.queue_id(),
            message_group,
        };
        let log_offset = record.physical_offset();
        let previous_offset = self
            .model
            .get()
            .actor_state
            .receives
            .last_in_order
            .insert(ordering_key, log_offset);
        assert!(
            previous_offset <= Some(log_offset),
            "the message at {log_offset} is delivered after the one at {previous_offset:?}"
        );
    }

    /// One early message fails more often than a group's default retries allow.
    fn keeps_failing(&self, group: &'static str, number: usize) -> bool {
        let mut model = self.model.get();
        model.retries_without_limit(group)
            && number == STUBBORN_MESSAGE
            && model.consumption_mut(group, number).deliveries
                <= SubscriptionGroupConfig::DEFAULT_RETRIES + 1
    }

    fn release_lease(&self, delivery: &Delivery) {
        self.model
            .get()
            .actor_state
            .receives
            .leases
            .remove(&delivery.key);
    }

    async fn settle(mut self, consumer: Consumer, mut delivery: Delivery) -> Option<()> {
        if self.keeps_failing(consumer.group, delivery.message_number) {
            self.release_lease(&delivery);
            let delay_ms = 0;
            let retry =
                consumer.change_invisible_request(&delivery.handle, delay_ms, Some("retry"));
            return self.call(retry).await.ok().map(drop);
        }
        if consumer.style == ConsumeStyle::Flaky {
            if !consumer.auto_renews && self.one_in(4) {
                self.extend_invisible_time(consumer, &mut delivery).await?;
            }
            self.pause_up_to(if consumer.auto_renews { 4_000 } else { 500 })
                .await;
            // One message in six is abandoned, and one in six is retried. The others are acknowledged.
            match self.rng.u8(..6) {
                // Abandon the message. A renewed lease ends with the consumer, and any other expires by itself.
                0 if consumer.auto_renews => {
                    self.release_lease(&delivery);
                    return None;
                }
                0 => return None,
                1 => {
                    self.release_lease(&delivery);
                    return self.retry(consumer, &delivery).await;
                }
                _ => {}
            }
        }
        self.release_lease(&delivery);
        self.model
            .get()
            .consumption_mut(consumer.group, delivery.message_number)
            .is_finished = true;
        let answer = self
            .call(consumer.request_for_handle(request::ACK_MESSAGE, &delivery.handle))
            .await
            .ok()?;
        // `STALE` means that the receipt handle was outdated, so the message may be delivered again.
        if !answer.ext.contains(STALE) {
            self.model
                .get()
                .actor_state
                .receives
                .acknowledged_ms
                .insert(delivery.key, now_ms());
        }
        Some(())
    }

    /// Requests a retry. An extension that follows it must be refused.
    async fn retry(&self, consumer: Consumer, delivery: &Delivery) -> Option<()> {
        let (started_ms, delay_ms) = (now_ms(), 100);
        let change =
            |outcome| consumer.change_invisible_request(&delivery.handle, delay_ms, outcome);
        self.call(change(Some("retry"))).await.ok()?;
        self.call(change(None)).await.ok()?;
        assert!(
            !self.model.get().is_fault_free_since(started_ms),
            "a receipt of {} has outlived its retry",
            consumer.group
        );
        Some(())
    }

    /// Extends the invisible time explicitly, as the SDKs' `SimpleConsumer` does, and updates the receipt handle.
    async fn extend_invisible_time(
        &self,
        consumer: Consumer,
        delivery: &mut Delivery,
    ) -> Option<()> {
        let lease = Lease {
            since_ms: now_ms(),
            until_ms: now_ms() + LONG_INVISIBLE_MS,
        };
        let answer = self
            .call(consumer.change_invisible_request(&delivery.handle, LONG_INVISIBLE_MS, None))
            .await
            .ok()?;
        let renewed: PopMessageResponse<'_> = answer.header().unwrap();
        delivery.handle.pop_time = renewed.pop_time;
        delivery.handle.invisible_time = renewed.invisible_time;
        self.model
            .get()
            .actor_state
            .receives
            .leases
            .insert(delivery.key, lease);
        Some(())
    }

    /// Receives one batch on the connection of `receiver`, and settles its messages on the connection of `self`.
    async fn receive_and_settle(&mut self, receiver: &mut Self, consumer: Consumer) -> Option<()> {
        let attempt_id = consumer.sdk_client.map(|id| format!("attempt{id}"));
        let mut deliveries = receiver.receive(consumer, attempt_id.as_deref()).await?;
        if attempt_id.is_some() {
            // Simulate lost answers: an SDK then retries with the same attempt id.
            while self.one_in(3) {
                deliveries.iter().for_each(|lost| self.release_lease(lost));
                deliveries = receiver.receive(consumer, attempt_id.as_deref()).await?;
            }
            // Confirm that the answer has reached the SDK, as a proxy does. With `SDK_PASSED_ON` this request changes
            // no invisible time.
            let passed_on = consumer.request_for_handle(
                request::CHANGE_MESSAGE_INVISIBLETIME,
                &deliveries.first()?.handle,
            );
            receiver.oneway(passed_on.with_ext(SDK_PASSED_ON, "true"));
        }
        join_all(
            deliveries
                .into_iter()
                .map(|delivery| self.fork().settle(consumer, delivery)),
        )
        .await;
        Some(())
    }

    /// Runs a consumer: a flaky one for one batch, a reliable one until a receive fails. It needs a dedicated
    /// connection, because the broker renews its messages for as long as that connection is open.
    async fn run_consumer(mut self, consumer: Consumer) -> Option<()> {
        let mut receiver = self.with_dedicated_connection().await?;
        while self
            .receive_and_settle(&mut receiver, consumer)
            .await
            .is_some()
            && consumer.style == ConsumeStyle::Reliable
        {}
        if consumer.sdk_client.is_some() {
            let header = UnregisterClientRequest {
                client_id: "sdk",
                consumer_group: Some(consumer.group),
                ..Default::default()
            };
            receiver
                .call(
                    consumer.with_proxy_fields(Command::request_with(
                        request::UNREGISTER_CLIENT,
                        &header,
                    )),
                )
                .await;
        }
        receiver
            .connection
            .close(CloseReason::Requested("the consumer ends"));
        Some(())
    }
}

pub(super) async fn receive(mut client: Client) -> Option<()> {
    let consumer = Consumer {
        group: client.rng.choice([
            RECEIVE_GROUP,
            RECEIVE_GROUP,
            ORDERED_GROUP,
            ORDERED_GROUP,
            FILTERED_GROUP,
            RECREATED_GROUP,
        ])?,
        topic: client.rng.choice(TOPICS)?,
        style: ConsumeStyle::Flaky,
        auto_renews: client.one_in(3),
        // Use a proxy only without access control: the IP white list does not apply to a proxy's clients.
        sdk_client: (client.scenario.access == Access::Open && !client.one_in(3))
            .then(|| client.rng.u64(..)),
    };
    client.run_consumer(consumer).await
}

/// Receives and settles one batch of `DEDUP_TOPIC` on the client's own connection.
pub(super) async fn receive_batch(mut client: Client, group: &'static str) -> Option<()> {
    let consumer = Consumer {
        group,
        topic: DEDUP_TOPIC,
        style: ConsumeStyle::Flaky,
        auto_renews: false,
        sdk_client: None,
    };
    client
        .fork()
        .receive_and_settle(&mut client, consumer)
        .await
}

pub(super) async fn drain(client: Client, group: &'static str, topic: &'static str) -> Option<()> {
    let _guard = client.try_lock(&format!("{group} {topic}"))?;
    client
        .run_consumer(Consumer {
            group,
            topic,
            style: ConsumeStyle::Reliable,
            auto_renews: false,
            sdk_client: None,
        })
        .await
}
