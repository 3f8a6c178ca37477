//! Groups that receive, directly or as SDKs do through a proxy. They lose answers, renew, give messages back, and forget some.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    AckMessageRequest, ChangeInvisibleTimeRequest, PopMessageRequest, PopMessageResponse,
    ReceiptHandle, SDK_CLIENT, SDK_PASSED_ON, SDK_PEER, STALE, UnregisterClientRequest,
};
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::properties::name as property;
use minimq_remoting::CloseReason;

use crate::simulation::client::Client;
use crate::simulation::model::{
    CHANGING, FILTERED, KEPT, ORDERED, RECEIVING, TOPICS, starts_at_end,
};
use crate::simulation::now_ms;
use crate::simulation::scenario::Access;
use crate::simulation::world::QUIET_TICK;
use crate::state::MAX_QUEUES;

use super::Manner;

/// A proxy gives a broker a second beyond the time of the poll.
const RESERVE_MS: i64 = 1_000 + QUIET_TICK.as_millis() as i64;
/// What other clients give it. Only an ordered delivery may use that, to wait for the slaves.
const STOCK_RESERVE_MS: i64 = 10_000;
/// The invisible time of a thorough consumer, and of messages that the broker renews.
const LONG_INVISIBLE_MS: i64 = 2_000;

/// A record, as one group has it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Taken {
    group: &'static str,
    log_offset: i64,
}

/// The time in which a consumer relies on having a message to itself.
struct Hold {
    since_ms: i64,
    until_ms: i64,
}

/// The messages that the ordered group gets one after the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    topic: &'static str,
    queue_id: i32,
    message_group: String,
}

#[derive(Default)]
pub(in crate::simulation) struct Notes {
    /// When each acknowledgement was confirmed.
    acknowledged_ms: BTreeMap<Taken, i64>,
    holds: BTreeMap<Taken, Hold>,
    /// The log offset of each lane's last message.
    last_in_order: BTreeMap<Lane, i64>,
}

impl Notes {
    /// A delayed message that had not reached the disk comes again at another offset.
    pub(in crate::simulation) fn forget_order(&mut self) {
        self.last_in_order.clear();
    }
}

#[derive(Clone, Copy)]
struct Consumer {
    group: &'static str,
    topic: &'static str,
    manner: Manner,
    renews: bool,
    /// The id of a client behind a proxy.
    sdk_client: Option<u64>,
}

struct Delivery {
    number: usize,
    taken: Taken,
    handle: ReceiptHandle<'static>,
}

impl Consumer {
    fn signed(self, request: Command) -> Command {
        match self.sdk_client {
            Some(id) => request
                .with_ext(SDK_PEER, "127.0.0.1:9")
                .with_ext(SDK_CLIENT, &id.to_string()),
            None => request,
        }
    }

    fn about(self, code: i32, handle: &ReceiptHandle<'_>) -> Command {
        let header = AckMessageRequest {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: handle.queue_id,
            offset: handle.offset,
            extra_info: &handle.to_string(),
        };
        self.signed(Command::request_with(code, &header))
    }

    fn change(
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
        self.about(request::CHANGE_MESSAGE_INVISIBLETIME, handle)
            .with_header(&header)
    }

    /// A group that also pulls goes back to its oldest message that is not acknowledged.
    fn only_receives(self) -> bool {
        [RECEIVING, ORDERED].contains(&self.group)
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
            manner,
            renews,
            ..
        } = consumer;
        let selector = self.model.get().selector_of(group);
        let header = PopMessageRequest {
            consumer_group: group,
            topic,
            queue_id: -1,
            max_msg_nums: manner.count(&mut self.rng),
            invisible_time: if renews || manner == Manner::Thorough {
                LONG_INVISIBLE_MS
            } else {
                self.rng.i64(200..2_000)
            },
            poll_time: self.rng.choice([0, 100, 500])?,
            init_mode: starts_at_end(group, topic).into(),
            exp_type: Some(selector.language()),
            exp: Some(selector.expression()),
            order: group == ORDERED,
            attempt_id,
            auto_renew: renews,
            ..Default::default()
        };
        let (begun_ms, purged_below) = (now_ms(), self.purged_below(topic));
        let stalled_before = self.stalled_ms();
        let answer = self
            .call(consumer.signed(Command::request_with(request::POP_MESSAGE, &header)))
            .await;
        let late_ms = now_ms() - begun_ms - header.poll_time - (self.stalled_ms() - stalled_before);
        assert!(
            late_ms
                <= if group == ORDERED && consumer.sdk_client.is_none() {
                    STOCK_RESERVE_MS
                } else {
                    RESERVE_MS
                },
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
        let own = || {
            records
                .iter()
                .filter(|record| record.queue_id() < MAX_QUEUES)
        };
        assert!(
            own().all(|record| record.physical_offset() >= purged_below),
            "{group} receives a purged message"
        );
        let is_by_priority = topic == KEPT && group != ORDERED;
        assert!(
            !is_by_priority || own().rev().is_sorted_by_key(|record| record.queue_id()),
            "a lower priority comes first"
        );
        let deliveries = records.iter().map(|record| {
            let number = self.model.get().delivered(group, record);
            let taken = Taken {
                group,
                log_offset: record.physical_offset(),
            };
            if consumer.only_receives() {
                let until_ms = if renews {
                    i64::MAX
                } else {
                    begun_ms + invisible_time
                };
                self.check_is_free(
                    taken,
                    Hold {
                        since_ms: begun_ms,
                        until_ms,
                    },
                );
            }
            if group == ORDERED {
                self.check_order(topic, record);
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
                number,
                taken,
                handle,
            }
        });
        Some(deliveries.collect())
    }

