//! Groups, their members, and the locks of ordered consumption.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::EXISTING_GROUP;
use minimq_testkit::wait::until_async;

use super::support::wire::*;
use super::support::{Harness, consumer, let_pass, manual_time};

fn subscribed<'a>(topics: &'a [(&'a str, &'a str)]) -> Consumer<'a> {
    Consumer {
        group: "CG1",
        broadcasting: false,
        topics,
    }
}

/// During a release that changes a service's topics, the heartbeats of old and new members alternate.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_keeps_a_topic_while_any_member_subscribes_to_it() {
    let broker = Harness::start(&[]).await;
    let (mut a, mut b) = (broker.connect().await, broker.connect().await);
    for topic in ["G1", "G2"] {
        ok(&a.create_topic(topic, 4, 4, 6).await);
    }
    let pull = |topic| Pull {
        group: "CG1",
        subscription: None,
        ..Pull::new(topic, 0, 0)
    };
    let (one, two) = ([("G1", "*")], [("G2", "*")]);
    ok(&a.heartbeat("a", &subscribed(&one)).await);
    ok(&b.heartbeat("b", &subscribed(&two)).await);
    assert_eq!(a.pull(&pull("G1")).await.code, response::PULL_NOT_FOUND);
    ok(&a.heartbeat("a", &subscribed(&one)).await);
    assert_eq!(b.pull(&pull("G2")).await.code, response::PULL_NOT_FOUND);
    let members = a.consumers("CG1").await;
    let body = String::from_utf8_lossy(&members.body).into_owned();
    assert!(body.contains("\"a\"") && body.contains("\"b\""), "{body}");

    ok(&a.heartbeat("a", &subscribed(&two)).await);
    let refused = a.pull(&pull("G1")).await;
    assert_eq!(refused.code, response::SUBSCRIPTION_NOT_EXIST);
}

/// Two changes at the same time cause one notification.
#[tokio::test(flavor = "multi_thread")]
async fn members_are_notified_when_others_join_or_leave() {
    let broker = Harness::start(&[]).await;
    let (mut a, mut b) = (broker.connect().await, broker.connect().await);
    let topics = [("G1", "*")];
    ok(&a.heartbeat("a", &subscribed(&topics)).await);
    ok(&b.heartbeat("b", &subscribed(&topics)).await);
    assert_eq!(next_notice(&mut a).await.as_deref(), Some("CG1"));
    drop(b);
    until_async("the member that left is gone", async || {
        broker.broker.clients.members_of("CG1").len() == 1
    })
    .await;
    assert_eq!(next_notice(&mut a).await.as_deref(), Some("CG1"));
}

/// The group of the next notice that members have changed.
async fn next_notice(wire: &mut Wire) -> Option<String> {
    loop {
        let command = wire.next().await.expect("a notice");
        if command.code == request::NOTIFY_CONSUMER_IDS_CHANGED && !command.is_response() {
            assert!(command.is_oneway());
            return command.ext.get("consumerGroup").map(str::to_owned);
        }
    }
}

#[tokio::test]
async fn members_are_notified_when_another_expires() {
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &[]).await;
    let (mut frozen, mut alive) = (broker.connect().await, broker.connect().await);
    let consumer = subscribed(&[("G1", "*")]);
    // `call` would skip the notice, which comes before the answer if the disk is slow.
    let heartbeat = Command::request(request::HEART_BEAT).with_body(consumer.heartbeat("frozen"));
    frozen.write(&heartbeat).await;
    let mut frames = [frozen.next().await.unwrap(), frozen.next().await.unwrap()];
    frames.sort_by_key(Command::is_response);
    assert_eq!(frames[0].code, request::NOTIFY_CONSUMER_IDS_CHANGED);
    ok(&frames[1]);
    time.advance(Duration::from_secs(100));
    ok(&alive.heartbeat("alive", &consumer).await);
    // The notice that `alive` has joined goes to both members at once. So once `frozen` has it, the next call of
    // `alive` reads past its own copy.
    next_notice(&mut frozen).await;
    alive.consumers("CG1").await;
    // A member expires 120 s after its last heartbeat.
    time.advance(Duration::from_secs(30));
    let_pass(Duration::from_secs(10)).await;
    assert_eq!(next_notice(&mut alive).await.as_deref(), Some("CG1"));
    assert_eq!(broker.broker.clients.members_of("CG1").len(), 1);
}

