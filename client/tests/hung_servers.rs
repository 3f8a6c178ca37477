//! Sends, lookups, heartbeats and shutdowns while a server does not answer.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use minimq_client::{
    Batching, Client, Error, Filter, Message, MessageQueue, Producer, TransactionState,
};
use minimq_protocol::code::request::{
    DESCRIBE_FOR_SDK, GET_BROKER_CONFIG, GET_ROUTEINFO_BY_TOPIC, HEART_BEAT,
    REGISTER_MESSAGE_FILTER_CLASS, SEND_BATCH_MESSAGE, SEND_MESSAGE_V2, UNREGISTER_CLIENT,
};

use crate::support::fake::{Fake, Reply};
use crate::support::{WAIT, ends};

/// Leaves a loaded machine time for the second attempt.
const SEND_TIMEOUT: Duration = Duration::from_secs(9);
const SHORT: Duration = Duration::from_millis(300);

fn message() -> Message {
    Message::new("T", "x")
}

fn hang(server: &Fake) {
    for code in [
        DESCRIBE_FOR_SDK,
        GET_BROKER_CONFIG,
        GET_ROUTEINFO_BY_TOPIC,
        HEART_BEAT,
        SEND_BATCH_MESSAGE,
        SEND_MESSAGE_V2,
        UNREGISTER_CLIENT,
    ] {
        server.script(code, |_| Reply::Wait);
    }
}

/// No request of this client times out, so a call that waits for a hung server never ends.
async fn patient_client(server: &Fake) -> Client {
    let builder = server.client_builder().request_timeout(Duration::MAX);
    server.client_of(builder.heartbeat(SHORT)).await
}

struct TwoBrokers {
    healthy: Fake,
    hung: Fake,
    producer: Producer,
}

impl TwoBrokers {
    async fn start(timeout: Duration) -> Self {
        let (healthy, hung) = (Fake::start("healthy").await, Fake::start("hung").await);
        healthy.beside(&hung);
        hang(&hung);
        let producer = patient_client(&healthy)
            .await
            .producer("P")
            .timeout(timeout)
            .batching(Batching::default())
            .transaction_checker(|_| async { TransactionState::Unknown })
            .build()
            .await
            .unwrap();
        ends(producer.warm_up(&["T"])).await.unwrap();
        Self {
            healthy,
            hung,
            producer,
        }
    }
}

