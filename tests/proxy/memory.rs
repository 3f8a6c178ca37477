//! What clients can make the program `mqproxy` hold or log.

use minimq::Cluster;
use minimq_client::Client;
use minimq_protocol::CompressionType;
use minimq_proxy::code::*;
use minimq_proxy::wire::*;
use minimq_testkit::{Keys, Program};
use prost::Message as _;
use rustix::process::Signal;

use super::sdk::*;
use super::sending::gzip;
use super::{WAIT, cluster};
use crate::broker_process::start_broker;
use crate::metrics::{figures_show, metrics, monitored, values};

const MIB: usize = 1 << 20;
const PENDING: &str = "minimq_proxy_pending_bytes";
const UNREAD: &str = "minimq_proxy_unread_bytes";

struct Scene {
    cluster: Cluster,
    proxy: Program,
    metrics: String,
    sdk: Sdk,
}

impl Scene {
    async fn with_limit(bytes: usize) -> Self {
        let cluster = cluster().without_proxy().start().await.unwrap();
        let keys = Keys::proxy().set("namesrvAddr", cluster.name_server());
        let (keys, metrics) = monitored(keys.set("grpcMaxPendingBytes", bytes));
        let proxy = Program::start(keys.command(env!("CARGO_BIN_EXE_mqproxy")));
        let sdk = Sdk::connect(&proxy.address, "first").await;
        Self {
            cluster,
            proxy,
            metrics,
            sdk,
        }
    }

    async fn wait_for_metric(&self, name: &str, holds: impl Fn(usize) -> bool) {
        figures_show(&self.metrics, |text| {
            holds(values(text, name, &[])[0] as usize)
        })
        .await;
    }

    async fn unread(&self) -> usize {
        values(&metrics(&self.metrics).await, UNREAD, &[])[0] as usize
    }
}

