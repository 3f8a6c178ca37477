//! A client is identified by its id, whichever connection or proxy it uses. A message loses a delivery attempt only if
//! the application may have failed at it.

use minimq_client::Client;
use minimq_common::clock::Clock;
use minimq_proxy::wire::*;
use minimq_proxy::{Proxy, Running};
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::Keys;
use prost::Message as _;

use super::receiving::{attempt, waiting};
use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::mqadmin::failing_consumer::dead_letters;
use crate::mqadmin::support::Lab;

fn another_proxy(lab: &Lab) -> Running {
    Proxy::start(&Keys::proxy().set("namesrvAddr", lab.name_server()).config()).unwrap()
}

async fn consumer_at(proxy: &Running) -> Sdk {
    Sdk::connect(&proxy.local_addr().to_string(), "worker@1").await
}

fn group_heartbeat() -> HeartbeatRequest {
    HeartbeatRequest {
        group: Resource::named("G"),
        client_type: client_type::PUSH_CONSUMER,
    }
}

/// Topic T has one queue, and group G a single attempt.
async fn without_retries() -> (Lab, Sdk) {
    let (lab, sdk) = start(cluster()).await;
    lab.topic("T", 1);
    lab.ok("updateSubGroup -c DefaultCluster -g G -r 0");
    (lab, sdk)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_keeps_its_messages_when_its_connection_and_its_proxy_end() {
    let (lab, sdk) = start(cluster()).await;
    let [first, second] = [(); 2].map(|()| another_proxy(&lab));
    sdk.send(message("T", "x")).await;
    let request = push_request("G", "T");
    let got = consumer_at(&first)
        .await
        .receive(&request, 1)
        .await
        .remove(0);
    consumer_at(&second).await.gets_nothing(&request).await;
    let members = lab.ok("consumerConnection -g G");
    assert_eq!(members.matches("worker@1").count(), 1, "{members}");

    first.stop().await;
    let patient = ReceiveMessageRequest {
        long_polling_timeout: Some(Time::of_ms(3000)),
        ..request
    };
    sdk.gets_nothing(&patient).await;
    is_ok(&consumer_at(&second).await.ack("G", &got).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orderly_stop_uses_no_attempt_even_at_a_proxy_that_has_not_seen_the_client() {
    let (lab, sdk) = without_retries().await;
    let [first, second] = [(); 2].map(|()| another_proxy(&lab));
    sdk.send(message("T", "x")).await;
    for last_proxy in [&first, &second, &first] {
        let consumer = consumer_at(&first).await;
        let (_, got) = consumer.try_receive(&waiting(push_request("G", "T"))).await;
        assert_eq!(attempt(&got[0]), 1);
        is_ok(
            &consumer_at(last_proxy)
                .await
                .outcome("NotifyClientTermination", &group_heartbeat())
                .await,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_at_a_proxy_that_has_not_seen_the_client_keep_its_messages() {
    let folder = tempfile::tempdir().unwrap();
    let names = name_server(&Keys::name_server(folder.path()));
    let named = |keys: Keys| keys.set("namesrvAddr", names.local_addr());
    let start_ms = Clock::system().now_ms();
    let (clock, time) = Clock::manual(start_ms);
    let mut broker = LocalBroker::new(named(Keys::broker(&folder.path().join("broker"))));
    broker.environment.clock = clock;
    broker.open().await;
    let [first, second] = [(); 2].map(|()| Proxy::start(&named(Keys::proxy()).config()).unwrap());
    let consumer = consumer_at(&second).await;
    let other = consumer.with("x-mq-client-id", "other");
    // The broker looks for silent consumers twice a second, so it does that at least twice during this poll.
    let request = ReceiveMessageRequest {
        long_polling_timeout: Some(Time::of_ms(1100)),
        ..push_request("G", "T")
    };
    other.send(message("T", "x")).await;
    consumer_at(&first).await.receive(&request, 1).await;
    // The broker takes a consumer for gone after 60 s of silence. These heartbeats bridge twice that time.
    let mut now_ms = start_ms;
    for _ in 0..5 {
        is_ok(&consumer.outcome("Heartbeat", &group_heartbeat()).await);
        now_ms += 25_000;
        time.set_ms(now_ms);
        other.gets_nothing(&request).await;
    }
    let again = WAIT.until_async("the message of the silent consumer", async || {
        now_ms += 61_000;
        time.set_ms(now_ms);
        other.try_receive(&request).await.1.pop()
    });
    assert_eq!(attempt(&again.await), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_in_the_last_attempt_is_a_failure_only_when_it_ends() {
    let (lab, sdk) = without_retries().await;
    let go = sdk.with("x-mq-language", "GOLANG");
    for body in ["slow", "fails"] {
        go.send(message("T", body)).await;
    }
    let got = go.receive(&push_request("G", "T"), 2).await;
    for _ in 0..2 {
        is_ok(&go.change("G", &got[0], 600_000).await);
    }
    is_ok(&go.ack("G", &got[0]).await);
    is_ok(&go.change("G", &got[1], 0).await);
    WAIT.until_async("the end of both", async || {
        go.gets_nothing(&push_request("G", "T")).await;
        lab.json("consumerProgress -g G")["diffTotal"] == 0
    })
    .await;
    dead_letters(&lab, "G", 1);
    let letters = go.receive(&receive_request("Reader", "%DLQ%G"), 1).await;
    assert_eq!(letters[0].body, "fails");
}

/// Sends three small messages. Between them are two of 4 MiB, of which one is stored compressed.
async fn send_large_between_small(lab: &Lab, sdk: &Sdk) {
    let client = Client::connect(lab.name_server()).await.unwrap();
    let packing = client.producer("P").timeout(WAIT.0).build().await.unwrap();
    sdk.send(message("T", "small")).await;
    packing
        .send(minimq_client::Message::new("T", vec![7; 4 << 20]))
        .await
        .unwrap();
    sdk.send(message("T", "small")).await;
    sdk.send(message("T", vec![7; 4 << 20])).await;
    sdk.send(message("T", "small")).await;
    lab.stored("T", 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long without optimisation; .ci/run runs it"]
async fn a_message_that_an_sdk_cannot_take_becomes_a_dead_letter_and_harms_no_other() {
    let (lab, sdk) = without_retries().await;
    send_large_between_small(&lab, &sdk).await;
    // These SDKs take no gRPC message above 4 MiB.
    for language in ["DOTNET", NODE_JS_LANGUAGE] {
        let limited = sdk
            .with("x-mq-client-id", language)
            .with("x-mq-language", language);
        for got in limited.receive(&push_request(language, "T"), 3).await {
            assert_eq!((got.body.len(), attempt(&got)), ("small".len(), 1));
        }
        dead_letters(&lab, language, 2);
    }
    let mut count = 0;
    WAIT.until_async("all five for an SDK without a limit", async || {
        let (_, got) = sdk.try_receive(&receive_request("G", "T")).await;
        assert!(got.len() == 1 || got.iter().all(|one| one.body == "small"));
        count += got.len();
        count == 5
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_that_a_client_refuses_does_not_come_for_ever() {
    let (lab, sdk) = without_retries().await;
    sdk.send(message("T", vec![7; 4 << 20])).await;
    sdk.send(message("T", "small")).await;
    let request = waiting(push_request("G", "T"));
    let mut stream = sdk.begin("ReceiveMessage", &request.encode_to_vec()).await;
    is_ok(
        &stream
            .next::<ReceiveMessageResponse>()
            .await
            .unwrap()
            .status,
    );
    stream.requests.send_reset(h2::Reason::CANCEL);
    drop(stream);
    assert_eq!(sdk.receive(&request, 1).await[0].body.len(), "small".len());
    dead_letters(&lab, "G", 1);
}