    /// A message is neither acknowledged, nor invisible for another consumer.
    fn check_is_free(&self, taken: Taken, hold: Hold) {
        let Taken { group, log_offset } = taken;
        let mut model = self.model.get();
        let acknowledged_ms = model.notes.receives.acknowledged_ms.get(&taken);
        assert!(
            acknowledged_ms.is_none_or(|at_ms| *at_ms > hold.since_ms),
            "{group} has acknowledged the message at {log_offset}"
        );
        let other = model.notes.receives.holds.insert(taken, hold);
        let is_held = other
            .is_some_and(|other| now_ms() < other.until_ms && model.is_calm_since(other.since_ms));
        assert!(
            !is_held,
            "the message at {log_offset} is still invisible for {group}"
        );
    }

    /// A message of a message group never comes after a later one.
    fn check_order(&self, topic: &'static str, record: &MessageView) {
        let message_group = record
            .properties()
            .get(property::SHARDING_KEY)
            .unwrap_or_default()
            .to_owned();
        let lane = Lane {
            topic,
            queue_id: record.queue_id(),
            message_group,
        };
        let at = record.physical_offset();
        let last = self
            .model
            .get()
            .notes
            .receives
            .last_in_order
            .insert(lane, at);
        assert!(
            last <= Some(at),
            "the message at {at} comes after that at {last:?}"
        );
    }

    fn let_go(&self, delivery: &Delivery) {
        self.model
            .get()
            .notes
            .receives
            .holds
            .remove(&delivery.taken);
    }

    async fn settle(mut self, consumer: Consumer, mut delivery: Delivery) -> Option<()> {
        if consumer.manner == Manner::Careless {
            if !consumer.renews && self.one_in(4) {
                self.extend(consumer, &mut delivery).await?;
            }
            self.pause_up_to(if consumer.renews { 4_000 } else { 500 })
                .await;
            match self.rng.u8(..6) {
                0 if consumer.renews => {
                    self.let_go(&delivery);
                    return None;
                }
                0 => return None,
                1 => {
                    self.let_go(&delivery);
                    return self
                        .call(consumer.change(&delivery.handle, 100, Some("retry")))
                        .await
                        .ok()
                        .map(drop);
                }
                _ => {}
            }
        }
        self.let_go(&delivery);
        self.model
            .get()
            .consumption(consumer.group, delivery.number)
            .is_finished = true;
        let answer = self
            .call(consumer.about(request::ACK_MESSAGE, &delivery.handle))
            .await
            .ok()?;
        if !answer.ext.contains(STALE) {
            self.model
                .get()
                .notes
                .receives
                .acknowledged_ms
                .insert(delivery.taken, now_ms());
        }
        Some(())
    }

    /// A simple consumer renews by itself, and gets a new handle.
    async fn extend(&self, consumer: Consumer, delivery: &mut Delivery) -> Option<()> {
        let hold = Hold {
            since_ms: now_ms(),
            until_ms: now_ms() + LONG_INVISIBLE_MS,
        };
        let answer = self
            .call(consumer.change(&delivery.handle, LONG_INVISIBLE_MS, None))
            .await
            .ok()?;
        let renewed: PopMessageResponse<'_> = answer.header().unwrap();
        delivery.handle.pop_time = renewed.pop_time;
        delivery.handle.invisible_time = renewed.invisible_time;
        self.model
            .get()
            .notes
            .receives
            .holds
            .insert(delivery.taken, hold);
        Some(())
    }

    /// Receives once on the connection of `receiver`, and settles on this one.
    async fn receive_and_settle(&mut self, receiver: &mut Self, consumer: Consumer) -> Option<()> {
        let attempt_id = consumer.sdk_client.map(|id| format!("attempt{id}"));
        let mut deliveries = receiver.receive(consumer, attempt_id.as_deref()).await?;
        if attempt_id.is_some() {
            // An SDK repeats the id of a request whose answer it has not got.
            while self.one_in(3) {
                deliveries.iter().for_each(|lost| self.let_go(lost));
                deliveries = receiver.receive(consumer, attempt_id.as_deref()).await?;
            }
            let passed_on = consumer.about(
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

    /// The life of a consumer. It has its own connection, since the broker renews for as long as that is open.
    async fn run_consumer(mut self, consumer: Consumer) -> Option<()> {
        let mut receiver = self.on_own_connection().await?;
        while self
            .receive_and_settle(&mut receiver, consumer)
            .await
            .is_some()
            && consumer.manner == Manner::Thorough
        {}
        if consumer.sdk_client.is_some() {
            let header = UnregisterClientRequest {
                client_id: "sdk",
                consumer_group: Some(consumer.group),
                ..Default::default()
            };
            receiver
                .call(consumer.signed(Command::request_with(request::UNREGISTER_CLIENT, &header)))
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
        group: client
            .rng
            .choice([RECEIVING, RECEIVING, ORDERED, ORDERED, FILTERED, CHANGING])?,
        topic: client.rng.choice(TOPICS)?,
        manner: Manner::Careless,
        renews: client.one_in(3),
        // The white list does not count for the clients of a proxy.
        sdk_client: (client.scenario.access == Access::Open && !client.one_in(3))
            .then(|| client.rng.u64(..)),
    };
    client.run_consumer(consumer).await
}

pub(super) async fn drain(client: Client, group: &'static str, topic: &'static str) -> Option<()> {
    let _turn = client.take_turn(&format!("{group} {topic}"))?;
    client
        .run_consumer(Consumer {
            group,
            topic,
            manner: Manner::Thorough,
            renews: false,
            sdk_client: None,
        })
        .await
}