fn packed(body: Vec<u8>) -> Message {
    with(message("T", body), |system| {
        system.body_encoding = ENCODING_GZIP
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_lists_count_as_they_are_in_memory() {
    let scene = Scene::with_limit(MIB).await;
    let zlib = |plain: &[u8]| CompressionType::Zlib.compress(plain, 1).unwrap();
    for pack in [gzip, zlib] {
        for (len, code, words) in [
            (2 * MIB, TOO_MANY_REQUESTS, "grpcMaxPendingBytes"),
            (5 * MIB, MESSAGE_BODY_TOO_LARGE, "maxMessageSize"),
            (MIB - 1000, OK, ""),
        ] {
            let sent = scene.sdk.try_send(&[packed(pack(&vec![1; len]))]).await;
            is(&sent.status, code, words);
        }
    }
    let keys = with(message("T", "x"), |system| {
        system.keys = vec![String::new(); 100_000]
    });
    is(
        &scene.sdk.try_send(&[keys]).await.status,
        MESSAGE_PROPERTIES_TOO_LARGE,
        "128 KiB",
    );
    let command = TelemetryCommand {
        settings: Some(producer_settings(&[""; 5000])),
        ..Default::default()
    };
    let mut stream = scene.sdk.begin("Telemetry", &command.encode_to_vec()).await;
    assert!(stream.next::<Outcome>().await.is_none());
    assert!(stream.end.1.contains("grpcMaxPendingBytes"));
    scene.wait_for_metric(PENDING, |bytes| bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_does_not_read_holds_its_share_and_loses_no_message() {
    let scene = Scene::with_limit(MIB).await;
    is_ok(&scene.sdk.route("T").await.status);
    let client = Client::connect(scene.cluster.name_server()).await.unwrap();
    let producer = client
        .producer("P")
        .compression(CompressionType::Zlib, 1)
        .timeout(WAIT.0)
        .build()
        .await
        .unwrap();
    for _ in 0..12 {
        producer
            .send(minimq_client::Message::new("T", vec![1; 200_000]))
            .await
            .unwrap();
    }
    let request = receive_request("G", "T");
    let deaf = Sdk::not_reading(&scene.proxy.address, "deaf").await;
    let mut calls = Vec::new();
    for _ in 0..12 {
        let mut call = deaf.begin("ReceiveMessage", &request.encode_to_vec()).await;
        call.answered().await;
        calls.push(call);
    }
    // The unread responses of one connection may take a quarter of the limit. Two messages have reached that.
    assert!((MIB / 4..MIB / 2).contains(&scene.unread().await));
    let mut got = scene.sdk.receive(&request, 10).await;
    drop(calls);
    got.extend(scene.sdk.receive(&request, 2).await);
    assert!(
        got.iter()
            .all(|one| system(one).delivery_attempt == Some(1))
    );
    scene.wait_for_metric(UNREAD, |bytes| bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_wait_for_their_client_to_read_and_others_still_send() {
    let scene = Scene::with_limit(MIB).await;
    let settings = Settings {
        user_agent: Some(vec![0; 140_000].into()),
        ..producer_settings(&[])
    };
    let command = TelemetryCommand {
        settings: Some(settings),
        ..Default::default()
    };
    let mut streams = Vec::new();
    for number in 0..5 {
        let deaf = Sdk::not_reading(&scene.proxy.address, &format!("deaf{number}")).await;
        let mut stream = deaf.open("Telemetry").await;
        (0..20).for_each(|_| stream.write(&command.encode_to_vec(), false));
        streams.push(stream);
    }
    scene.wait_for_metric(UNREAD, |bytes| bytes >= MIB).await;
    scene.sdk.send(message("T", "x")).await;
    let request = receive_request("G", "T");
    is(
        &scene.sdk.try_receive(&request).await.0,
        TOO_MANY_REQUESTS,
        "not read yet",
    );
    assert!(scene.unread().await < MIB * 3 / 2);
    drop(streams);
    scene.sdk.receive(&request, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_that_have_timed_out_count_until_their_broker_reads_them() {
    let scene = Scene::with_limit(4 * MIB).await;
    scene
        .cluster
        .stop_role(minimq::Role::Broker(0))
        .await
        .unwrap();
    let store = tempfile::tempdir().unwrap();
    let names = format!("namesrvAddr={}", scene.cluster.name_server());
    let mut broker = start_broker(store.path(), &[&names, "mappedFileSizeCommitLog=16777216"]);
    let large = [message("T", vec![1; 2 * MIB])];
    let send_until = async |sdk: &Sdk, words: &str| {
        WAIT.until_async(words, async || {
            sdk.try_send(&large)
                .await
                .status
                .unwrap()
                .message
                .contains(words)
        })
        .await;
    };
    send_until(&scene.sdk, "OK").await;
    broker.signal(Signal::STOP);
    send_until(&scene.sdk.with("grpc-timeout", "200m"), "wait for brokers").await;
    broker.signal(Signal::CONT);
    send_until(&scene.sdk, "OK").await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn memory_is_given_back_when_clients_have_gone() {
    let scene = Scene::with_limit(256 * MIB).await;
    let resident = || {
        minimq_common::memory::Memory::of(scene.proxy.pid())
            .unwrap()
            .rss_anon as usize
    };
    let before = resident();
    let mut leaving = Vec::new();
    let mut staying = Vec::new();
    // A gRPC message that lacks its last byte, so that the proxy has to keep it.
    let begun = [&[0][..], &60_001_u32.to_be_bytes(), &[0; 60_000]].concat();
    for round in 1..=20 {
        let sdk = Sdk::connect(&scene.proxy.address, "leaving").await;
        for _ in 0..50 {
            let mut call = sdk.open("Telemetry").await;
            call.requests
                .send_data(begun.clone().into(), false)
                .unwrap();
            leaving.push(call);
        }
        scene
            .wait_for_metric(PENDING, |bytes| bytes == round * 50 * 60_000)
            .await;
        // Their memory lies between that of the leaving clients, so the heap cannot simply shrink at its end.
        let sdk = Sdk::connect(&scene.proxy.address, &format!("staying{round}")).await;
        is_ok(&sdk.route("T").await.status);
        staying.push(sdk);
    }
    assert!(resident() > before + 50 * MIB);
    drop(leaving);
    WAIT.until_async("free memory", async || resident() < before + 15 * MIB)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_that_repeats_is_logged_once_with_a_count() {
    let mut scene = Scene::with_limit(MIB).await;
    for number in 0..50 {
        let sdk = scene.sdk.with("x-mq-request-id", &number.to_string());
        is(
            &sdk.try_receive(&receive_request("?", "T")).await.0,
            ILLEGAL_CONSUMER_GROUP,
            "",
        );
    }
    scene.proxy.stop();
    let log = scene.proxy.log();
    let counts = log
        .lines()
        .filter_map(|line| line.rsplit_once("count=")?.1.parse::<u32>().ok());
    assert_eq!(
        (log.matches("request=").count(), counts.sum()),
        (1, 49_u32),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_count_for_each_client_and_for_all_until_they_end() {
    const KEPT: &str = "minimq_proxy_subscription_bytes";
    let scene = Scene::with_limit(MIB).await;
    // A subscription is charged three times its size, about 90 kB here. One client may have a quarter of the limit,
    // which is two of them, and all clients together have room for eleven.
    let filter = |tag: &str| {
        Some(FilterExpression {
            kind: FILTER_TAG,
            expression: tag.repeat(30_000),
        })
    };
    let request = |topic, tag| ReceiveMessageRequest {
        filter_expression: filter(tag),
        ..receive_request("G", topic)
    };
    let assert_refused = async |sdk: &Sdk, topic| {
        is(
            &sdk.try_receive(&request(topic, "a")).await.0,
            TOO_MANY_REQUESTS,
            "topics and filters",
        );
    };
    let connection = Sdk::connect(&scene.proxy.address, "greedy").await;
    for topic in ["A", "B"] {
        connection.gets_nothing(&request(topic, "a")).await;
    }
    assert_refused(&connection, "C").await;
    // At its limit, a client can still change a filter, or exchange topics.
    connection.gets_nothing(&request("A", "b")).await;
    let mut settings = consumer_settings("G", "C");
    settings.subscription.as_mut().unwrap().subscriptions[0].expression = filter("a");
    is_ok(&connection.telemetry(settings).await.1.status);

    let mut clients = vec![connection.clone()];
    for number in 0..10 {
        let other = connection.with("x-mq-client-id", &number.to_string());
        other.gets_nothing(&request("A", "a")).await;
        clients.push(other);
    }
    assert_refused(&scene.sdk, "A").await;
    for client in clients {
        is_ok(
            &client
                .outcome("NotifyClientTermination", &HeartbeatRequest::default())
                .await,
        );
    }
    scene.wait_for_metric(KEPT, |bytes| bytes == 0).await;
    scene.sdk.send(message("B", "x")).await;
    scene.wait_for_metric(KEPT, |bytes| bytes > 0).await;
    scene.sdk.gets_nothing(&request("A", "a")).await;
}
