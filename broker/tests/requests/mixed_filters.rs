//! A group whose members have different filters skips no message that one of them wants.

use std::time::Duration;

use minimq_protocol::body::{ConsumeType, MessageModel, MixedSubscriptions};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    PopMessageRequest, PullMessageRequest, SDK_CLIENT, SDK_PEER, UnregisterClientRequest,
};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::{Command, Language};

use super::support::wire::{Pulled, Wire, ok};
use super::support::{Harness, consumer, manual_time, pull_request};

const PAID: (&str, &str) = ("TAG", "Paid");
const BOTH: (&str, &str) = ("TAG", "Paid || Refunded");

/// Creates topic T with one queue. Each message has its tag as its body.
async fn fill(broker: &Harness, tags: &[&str]) {
    broker.create_topic("T", 1).await;
    for tag in tags {
        broker.send("T", &[("TAGS", tag)], tag).await;
    }
    broker.until_readable("T", 0, tags.len() as i64).await;
}

async fn join_as(
    broker: &Harness,
    (topic, filter): (&str, (&str, &str)),
    version: i64,
    (consume_type, model): (ConsumeType, MessageModel),
) -> Wire {
    let mut heartbeat = consumer("G", topic, filter, version);
    heartbeat.consumer_data_set[0].consume_type = Some(consume_type);
    heartbeat.consumer_data_set[0].message_model = Some(model);
    let mut member = broker.connect().await;
    let heartbeat = Command::request(request::HEART_BEAT).with_body(heartbeat.to_wire());
    ok(&member.call(&heartbeat).await);
    member
}

async fn join(broker: &Harness, filter: (&str, &str), version: i64) -> Wire {
    let kind = (ConsumeType::ConsumePassively, MessageModel::Clustering);
    join_as(broker, ("T", filter), version, kind).await
}

async fn leave(mut member: Wire) {
    let header = UnregisterClientRequest {
        client_id: "client",
        consumer_group: Some("G"),
        ..Default::default()
    };
    let request = Command::request_with(request::UNREGISTER_CLIENT, &header);
    ok(&member.call(&request).await);
}

/// The pull of a push consumer, which leaves its filter to its heartbeats.
fn push_pull(offset: i64, sys_flag: i32) -> Command {
    let header = PullMessageRequest {
        consumer_group: "G",
        topic: "T",
        queue_offset: offset,
        max_msg_nums: 32,
        sys_flag,
        suspend_timeout_millis: 15_000,
        sub_version: 1,
        ..Default::default()
    };
    Command::request_with(request::PULL_MESSAGE, &header)
}

/// The bodies, and the next offset.
async fn ask(member: &mut Wire, request: &Command) -> (String, i64) {
    let pulled = Pulled::of(member.call(request).await);
    (pulled.bodies().join(" "), pulled.next)
}

async fn pull(member: &mut Wire, offset: i64) -> (String, i64) {
    ask(member, &push_pull(offset, 0)).await
}

/// A receive as a proxy sends it for the HTTP workers of one address.
fn http_receive(tags: &str, wait_ms: i64) -> Command {
    let header = PopMessageRequest {
        consumer_group: "G",
        topic: "T",
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: 1_000,
        poll_time: wait_ms,
        exp_type: Some("TAG"),
        exp: Some(tags),
        ..Default::default()
    };
    let mut request = Command::request_with(request::POP_MESSAGE, &header)
        .with_ext(SDK_PEER, "127.0.0.1:9")
        .with_ext(SDK_CLIENT, "127.0.0.1@http-G");
    request.language = Language::Http;
    request
}

async fn receive(proxy: &mut Wire, tags: &str) -> String {
    ask(proxy, &http_receive(tags, 0)).await.0
}

