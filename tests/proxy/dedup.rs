//! Deduplication on two broker sets.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq::Role;
use minimq_client::Client;
use minimq_proxy::Proxy;
use minimq_proxy::code::OK;
use minimq_proxy::wire::{Property, message_type};
use minimq_testkit::Keys;

use super::sdk::*;
use super::{WAIT, cluster, start};

const CREATE_TOPIC: &str = "updateTopic -c DefaultCluster -t T -r 2 -w 2";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_reaches_the_set_of_the_first_copy_through_any_proxy_or_no_set_at_all() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    lab.ok(&format!("{CREATE_TOPIC} -a +dedup.window=600"));
    let proxy =
        Proxy::start(&Keys::proxy().set("namesrvAddr", lab.name_server()).config()).unwrap();
    let other = Sdk::connect(&proxy.local_addr().to_string(), "second").await;
    let messages: Vec<_> = (0..12)
        .map(|number| {
            with(message("T", "x"), |system| {
                system.message_id = format!("ID{number}")
            })
        })
        .collect();
    for message in &messages {
        let first = sdk.send(message.clone()).await;
        for sdk in [&sdk, &other, &other] {
            assert_eq!(sdk.send(message.clone()).await.offset, first.offset);
        }
    }
    let half = with(message("T", "half"), |system| {
        system.message_type = message_type::TRANSACTION
    });
    // The first may still be rolled back, so the second is a transaction of its own.
    assert_ne!(
        sdk.send(half.clone()).await.transaction_id,
        other.send(half).await.transaction_id
    );

    lab.cluster.stop_role(Role::Broker(0)).await.unwrap();
    // The repeats that belong to the stopped set must fail. At the other set they would be stored again.
    let hasty = sdk.with("grpc-timeout", "300m");
    let mut failed = 0;
    for message in messages.chunks(1) {
        failed += usize::from(hasty.try_send(message).await.status.unwrap().code != OK);
    }
    assert!(failed > 0);
    lab.cluster.start_role(Role::Broker(0)).await.unwrap();
    for message in messages {
        sdk.send(message).await;
    }
    lab.stored("T", 12);
    assert_eq!(
        lab.line("topic consume T --each body").out.lines().count(),
        12
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_client_and_the_proxy_send_a_dedup_id_to_the_same_set() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    lab.ok(CREATE_TOPIC);
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client
        .producer("P")
        .timeout(WAIT.0)
        .batching(Default::default());
    let producer = producer.build().await.unwrap();
    let ours = |id: usize| minimq_client::Message::new("T", "ours").dedup_id(id.to_string());
    let mut homes = Vec::new();
    for id in 0..12 {
        let first = producer.send(ours(id)).await.unwrap();
        assert!(
            producer
                .send_batched(ours(id))
                .await
                .unwrap()
                .is_duplicate()
        );
        let mut repeat = message("T", "theirs");
        repeat.user_properties.push(Property {
            key: "DEDUP_ID".to_owned(),
            value: id.to_string(),
        });
        let entries = sdk.try_send(&[message("T", "new"), repeat]).await.entries;
        assert_eq!(
            (&entries[1].message_id, entries[1].offset),
            (&first.id, first.queue_offset)
        );
        homes.push(first.queue.broker_name);
    }
    assert_eq!(BTreeSet::from_iter(&homes).len(), 2);

    lab.cluster.stop_role(Role::Broker(0)).await.unwrap();
    let hasty = client
        .producer("Hasty")
        .timeout(Duration::from_secs(2))
        .build()
        .await
        .unwrap();
    let id = homes.iter().position(|home| home == "broker-a").unwrap();
    hasty.send(ours(id)).await.unwrap_err();
}
