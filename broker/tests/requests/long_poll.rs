//! Held pulls: which ones a new message answers, and when the others are answered.

use std::time::{Duration, Instant};

use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, perm};
use minimq_testkit::wait::until_async;

use super::support::Harness;
use super::support::wire::*;

const CONNECTIONS: usize = 20;
const QUEUES: usize = 8;
const TAGS: usize = 10;

/// Pull number `i` waits on queue `i % 8` for tag `i % 10`; every 13th pull waits for all tags.
fn subscription(i: usize) -> String {
    if i.is_multiple_of(13) {
        "*".to_owned()
    } else {
        format!("T{}", i % TAGS)
    }
}

/// A message answers exactly those of 10,000 held pulls that it matches.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_wakes_exactly_the_pulls_it_matches() {
    let pulls = 10_000;
    let broker = Harness::start(&[]).await;
    let mut sender = broker.connect().await;
    ok(&sender.create_topic("T", 8, 8, 6).await);
    let mut wires = Vec::new();
    for _ in 0..CONNECTIONS {
        wires.push((broker.connect().await, Vec::new()));
    }
    let begin = Instant::now();
    for i in 0..pulls {
        let subscription = subscription(i);
        let pull = Pull {
            subscription: Some(&subscription),
            suspend_ms: Some(60_000),
            ..Pull::new("T", (i % QUEUES) as i32, 0)
        };
        let (wire, opaques) = &mut wires[i % CONNECTIONS];
        let opaque = wire.write(&pull.command()).await;
        opaques.push((opaque, i));
    }
    until_async("all pulls are held", async || {
        broker.broker.held.len() == pulls
    })
    .await;
    let matches = |i: usize| i % QUEUES == 3 && (i % TAGS == 5 || i.is_multiple_of(13));
    let sent = Instant::now();
    ok(&sender
        .send(&Send::new("T", 3, b"wake").with("TAGS\u{1}T5"))
        .await);
    for (wire, opaques) in &mut wires {
        let mut expected: Vec<i32> = opaques
            .iter()
            .filter(|(_, i)| matches(*i))
            .map(|(opaque, _)| *opaque)
            .collect();
        while !expected.is_empty() {
            let answer = wire.next().await.expect("an answer");
            let at = expected.iter().position(|opaque| *opaque == answer.opaque);
            let pulled = Pulled::of(answer.clone());
            match at {
                Some(at) => {
                    expected.swap_remove(at);
                    assert_eq!(pulled.bodies(), ["wake"]);
                }
                // After five seconds the other pulls of the queue are answered with the new offset, since the queue has
                // grown.
                None => assert!(
                    pulled.code == response::PULL_RETRY_IMMEDIATELY
                        && begin.elapsed() > Duration::from_secs(5),
                    "woken for nothing: {answer:?}"
                ),
            }
        }
    }
    let matching = (0..pulls).filter(|i| matches(*i)).count();
    assert!(matching > pulls / QUEUES / TAGS);
    let held = broker.broker.held.len();
    assert!(
        held == pulls - matching || begin.elapsed() > Duration::from_secs(5),
        "{held} still wait, {matching} of {pulls} match"
    );
    println!("{matching} of {pulls} woken in {:?}", sent.elapsed());
}

/// A pull is answered with `PULL_NOT_FOUND` at its timeout. The pulls of a closed connection are dropped.
#[tokio::test(flavor = "multi_thread")]
async fn held_pulls_end_at_their_timeout_or_when_their_connection_closes() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic("T", 4, 4, 6).await);
    let pull = |ms| Pull {
        suspend_ms: Some(ms),
        ..Pull::new("T", 0, 0)
    };
    let begin = Instant::now();
    let pulled = wire.pull(&pull(1_000)).await;
    assert_eq!(pulled.numbers(), (response::PULL_NOT_FOUND, 0, 0, 0));
    assert!(begin.elapsed() >= Duration::from_millis(1_000));
    let mut other = broker.connect().await;
    for _ in 0..5 {
        other.write(&pull(60_000).command()).await;
    }
    until_async("five wait", async || broker.broker.held.len() == 5).await;
    drop(other);
    until_async("none waits", async || broker.broker.held.is_empty()).await;
}

