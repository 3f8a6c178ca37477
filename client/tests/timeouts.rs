//! A send ends within its timeout, whatever it has waited for. The servers hang, so the tests can stop the clock and
//! let it jump from timer to timer.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{Batching, Client, Message, Producer, Result};
use minimq_protocol::body::{BrokerData, TopicRouteData};
use minimq_protocol::code::request;
use minimq_protocol::json::Flavour;
use tokio::time::{Instant, sleep};

use crate::interrupted::{SETS, recall_handle};
use crate::support::fake::{Fake, Reply};
use crate::support::let_pass;
use crate::support::scene::LONG;

const TIMEOUT: Duration = Duration::from_secs(30);
/// For the linger time of a batch, and the resolution of timers.
const MARGIN: Duration = Duration::from_millis(50);
/// After this time, the search for a master asks the name server again.
const ROUTE_IS_OLD: Duration = Duration::from_secs(2);

fn message() -> Message {
    Message::new("T", "x")
}

async fn start(fake: &Fake, max_in_flight: u32) -> (Client, Producer) {
    let client = fake
        .client_of(fake.client_builder().request_timeout(LONG))
        .await;
    let batching = Batching {
        max_messages: 2,
        ..Batching::default()
    };
    let builder = client.producer("P").timeout(TIMEOUT).batching(batching);
    let producer = builder.max_in_flight(max_in_flight).build().await.unwrap();
    producer.warm_up(&["T"]).await.unwrap();
    (client, producer)
}

async fn assert_fails_within<T>(timeout: Duration, send: impl Future<Output = Result<T>>) {
    let started = Instant::now();
    assert!(send.await.is_err());
    assert!(
        started.elapsed() <= timeout + MARGIN,
        "{:?}",
        started.elapsed()
    );
}

/// Starts a send each second, so that each waits for earlier ones during a part of its time.
async fn overload<T>(max_in_flight: u32, send: impl AsyncFn(&Producer, u64) -> Result<T>) {
    let fake = Fake::start(SETS[0]).await;
    let (_client, producer) = start(&fake, max_in_flight).await;
    fake.script(request::SEND_MESSAGE_V2, |_| Reply::Wait);
    fake.script(request::SEND_BATCH_MESSAGE, |_| Reply::Wait);
    tokio::time::pause();
    join_all((0..40).map(async |number| {
        sleep(Duration::from_secs(number)).await;
        assert_fails_within(TIMEOUT, send(&producer, number)).await;
    }))
    .await;
}

#[tokio::test]
async fn the_wait_for_a_slot_counts() {
    overload(1, async |producer, _| producer.send(message()).await).await;
}

#[tokio::test]
async fn the_wait_for_room_in_a_batch_counts() {
    overload(1, async |producer, _| {
        producer.send_batched(message()).await
    })
    .await;
}

#[tokio::test]
async fn the_wait_behind_the_batches_of_other_keys_counts() {
    overload(100, async |producer, number| {
        producer
            .send_keyed_batched(&number.to_string(), message())
            .await
    })
    .await;
}

#[tokio::test]
async fn a_keyed_message_whose_time_is_over_is_not_sent_and_fails_no_other_key() {
    let fake = Fake::start(SETS[0]).await;
    let (_client, producer) = start(&fake, 100).await;
    fake.script(request::SEND_MESSAGE_V2, |send| match &send.body[..] {
        b"fresh" => Reply::Usual,
        _ => Reply::Wait,
    });
    // The keys "0", "4" and "8" hash to the same queue. A delayed message shares no batch, so the others wait for it.
    let first = producer.send_keyed_batched("0", message().delay_level(1));
    let late = producer.send_keyed_batched("4", message());
    let fresh = async {
        fake.first("the first", request::SEND_MESSAGE_V2, |_| true)
            .await;
        let_pass(TIMEOUT * 2 / 3).await;
        let sending = producer.send_keyed_batched("8", Message::new("T", "fresh"));
        tokio::join!(biased; sending, let_pass(TIMEOUT / 3 + MARGIN)).0
    };
    let (first, late, fresh) = tokio::join!(biased; first, late, fresh);
    assert!(
        first.is_err() && late.is_err() && fresh.is_ok(),
        "{late:?} {fresh:?}"
    );
    assert!(fake.requests(request::SEND_BATCH_MESSAGE).is_empty());
}

#[tokio::test]
async fn the_wait_for_the_deduplication_lookup_of_another_send_counts() {
    let (fake, other) = (Fake::start(SETS[0]).await, Fake::start(SETS[1]).await);
    fake.beside(&other);
    let (_client, producer) = start(&fake, 100).await;
    fake.hang();
    other.hang();
    tokio::time::pause();
    let short = Duration::from_millis(300);
    // The first send looks the window up when its first attempt has timed out.
    let second = async {
        tokio::time::advance(TIMEOUT / 3 + MARGIN).await;
        assert_fails_within(short, producer.request(message(), short)).await;
    };
    tokio::join!(biased; assert_fails_within(TIMEOUT, producer.send(message())), second);
}

/// A producer whose broker has lost its master according to another topic's route, and whose name server hangs.
async fn without_master() -> (Fake, Producer) {
    let fake = Fake::start(SETS[0]).await;
    let (_client, producer) = start(&fake, 100).await;
    let route = TopicRouteData {
        broker_datas: vec![BrokerData {
            broker_name: SETS[0].to_owned(),
            broker_addrs: [(1, fake.addr.to_string())].into(),
            cluster: None,
        }],
        ..TopicRouteData::default()
    };
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, move |_| {
        let body = route.to_json(Flavour::Standard);
        Reply::With(Box::new(|answer| answer.with_body(body)))
    });
    producer.queues("other").await.unwrap();
    fake.hang();
    tokio::time::pause();
    (fake, producer)
}

#[tokio::test]
async fn the_search_for_a_master_counts_for_a_one_way_send() {
    let (_fake, producer) = without_master().await;
    sleep(ROUTE_IS_OLD).await;
    assert_fails_within(TIMEOUT, producer.send_oneway(message())).await;
}

#[tokio::test]
async fn the_search_for_a_master_counts_for_a_recall() {
    let (_fake, producer) = without_master().await;
    sleep(ROUTE_IS_OLD).await;
    assert_fails_within(TIMEOUT, producer.recall(&recall_handle())).await;
}

#[tokio::test]
async fn the_refresh_of_the_route_between_attempts_counts_for_a_recall() {
    let (_fake, producer) = without_master().await;
    assert_fails_within(TIMEOUT, producer.recall(&recall_handle())).await;
}
