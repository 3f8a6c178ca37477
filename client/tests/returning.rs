//! Consumers read again soon after a broker is back, and ask little while it is away.

use std::time::{Duration, Instant};

use minimq_client::{Client, Filter, Message, OrderedOutcome, PullConsumerBuilder, StartFrom};
use minimq_protocol::code::{request, response};
use minimq_testkit::wait::Within;

use crate::support::applications::{producer, reading, writing};
use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, Seen, WAIT};

/// Less than the periods of rebalancing and of renewing locks.
const SOON: Within = Within::seconds(15);

/// A client that never refreshes routes or sends heartbeats only because time has passed.
async fn unhurried(cluster: &Cluster) -> Client {
    let hour = Duration::from_secs(3600);
    let client = cluster.client_builder().route_refresh(hour).heartbeat(hour);
    client.build().await.unwrap()
}

async fn send(cluster: &Cluster, broker: &str, body: &'static str) {
    let client = cluster.client().await;
    let queue = minimq_client::MessageQueue::new("back", broker, 0);
    let producer = producer(&client, "senders").await;
    let sent = async || {
        producer
            .send_to(&queue, Message::new("back", body))
            .await
            .is_ok()
    };
    WAIT.until_async("the message is sent", sent).await;
}

fn ordered(
    seen: &Seen,
) -> impl Fn(minimq_client::Delivery) -> std::future::Ready<OrderedOutcome> + use<> {
    let seen = seen.clone();
    move |message| {
        seen.add(&message);
        std::future::ready(OrderedOutcome::Done)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_consumer_finds_a_broker_that_its_route_had_lost() {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    cluster.topic("back", 1).await;
    let seen = Seen::default();
    // A client each, so that none learns of the broker from another.
    let push = reading(&unhurried(&cluster).await, "push", "back");
    let push = push.run(writing(&seen)).await.unwrap();
    let in_order = reading(&unhurried(&cluster).await, "ordered", "back");
    let in_order = in_order.run_ordered(ordered(&seen)).await.unwrap();
    let pull = unhurried(&cluster).await.pull_consumer("pull");
    let pull = pull.subscribe("back", Filter::all());
    let pull = pull.start_from(StartFrom::Beginning).start().await.unwrap();
    let (mut messages, polled) = (pull.messages(), seen.clone());
    tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            polled.add(&message);
            message.ack();
        }
    });
    send(&cluster, "broker-b", "before").await;
    WAIT.until_async("all read", async || seen.count("before") >= 3)
        .await;

    cluster.stop_second_broker().await;
    WAIT.until_async("the broker's queues are released", async || {
        let all = [push.assignment(), in_order.assignment(), pull.assignment()].concat();
        !all.iter()
            .any(|queue| queue.topic == "back" && queue.broker_name == "broker-b")
    })
    .await;
    cluster.start_second_broker().await;
    send(&cluster, "broker-b", "after").await;
    SOON.until_async("all read again", async || seen.count("after") >= 3)
        .await;
    _ = pull.stop().await;
}

#[tokio::test]
async fn an_ordered_consumer_whose_locks_have_expired_gets_them_back() {
    let mut cluster = Cluster::start().await;
    cluster.topic("back", 1).await;
    let seen = Seen::default();
    let consumer = reading(&unhurried(&cluster).await, "ordered", "back");
    let _consumer = consumer.run_ordered(ordered(&seen)).await.unwrap();
    send(&cluster, "broker-a", "before").await;
    WAIT.until_async("it reads", async || seen.count("before") > 0)
        .await;

    cluster.stop_broker().await;
    tokio::time::pause();
    // A lease is valid for 30 s.
    tokio::time::advance(Duration::from_secs(31)).await;
    tokio::time::resume();
    cluster.start_broker().await;
    send(&cluster, "broker-a", "after").await;
    SOON.until_async("it reads again", async || seen.count("after") > 0)
        .await;
}

/// Waits for four more requests for routes, and checks that they have come at most once in `gap`.
async fn routes_are_asked_for_once_in(gap: Duration, names: &Fake, client: &Client) {
    // Earlier requests use the same connection, so they are counted before this one is answered.
    let _ = client.route("other").await;
    let begun = Instant::now();
    let asked = || names.requests(request::GET_ROUTEINFO_BY_TOPIC).len();
    let before = asked();
    SOON.until_async("it goes on asking", async || asked() >= before + 4)
        .await;
    let count = asked() - before;
    let allowed = begun.elapsed().div_duration_f64(gap) as usize + 2;
    assert!(count <= allowed, "{count} in {:?}", begun.elapsed());
}

fn refuse_pulls(broker: &Fake) {
    let refusal = |_: &_| Reply::Refusal(response::NO_PERMISSION, "stopping");
    broker.script(request::PULL_MESSAGE, refusal);
}

#[tokio::test]
async fn a_lost_broker_costs_one_request_a_second_however_many_topics_it_had() {
    let (a, b) = (Fake::start("broker-a").await, Fake::start("broker-b").await);
    a.beside(&b);
    refuse_pulls(&b);
    let rarely = a.client_builder().route_refresh(Duration::from_secs(3600));
    let client = a.client_of(rarely).await;
    b.member(client.client_id());
    let subscribe = |all: PullConsumerBuilder, n| all.subscribe(format!("t{n}"), Filter::all());
    let consumer = (0..10).fold(client.pull_consumer("readers"), subscribe);
    let consumer = consumer.start().await.unwrap();
    // Ten topics, each with four queues at each of two brokers.
    WAIT.until_async("all queues", async || consumer.assignment().len() == 80)
        .await;

    a.alone();
    WAIT.until_async("half of them", async || consumer.assignment().len() == 40)
        .await;
    routes_are_asked_for_once_in(Duration::from_secs(1), &a, &client).await;
}

#[tokio::test]
async fn the_queues_of_a_topic_without_a_route_ask_for_it_together() {
    let fake = Fake::start("broker-a").await;
    refuse_pulls(&fake);
    let rarely = fake
        .client_builder()
        .route_refresh(Duration::from_secs(3600));
    let client = fake.client_of(rarely).await;
    let consumer = client
        .pull_consumer("readers")
        .subscribe("t", Filter::all());
    let consumer = consumer.start().await.unwrap();
    WAIT.until_async("all queues", async || consumer.assignment().len() == 4)
        .await;
    let unknown = |_: &_| Reply::Refusal(response::TOPIC_NOT_EXIST, "no route");
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, unknown);
    // The client's shortest time between two route refreshes that errors trigger.
    routes_are_asked_for_once_in(Duration::from_millis(700), &fake, &client).await;
}
