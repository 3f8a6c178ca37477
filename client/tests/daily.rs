//! What a service needs every day: typed messages, the errors of handlers, figures, hooks that add properties, and
//! keyed batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use minimq_client::hooks::SendHook;
use minimq_client::{Batching, Client, Delivery, Error, Message, OrderedOutcome, Outcome};
use minimq_protocol::code::{request, response};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::support::applications::reading;
use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT};

const LONG: Duration = Duration::from_secs(3600);

/// The first `count` messages of a topic, which may not exist yet.
async fn messages(client: &Client, topic: &str, count: usize) -> Vec<Delivery> {
    WAIT.until_async("the topic", async || client.route(topic).await.is_ok())
        .await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = seen.clone();
    let reader = reading(client, "reader", topic).run_ordered(move |message| {
        log.lock().push(message);
        async {}
    });
    let reader = reader.await.unwrap();
    WAIT.until_async("the messages", async || seen.lock().len() >= count)
        .await;
    reader.stop().await.unwrap();
    seen.lock().clone()
}

/// For each body, the attempts and the error of its dead letter.
pub(crate) async fn dead_letters(
    client: &Client,
    group: &str,
    count: usize,
) -> BTreeMap<String, (i32, String)> {
    let letters = messages(client, &format!("%DLQ%{group}"), count).await;
    let letter = |one: &Delivery| {
        (
            String::from_utf8_lossy(one.body()).into_owned(),
            (
                one.attempts(),
                one.last_error().unwrap_or_default().to_owned(),
            ),
        )
    };
    letters.iter().map(letter).collect()
}

