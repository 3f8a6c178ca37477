//! The scale-in phase of the cluster simulation. An operator removes a topic's queue from a broker set, while
//! transactions and timers are pending there and its brokers fail. The steps are those of `mqadmin`: close the queue
//! for sends, wait until the set reports no remaining messages, and remove the queue. By then the consumer group must
//! have every message.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use minimq_protocol::Command;
use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::entries::{SetEntry, SetState, TopicEntry};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    EndTransactionRequest, SendMessageRequest, SendMessageRequestV2, SendMessageResponse,
    TRANSACTION_COMMIT,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::message::sys_flag;
use minimq_protocol::report::remains::{Remains, RemainsQuery};
use minimq_testkit::Ledger;

use super::settings::Setting;
use super::topics::{number_of, topic_request};
use super::{ClusterRun, Operator, SETTLING_TICKS};
use crate::simulation::actors::{ConsumeStyle, QueueReader, group_request};
use crate::simulation::faults::{RESTARTS, heal_all, inject_random_fault};
use crate::simulation::host::START_MS;
use crate::simulation::{log_event, now_ms};

const TOPIC: &str = "Leaving";
const PRODUCER_GROUP: &str = "Undecided";
const READER: QueueReader<'static> = QueueReader {
    group: "Staying",
    topic: TOPIC,
    queue_id: 0,
};
/// Maximum duration of a transaction. Most transactions thus outlast the broker's check interval.
const MAX_OPEN_MS: i64 = 30_000;
const MAX_DELAY_MS: i64 = 15_000;

#[derive(Clone, Copy, Debug)]
enum RemovalMethod {
    /// Reduces the topic's queue count on the set to zero.
    Resize,
    /// Closes the whole set for sends, and then marks it as removed from the cluster.
    DrainAndRetire,
}

#[derive(Default)]
pub(super) struct Traffic {
    last_message_number: usize,
    ledger: Ledger<usize>,
    open_transactions: BTreeMap<usize, OpenTransaction>,
}

#[derive(Clone)]
struct OpenTransaction {
    commit_at_ms: i64,
    commit: Command,
}

impl ClusterRun {
    /// Removes the topic from a random set while its brokers restart, and checks that no acknowledged message is lost.
    pub(super) fn shrink(&mut self) {
        let set = self.any_set();
        let method = if self.one_in(2) {
            RemovalMethod::Resize
        } else {
            RemovalMethod::DrainAndRetire
        };
        log_event(format_args!("{TOPIC} leaves set {set} by {method:?}"));
        self.retry_at_master(set, |operator| operator.send_pending_messages().boxed());
        (0..SETTLING_TICKS).for_each(|_| self.tick());
        self.retry_at_master(set, move |operator| {
            operator.close_queue_for_sends(method).boxed()
        });
        self.retry_until("a queue in which nothing remains", |run| {
            inject_random_fault(&mut run.world.sets[set], &RESTARTS);
            heal_all(&mut run.world.sets[set]);
            let operator = run.connect_operator(set, run.world.sets[set].master()?);
            run.wait_for(async move {
                let mut operator = operator.await?;
                operator.consume().await?;
                operator.commit_due_transactions().await;
                operator.confirm_drained(method).await
            })
        });
        self.retry_at_master(set, move |operator| operator.remove_queue(method).boxed());
        let lost = self.model.get().scaling.ledger.violations();
        assert!(lost.is_empty(), "the queue has gone too early: {lost:?}");
    }
}

impl Operator {
    /// Creates the topic and the group, sends two timed messages, and opens two transactions.
    async fn send_pending_messages(mut self) -> Option<()> {
        let (arbitrary_setting, start_offset) = (0, 0);
        for request in [
            topic_request(TOPIC),
            group_request(READER.group, arbitrary_setting),
            READER.commit_request(start_offset),
        ] {
            self.client.call(request).await.ok()?;
        }
        for _ in 0..2 {
            let delay_ms = self.client.rng.i64(1..MAX_DELAY_MS).to_string();
            let no_flags = 0;
            self.send_numbered(no_flags, &[("TIMER_DELAY_MS", &delay_ms)])
                .await?;
            self.begin_transaction().await?;
        }
        Some(())
    }

    /// Returns the message's number and the broker's answer.
    async fn send_numbered(
        &self,
        sys_flag: i32,
        extra_properties: &[(&str, &str)],
    ) -> Option<(usize, Command)> {
        self.model.get().scaling.last_message_number += 1;
        let number = self.model.get().scaling.last_message_number;
        let mut properties = PropertiesBuf::new();
        for (name, value) in extra_properties {
            properties.push(name, value);
        }
        let header = SendMessageRequestV2(SendMessageRequest {
            producer_group: PRODUCER_GROUP,
            topic: TOPIC,
            sys_flag,
            born_timestamp: START_MS + now_ms(),
            properties: Some(properties.as_str()),
            default_topic: minimq_protocol::name::AUTO_CREATE_TOPIC,
            ..SendMessageRequest::default()
        });
        let request = Command::request_with(request::SEND_MESSAGE_V2, &header)
            .with_body(number.to_string().into_bytes());
        let answer = self.client.call(request).await.ok()?;
        self.model.get().scaling.ledger.acknowledge(number);
        Some((number, answer))
    }

