//! The effect of each producer setting, as a server sees it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_client::{
    Batching, Client, CompressionType, Error, Message, ProducerBuilder, SendReceipt,
    UnconfirmedReason,
};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::properties::Properties;

use crate::support::fake::{Fake, Reply};
use crate::support::{WAIT, timing_out};

/// Far longer than any of these tests takes.
const LONG: Duration = Duration::from_secs(60);
/// A time limit that tests reach by moving the clock. Two of them pass before a silent connection is closed.
const PATIENCE: Duration = Duration::from_secs(10);

async fn start() -> (Fake, Client) {
    let fake = Fake::start("broker-a").await;
    let client = fake.client_of(fake.client_builder()).await;
    (fake, client)
}

fn message(body: &str) -> Message {
    Message::new("topic", body.to_owned())
}

// The header fields of a send request have one-letter names.
const TOPIC: &str = "b";
const NEW_TOPIC_QUEUES: &str = "d";
const SYS_FLAG: &str = "f";
const FLAG: &str = "h";
const PROPERTIES: &str = "i";

fn field<'a>(send: &'a Command, name: &str) -> &'a str {
    send.ext.get(name).unwrap()
}

fn property(send: &Command, name: &str) -> Option<String> {
    let properties = Properties::new(field(send, PROPERTIES));
    properties.get(name).map(str::to_owned)
}

fn sends(fake: &Fake) -> Vec<Command> {
    fake.requests(request::SEND_MESSAGE_V2)
}

/// Sends one message. Returns the result, and the number of attempts that the server saw.
async fn attempts(
    fake: &Fake,
    builder: ProducerBuilder,
) -> (minimq_client::Result<SendReceipt>, usize) {
    let before = sends(fake).len();
    let producer = builder.build().await.unwrap();
    let sent = producer.send(message("x")).await;
    producer.shutdown().await;
    (sent, sends(fake).len() - before)
}