fn request_for_two_queues(code: i32, client: &str, group: &str) -> Command {
    let queues: Vec<_> = (0..2)
        .map(|id| serde_json::json!({"brokerName": "b0", "queueId": id, "topic": "O"}))
        .collect();
    let body = serde_json::json!({"clientId": client, "consumerGroup": group, "mqSet": queues});
    Command::request(code).with_body(body.to_string())
}

/// Asks for the locks of both queues, and returns how many the client gets.
async fn locked(wire: &mut Wire, client: &str, group: &str) -> usize {
    let answer = wire
        .call(&request_for_two_queues(
            request::LOCK_BATCH_MQ,
            client,
            group,
        ))
        .await;
    ok(&answer);
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    body["lockOKMQSet"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_lock_has_one_owner_in_each_group() {
    let broker = Harness::start(&[]).await;
    let mut wire = broker.connect().await;
    assert_eq!(locked(&mut wire, "c1", "G").await, 2);
    assert_eq!(locked(&mut wire, "c2", "G").await, 0);
    assert_eq!(locked(&mut wire, "c2", "Other").await, 2);
    ok(&wire
        .call(&request_for_two_queues(request::UNLOCK_BATCH_MQ, "c2", "G"))
        .await);
    assert_eq!(locked(&mut wire, "c2", "G").await, 0);
    assert_eq!(locked(&mut wire, "c1", "G").await, 2);
    ok(&wire
        .call(&request_for_two_queues(request::UNLOCK_BATCH_MQ, "c1", "G"))
        .await);
    assert_eq!(locked(&mut wire, "c2", "G").await, 2);
    for code in [request::LOCK_BATCH_MQ, request::UNLOCK_BATCH_MQ] {
        let answer = wire.call(&Command::request(code)).await;
        assert_ne!(answer.code, response::SUCCESS);
    }
}

/// This holds even if the client does not wait for the answers in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lock_and_unlock_requests_of_a_connection_keep_their_order() {
    let broker = Harness::start(&[]).await;
    let mut owner = broker.connect().await;
    let mut next = broker.connect().await;
    for round in 0..200 {
        let lock = owner
            .write(&request_for_two_queues(request::LOCK_BATCH_MQ, "c1", "G"))
            .await;
        let unlock = owner
            .write(&request_for_two_queues(request::UNLOCK_BATCH_MQ, "c1", "G"))
            .await;
        ok(&owner.answer(lock).await);
        ok(&owner.answer(unlock).await);
        assert_eq!(broker.broker.locks.snapshot(), [], "round {round}");
        assert_eq!(locked(&mut next, "c2", "G").await, 2, "round {round}");
        ok(&next
            .call(&request_for_two_queues(request::UNLOCK_BATCH_MQ, "c2", "G"))
            .await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_that_is_refused_for_one_group_joins_no_other() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    let mut other = broker.connect().await;
    let known = Consumer {
        group: "known",
        ..subscribed(&[("T", "*")])
    };
    ok(&other.heartbeat("other", &known).await);

    let mut both = consumer("known", "T", ("TAG", "*"), 1);
    let missing = consumer("missing", "T", ("TAG", "*"), 1);
    both.consumer_data_set.extend(missing.consumer_data_set);
    let heartbeat = Command::request(request::HEART_BEAT)
        .with_body(both.to_wire())
        .with_ext(EXISTING_GROUP, "true");
    let refused = broker.call(heartbeat).await;
    assert_eq!(refused.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    let members = other.consumers("known").await;
    assert_eq!(members.body, r#"{"consumerIdList":["other"]}"#);
}
