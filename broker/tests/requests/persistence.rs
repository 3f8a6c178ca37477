//! What outlives a stop: offsets, topics, groups, delayed messages.

use std::time::Duration;

use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, perm};
use minimq_testkit::wait::until_async;

use super::support::wire::*;
use super::support::{Harness, manual_time};

fn offset_request(code: i32) -> Command {
    Command::request(code)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext("queueId", "0")
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_topics_groups_and_messages_survive_a_restart() {
    let mut broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    ok(&wire.create_topic("Made", 3, 2, perm::READ).await);
    for i in 0..5 {
        let body = format!("m{i}");
        ok(&wire.send(&Send::new("T", 0, body.as_bytes())).await);
    }
    broker.until_readable("T", 0, 5).await;
    let group = r#"{"groupName":"Strict","consumeEnable":false,"retryMaxTimes":3}"#;
    let update = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    ok(&wire.call(&update.with_body(group)).await);
    let commit = offset_request(request::UPDATE_CONSUMER_OFFSET).with_ext("commitOffset", "3");
    ok(&wire.call(&commit).await);
    drop(wire);
    broker = broker.restart().await;
    let mut wire = broker.connect().await;
    let query = offset_request(request::QUERY_CONSUMER_OFFSET);
    assert_eq!(number(&wire.call(&query).await, "offset"), 3);
    let made = broker.broker.topics.get("Made").unwrap();
    assert_eq!(
        (made.read_queue_nums, made.write_queue_nums, made.perm),
        (3, 2, perm::READ)
    );
    let strict = broker.broker.groups.get("Strict").unwrap();
    assert_eq!((strict.consume_enable, strict.retry_max_times), (false, 3));
    let pulled = wire.pull(&Pull::new("T", 0, 3)).await;
    assert_eq!(pulled.bodies(), ["m3", "m4"]);
    let next = wire.send(&Send::new("T", 0, b"m5")).await;
    assert_eq!(number(&next, "queueOffset"), 5);
    let refused = wire
        .pull(&Pull {
            group: "Strict",
            ..Pull::new("T", 0, 0)
        })
        .await;
    assert_eq!(refused.code, response::NO_PERMISSION);
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_are_delivered_once_and_on_time_across_restarts() {
    let (environment, time) = manual_time();
    let mut broker = Harness::start_with(environment, &["messageDelayLevel=1s 3s"]).await;
    let mut wire = broker.connect().await;
    ok(&wire
        .send(&Send::new("T", 2, b"late").with("DELAY\u{1}2\u{2}k\u{1}v"))
        .await);
    drop(wire);
    broker = broker.restart().await;
    let delivered = |broker: &Harness| broker.broker.store.reader().max_offset("T", 2).get();
    time.advance(Duration::from_millis(2_999));
    broker.settle().await;
    assert_eq!(delivered(&broker), 0, "not before its time");
    time.advance(Duration::from_millis(1));
    broker.settle().await;
    assert_eq!(delivered(&broker), 1, "at its time");
    let mut wire = broker.connect().await;
    let pulled = wire.pull(&Pull::new("T", 2, 0)).await;
    let message = &pulled.messages[0];
    assert_eq!(message.body(), b"late");
    assert_eq!(message.properties().get("k"), Some("v"));
    assert_eq!(message.topic(), "T");
    drop(wire);
    broker = broker.restart().await;
    let mut wire = broker.connect().await;
    // Another one behind it in the same level shows that the level was gone through again.
    ok(&wire
        .send(&Send::new("T", 3, b"second").with("DELAY\u{1}2"))
        .await);
    time.advance(Duration::from_secs(3));
    broker.settle().await;
    broker.until_readable("T", 3, 1).await;
    assert_eq!(delivered(&broker), 1);
}

/// Under light load a delayed message is due within a few ms of its time; the broker does not look only now and then.
#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_are_on_time() {
    let broker = Harness::start(&["messageDelayLevel=1s"]).await;
    let mut wire = broker.connect().await;
    let mut late = Vec::new();
    for i in 0..3 {
        ok(&wire
            .send(&Send::new("T", 0, b"m").with("DELAY\u{1}1"))
            .await);
        let pull = Pull {
            suspend_ms: Some(15_000),
            ..Pull::new("T", 0, i)
        };
        let pulled = wire.pull(&pull).await;
        let delayed = wire.pull(&Pull::new("SCHEDULE_TOPIC_XXXX", 0, i)).await;
        let stored = delayed.messages[0].store_timestamp();
        late.push(pulled.messages[0].store_timestamp() - stored - 1_000);
    }
    late.sort_unstable();
    assert!(late[0] >= 0, "before their time: {late:?} ms");
    // The best of three, as the machine may be busy.
    assert!(late[0] <= 20, "late by {late:?} ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_are_delivered_once_and_in_order_after_the_log_was_full() {
    const FILE: u64 = 65_536;
    let settings = [
        &format!("mappedFileSizeCommitLog={FILE}"),
        "messageDelayLevel=2s",
    ];
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &settings).await;
    // A folder with the name of the third log file keeps the broker from creating that file, so the log becomes full.
    let root = broker.broker.config.get().store.store_path_root_dir.clone();
    let third = root.join(format!("commitlog/{:020}", 2 * FILE));
    std::fs::create_dir(&third).unwrap();
    let mut wire = broker.connect().await;
    // The last body is small enough to fit into the full log, but it must not overtake the others.
    let bodies: Vec<String> = (0..20)
        .map(|i| format!("{i:>width$}", width = if i < 19 { 5_000 } else { 2 }))
        .collect();
    for body in &bodies {
        let send = Send::new("T", 0, body.as_bytes()).with("DELAY\u{1}1");
        ok(&wire.send(&send).await);
    }
    time.advance(Duration::from_secs(2));
    let refused = &broker.broker.store.log_store().counters().refused_messages;
    until_async("a delayed message finds no room", async || {
        refused.load(std::sync::atomic::Ordering::Relaxed) > 0
    })
    .await;
    broker.until_readable("T", 0, 1).await;
    let count = || broker.broker.store.reader().max_offset("T", 0).get();
    assert!((1..19).contains(&count()), "{} have room", count());
    std::fs::remove_dir(&third).unwrap();
    broker.until_readable("T", 0, 20).await;
    let mut delivered = Vec::new();
    while delivered.len() < 20 {
        let pulled = wire.pull(&Pull::new("T", 0, delivered.len() as i64)).await;
        delivered.extend(pulled.bodies());
    }
    assert!(
        delivered == bodies,
        "{:?}",
        delivered.iter().map(|b| b.trim()).collect::<Vec<_>>()
    );
    assert_eq!(count(), 20);
}