#[tokio::test]
async fn a_send_that_times_out_is_attempted_again() {
    let (fake, client) = start().await;
    let mut first = true;
    fake.script(request::SEND_MESSAGE_V2, move |_| {
        match std::mem::take(&mut first) {
            true => Reply::Wait,
            false => Reply::Usual,
        }
    });
    let producer = client
        .producer("patient")
        .timeout(LONG)
        .attempt_timeout(PATIENCE);
    let (sent, count) =
        timing_out(PATIENCE, || fake.waiting() == 1, attempts(&fake, producer)).await;
    sent.unwrap();
    assert_eq!(count, 2);
    let keys: BTreeSet<_> = sends(&fake)
        .iter()
        .map(|send| property(send, "UNIQ_KEY"))
        .collect();
    assert_eq!(keys.len(), 1, "the same message: {keys:?}");
    // Without this setting one attempt may take all the time.
    fake.script(request::SEND_MESSAGE_V2, |_| Reply::Wait);
    let short = client.producer("short").timeout(PATIENCE);
    let (sent, count) = timing_out(PATIENCE, || fake.waiting() == 2, attempts(&fake, short)).await;
    let error = sent.unwrap_err();
    assert!(
        matches!(&error, Error::SendFailed { attempts: 1, brokers, .. } if brokers == "broker-a"),
        "{error:?}"
    );
    assert_eq!(count, 1);
    assert!(error.is_retryable() && !error.never_sent());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unconfirmed_message_is_sent_again_only_if_configured() {
    let (fake, client) = start().await;
    let unconfirmed = [
        (
            response::FLUSH_DISK_TIMEOUT,
            UnconfirmedReason::FlushTimeout,
        ),
        (
            response::FLUSH_SLAVE_TIMEOUT,
            UnconfirmedReason::SlaveTimeout,
        ),
        (response::SLAVE_NOT_AVAILABLE, UnconfirmedReason::NoSlave),
    ];
    let producer = || client.producer("unconfirmed").timeout(LONG);
    let reason_of = |sent: minimq_client::Result<SendReceipt>| match sent {
        Err(Error::Unconfirmed { reason, .. }) => reason,
        other => panic!("{other:?}"),
    };
    for (code, reason) in unconfirmed {
        fake.script(request::SEND_MESSAGE_V2, move |_| Reply::Code(code));
        let (sent, count) = attempts(&fake, producer()).await;
        assert_eq!((reason_of(sent), count), (reason, 1));
        let (sent, count) = attempts(&fake, producer().retry_codes([code])).await;
        assert_eq!((reason_of(sent), count), (reason, 3));
        let mut first = true;
        fake.script(request::SEND_MESSAGE_V2, move |_| {
            match std::mem::take(&mut first) {
                true => Reply::Code(code),
                false => Reply::Usual,
            }
        });
        let (sent, count) = attempts(&fake, producer().retry_codes([code])).await;
        sent.unwrap();
        assert_eq!(count, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_message_is_sent_again_according_to_the_settings() {
    let (fake, client) = start().await;
    let producer = || client.producer("again").timeout(LONG);
    for (code, is_retryable) in [
        (response::SYSTEM_BUSY, true),
        (response::MESSAGE_ILLEGAL, false),
    ] {
        fake.script(request::SEND_MESSAGE_V2, move |_| {
            Reply::Refusal(code, "no")
        });
        for (builder, expected) in [
            (producer(), if is_retryable { 3 } else { 1 }),
            (producer().retries(0), 1),
            (producer().retries(4).retry_codes([code]), 5),
            (producer().retry_codes([]), 1),
        ] {
            let (sent, count) = attempts(&fake, builder).await;
            let error = sent.unwrap_err();
            assert_eq!(count, expected, "{error}");
            assert_eq!(
                (error.code(), error.is_retryable()),
                (Some(code), is_retryable)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_refused_by_one_broker_is_sent_to_another() {
    let (fake, client) = start().await;
    let other = Fake::start("broker-b").await;
    fake.beside(&other);
    fake.script(request::SEND_MESSAGE_V2, |_| {
        Reply::Refusal(response::SERVICE_NOT_AVAILABLE, "its disk is full")
    });
    let producer = client.producer("either").timeout(LONG);
    let producer = producer.build().await.unwrap();
    let queues = producer.queues("topic").await.unwrap();
    assert_eq!(queues.len(), 8);
    for _ in 0..8 {
        let receipt = producer.send(message("x")).await.unwrap();
        assert_eq!(receipt.queue.broker_name, "broker-b");
    }
    assert!(!sends(&fake).is_empty(), "both were tried");
    // A message for a certain queue is not sent to another broker.
    let error = producer.send_to(&queues[0], message("x")).await;
    let error = error.unwrap_err();
    assert_eq!(error.code(), Some(response::SERVICE_NOT_AVAILABLE));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_waits_until_the_new_master_takes_it() {
    let (fake, client) = start().await;
    let producer = client.producer("patient").retries(0).timeout(LONG);
    let producer = producer.build().await.unwrap();
    let queues = producer.queues("topic").await.unwrap();
    let mut refusals = 0;
    fake.script(request::SEND_MESSAGE_V2, move |_| {
        refusals += 1;
        match refusals {
            ..5 => Reply::With(Box::new(|mut answer| {
                answer.code = response::SERVICE_NOT_AVAILABLE;
                answer.with_ext("refusal", "notMaster")
            })),
            _ => Reply::Usual,
        }
    });
    // A message for a certain queue waits too, since nothing was stored.
    producer.send_to(&queues[0], message("x")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_concurrent_sends_is_limited() {
    let (fake, client) = start().await;
    fake.script(request::SEND_MESSAGE_V2, |_| Reply::Wait);
    let producer = client.producer("bounded").max_in_flight(3).timeout(LONG);
    let producer = producer.build().await.unwrap();
    let tasks: Vec<_> = (0..10)
        .map(|n| {
            let producer = producer.clone();
            tokio::spawn(async move { producer.send(message(&n.to_string())).await })
        })
        .collect();
    for answered in 0..10 {
        WAIT.until_async("the next ones are sent", async || {
            sends(&fake).len() == (answered + 3).min(10)
        })
        .await;
        fake.answer_one();
    }
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    // The error names the limit for which the send has waited.
    let full = client.producer("full").max_in_flight(1);
    let full = full.timeout(Duration::from_millis(200)).build().await;
    let full = full.unwrap();
    // The first send keeps its permit until it is polled again, however late the second one begins.
    let mut one = full.send(message("one"));
    assert!((&mut one).now_or_never().is_none());
    let two = full.send(message("two")).await;
    let one = one.await;
    assert!(matches!(one, Err(Error::SendFailed { .. })), "{one:?}");
    let error = two.unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error:?}");
    assert!(error.is_retryable());
    assert!(
        client
            .producer("none")
            .max_in_flight(0)
            .build()
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_sent_at_its_maximum_size_number_or_time() {
    let (fake, client) = start().await;
    let batches = || fake.requests(request::SEND_BATCH_MESSAGE).len();
    let many = |producer: minimq_client::Producer, count: usize| async move {
        let sends = (0..count).map(|n| {
            let producer = producer.clone();
            async move { producer.send_batched(message(&format!("{n:0100}"))).await }
        });
        let sent = futures_util::future::join_all(sends).await;
        sent.into_iter().for_each(|one| drop(one.unwrap()));
    };
    let with = async |group: &str, batching| {
        let builder = client.producer(group).batching(batching);
        builder.build().await.unwrap()
    };
    let never = Batching {
        max_bytes: 1 << 20,
        max_messages: 1000,
        linger: LONG,
    };
    let by_number = Batching {
        max_messages: 5,
        ..never
    };
    many(with("number", by_number).await, 15).await;
    assert_eq!(batches(), 3);
    // With properties each message has 174 bytes, so five fit into a batch.
    let by_size = Batching {
        max_bytes: 1000,
        ..never
    };
    let producer = with("size", by_size).await;
    // In one task, so that all messages are in batches before the shutdown begins.
    let ending = async {
        WAIT.until_async("full ones go", async || batches() >= 3 + 3)
            .await;
        // The remaining messages are sent when they are due, or by the shutdown.
        producer.shutdown().await;
    };
    tokio::join!(many(producer.clone(), 20), ending);
    // Long enough for all three messages to join the batch on a busy machine.
    let by_time = Batching {
        linger: Duration::from_secs(1),
        ..never
    };
    let before = batches();
    many(with("time", by_time).await, 3).await;
    assert_eq!(batches(), before + 1);
    // A single message is not sent as a batch.
    assert!(sends(&fake).is_empty());
    many(with("alone", by_time).await, 1).await;
    assert_eq!((batches(), sends(&fake).len()), (before + 1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_sends_open_batches() {
    let (fake, client) = start().await;
    let batching = Batching {
        linger: LONG,
        ..Batching::default()
    };
    for whole_client in [false, true] {
        let producer = client.producer("last").batching(batching);
        let producer = producer.build().await.unwrap();
        let end = async {
            match whole_client {
                true => client.shutdown().await,
                false => producer.shutdown().await,
            }
        };
        let (one, two, ()) = tokio::join!(
            producer.send_batched(message("one")),
            producer.send_batched(message("two")),
            end
        );
        assert_eq!(one.unwrap().queue_offset + 1, two.unwrap().queue_offset);
        let late = producer.send_batched(message("late")).await;
        assert!(matches!(late, Err(Error::Closed)), "{late:?}");
    }
    assert_eq!(fake.requests(request::SEND_BATCH_MESSAGE).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_running_sends() {
    let (fake, client) = start().await;
    fake.script(request::SEND_MESSAGE_V2, |_| Reply::Wait);
    let producer = client.producer("last").timeout(LONG).build().await.unwrap();
    let sending = {
        let producer = producer.clone();
        tokio::spawn(async move { producer.send(message("x")).await })
    };
    WAIT.until_async("it is under way", async || fake.waiting() == 1)
        .await;
    let ending = {
        let producer = producer.clone();
        tokio::spawn(async move { producer.shutdown().await })
    };
    // These round trips give the shutdown time to end, if it did not wait.
    for _ in 0..20 {
        client.route("topic").await.unwrap();
    }
    assert!(!ending.is_finished(), "it waits");
    fake.answer_one();
    sending.await.unwrap().unwrap();
    ending.await.unwrap();
    let left = fake.requests(request::UNREGISTER_CLIENT);
    assert_eq!(left[0].ext.get("producerGroup"), Some("last"));
    assert!(matches!(
        producer.send(message("x")).await,
        Err(Error::Closed)
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_gets_the_configured_number_of_queues() {
    let (fake, client) = start().await;
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |command| {
        match command.ext.get("topic") {
            // A new topic borrows the route of this default topic.
            Some("TBW102") => Reply::Usual,
            _ => Reply::Refusal(response::TOPIC_NOT_EXIST, "no such topic"),
        }
    });
    let producer = client.producer("creator").new_topic_queues(2);
    let producer = producer.build().await.unwrap();
    producer.send(message("x")).await.unwrap();
    assert_eq!(producer.queues("topic").await.unwrap().len(), 2);
    assert_eq!(field(&sends(&fake)[0], NEW_TOPIC_QUEUES), "2");
    // If no broker creates topics, the error says so.
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| {
        Reply::Refusal(response::TOPIC_NOT_EXIST, "no such topic")
    });
    let error = producer.send(Message::new("other", "x")).await.unwrap_err();
    assert!(
        matches!(&error, Error::TopicNotFound { topic, .. } if topic == "other"),
        "{error:?}"
    );
    assert!(error.never_sent());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_arrives_with_all_its_data() {
    let (fake, client) = start().await;
    let producer = client.producer("carrier").build().await.unwrap();
    let full = message("x").tag("t").key("k1").key("k2").flag(7);
    producer
        .send(full.property("p", "v").delay_level(3))
        .await
        .unwrap();
    producer.send(message("x")).await.unwrap();
    let sent = sends(&fake);
    let of = |name| property(&sent[0], name);
    assert_eq!(field(&sent[0], FLAG), "7");
    for (name, value) in [("TAGS", "t"), ("KEYS", "k1 k2"), ("p", "v"), ("DELAY", "3")] {
        assert_eq!(of(name).as_deref(), Some(value), "{name}");
    }
    assert_eq!(property(&sent[1], "WAIT").as_deref(), Some("true"));
    assert_eq!(property(&sent[1], "DELAY"), None);
    assert_eq!(field(&sent[1], FLAG), "0");
}

/// Random bytes, which no compression makes shorter.
fn noise(len: usize) -> Vec<u8> {
    let mut state = 1u64;
    let next = |_| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    };
    (0..len).map(next).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_compressed_above_the_configured_size_if_they_become_smaller() {
    let (fake, client) = start().await;
    let zeros = |length: usize| Message::new("topic", vec![0; length]);
    let producer = client.producer("small").compress_from(100);
    let producer = producer.build().await.unwrap();
    for plain in [zeros(99), Message::new("topic", noise(500))] {
        let body = plain.body().clone();
        producer.send(plain).await.unwrap();
        let sent = sends(&fake).pop().unwrap();
        assert_eq!((field(&sent, SYS_FLAG), &sent.body), ("0", &body));
    }
    producer.send(zeros(100)).await.unwrap();
    let sent = sends(&fake).pop().unwrap();
    assert_ne!(field(&sent, SYS_FLAG), "0");
    assert!(sent.body.len() < 100);
    let never = client.producer("never").compress_from(usize::MAX);
    let never = never.build().await.unwrap();
    never.send(zeros(100_000)).await.unwrap();
    assert_eq!(sends(&fake).pop().unwrap().body.len(), 100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_each_body_is_a_whole_stream_of_the_fastest_zlib() {
    let (fake, client) = start().await;
    let producer = client.producer("fast").timeout(LONG).build().await.unwrap();
    for (word, count) in [("one", 2000), ("two", 20_000), ("three", 200_000)] {
        let body = word.repeat(count);
        producer.send(message(&body)).await.unwrap();
        let sent = sends(&fake).pop().unwrap().body;
        // The second byte of the header names the level.
        assert_eq!(sent[..2], [0x78, 0x01]);
        let plain = CompressionType::Zlib.decompress(&sent, body.len());
        assert!(plain.unwrap() == body.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_whose_sample_does_not_shrink_is_not_compressed() {
    let (fake, client) = start().await;
    let producer = client
        .producer("sampled")
        .timeout(LONG)
        .build()
        .await
        .unwrap();
    // The whole would shrink by its header.
    let image = [vec![0; 7000], noise(60_000)].concat();
    producer.send(Message::new("topic", image)).await.unwrap();
    assert_eq!(field(&sends(&fake).pop().unwrap(), SYS_FLAG), "0");
    let text = [noise(7000), vec![0; 60_000]].concat();
    producer.send(Message::new("topic", text)).await.unwrap();
    assert_ne!(field(&sends(&fake).pop().unwrap(), SYS_FLAG), "0");
}

#[test]
fn a_large_body_waits_for_a_blocking_thread_unless_a_send_could_overtake_it_in_its_queue() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder
        .max_blocking_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let (fake, client) = start().await;
        let producer = client
            .producer("large")
            .timeout(LONG * 10)
            .build()
            .await
            .unwrap();
        producer.warm_up(&["topic"]).await.unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let large = |flag| Message::new("topic", vec![0; 1 << 20]).flag(flag);
        let small = |flag| message("x").flag(flag);
        let keyed = async {
            let first = producer.send_keyed("key", large(1));
            let second = producer.send_keyed("key", small(2));
            tokio::try_join!(biased; first, second).unwrap();
            drop(release);
        };
        let (unordered, ()) = tokio::join!(biased; producer.send(large(3)), keyed);
        unordered.unwrap();
        let sent = sends(&fake);
        assert_eq!(
            Vec::from_iter(sent.iter().map(|send| field(send, FLAG))),
            ["1", "2", "3"]
        );
        assert!(sent.iter().all(|send| send.body.len() < 100_000));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_warm_up_a_send_needs_no_other_request() {
    let (fake, client) = start().await;
    let producer = client.producer("warm").build().await.unwrap();
    producer.warm_up(&["topic"]).await.unwrap();
    let beat = &fake.requests(request::HEART_BEAT)[0];
    assert!(String::from_utf8_lossy(&beat.body).contains(r#""groupName":"warm""#));
    let routes = || fake.requests(request::GET_ROUTEINFO_BY_TOPIC).len();
    let before = routes();
    producer.send(message("x")).await.unwrap();
    assert_eq!(routes(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_level_that_the_broker_does_not_have_is_refused() {
    let (fake, client) = start().await;
    let has_levels = |count: usize| {
        let settings = format!("brokerName=a\nmessageDelayLevel={}\n", "1s ".repeat(count));
        fake.script(request::GET_BROKER_CONFIG, move |_| {
            let settings = settings.clone();
            Reply::With(Box::new(|answer| answer.with_body(settings)))
        });
    };
    let producer = client.producer("late").build().await.unwrap();
    let send = async |level| producer.send(message("x").delay_level(level)).await;
    let asked = || fake.requests(request::GET_BROKER_CONFIG).len();
    has_levels(20);
    send(18).await.unwrap();
    assert_eq!(asked(), 0, "every broker has the usual levels");
    send(20).await.unwrap();
    send(19).await.unwrap();
    assert_eq!(asked(), 1);
    let before = sends(&fake).len();
    let once = producer.send_oneway(message("x").delay_level(60)).await;
    for error in [send(60).await.unwrap_err(), once.unwrap_err()] {
        let text = error.to_string();
        assert!(
            text.contains("delay level is 60") && text.contains("1 to 20"),
            "{text}"
        );
        assert!(!error.is_retryable() && error.never_sent());
    }
    assert_eq!(sends(&fake).len(), before);
    // The broker restarts with more levels. Another one does not report its levels.
    has_levels(60);
    send(60).await.unwrap();
    fake.script(request::GET_BROKER_CONFIG, |_| {
        Reply::Refusal(response::SYSTEM_ERROR, "no rights")
    });
    send(61).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_sends_the_traces_of_a_producer_that_was_dropped() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client().await;
    let producer = client
        .producer("dropped")
        .trace_to("traces")
        .build()
        .await
        .unwrap();
    let receipt = producer.send(Message::new("traced", "x")).await.unwrap();
    drop(producer);
    client.shutdown().await;
    let sends = fake.requests(request::SEND_MESSAGE_V2);
    let trace = sends
        .iter()
        .find(|send| send.ext.get(TOPIC) == Some("traces"))
        .expect("a trace");
    assert!(String::from_utf8_lossy(&trace.body).contains(&receipt.id.to_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_counts_as_sent_if_an_earlier_attempt_has_reached_a_broker() {
    let fake = Fake::start("broker-a").await;
    let moving = fake.clone();
    fake.script(request::SEND_MESSAGE_V2, move |_| {
        moving.move_away();
        Reply::Refusal(response::SYSTEM_ERROR, "no")
    });
    let client = fake.client().await;
    let producer = client
        .producer("unsure")
        .retry_codes([response::SYSTEM_ERROR]);
    // It tries until its time is over, in the end at the new address.
    let producer = producer.retries(u32::MAX).build().await.unwrap();
    let error = producer.send(Message::new("topic", "x")).await.unwrap_err();
    assert!(!error.never_sent(), "{error}");
}

fn refused_setting<T: std::fmt::Debug>(result: minimq_client::Result<T>) -> &'static str {
    match result {
        Err(Error::Invalid { what, .. }) => what,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_cannot_work_is_refused_by_its_name() {
    let (fake, client) = start().await;
    let (builder, zero) = (|| fake.client_builder(), Duration::ZERO);
    for (name, builder) in [
        ("request_timeout", builder().request_timeout(zero)),
        ("connect_timeout", builder().connect_timeout(zero)),
        ("heartbeat", builder().heartbeat(zero)),
        ("route_refresh", builder().route_refresh(zero)),
        ("max_silence", builder().max_silence(Duration::MAX)),
    ] {
        assert_eq!(refused_setting(builder.build().await), name);
    }
    let builder = || client.producer("refused");
    let zlib = CompressionType::Zlib;
    for (name, builder) in [
        ("timeout", builder().timeout(zero)),
        ("attempt_timeout", builder().attempt_timeout(zero)),
        ("max_message_size", builder().max_message_size(0)),
        ("new_topic_queues", builder().new_topic_queues(0)),
        ("compression", builder().compression(zlib, 10)),
    ] {
        assert_eq!(refused_setting(builder.build().await), name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_values_mean_no_limit() {
    let (fake, max) = (Fake::start("broker-a").await, Duration::MAX);
    let builder = fake
        .client_builder()
        .request_timeout(max)
        .connect_timeout(max)
        .heartbeat(max)
        .route_refresh(max)
        .max_silence(Duration::from_secs(18 * 3600));
    let client = fake.client_of(builder).await;
    client
        .admin()
        .timeout(max)
        .topic_route("topic")
        .await
        .unwrap();
    let batching = Batching {
        max_bytes: usize::MAX,
        max_messages: usize::MAX,
        linger: max,
    };
    let producer = client
        .producer("unlimited")
        .timeout(max)
        .attempt_timeout(max)
        .retries(u32::MAX)
        .max_in_flight(u32::MAX)
        .max_message_size(usize::MAX)
        .compress_from(usize::MAX)
        .batching(batching)
        .build()
        .await
        .unwrap();
    producer.send(message("x")).await.unwrap();
    producer.send_keyed("key", message("x")).await.unwrap();
    producer.send_oneway(message("x")).await.unwrap();
    let beyond_a_frame = producer
        .send(Message::new("topic", vec![0; 32 << 20]))
        .await;
    assert!(!beyond_a_frame.unwrap_err().is_retryable());
    let (batched, keyed, reply, ()) = tokio::join!(
        biased;
        producer.send_batched(message("x")),
        producer.send_keyed_batched("key", message("x")),
        producer.request(message("x"), max),
        client.shutdown(),
    );
    batched.and(keyed).unwrap();
    assert!(matches!(reply, Err(Error::Closed)), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_retries_of_a_oneway_send_end_with_its_timeout() {
    let (fake, client) = start().await;
    fake.move_away();
    let builder = client.producer("oneway").retries(u32::MAX);
    let producer = builder
        .timeout(Duration::from_millis(100))
        .build()
        .await
        .unwrap();
    producer.send_oneway(message("x")).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_selector_fails_its_send() {
    let (_fake, client) = start().await;
    let producer = client
        .producer("selecting")
        .timeout(LONG)
        .build()
        .await
        .unwrap();
    let sent = producer.send_selected(message("x"), |_| panic!("wrong"));
    assert_eq!(refused_setting(sent.await), "queue selector");
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_rotate_and_outlast_a_panic_of_their_provider() {
    let fake = Fake::start("broker-a").await;
    let (rotate, account) = tokio::sync::watch::channel(None);
    let provider = move || minimq_client::Credentials::new(account.borrow().unwrap(), "secret");
    let client = fake
        .client_of(fake.client_builder().credentials_provider(provider))
        .await;
    for (provided, used) in [(Some("a"), "a"), (Some("b"), "b"), (None, "b")] {
        rotate.send_replace(provided);
        client.route("topic").await.unwrap();
        let request = fake
            .requests(request::GET_ROUTEINFO_BY_TOPIC)
            .pop()
            .unwrap();
        assert_eq!(field(&request, "AccessKey"), used);
    }
}