/// For how long the subscriptions of group G have differed, if they do.
async fn mismatch_ms(broker: &Harness) -> Option<i64> {
    let request = Command::request(request::GET_MIXED_SUBSCRIPTIONS);
    let mixed = MixedSubscriptions::from_json(&broker.call(request).await.body).unwrap();
    mixed.groups.get("G")?[0].lasted_ms
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_stops_before_a_message_that_only_another_member_wants() {
    let broker = Harness::start(&["enablePropertyFilter=true"]).await;
    // `Aa` and `BB` have the same hash.
    fill(&broker, &["Aa", "Nobody", "BB", "Aa"]).await;
    for (old_filter, new_filter) in [
        (("TAG", "Aa"), ("TAG", "Aa || BB")),
        (("SQL92", "TAGS = 'Aa'"), ("SQL92", "TAGS <> 'Nobody'")),
    ] {
        // The old member has the higher version, as after a rebalance.
        let mut old = join(&broker, old_filter, 2).await;
        let mut new = join(&broker, new_filter, 1).await;
        assert_eq!(pull(&mut old, 0).await, ("Aa".into(), 2));
        assert_eq!(pull(&mut old, 2).await, (String::new(), 2));
        let carrying = pull_request("G", "T", 0, old_filter);
        assert_eq!(ask(&mut old, &carrying).await, ("Aa".into(), 2));
        assert_eq!(pull(&mut new, 2).await, ("BB Aa".into(), 4));
        leave(old).await;
        assert_eq!(pull(&mut new, 2).await, ("BB Aa".into(), 4));
        leave(new).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_pull_is_held_and_goes_on_when_the_other_member_has_left() {
    let broker = Harness::start(&[]).await;
    fill(&broker, &["Refunded"]).await;
    let other = join(&broker, BOTH, 1).await;
    let mut member = join(&broker, PAID, 1).await;
    let held = member.write(&push_pull(0, pull_flag::SUSPEND)).await;
    // The broker handles a connection's requests in order, so the first pull is held by now.
    assert_eq!(pull(&mut member, 0).await, (String::new(), 0));
    broker.send("T", &[("TAGS", "Paid")], "Paid").await;
    broker.until_readable("T", 0, 2).await;
    leave(other).await;
    let pulled = Pulled::of(member.answer(held).await);
    assert_eq!((pulled.code, pulled.next), (response::SUCCESS, 2));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_count_for_a_while_after_a_restart_and_after_a_lost_connection() {
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &[]).await;
    fill(&broker, &["Paid", "Refunded", "Paid"]).await;
    let mut old = join(&broker, PAID, 1).await;
    let new = join(&broker, BOTH, 1).await;
    let mut committing = push_pull(0, pull_flag::COMMIT_OFFSET);
    committing.ext.set("commitOffset", "0");
    ask(&mut old, &committing).await;
    drop(new);
    minimq_testkit::wait::until_async("the member is gone", async || {
        mismatch_ms(&broker).await.is_none()
    })
    .await;
    assert_eq!(pull(&mut old, 0).await, ("Paid".into(), 1));

    let broker = broker.restart().await;
    let mut unheard = broker.connect().await;
    assert_eq!(pull(&mut unheard, 0).await, ("Paid".into(), 1));
    let mut old = join(&broker, PAID, 1).await;
    assert_eq!(pull(&mut old, 0).await, ("Paid".into(), 1));
    time.advance(Duration::from_secs(61));
    broker.settle().await;
    assert_eq!(pull(&mut old, 0).await, ("Paid Paid".into(), 3));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_filter_of_http_workers_counts_until_nobody_uses_it() {
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &[]).await;
    fill(&broker, &[]).await;
    let mut proxy = broker.connect().await;
    assert_eq!(receive(&mut proxy, "Refunded").await, "");
    // A request that has stopped must not keep a later one with another filter waiting.
    let mut waiting = broker.connect().await;
    let held = waiting.write(&http_receive("Shipped", 15_000)).await;
    assert_eq!(receive(&mut waiting, "Shipped").await, "");
    for tag in ["Refunded", "Paid", "Refunded", "Shipped"] {
        broker.send("T", &[("TAGS", tag)], tag).await;
    }
    broker.until_readable("T", 0, 4).await;
    assert_eq!(receive(&mut proxy, "Paid").await, "");
    assert_eq!(receive(&mut proxy, "Refunded").await, "Refunded");

    // The worker has not acknowledged its message. The proxy would drop it if the other one got it.
    time.advance(Duration::from_secs(2));
    assert_eq!(receive(&mut proxy, "Paid").await, "Paid");

    time.advance(Duration::from_secs(30));
    broker.settle().await;
    let bodies = Pulled::of(waiting.answer(held).await).bodies();
    let goes_on = bodies.contains(&"Shipped".to_owned())
        || receive(&mut waiting, "Shipped").await.contains("Shipped");
    assert!(goes_on, "{bodies:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_mismatch_that_makes_messages_wait_is_listed_with_its_age() {
    use ConsumeType::{ConsumeActively, ConsumePassively, ConsumePop};
    use MessageModel::{Broadcasting, Clustering};
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &[]).await;
    fill(&broker, &[]).await;
    for (kind, second, is_listed) in [
        ((ConsumePassively, Clustering), ("T", BOTH), true),
        ((ConsumePop, Clustering), ("T", BOTH), true),
        ((ConsumeActively, Clustering), ("Other", PAID), true),
        ((ConsumePop, Clustering), ("Other", PAID), false),
        ((ConsumePassively, Broadcasting), ("T", BOTH), false),
    ] {
        let first = join_as(&broker, ("T", PAID), 1, kind).await;
        let second = join_as(&broker, second, 1, kind).await;
        broker.settle().await;
        assert_eq!(
            mismatch_ms(&broker).await,
            is_listed.then_some(0),
            "{kind:?}"
        );
        time.advance(Duration::from_secs(50));
        broker.settle().await;
        assert_eq!(mismatch_ms(&broker).await, is_listed.then_some(50_000));
        leave(first).await;
        leave(second).await;
        broker.settle().await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applications_that_pull_by_themselves_are_judged_by_their_pulls() {
    let broker = Harness::start(&[]).await;
    fill(&broker, &["Refunded", "Paid"]).await;
    let kind = (ConsumeType::ConsumeActively, MessageModel::Clustering);
    let mut first = join_as(&broker, ("T", ("TAG", "*")), 0, kind).await;
    let mut second = join_as(&broker, ("T", ("TAG", "*")), 0, kind).await;
    let paid = pull_request("G", "T", 0, PAID);
    assert_eq!(ask(&mut first, &paid).await, ("Paid".into(), 2));
    ask(&mut second, &pull_request("G", "T", 0, BOTH)).await;
    assert_eq!(ask(&mut first, &paid).await, (String::new(), 0));
    broker.stop().await;
}