/// Sends once for each of the eight queues, half of which are at the hung broker.
async fn assert_succeeds<T>(send: impl AsyncFn(&Producer) -> minimq_client::Result<T>) {
    let brokers = TwoBrokers::start(SEND_TIMEOUT).await;
    for _ in 0..8 {
        ends(send(&brokers.producer)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_send_leaves_a_hung_broker() {
    // For a delay level above 18, the producer first asks the broker for its levels, which hangs too.
    tokio::join!(
        assert_succeeds(async |producer| producer.send_batched(message()).await),
        assert_succeeds(async |producer| producer.send_batch(vec![message(), message()]).await),
        assert_succeeds(async |producer| producer.begin(message()).await),
        assert_succeeds(async |producer| producer.send(message().delay_level(19)).await),
        assert_succeeds(async |producer| producer.send_oneway(message().delay_level(19)).await),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_avoid_a_hung_broker_until_it_answers_again() {
    let brokers = TwoBrokers::start(SEND_TIMEOUT).await;
    let send = || brokers.producer.send(message());
    try_join_all((0..8).map(|_| send())).await.unwrap();
    for _ in 0..8 {
        send().await.unwrap();
        brokers.producer.send_batched(message()).await.unwrap();
    }
    // Only the first round of sends has tried the four queues of the hung broker.
    assert_eq!(brokers.hung.requests(SEND_MESSAGE_V2).len(), 4);
    brokers.hung.script(SEND_MESSAGE_V2, |_| Reply::Usual);
    brokers.hung.script(DESCRIBE_FOR_SDK, |_| Reply::Usual);
    WAIT.until_async("it gets messages again", async || {
        send().await.unwrap().queue.broker_name == "hung"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_to_a_given_queue_waits_for_its_whole_timeout() {
    let brokers = TwoBrokers::start(SHORT).await;
    let queue = MessageQueue::new("T", "hung", 0);
    match brokers.producer.send_to(&queue, message()).await {
        Err(Error::SendFailed { elapsed, .. }) => assert!(elapsed > SHORT * 9 / 10),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_stays_with_a_hung_broker_if_its_topic_may_have_a_window() {
    let has_window = || Reply::With(Box::new(|answer| answer.with_ext("dedupWindow", "600")));
    for reply in [has_window, || Reply::Wait] {
        let brokers = TwoBrokers::start(SHORT).await;
        brokers.healthy.script(DESCRIBE_FOR_SDK, move |_| reply());
        let sent = join_all((0..8).map(|_| brokers.producer.send(message()))).await;
        // Only the sends to the healthy broker's four queues may succeed: another broker would not recognise a repeat.
        assert!(sent.iter().flatten().count() <= 4, "{sent:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_asks_the_next_name_server_while_one_hangs() {
    let servers = [Fake::start("a").await, Fake::start("b").await];
    let client = patient_client(&servers[0]).await;
    client.set_name_servers(&format!("{};{}", servers[0].addr, servers[1].addr));
    for hung in &servers {
        hang(hung);
        ends(client.route("T")).await.unwrap();
        hung.script(GET_ROUTEINFO_BY_TOPIC, |_| Reply::Usual);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeouts_of_producer_and_admin_hold_at_a_hung_name_server() {
    let server = Fake::start("a").await;
    hang(&server);
    let client = patient_client(&server).await;
    let producer = client.producer("P").timeout(SHORT).build().await.unwrap();
    let error = ends(producer.send(message())).await.unwrap_err();
    assert!(error.never_sent(), "{error}");
    ends(client.admin().timeout(SHORT).topic_route("T"))
        .await
        .unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_broker_delays_no_heartbeats_and_learns_of_a_leave_last() {
    let TwoBrokers {
        healthy,
        hung,
        producer,
    } = TwoBrokers::start(SEND_TIMEOUT).await;
    WAIT.until_async("heartbeats go on", async || {
        healthy.requests(HEART_BEAT).len() > 5 && hung.waiting() == 1
    })
    .await;
    ends(producer.shutdown()).await;
    assert_eq!(healthy.requests(UNREGISTER_CLIENT).len(), 1);
    assert!(hung.requests(UNREGISTER_CLIENT).is_empty());
    hung.answer_one();
    hung.first("the leave", UNREGISTER_CLIENT, |_| true).await;
    assert_eq!(hung.requests(HEART_BEAT).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_shutdown_goes_on_and_every_caller_waits_for_it() {
    for of_client in [false, true] {
        let broker = Fake::start("a").await;
        broker.script(UNREGISTER_CLIENT, |_| Reply::Wait);
        let client = patient_client(&broker).await;
        let producer = client.producer("P").build().await.unwrap();
        producer.warm_up(&["T"]).await.unwrap();
        let first = if of_client {
            client.shutdown().now_or_never()
        } else {
            producer.shutdown().now_or_never()
        };
        assert!(first.is_none());
        WAIT.until_async("it leaves", async || broker.waiting() == 1)
            .await;
        assert!(producer.shutdown().now_or_never().is_none());
        assert!(client.shutdown().now_or_never().is_none());
        broker.answer_one();
        ends(client.shutdown()).await;
        ends(producer.shutdown()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_filter_server_delays_no_heartbeats() {
    let server = Fake::start("a").await;
    let client = patient_client(&server).await;
    let filter = Filter::wasm("(module)");
    let builder = client.push_consumer("C").subscribe("T", filter);
    let _consumer = builder.run(|_| async {}).await.unwrap();
    server.script(REGISTER_MESSAGE_FILTER_CLASS, |_| Reply::Wait);
    let heartbeats = || server.requests(HEART_BEAT).len();
    let before = heartbeats();
    WAIT.until_async("heartbeats outnumber the hung uploads", async || {
        heartbeats() > before + server.waiting() + 4
    })
    .await;
}
