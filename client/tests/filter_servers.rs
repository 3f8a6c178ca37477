//! WebAssembly filters at filter servers: uploads, failover, and consumers without a filter server.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_client::{Client, ErrorKind, Filter, Message, PushConsumer};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_filtersrv::{FilterServer, FiltersrvConfig};
use minimq_protocol::code::{request, response};
use minimq_testkit::Keys;

use crate::support::applications::{reading, writing};
use crate::support::fake::{Fake, Reply};
use crate::support::scene::LONG;
use crate::support::{Cluster, Seen, WAIT, time_until};

/// Keeps messages whose body has an even length.
const EVEN: &str = r#"(module
  (import "minimq" "number" (func $number (param i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func (export "minimq_filter_abi_1"))
  (func (export "filter") (result i32)
    (drop (call $number (i32.const 8) (i32.const 0)))
    (i32.xor (i32.and (i32.wrap_i64 (i64.load (i32.const 0))) (i32.const 1)) (i32.const 1))))"#;

async fn send(client: &Client, topic: &str, lengths: std::ops::Range<usize>) {
    let producer = client.producer("filter-producer").build().await.unwrap();
    for length in lengths {
        let message = Message::new(topic, "x".repeat(length));
        producer.send(message).await.unwrap();
    }
    producer.shutdown().await;
}

async fn consume(client: &Client, topic: &str, filter: Filter, seen: &Seen) -> PushConsumer {
    reading(client, "filter-consumer", topic)
        .subscribe(topic, filter)
        .pull_hold(Duration::from_secs(2))
        .run(writing(seen))
        .await
        .unwrap()
}

fn lengths(seen: &Seen) -> BTreeSet<usize> {
    seen.bodies().iter().map(String::len).collect()
}

fn even(upto: usize) -> BTreeSet<usize> {
    (1..upto).filter(|length| length % 2 == 0).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_is_uploaded_before_the_first_pull_and_to_new_servers() {
    let cluster = Cluster::start().await;
    cluster.topic("even", 2).await;
    let first = cluster.filter_server().await;
    let client = cluster.client().await;
    send(&client, "even", 1..11).await;
    let seen = Seen::default();
    let consumer = consume(&client, "even", Filter::wasm(EVEN), &seen).await;
    WAIT.until_async("five pass", async || lengths(&seen) == even(11))
        .await;
    let figures = first.figures();
    let own = figures.filters.iter().find(|one| one.topic == "even");
    let own = own.expect("it was uploaded");
    assert_eq!(own.consumer_group, "filter-consumer");
    // A second filter server starts and the first one stops. No message is lost, and only matching messages pass.
    let second = cluster.filter_server().await;
    WAIT.until_async("both are in the route", async || {
        let route = client.route("even").await.unwrap();
        route.filter_servers(&cluster.broker_addr()).len() == 2
    })
    .await;
    first.stop(Duration::ZERO).await;
    send(&client, "even", 11..31).await;
    WAIT.until_async("the other one filters", async || lengths(&seen) == even(31))
        .await;
    assert!(
        second
            .figures()
            .filters
            .iter()
            .any(|one| one.topic == "even")
    );
    _ = consumer.stop().await;
    second.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_filter_server_messages_remain_in_the_queue() {
    let cluster = Cluster::start().await;
    cluster.topic("none", 1).await;
    let client = cluster.client().await;
    let queue = client.route("none").await.unwrap().readable[0].clone();
    send(&client, "none", 1..7).await;
    let seen = Seen::default();
    let consumer = consume(&client, "none", Filter::wasm(EVEN), &seen).await;
    WAIT.until_async("it has the queue", async || {
        consumer.assignment().contains(&queue)
    })
    .await;
    consumer.commit().await.unwrap();
    assert_eq!(seen.len(), 0);
    let stored = client
        .admin()
        .consumer_offset("filter-consumer", &queue)
        .await
        .unwrap();
    assert!(stored.unwrap_or(0) <= 0, "the offset moved to {stored:?}");
    let server = cluster.filter_server().await;
    WAIT.until_async("all that match come", async || lengths(&seen) == even(7))
        .await;
    _ = consumer.stop().await;
    server.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_can_be_a_file_and_a_missing_file_is_named() {
    let cluster = Cluster::start().await;
    cluster.topic("file", 1).await;
    let server = cluster.filter_server().await;
    let client = cluster.client().await;
    send(&client, "file", 1..7).await;
    let text = cluster.folder().join("even.wat");
    let binary = cluster.folder().join("even.wasm");
    std::fs::write(&text, EVEN).unwrap();
    std::fs::write(&binary, wat::parse_str(EVEN).unwrap()).unwrap();
    for path in [text, binary] {
        let seen = Seen::default();
        let filter = Filter::wasm_file(&path).unwrap();
        let own = path.extension().unwrap().to_str().unwrap();
        let consumer = reading(&client, own, "file").subscribe("file", filter);
        let consumer = consumer.run(writing(&seen)).await.unwrap();
        WAIT.until_async("three pass", async || lengths(&seen) == even(7))
            .await;
        _ = consumer.stop().await;
    }
    let missing = cluster.folder().join("none.wasm");
    let error = Filter::wasm_file(&missing).unwrap_err();
    assert!(
        error.to_string().contains(missing.to_str().unwrap()),
        "{error}"
    );
    assert!(!error.is_retryable());
    server.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_filter_server_gets_the_filter_again_at_once() {
    let cluster = Cluster::start().await;
    cluster.topic("again", 1).await;
    let server = cluster.filter_server().await;
    let port = server.local_addr().port();
    let client = cluster.client().await;
    let seen = Seen::default();
    let consumer = consume(&client, "again", Filter::wasm(EVEN), &seen).await;
    send(&client, "again", 1..5).await;
    WAIT.until_async("it filters", async || lengths(&seen) == even(5))
        .await;
    // It has the same address, but no filter, so it asks for an upload at each pull.
    server.stop(Duration::ZERO).await;
    let server = cluster.filter_server_at(port).await;
    send(&client, "again", 5..9).await;
    WAIT.until_async("it filters again", async || lengths(&seen) == even(9))
        .await;
    _ = consumer.stop().await;
    server.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_broadcasts_never_gets_the_filter_of_another() {
    let cluster = Cluster::start().await;
    cluster.topic("each", 1).await;
    // The second filter finds no room, so it stays out of use like one that is still being compiled.
    let server = cluster.filter_server_with("maxFilters=1").await;
    let member = async |name: &str, module: String| {
        let client = cluster.client_builder();
        let client = client.offset_dir(cluster.folder().join(name));
        let client = client.build().await.unwrap();
        let consumer = client
            .pull_consumer("members")
            .subscribe("each", Filter::wasm(module))
            .broadcast(true)
            .start_from(minimq_client::StartFrom::Beginning);
        (consumer.start().await.unwrap(), client)
    };
    let (first, client) = member("even", EVEN.to_owned()).await;
    let odd = EVEN.replace("(i32.const 1))))", "(i32.const 0))))");
    let (second, _client) = member("odd", odd).await;
    send(&client, "each", 1..3).await;
    WAIT.until_async("the second member is refused", async || {
        let got = second.poll(Duration::from_millis(20)).await.unwrap();
        assert!(got.is_empty(), "{got:?}");
        let failing = second.failing();
        failing
            .iter()
            .any(|(_, why)| why.to_string().contains("maxFilters"))
    })
    .await;
    let got = first.poll(Duration::from_secs(20)).await.unwrap();
    assert_eq!(got[0].body(), "xx");
    _ = first.stop().await;
    _ = second.stop().await;
    server.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribing_with_an_invalid_module_returns_the_reason() {
    let cluster = Cluster::start().await;
    cluster.topic("broken", 1).await;
    let server = cluster.filter_server().await;
    let client = cluster.client().await;
    send(&client, "broken", 1..5).await;
    let broken = || Filter::wasm("no module");
    let is_refusal = |error: minimq_client::Error| {
        assert_eq!(error.code(), Some(response::SYSTEM_ERROR), "{error}");
        assert!(error.to_string().contains("WebAssembly"), "{error}");
    };
    let builder = reading(&client, "filter-consumer", "broken").subscribe("broken", broken());
    is_refusal(builder.run(|_| async {}).await.unwrap_err());
    let builder = client.pull_consumer("filter-consumer");
    let started = builder.subscribe("broken", broken()).start().await;
    is_refusal(started.unwrap_err());
    // The group can subscribe with a valid filter. A refused change of the filter has no effect.
    let seen = Seen::default();
    let consumer = consume(&client, "broken", Filter::wasm(EVEN), &seen).await;
    let changed = consumer.subscribe("broken", broken()).await;
    is_refusal(changed.unwrap_err());
    send(&client, "broken", 5..9).await;
    WAIT.until_async("it filters", async || lengths(&seen) == even(9))
        .await;
    _ = consumer.stop().await;
    server.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_queues_learns_that_the_filter_server_refuses_its_user() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::REGISTER_MESSAGE_FILTER_CLASS, |_| {
        Reply::Refusal(response::NO_PERMISSION, "User:shop is not found.")
    });
    let client = fake.client().await;
    // These ids come first, and get all four queues.
    fake.members(&["!1", "!2", "!3", "!4", client.client_id()]);
    let builder = reading(&client, "G", "T").subscribe("T", Filter::wasm(EVEN));
    let ready = async { builder.run(|_| async {}).await?.ready().await };
    assert_eq!(ready.await.unwrap_err().kind(), ErrorKind::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_filter_servers_needs_no_topic_list_and_stops_at_a_refused_route() {
    const CLUSTER: &str =
        r#"{"brokerAddrTable":{"a":{"brokerName":"a","brokerAddrs":{}}},"clusterAddrTable":{}}"#;
    let fake = Fake::start("a").await;
    let admin = fake.client().await.admin();
    fake.script(request::GET_BROKER_CLUSTER_INFO, |_| {
        Reply::With(Box::new(|answer| answer.with_body(CLUSTER.as_bytes())))
    });
    assert_eq!(admin.filter_servers().await.unwrap().len(), 1);

    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| {
        Reply::Refusal(response::SYSTEM_ERROR, "no majority")
    });
    let error = admin.filter_servers().await.unwrap_err();
    assert!(error.to_string().contains("no majority"), "{error}");
    assert!(
        fake.requests(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER)
            .is_empty()
    );
}

/// Once a consumer of `broker` is held up, adds a filter server to the route, and checks that it is used soon.
async fn finds_a_new_filter_server(broker: Fake) {
    broker.filters(false);
    let client = broker
        .client_of(broker.client_builder().route_refresh(LONG))
        .await;
    let consumer = consume(&client, "T", Filter::wasm(EVEN), &Seen::default()).await;
    // One problem for each of the four queues.
    time_until(|| consumer.status().problems.len() == 4).await;
    let new = Fake::start("filters").await;
    broker.add_filter_server(&new);
    let time = time_until(|| new.held() > 0).await;
    assert!(time < Duration::from_secs(3), "{time:?}");
}

#[tokio::test]
async fn a_filter_goes_on_soon_after_its_broker_has_a_filter_server() {
    finds_a_new_filter_server(Fake::start("broker-a").await).await;
}

#[tokio::test]
async fn a_filter_soon_leaves_a_filter_server_that_has_lost_its_broker() {
    let (broker, old) = (Fake::start("broker-a").await, Fake::start("filters").await);
    old.script(request::PULL_MESSAGE, |_| {
        Reply::Refusal(
            response::SYSTEM_ERROR,
            "Pull Callback Exception, cannot connect",
        )
    });
    broker.add_filter_server(&old);
    finds_a_new_filter_server(broker).await;
}

#[tokio::test]
async fn a_filter_server_tries_to_register_each_second_however_long_that_fails() {
    let broker = Fake::start("broker-a").await;
    broker.script(request::REGISTER_FILTER_SERVER, |_| {
        Reply::Refusal(response::SYSTEM_ERROR, "stopping")
    });
    let keys = Keys::filter_server(&broker.addr.to_string()).set("listenPort", 0);
    let config: Config<FiltersrvConfig> =
        Config::load_with(&keys.sources(), FiltersrvConfig::finish, Clock::system()).unwrap();
    let server = FilterServer::start(&config).unwrap();
    let time = time_until(|| broker.requests(request::REGISTER_FILTER_SERVER).len() > 10).await;
    assert!((9..12).contains(&time.as_secs()), "{time:?}");
    server.stop(Duration::ZERO).await;
}
