//! Producers and consumers of all kinds, and a checker. It requires that:
//!
//! * every acknowledged message is delivered at least once to each group that subscribes to it
//! * messages of an ordered queue arrive in order, and delayed messages not too early
//! * messages of rolled-back transactions, and messages that a filter drops, are not delivered
//! * each request gets its own reply

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use minimq_client::{
    Client, Delivery, Filter, Message, Producer, PushConsumer, StartFrom, TransactionState,
};
use minimq_protocol::body::TopicConfig;
use minimq_testkit::Ledger;
use minimq_testkit::wait::Within;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::processes::TestCluster;

/// After an outage, all messages are delivered again within 35 s; a slow machine may need longer.
const LONG: Duration = Duration::from_secs(120);

pub(crate) const WAIT: Within = Within(LONG);

fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_millis()).unwrap()
}

/// The kinds of messages. Each has its own topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Plain,
    Ordered,
    Delayed,
    Transaction,
    Filtered,
    Question,
}

const KINDS: [Kind; 6] = [
    Kind::Plain,
    Kind::Ordered,
    Kind::Delayed,
    Kind::Transaction,
    Kind::Filtered,
    Kind::Question,
];

impl Kind {
    fn topic(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Ordered => "ordered",
            Self::Delayed => "delayed",
            Self::Transaction => "transaction",
            Self::Filtered => "filtered",
            Self::Question => "question",
        }
    }
}

type SharedLedger = Arc<Mutex<Ledger<(Kind, u64)>>>;

fn number(delivery: &Delivery) -> u64 {
    String::from_utf8_lossy(delivery.body()).parse().unwrap()
}

fn note(ledger: &SharedLedger, kind: Kind, delivery: &Delivery) {
    let mut ledger = ledger.lock();
    let number = number(delivery);
    if kind == Kind::Ordered {
        return ledger.deliver_in_order((kind, number), delivery.queue(), delivery.queue_offset());
    }
    ledger.deliver((kind, number));
    match kind {
        Kind::Delayed => {
            // Delay level 1 is one second.
            let early = delivery.born_ms() + 1000 - now_ms();
            if early > 20 {
                let text = format!("message {number} was delivered {early} ms too early");
                ledger.record_violation(text);
            }
        }
        Kind::Transaction if rolls_back(number) => {
            let text = format!("message {number} was delivered although it was rolled back");
            ledger.record_violation(text);
        }
        Kind::Filtered if !passes(number) => {
            let text = format!("message {number} was delivered although the filter drops it");
            ledger.record_violation(text);
        }
        _ => {}
    }
}

/// Of four transactions, one is rolled back, and one is decided by the broker's check.
fn rolls_back(number: u64) -> bool {
    number % 4 == 3
}

fn state_of(number: u64) -> TransactionState {
    match number % 4 {
        3 => TransactionState::Rollback,
        _ => TransactionState::Commit,
    }
}

/// Whether the filter `sequence_id.wat` keeps this number.
fn passes(number: u64) -> bool {
    number > 10 && number.is_multiple_of(3)
}

pub(crate) struct Traffic {
    ledger: SharedLedger,
    stop: Arc<AtomicBool>,
    /// They return their producers, which must stay connected so that the broker can check open transactions.
    senders: Vec<JoinHandle<Producer>>,
    consumers: Vec<PushConsumer>,
    clients: Vec<Client>,
}

pub(crate) async fn connect(name_server: &str) -> Client {
    Client::builder()
        .name_servers(name_server)
        .request_timeout(Duration::from_secs(3))
        .build()
        .await
        .unwrap()
}

pub(crate) async fn producer(client: &Client, group: &str) -> Producer {
    client
        .producer(group)
        .timeout(Duration::from_secs(3))
        .transaction_checker(|half| async move { state_of(number(&half)) })
        .build()
        .await
        .unwrap()
}

/// Sends one message of a kind. Returns whether it must be delivered.
async fn send(producer: &Producer, kind: Kind, number: u64) -> bool {
    let message = Message::new(kind.topic(), number.to_string());
    match kind {
        Kind::Plain => producer.send(message).await.is_ok(),
        Kind::Ordered => {
            let key = format!("key-{}", number % 5);
            producer.send_keyed(&key, message).await.is_ok()
        }
        Kind::Delayed => producer.send(message.delay_level(1)).await.is_ok(),
        Kind::Transaction => {
            let state = match number % 4 {
                2 => TransactionState::Unknown,
                _ => state_of(number),
            };
            // Once the half message is stored, its state counts even if the commit is lost: the broker checks it later.
            let Ok(transaction) = producer.begin(message).await else {
                return false;
            };
            let _ = transaction.end(state).await;
            !rolls_back(number)
        }
        Kind::Filtered => {
            let message = message.property("SequenceId", number.to_string());
            producer.send(message).await.is_ok() && passes(number)
        }
        Kind::Question => {
            let Ok(answer) = producer.request(message, Duration::from_secs(3)).await else {
                return false;
            };
            assert_eq!(answer.body(), format!("answer {number}").as_bytes());
            true
        }
    }
}

