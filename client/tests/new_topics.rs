//! Creating a topic is one call with a name.

use minimq_client::{Client, Error, ErrorKind};
use minimq_protocol::body::{BrokerData, ClusterInfo};
use minimq_protocol::code::{request, response};

use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT};

async fn queue_count(client: &Client, topic: &str) -> usize {
    client
        .admin()
        .topic_route(topic)
        .await
        .unwrap()
        .writable
        .len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_is_on_all_sets_and_an_existing_one_stays_as_it_is() {
    let mut cluster = Cluster::start().await;
    cluster.topic("Old", 3).await;
    cluster.start_second_broker().await;
    cluster.topic("OnBoth", 1).await;
    let client = cluster.client().await;
    let on_both_sets = 2 * 8;
    for (topic, queues) in [("New", on_both_sets), ("New", on_both_sets), ("Old", 3)] {
        client.create_topic(topic).await.unwrap();
        assert_eq!(queue_count(&client, topic).await, queues);
    }
    let error = client.create_topic("bad name").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);

    let tenant = cluster.client_builder().namespace("tenant");
    let create = || minimq_client::blocking::Client::new(tenant)?.create_topic("Old");
    tokio::task::spawn_blocking(create).await.unwrap().unwrap();
    assert_eq!(queue_count(&client, "tenant%Old").await, on_both_sets);

    cluster.stop_broker().await;
    let refusal = async || client.create_topic("Old").await.err();
    let error = WAIT
        .until_async("the topic has lost its route", refusal)
        .await;
    assert!(matches!(error, Error::NoMaster { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_broker_is_asked_again() {
    let fake = Fake::start("a").await;
    let cluster = ClusterInfo {
        broker_addr_table: [(
            "a".to_owned(),
            BrokerData {
                broker_name: "a".to_owned(),
                broker_addrs: [(0, fake.addr.to_string())].into(),
                cluster: None,
            },
        )]
        .into(),
        cluster_addr_table: [("C".to_owned(), vec!["a".to_owned()])].into(),
    };
    fake.script(request::GET_BROKER_CLUSTER_INFO, move |_| {
        let body = cluster.to_wire();
        Reply::With(Box::new(|answer| answer.with_body(body)))
    });
    fake.script(request::GET_TOPIC_CONFIG, |_| {
        Reply::Refusal(response::TOPIC_NOT_EXIST, "")
    });
    let mut lookups = 0..;
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, move |_| {
        match lookups.next() {
            Some(0) => Reply::Refusal(response::TOPIC_NOT_EXIST, ""),
            _ => Reply::Usual,
        }
    });
    let mut creations = 0..;
    fake.script(request::UPDATE_AND_CREATE_TOPIC, move |_| {
        match creations.next() {
            Some(..2) => Reply::Refusal(response::SYSTEM_BUSY, "try again"),
            _ => Reply::Usual,
        }
    });
    fake.client().await.create_topic("T").await.unwrap();
    assert_eq!(fake.requests(request::UPDATE_AND_CREATE_TOPIC).len(), 3);
}
