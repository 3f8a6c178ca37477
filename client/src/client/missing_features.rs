//! Tests of a client whose build lacks Cargo features.

use std::time::Duration;

use minimq_protocol::body::{MessageQueue, TopicConfig};
use minimq_protocol::message::compression::CompressionType;
use minimq_remoting::ClientTls;
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::Keys;
use minimq_testkit::wait::until_async;

use super::{Client, ClientBuilder};
use crate::consumer::StartFrom;
use crate::error::Result;
use crate::message::Message;
use crate::message::filter::Filter;
use crate::settings::features::Features;

fn with(features: &'static [&'static str], name_server: &str) -> ClientBuilder {
    let mut builder = Client::builder().name_servers(name_server);
    builder.settings.features = Features(features);
    builder
}

#[track_caller]
fn assert_names<T>(result: Result<T>, feature: &str) {
    let error = result.err().expect("it is refused").to_string();
    assert!(error.contains(&format!("feature `{feature}`")), "{error}");
}

#[tokio::test]
async fn a_setting_that_needs_a_missing_feature_is_refused() {
    let bare = || with(&[], "127.0.0.1:1");
    let tls = ClientTls {
        enable: true,
        ..ClientTls::default()
    };
    assert_names(bare().tls(tls).build().await, "tls");
    let endpoint = bare().name_server_endpoint("http://127.0.0.1:1/");
    assert_names(endpoint.build().await, "http-lookup");

    let client = bare().build().await.unwrap();
    let producer = || client.producer("senders");
    assert_names(producer().compress_from(100).build().await, "zlib");
    let lz4 = producer().compression(CompressionType::Lz4, 1);
    assert_names(lz4.build().await, "lz4");
    producer().compress_from(usize::MAX).build().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_whose_compression_is_missing_stops_its_queue_and_is_not_lost() {
    let folder = tempfile::tempdir().unwrap();
    let names = name_server(&Keys::name_server(folder.path()));
    let addr = names.local_addr().to_string();
    let keys = Keys::broker(&folder.path().join("store")).set("namesrvAddr", &addr);
    let mut broker = LocalBroker::start(keys).await;
    let full = Client::connect(&addr).await.unwrap();
    let bare = with(&[], &addr).build().await.unwrap();
    let (at, topic) = (broker.addr().to_string(), TopicConfig::new("packed"));
    full.admin().create_topic(&at, &topic).await.unwrap();
    let route = until_async("the route", async || full.route("packed").await.ok()).await;
    let queue: &MessageQueue = &route.readable[0];

    let plain = bare.producer("plain").build().await.unwrap();
    let packing = full.producer("zstd").compression(CompressionType::Zstd, 3);
    let packing = packing.build().await.unwrap();
    let large = |tag| Message::new("packed", vec![b'x'; 10_000]).tag(tag);
    // "BB" has the hash code of "Aa", so the broker sends it and the client has to leave it out.
    packing.send_to(queue, large("BB")).await.unwrap();
    plain.send_to(queue, large("Aa")).await.unwrap();
    packing.send_to(queue, large("Aa")).await.unwrap();
    plain.send_to(queue, large("Aa")).await.unwrap();

    let read = async |client: &Client, count: usize| {
        let consumer = client.pull_consumer("readers").assign([queue.clone()]);
        let consumer = consumer.subscribe("packed", Filter::tags("Aa"));
        let consumer = consumer.start_from(StartFrom::Beginning).start();
        let (consumer, mut offsets) = (consumer.await.unwrap(), Vec::new());
        until_async("the messages", async || {
            for one in consumer.poll(Duration::from_millis(20)).await.unwrap() {
                assert_eq!(one.body().len(), 10_000);
                offsets.push(one.queue_offset());
            }
            offsets.len() >= count
        })
        .await;
        consumer.commit().await.unwrap();
        consumer.stop().await.unwrap();
        offsets
    };
    assert_eq!(read(&bare, 1).await, [1]);
    assert_eq!(read(&full, 2).await, [2, 3]);
    assert_names(bare.admin().pull(queue, "*", 0, 32).await, "zstd");
    broker.stop().await;
}