impl Traffic {
    /// Creates the topics on every broker, and starts producers and consumers.
    pub(crate) async fn start(cluster: &TestCluster) -> Self {
        let name_server = cluster.addr("n0");
        let (asking, answering) = (connect(name_server).await, connect(name_server).await);
        let admin = asking.admin();
        for kind in KINDS {
            for broker in cluster.brokers() {
                let config = TopicConfig {
                    read_queue_nums: 4,
                    write_queue_nums: 4,
                    ..TopicConfig::new(kind.topic())
                };
                admin.create_topic(broker, &config).await.unwrap();
            }
            WAIT.until_async("every broker is in the route", async || {
                let route = admin.topic_route(kind.topic()).await;
                route.is_ok_and(|route| route.data.broker_datas.len() == cluster.brokers().count())
            })
            .await;
        }
        let ledger = SharedLedger::default();
        let stop = Arc::new(AtomicBool::new(false));
        let mut consumers = Vec::new();
        let answers = producer(&answering, "answers").await;
        for kind in KINDS {
            consumers.push(consume(&answering, kind, &ledger, &answers).await);
        }
        let mut senders = Vec::new();
        for kind in KINDS {
            let producer = producer(&asking, &format!("{}-producer", kind.topic())).await;
            let (ledger, stop) = (ledger.clone(), stop.clone());
            senders.push(tokio::spawn(async move {
                let mut number = 0;
                while !stop.load(Ordering::Relaxed) {
                    if send(&producer, kind, number).await {
                        ledger.lock().acknowledge((kind, number));
                    }
                    number += 1;
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                producer
            }));
        }
        Self {
            ledger,
            stop,
            senders,
            consumers,
            clients: vec![asking, answering],
        }
    }

    /// Waits until new messages of every kind are acknowledged and delivered.
    pub(crate) async fn wait_until_delivered(&self) {
        let counts = |messages: &BTreeSet<(Kind, u64)>| -> Vec<usize> {
            KINDS
                .map(|kind| messages.range((kind, 0)..=(kind, u64::MAX)).count())
                .to_vec()
        };
        let (expected, got) = {
            let ledger = self.ledger.lock();
            (counts(ledger.acknowledged()), counts(ledger.delivered()))
        };
        let begin = Instant::now();
        loop {
            let now = {
                let ledger = self.ledger.lock();
                (counts(ledger.acknowledged()), counts(ledger.delivered()))
            };
            let grew = |now: &[usize], before: &[usize]| {
                now.iter()
                    .zip(before)
                    .all(|(now, before)| *now > before + 10)
            };
            if grew(&now.0, &expected) && grew(&now.1, &got) {
                return;
            }
            assert!(
                begin.elapsed() < LONG,
                "no new messages of {KINDS:?}: acknowledged {expected:?}, now {:?}; delivered {got:?}, now {:?}",
                now.0,
                now.1
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops sending, waits until every acknowledged message is delivered, and checks the other requirements.
    pub(crate) async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        let mut producers = Vec::new();
        for sender in self.senders {
            producers.push(sender.await.unwrap());
        }
        WAIT.attempt_async(async || self.ledger.lock().is_complete())
            .await;
        for consumer in &self.consumers {
            _ = consumer.stop().await;
        }
        for client in &self.clients {
            client.shutdown().await;
        }
        let ledger = self.ledger.lock();
        ledger.check();
        println!(
            "acknowledged {}, repeated {}",
            ledger.acknowledged().len(),
            ledger.repeats()
        );
    }
}

async fn consume(
    client: &Client,
    kind: Kind,
    ledger: &SharedLedger,
    answers: &Producer,
) -> PushConsumer {
    let filter = match kind {
        Kind::Filtered => Filter::wasm(include_str!("../../filtersrv/examples/sequence_id.wat")),
        _ => Filter::all(),
    };
    let builder = client
        .push_consumer(format!("{}-consumer", kind.topic()))
        .subscribe(kind.topic(), filter)
        .start_from(StartFrom::Beginning);
    let ledger = ledger.clone();
    match kind {
        Kind::Ordered => {
            builder
                .run_ordered(move |message: Delivery| {
                    note(&ledger, kind, &message);
                    async { Ok::<_, std::convert::Infallible>(()) }
                })
                .await
        }
        Kind::Question => {
            let answers = answers.clone();
            builder
                .run(move |message: Delivery| {
                    note(&ledger, kind, &message);
                    let answers = answers.clone();
                    async move {
                        let body = format!("answer {}", number(&message));
                        // If the reply is lost, the producer sends a new request.
                        let _ = answers.reply(&message, body).await;
                    }
                })
                .await
        }
        _ => {
            builder
                .run(move |message: Delivery| {
                    note(&ledger, kind, &message);
                    async {}
                })
                .await
        }
    }
    .unwrap()
}