/// Sends a long poll, waits until the broker holds it, and returns its request number.
async fn hold(broker: &Harness, wire: &mut Wire, pull: Pull<'_>) -> i32 {
    let pull = Pull {
        suspend_ms: Some(15_000),
        ..pull
    };
    let opaque = wire.write(&pull.command()).await;
    until_async("the pull is held", async || broker.broker.held.len() == 1).await;
    opaque
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_pull_is_answered_by_the_current_subscription() {
    let broker = Harness::start(&[]).await;
    let (mut wire, mut pulling) = (broker.connect().await, broker.connect().await);
    ok(&wire.create_topic("T", 1, 1, 6).await);
    let heartbeat = |tag, version| {
        let consumer = Consumer {
            group: "G",
            broadcasting: false,
            topics: &[("T", tag)],
        };
        let body = consumer.heartbeat("c");
        let body = body.replace("\"subVersion\":1", &format!("\"subVersion\":{version}"));
        Command::request(request::HEART_BEAT).with_body(body)
    };
    ok(&wire.call(&heartbeat("A", 1)).await);
    let by_heartbeat = Pull {
        subscription: None,
        ..Pull::new("T", 0, 0)
    };
    let opaque = hold(&broker, &mut pulling, by_heartbeat).await;
    ok(&wire.call(&heartbeat("B", 2)).await);
    // The second message matches the subscription with which the pull came, and ends its wait.
    for tag in ["B", "A"] {
        let properties = format!("TAGS\u{1}{tag}");
        let send = Send::new("T", 0, tag.as_bytes());
        ok(&wire.send(&send.with(&properties)).await);
    }
    let pulled = Pulled::of(pulling.answer(opaque).await);
    assert_eq!(pulled.bodies(), ["B"]);
    // The broker may also look at the held pull between the two sends.
    assert!(matches!(pulled.next, 1 | 2), "{}", pulled.next);
}

/// The group, the topic or the client may lose the permission to consume while the pull is held.
#[tokio::test(flavor = "multi_thread")]
async fn a_held_pull_is_refused_if_a_new_one_would_be_refused() {
    let broker = Harness::start(&[]).await;
    let (mut wire, mut pulling) = (broker.connect().await, broker.connect().await);
    for (topic, code, remark) in [
        ("WriteOnly", response::NO_PERMISSION, "the topic[WriteOnly]"),
        ("Narrow", response::SYSTEM_ERROR, "queueId[1] is illegal"),
        (
            "Off",
            response::NO_PERMISSION,
            "subscription group no permission, Off",
        ),
    ] {
        ok(&wire.create_topic(topic, 2, 2, 6).await);
        let pull = Pull {
            group: topic,
            ..Pull::new(topic, 1, 0)
        };
        let opaque = hold(&broker, &mut pulling, pull).await;
        ok(&match topic {
            "WriteOnly" => wire.create_topic(topic, 2, 2, perm::WRITE).await,
            "Narrow" => wire.create_topic(topic, 1, 2, 6).await,
            _ => {
                let update = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
                let off = r#"{"groupName":"Off","consumeEnable":false}"#;
                wire.call(&update.with_body(off)).await
            }
        });
        ok(&wire.send(&Send::new(topic, 1, b"m")).await);
        let pulled = Pulled::of(pulling.answer(opaque).await);
        assert_eq!(pulled.code, code, "{pulled:?}");
        assert!(pulled.remark.contains(remark), "{pulled:?}");
        assert!(pulled.messages.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_arrives_while_a_pull_begins_to_wait_wakes_it() {
    let broker = Harness::start(&[]).await;
    let mut producer = broker.connect().await;
    ok(&producer.create_topic("T", 1, 1, 6).await);
    let mut consumer = broker.connect().await;
    const COUNT: i64 = 300;
    let producing = tokio::spawn(async move {
        for i in 0..COUNT {
            ok(&producer.send(&Send::new("T", 0, b"m")).await);
            if i % 7 == 0 {
                tokio::task::yield_now().await;
            }
        }
    });
    let mut offset = 0;
    while offset < COUNT {
        let begin = Instant::now();
        let pull = Pull {
            suspend_ms: Some(15_000),
            max_count: 1,
            ..Pull::new("T", 0, offset)
        };
        let pulled = consumer.pull(&pull).await;
        assert_eq!(
            pulled.code,
            response::SUCCESS,
            "after {:?}",
            begin.elapsed()
        );
        offset = pulled.next;
    }
    producing.await.unwrap();
}