    async fn begin_transaction(&mut self) -> Option<()> {
        let properties = [
            (property::TRAN_MSG, "true"),
            (property::PGROUP, PRODUCER_GROUP),
        ];
        let (number, answer) = self
            .send_numbered(sys_flag::message::TRANSACTION_PREPARED, &properties)
            .await?;
        let stored: SendMessageResponse<'_> = answer.header().unwrap();
        let header = EndTransactionRequest {
            producer_group: PRODUCER_GROUP,
            tran_state_table_offset: stored.queue_offset,
            commit_log_offset: stored.msg_id.parse::<OffsetId>().unwrap().physical_offset,
            commit_or_rollback: TRANSACTION_COMMIT,
            msg_id: stored.msg_id,
            ..EndTransactionRequest::default()
        };
        let transaction = OpenTransaction {
            commit_at_ms: now_ms() + self.client.rng.i64(0..MAX_OPEN_MS),
            commit: Command::request_with(request::END_TRANSACTION, &header),
        };
        self.model
            .get()
            .scaling
            .open_transactions
            .insert(number, transaction);
        Some(())
    }

    async fn commit_due_transactions(&self) {
        let open = self.model.get().scaling.open_transactions.clone();
        for (number, transaction) in open {
            if transaction.commit_at_ms <= now_ms()
                && self.client.call(transaction.commit).await.ok().is_some()
            {
                self.model.get().scaling.open_transactions.remove(&number);
            }
        }
    }

    async fn consume(&mut self) -> Option<()> {
        let mut pulled = self
            .client
            .pull_at(READER, 0, ConsumeStyle::Reliable)
            .await?;
        if pulled.records.is_empty() && pulled.has_more {
            // The first message has expired, so the answer only gives the next valid offset.
            pulled = self
                .client
                .pull_at(READER, pulled.next_offset, ConsumeStyle::Reliable)
                .await?;
        }
        for record in &pulled.records {
            self.model.get().scaling.ledger.deliver(number_of(record));
        }
        self.client
            .call(READER.commit_request(pulled.next_offset))
            .await
            .ok()
            .map(drop)
    }

    /// Returns `Some` if the broker reports nothing remaining for `TOPIC`. Other topics are ignored, since nobody
    /// consumes them.
    async fn confirm_drained(&self, method: RemovalMethod) -> Option<()> {
        let mut query = RemainsQuery::default();
        // A resize asks only about this topic's queues, from queue 0 on. The default query covers the whole set.
        if let RemovalMethod::Resize = method {
            query.first_queues = Some([(TOPIC.to_owned(), 0)].into());
        }
        let request = Command::request(request::COUNT_REMAINS).with_body(query.to_wire());
        let answer = self.client.call(request).await.ok()?;
        let mut items = Remains::from_json(&answer.body).unwrap().items;
        items.retain(|item| item.topic.as_deref() == Some(TOPIC));
        self.client.log_event(format!("{items:?} remain"));
        items.is_empty().then_some(())
    }

    async fn close_queue_for_sends(self, method: RemovalMethod) -> Option<()> {
        let set_name = self.client.scenario.name;
        match method {
            RemovalMethod::Resize => {
                self.edit_entries(|_, topic| topic.sets.get_mut(set_name).unwrap().write = 0)
                    .await
            }
            RemovalMethod::DrainAndRetire => {
                self.change(Setting::Drained(set_name), Setting::PRESENT)
                    .await
            }
        }
    }

    async fn remove_queue(self, method: RemovalMethod) -> Option<()> {
        let set_name = self.client.scenario.name;
        self.edit_entries(|set, topic| {
            topic.leave(set_name);
            if let RemovalMethod::DrainAndRetire = method {
                set.state = SetState::Retired;
            }
        })
        .await
    }

    async fn edit_entries(&self, edit: impl FnOnce(&mut SetEntry, &mut TopicEntry)) -> Option<()> {
        let set_name = self.client.scenario.name;
        let content = self.read_catalog().await?;
        let mut set = content.get(set_name).unwrap()?;
        let mut topic = content.get(TOPIC).unwrap()?;
        edit(&mut set, &mut topic);
        let mut edits = Edits::default();
        edits.set(set_name, &set);
        edits.set(TOPIC, &topic);
        for proposal in content.proposals(edits) {
            self.catalog.propose(&proposal).await.ok()?;
        }
        Some(())
    }
}
