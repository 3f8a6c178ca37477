//! Groups that pull and groups that receive. Their consumers fail, give messages back, and forget some.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_common::acl::internal::Rights;
use minimq_protocol::body::{FilterAttachment, LockBatchBody, MessageQueue};
use minimq_protocol::code::response;
use minimq_protocol::header::{PullMessageRequest, UpdateConsumerOffsetRequest};
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::name;
use minimq_protocol::properties::name as property;
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_store::Blocking;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::consume::Takeover;
use crate::consume::filters::{Evaluation, EvaluationError, FilterRunner};
use crate::consume::pull::PullRequest;
use crate::consume::receive::{
    ConsumerConnection, Handle, ReceiveRequest, ReceivedBatch, Settlement,
};
use crate::consume::retries::{Attempts, SendBack};
use crate::filter::PullFilter;
use crate::state::{Attached, MAX_QUEUES};
use crate::statistics::GetCache;

use super::model::{
    CHANGING, FILTERED, GROUPS, Model, ORDERED, PULLING, RECEIVING, TOPICS, number_of,
    passes_filter,
};
use super::{Client, Request, Shared, TICK, Work};

/// The kinds of work, and how often each is chosen.
pub(super) const WORK: &[(Work, usize)] = &[(pull, 6), (receive, 6), (lock, 1)];

/// How long a stock consumer relies on a lock.
const TRUSTED: Duration = Duration::from_secs(30);

struct LivingConsumer;

impl ConsumerConnection for LivingConsumer {
    fn id(&self) -> u64 {
        1
    }

    fn peer(&self) -> SocketAddr {
        ([127, 0, 0, 1], 9).into()
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn received_bytes(&self) -> u64 {
        0
    }
}

/// How a consumer treats its messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manner {
    /// It takes few, and fails at some.
    Careless,
    /// It takes many, and handles all.
    Thorough,
}