pub(crate) async fn with_bodies(bodies: &[&'static str]) -> (Cluster, Client) {
    let cluster = Cluster::start_with(&[("messageDelayLevel", "0s")]).await;
    cluster.topic("T", 1).await;
    let client = cluster.client().await;
    let producer = client.producer("P").build().await.unwrap();
    for body in bodies {
        producer.send(Message::new("T", *body)).await.unwrap();
    }
    (cluster, client)
}

#[derive(Debug, thiserror::Error)]
#[error("bad input")]
struct Hiding(#[from] Error);

#[tokio::test(flavor = "multi_thread")]
async fn the_error_of_a_handler_travels_and_only_an_undecodable_body_is_not_retried() {
    let (_cluster, client) = with_bodies(&[
        "wrapped",
        "hidden",
        "text",
        "handled",
        "\u{feff}1",
        "2",
        "3",
        "4",
    ])
    .await;
    let retried = Arc::new(Mutex::new(Vec::new()));
    let log = retried.clone();
    let consumer = reading(&client, "G", "T")
        .max_retries(1)
        .try_run(move |message| {
            log.lock().extend(message.last_error().map(str::to_owned));
            async move {
                let number: u8 = match &message.body()[..] {
                    b"hidden" => message
                        .json()
                        .map_err(Hiding)
                        .map_err(|error| anyhow::anyhow!(Arc::new(Opaque(error))))?,
                    b"text" => message.json().map_err(|error| anyhow::anyhow!("{error}"))?,
                    b"handled" => message.json().unwrap_or(1),
                    _ => message.json().context("no number")?,
                };
                match number {
                    1 => anyhow::bail!("the database\u{1}is away"),
                    2 => panic!("a bug"),
                    3 => anyhow::bail!("é".repeat(40_000)),
                    _ => message.explain("too many"),
                }
                Ok(Outcome::Reject)
            }
        });
    let _consumer = consumer.await.unwrap();
    let dead = dead_letters(&client, "G", 8).await;
    let max_error_len = 1024;
    // A handler that returns a decoding error gets no retry, however it wraps the error, and neither does one that
    // rejects. Other failures get one.
    for (body, attempts, error) in [
        (
            "wrapped",
            1,
            "no number: the body is no u8 in JSON: expected value at line 1",
        ),
        ("hidden", 1, "opaque: the body is no u8"),
        ("text", 1, "the body is no u8"),
        ("handled", 2, "the database is away"),
        ("\u{feff}1", 2, "the database is away"),
        ("2", 2, "the handler panicked: a bug"),
        ("3", 2, "éé"),
        ("4", 1, "too many"),
    ] {
        let found = &dead[body];
        assert!(
            found.0 == attempts && found.1.starts_with(error) && found.1.len() <= max_error_len,
            "{body}: {found:?}"
        );
    }
    assert_eq!(retried.lock().len(), 4);
    client.shutdown().await;
}

/// An error that shows nothing of its cause.
#[derive(Debug, thiserror::Error)]
#[error("opaque")]
struct Opaque(Hiding);

#[tokio::test(flavor = "multi_thread")]
async fn an_undecodable_message_does_not_take_its_batch_to_the_dead_letters() {
    let (_cluster, client) = with_bodies(&["1", "x", "3"]).await;
    let consumer = reading(&client, "G", "T").try_run_batched(3, |batch| async move {
        let mut errors = batch.iter().filter_map(|one| one.last_error());
        assert!(errors.all(|error| error.starts_with("another message of its batch")));
        batch.iter().try_for_each(|one| one.json::<u8>().map(drop))
    });
    let consumer = consumer.await.unwrap();
    WAIT.until_async("the others", async || {
        consumer.figures().await.consumed == 2
    })
    .await;
    assert_eq!(
        Vec::from_iter(dead_letters(&client, "G", 1).await.into_keys()),
        ["x"]
    );
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_handler_rejects_a_message_and_its_queue_goes_on() {
    let (_cluster, client) = with_bodies(&["x", "1", "2", "3"]).await;
    let builder = reading(&client, "G", "T")
        .max_retries(2)
        .suspend_for(Duration::ZERO);
    let consumer = builder.try_run_ordered(|message| async move {
        match message.json()? {
            1 => Ok(OrderedOutcome::Reject),
            2 => anyhow::bail!(
                "{}{}",
                message.last_error().unwrap_or("attempts "),
                message.attempts()
            ),
            _ => Ok(OrderedOutcome::Done),
        }
    });
    let consumer = consumer.await.unwrap();
    let dead = dead_letters(&client, "G", 3).await;
    assert!(dead["x"].0 == 3 && dead["x"].1.contains("JSON"), "{dead:?}");
    assert_eq!(
        (&dead["1"], &dead["2"]),
        (&(1, String::new()), &(3, "attempts 012".to_owned()))
    );
    WAIT.until_async("the last one", async || {
        consumer.figures().await.consumed == 1
    })
    .await;
    // "1" fails once, and "x" and "2" three times each.
    assert_eq!(consumer.figures().await.failed, 7);
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_consumer_includes_what_it_has_not_pulled() {
    let (mut cluster, client) = with_bodies(&["m"; 10]).await;
    let gate = Arc::new(Semaphore::new(3));
    let open = gate.clone();
    let builder = reading(&client, "G", "T")
        .pull_batch(1)
        .max_held_messages(2)
        .drain(Duration::ZERO);
    let consumer = builder.run_ordered(move |_| {
        let open = open.clone();
        async move { open.acquire().await.unwrap().forget() }
    });
    let consumer = consumer.await.unwrap();
    let figures = WAIT
        .until_async("a full consumer", async || {
            Some(consumer.figures().await)
                .filter(|figures| figures.lag == Some(7) && figures.in_flight >= 2)
        })
        .await;
    assert!(
        figures.received < 10
            && figures.longest_handler > Duration::ZERO
            && figures.handler_time >= figures.longest_handler,
        "{figures:?}"
    );
    assert_eq!(
        (figures.consumed, figures.failed, figures.handler_calls),
        (3, 0, 3)
    );
    cluster.stop_broker().await;
    assert_eq!(consumer.figures().await.lag, None);
}

#[derive(Default)]
struct Numbering(AtomicUsize);

impl SendHook for Numbering {
    fn properties(&self, message: &Message) -> Vec<(String, String)> {
        let number = self.0.fetch_add(1, Ordering::Relaxed);
        vec![
            (format!("n{number}"), message.topic().to_owned()),
            ("own".into(), "of the hook".into()),
        ]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_adds_properties_once_to_each_message_and_every_send_is_counted() {
    let (_cluster, client) = with_bodies(&[]).await;
    let producer = client
        .producer("hooked")
        .hook(Numbering::default())
        .batching(Batching::default())
        .build()
        .await
        .unwrap();
    let message = || Message::json("T", &[1, 2]).unwrap().property("own", "mine");
    producer.send(message()).await.unwrap();
    producer
        .send_batch(vec![message(), message()])
        .await
        .unwrap();
    producer.send_batched(message()).await.unwrap();
    producer.send_keyed("k", message()).await.unwrap();
    producer.send_keyed_batched("k", message()).await.unwrap();
    producer.send_oneway(message()).await.unwrap();
    for (number, one) in messages(&client, "T", 7).await.iter().enumerate() {
        let added = Vec::from_iter(
            one.properties()
                .iter()
                .filter(|(name, _)| name.starts_with('n')),
        );
        assert_eq!(
            (added, one.property("own")),
            (vec![(&*format!("n{number}"), "T")], Some("mine"))
        );
        assert_eq!(one.json::<Vec<u8>>().unwrap(), [1, 2]);
    }
    producer.send(Message::new("T", "")).await.unwrap_err();
    let figures = producer.figures();
    assert_eq!((figures.sent, figures.failed, figures.in_flight), (7, 1, 0));
    let no_json = BTreeMap::from([((1, 2), 3)]);
    assert!(
        Message::json("T", &no_json)
            .unwrap_err()
            .to_string()
            .contains("cannot be written as JSON")
    );
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyed_batches_keep_the_order_and_the_queues_of_their_keys() {
    let cluster = Cluster::start().await;
    cluster.topic("T", 4).await;
    let client = cluster.client().await;
    // More messages than there is room for, and some that cannot be in a batch.
    let batching = Batching {
        max_messages: 16,
        ..Batching::default()
    };
    let producer = client
        .producer("P")
        .batching(batching)
        .max_in_flight(8)
        .timeout(LONG)
        .build()
        .await
        .unwrap();
    let keys = Vec::from_iter((0..7).map(|key| format!("key-{key}")));
    let sends = (0..1000_usize).map(|number| {
        let message = Message::json("T", &number).unwrap().key(&keys[number % 7]);
        let message = match number % 97 {
            1 => message.property("large", "x".repeat(32_400)),
            _ => message,
        };
        producer.send_keyed_batched(&keys[number % 7], message)
    });
    let receipts = Vec::from_iter(join_all(sends).await.into_iter().map(Result::unwrap));
    let mut last = BTreeMap::new();
    for one in messages(&client, "T", 1000).await {
        let number: usize = one.json().unwrap();
        assert!(
            last.insert(number % 7, number) < Some(number),
            "{number} was overtaken"
        );
        let receipt = &receipts[number];
        assert_eq!(
            (&receipt.id, &receipt.queue, receipt.queue_offset),
            (&one.id(), one.queue(), one.queue_offset())
        );
    }
    for (key, receipt) in keys.iter().zip(&receipts) {
        assert_eq!(
            producer
                .send_keyed(key, Message::new("T", "x"))
                .await
                .unwrap()
                .queue,
            receipt.queue
        );
    }
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_overtakes_a_failed_one_with_its_key_and_a_shutdown_sends_the_rest() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client().await;
    let batching = Batching {
        max_messages: 2,
        linger: LONG,
        ..Batching::default()
    };
    let producer = client
        .producer("P")
        .batching(batching)
        .timeout(LONG)
        .build()
        .await
        .unwrap();
    // With a known route, each send reaches its pending queue when it is first polled.
    producer.warm_up(&["topic"]).await.unwrap();
    // The three keys below collide in Java's `hashCode`, so they share one queue.
    let send = |key| producer.send_keyed_batched(key, Message::new("topic", "x"));
    let gate = Arc::new(std::sync::Barrier::new(2));
    let held = gate.clone();
    fake.script(request::SEND_BATCH_MESSAGE, move |_| {
        tokio::task::block_in_place(|| held.wait());
        Reply::Refusal(response::MESSAGE_ILLEGAL, "refused")
    });
    let (sent, ()) = tokio::join!(
        join_all(["AaAa", "BBBB", "AaAa", "AaBB"].map(send)),
        async {
            WAIT.until_async("all four wait", async || {
                producer.figures().in_flight == 4
                    && !fake.requests(request::SEND_BATCH_MESSAGE).is_empty()
            })
            .await;
            tokio::task::block_in_place(|| gate.wait());
            WAIT.until_async("three failures", async || producer.figures().failed == 3)
                .await;
            producer.shutdown().await;
        }
    );
    assert_eq!(
        sent[1].as_ref().unwrap_err().code(),
        Some(response::MESSAGE_ILLEGAL)
    );
    assert!(
        matches!(&sent[2], Err(error @ Error::EarlierFailed { .. }) if error.never_sent()),
        "{sent:?}"
    );
    assert!(sent[3].is_ok(), "{sent:?}");
    assert!(matches!(send("AaAa").await, Err(Error::Closed)));
}