impl Client {
    /// One pull at the group's offset, and the commit after it.
    async fn pull(
        &mut self,
        group: &'static str,
        topic: &str,
        queue_id: i32,
        manner: Manner,
    ) -> Result<(), Refusal> {
        let broker = self.broker.clone();
        let deletions = self.model.get().deletions_begun;
        let header = PullMessageRequest {
            consumer_group: group,
            topic,
            queue_id,
            queue_offset: broker
                .positions
                .committed(group, topic, queue_id)
                .unwrap_or(0),
            max_msg_nums: if manner == Manner::Thorough {
                32
            } else {
                self.rng.i32(1..6)
            },
            sys_flag: pull_flag::SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        let request = PullRequest {
            rights: &Rights::UNLIMITED,
            header: &header,
            for_group: None,
            connection: 1,
            peer: LivingConsumer.peer(),
        };
        let config = broker.config.to_arc();
        let mut plan = broker
            .pulls
            .begin(&request, &mut GetCache::default(), &config)?;
        let mut got = match plan.read(&broker.pulls, Blocking::Allowed) {
            // The archive fails, or the block is not loaded yet.
            Err(_) if self.model.get().archive.is_used => return Ok(()),
            got => got.unwrap(),
        };
        if plan.needs_verdicts(&broker.pulls, &got) {
            got = plan.read_until_kept(&broker.pulls, got).await?;
        }
        let (code, answer) = plan.answer(&broker.pulls, &config, &got);
        if ![
            response::SUCCESS,
            response::PULL_RETRY_IMMEDIATELY,
            response::PULL_OFFSET_MOVED,
        ]
        .contains(&code)
        {
            return Ok(());
        }
        for record in got.records.into_iter().flat_map(split_records) {
            let record = record.unwrap();
            let number = self.model.get().delivered(group, &record);
            if manner == Manner::Careless && self.rng.u8(..4) == 0 {
                let failed = SendBack {
                    likely_topic: Some(topic),
                    group,
                    offset: record.physical_offset(),
                    delay_level: self.rng.i32(1..=2),
                    max_reconsume_times: None,
                    unit_mode: false,
                    error: None,
                    attempts: Attempts::OneMore,
                };
                // A consumer repeats a request whose answer is late.
                for _ in 0..self.rng.u8(1..=2) {
                    broker.retries.send_back(&failed)?.wait(&broker.log).await?;
                }
            } else {
                self.model.get().messages[number].finished_by.insert(group);
            }
        }
        // The broker tells the offsets of a deleted topic by the connections of a group's members, which are not simulated.
        if deletions != self.model.get().deletions_begun {
            return Ok(());
        }
        let commit = UpdateConsumerOffsetRequest {
            consumer_group: group,
            topic,
            queue_id,
            commit_offset: answer.next_begin_offset,
            bname: None,
        };
        let is_oneway = self.rng.bool();
        self.unchanged_if_refused("a commit", || {
            broker.positions.commit(&commit, 1, is_oneway)
        })
        .map(drop)
    }

    async fn receive(
        &mut self,
        group: &'static str,
        topic: &'static str,
        manner: Manner,
    ) -> Result<(), Refusal> {
        let request = ReceiveRequest {
            rights: Rights::UNLIMITED,
            queue_id: None,
            count: if manner == Manner::Thorough {
                32
            } else {
                self.rng.usize(1..6)
            },
            invisible_ms: self.rng.i64(200..2_000),
            from_beginning: true,
            filter: Arc::new(PullFilter::All),
            in_order: group == ORDERED,
            renews: false,
            retries: None,
            attempt_id: None,
            sdk_client: None,
        };
        let acknowledged_before = self.model.get().acknowledged.clone();
        let (answer, answered) = oneshot::channel();
        let reply = |batch: Result<&ReceivedBatch, Refusal>| {
            _ = answer.send(batch.map(|batch| (batch.records.clone(), batch.pop_ms)))
        };
        let until = Instant::now() + TICK * self.rng.u32(..8);
        self.broker.receives.receive(
            (group, topic),
            request,
            until,
            Arc::new(LivingConsumer),
            Box::new(reply),
        );
        let (records, pop_ms) = answered.await.expect("the group's worker has panicked")?;
        if topic == TOPICS[0] && group != ORDERED {
            check_priorities(&records);
        }
        let mut handled = Vec::new();
        for record in records {
            let record = MessageView::parse(record).unwrap();
            let number = self.model.get().delivered(group, &record);
            let at = record.physical_offset();
            assert!(
                !acknowledged_before.contains(&(group, at)),
                "message {number} was acknowledged by {group}"
            );
            if group == ORDERED {
                self.check_order(&record);
            }
            let handle = Handle {
                queue_id: record.queue_id(),
                offset: record.queue_offset(),
                pop_ms,
            };
            match self.rng.u8(..6) {
                0 if manner == Manner::Careless => {}
                1 if manner == Manner::Careless => {
                    let retry = Settlement::Retry {
                        ms: Some(100),
                        retries: None,
                        why: None,
                    };
                    drop(
                        self.broker
                            .receives
                            .settle((group, topic), vec![handle], retry),
                    );
                }
                _ => handled.push((handle, number, at)),
            }
        }
        if manner == Manner::Careless {
            tokio::time::sleep(TICK * self.rng.u32(..20)).await;
        }
        self.acknowledge((group, topic), &handled).await
    }

    /// A message of a message group never comes after a later one.
    fn check_order(&self, record: &MessageView) {
        let key = record
            .properties()
            .get(property::SHARDING_KEY)
            .unwrap_or_default();
        let lane = (record.topic().to_owned(), record.queue_id(), key.to_owned());
        let at = record.physical_offset();
        let last = self.model.get().last_in_order.insert(lane, at);
        assert!(
            last <= Some(at),
            "the message at {at} comes after that at {last:?}"
        );
    }

    /// `handled` has handle, number and log offset of each message.
    async fn acknowledge(
        &self,
        (group, topic): (&'static str, &str),
        handled: &[(Handle, usize, i64)],
    ) -> Result<(), Refusal> {
        for (_, number, _) in handled {
            self.model.get().messages[*number].finished_by.insert(group);
        }
        let durability = self.broker.log.begin_change().allow_without_slave();
        let handles = handled.iter().map(|(handle, ..)| *handle).collect();
        let outcome = self
            .broker
            .receives
            .settle((group, topic), handles, Settlement::Acknowledge);
        let settled = outcome.await.expect("the group's worker has panicked")?;
        durability.wait(&self.broker.log, settled.end).await?;
        // A group that also pulls goes back to its oldest message that is not acknowledged.
        if settled.stale + settled.unknown == 0 && [RECEIVING, ORDERED].contains(&group) {
            self.model
                .get()
                .acknowledged
                .extend(handled.iter().map(|(.., at)| (group, *at)));
        }
        Ok(())
    }

    fn queues_of(&self, topic: &str) -> i32 {
        self.broker
            .topics
            .get(topic)
            .map_or(0, |topic| topic.read_queue_nums)
    }
}

/// Higher queues come first, whether their messages are new or come again.
fn check_priorities(records: &[Bytes]) {
    let ids = records
        .iter()
        .map(|record| MessageView::parse(record.clone()).unwrap().queue_id());
    let own: Vec<_> = ids.filter(|id| *id < MAX_QUEUES).collect();
    assert!(
        own.iter().rev().is_sorted(),
        "an answer has the priorities {own:?}"
    );
}

fn pull(mut client: Client) -> Request {
    Box::pin(async move {
        let group = client
            .rng
            .choice([PULLING, PULLING, FILTERED, CHANGING])
            .unwrap();
        let retry_topic = name::retry_topic(group);
        let topic = client
            .rng
            .choice([TOPICS[0], TOPICS[1], &retry_topic])
            .unwrap();
        let queues = client.queues_of(topic);
        let queue_id = client.rng.i32(0..queues.max(1));
        let _ = client.pull(group, topic, queue_id, Manner::Careless).await;
    })
}

fn receive(mut client: Client) -> Request {
    Box::pin(async move {
        let group = client
            .rng
            .choice([RECEIVING, RECEIVING, ORDERED, ORDERED, FILTERED, CHANGING])
            .unwrap();
        let topic = client.rng.choice(TOPICS).unwrap();
        let _ = client.receive(group, topic, Manner::Careless).await;
    })
}

/// Each group consumes what it can get. Those that have done both in turn now keep to one way.
pub(super) fn drain(mut client: Client) -> Request {
    let pulls_at_end = client.model.get().messages.len().is_multiple_of(2);
    Box::pin(async move {
        for group in GROUPS {
            let pulls = group == PULLING || [FILTERED, CHANGING].contains(&group) && pulls_at_end;
            if !pulls {
                for topic in TOPICS {
                    let mut own = Client {
                        broker: client.broker.clone(),
                        model: client.model.clone(),
                        rng: client.rng.fork(),
                    };
                    tokio::spawn(async move { own.receive(group, topic, Manner::Thorough).await });
                }
                continue;
            }
            for topic in [TOPICS[0], TOPICS[1], &name::retry_topic(group)] {
                for queue_id in 0..client.queues_of(topic) {
                    let _ = client.pull(group, topic, queue_id, Manner::Thorough).await;
                }
            }
        }
    })
}

/// One of two consumers locks or unlocks a queue.
fn lock(mut client: Client) -> Request {
    Box::pin(async move {
        let name = client.rng.choice(["first", "second"]).unwrap();
        let body = LockBatchBody {
            client_id: name.to_owned(),
            consumer_group: PULLING.to_owned(),
            mq_set: vec![MessageQueue::new(TOPICS[0], "a", 0)],
        };
        let sent = client.model.get().ticks;
        if client.rng.u8(..3) == 0 {
            client
                .model
                .get()
                .lock_holder
                .take_if(|(holder, _)| *holder == name);
            client.model.get().unlocked.insert(name, sent);
            let _ = client.broker.locking.unlock(body);
            return;
        }
        let Ok((change, granted)) = client.broker.locking.lock(body, &Takeover::AfterExpiry) else {
            return;
        };
        if granted.is_empty() || change.wait(&client.broker.log).await.is_err() {
            return;
        }
        let mut model = client.model.get();
        if model.unlocked.get(name) < Some(&sent) {
            let until = sent + TRUSTED.div_duration_f32(TICK) as u32;
            let now = model.ticks;
            let other = model
                .lock_holder
                .replace((name, until))
                .filter(|(holder, until)| *holder != name && now < *until);
            assert_eq!(other, None, "{name} gets the lock");
        }
    })
}

/// Runs one filter, which is [`passes_filter`].
pub(super) struct SimulatedFilterServer(pub(super) Shared<Model>);

impl FilterRunner for SimulatedFilterServer {
    fn is_available(&self) -> bool {
        !self.0.get().is_filter_server_away
    }

    fn evaluate<'a>(
        &'a self,
        _: &'a Attached,
        messages: &'a [MessageView],
        _: usize,
    ) -> BoxFuture<'a, Result<Evaluation, EvaluationError>> {
        Box::pin(async move {
            tokio::time::sleep(TICK).await;
            if !self.is_available() {
                tokio::time::sleep(Duration::from_secs(3)).await;
                return Err(EvaluationError::NoServer("it is away".to_owned()));
            }
            let verdict = |message| passes_filter(number_of(message).unwrap());
            Ok(Evaluation {
                verdicts: messages.iter().map(verdict).collect(),
                failure: None,
                log: Bytes::new(),
            })
        })
    }

    fn load_everywhere(&self, _: Option<&FilterAttachment>, _: &Bytes) -> Result<bool, Refusal> {
        Ok(self.is_available())
    }
}
