//! A failover, a broker that takes no messages, and name servers that are away.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq::Role;
use minimq_proxy::code::*;
use minimq_proxy::wire::{COMMIT, message_type};
use minimq_proxy::{Proxy, Timings};
use minimq_store::io::SimulatedDisk;
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::Keys;

use super::sdk::*;
use super::timeouts::proxy_with_silent_name_server;
use super::{WAIT, cluster, start};
use crate::replication::elections::{elected_set, quick_name_servers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_wait_through_a_failover_and_any_proxy_serves_any_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let settings = ["brokerRole=SYNC_MASTER", "minInSyncReplicas=2"];
    let (_client, mut brokers) = elected_set(folder.path(), &addresses, &settings).await;
    let proxy = || {
        Proxy::start(&Keys::proxy().set("namesrvAddr", &addresses).config())
            .unwrap()
            .local_addr()
            .to_string()
    };
    let one = Sdk::connect(&proxy(), "same")
        .await
        .with("grpc-timeout", "60S");
    let other = Sdk::connect(&proxy(), "same")
        .await
        .with("grpc-timeout", "60S");
    one.send(message("T", "acknowledged")).await;
    let acknowledged = one.receive(&receive_request("G", "T"), 1).await.remove(0);
    is_ok(&other.ack("G", &acknowledged).await);
    let open = one
        .send(with(message("T", "committed"), |system| {
            system.message_type = message_type::TRANSACTION
        }))
        .await;

    brokers[0].kill();
    // The other proxy still has the old master in its route.
    let (_, ended) = tokio::join!(
        one.send(message("T", "after")),
        other.end("T", &open, COMMIT)
    );
    is_ok(&ended);
    let mut bodies = BTreeSet::new();
    WAIT.until_async("both messages", async || {
        bodies.extend(
            other
                .try_receive(&receive_request("G", "T"))
                .await
                .1
                .into_iter()
                .map(|got| got.body),
        );
        bodies.len() >= 2
    })
    .await;
    assert_eq!(
        bodies.into_iter().collect::<Vec<_>>(),
        ["after", "committed"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_avoid_a_full_disk_and_consumers_still_empty_it() {
    let folder = tempfile::tempdir().unwrap();
    let name_server = name_server(&Keys::name_server(folder.path()));
    let named = |keys: Keys| keys.set("namesrvAddr", name_server.local_addr());
    let disks = [SimulatedDisk::new(), SimulatedDisk::new()];
    let mut brokers = Vec::new();
    for (name, disk) in ["a", "b"].into_iter().zip(&disks) {
        let keys = named(Keys::broker(&folder.path().join(name))).set("brokerName", name);
        // A simulated disk holds whole files in memory.
        let keys = keys.with(["maxHashSlotNum=1000", "maxIndexNum=4000"]);
        let mut broker = LocalBroker::new(keys.set("diskSpaceWarningLevelRatio", 90));
        broker.environment.disk = Arc::new(disk.clone());
        broker.open().await;
        brokers.push(broker);
    }
    let proxy = Proxy::start(&named(Keys::proxy()).config()).unwrap();
    let sdk = Sdk::connect(&proxy.local_addr().to_string(), "one").await;
    let fill = |at: usize| {
        disks[at].set_reserved(1 << 40);
        brokers[at].state().store.cleaner().check_disks();
    };
    sdk.send(message("T", "x")).await;
    sdk.receive(&receive_request("G", "T"), 1).await;
    fill(0);
    for _ in 0..8 {
        sdk.send(message("T", "x")).await;
    }
    fill(1);
    is(
        &sdk.try_send(&[message("T", "x")]).await.status,
        INTERNAL_SERVER_ERROR,
        "disk",
    );
    for got in sdk.receive(&receive_request("G", "T"), 8).await {
        assert_eq!(system(&got).store_host, brokers[1].addr().to_string());
        is_ok(&sdk.ack("G", &got).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn known_topics_need_no_name_server() {
    let (lab, sdk) = start(cluster()).await;
    sdk.send(message("T", "x")).await;
    lab.cluster.stop_role(Role::NameServer(0)).await.unwrap();
    is(
        &sdk.route("Unknown").await.status,
        INTERNAL_SERVER_ERROR,
        "no name server",
    );
    lab.cluster.restart_role(Role::Broker(0)).await.unwrap();
    sdk.send(message("T", "x")).await;
    sdk.receive(&receive_request("G", "T"), 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_wait_for_a_silent_name_server_together() {
    let timings = Timings {
        name_server_timeout: Duration::from_millis(250),
        ..Timings::default()
    };
    let (proxy, _name_server) = proxy_with_silent_name_server(timings);
    // One after the other, 120 calls of 250 ms would need 30 s, which is twice their deadline.
    let sdk = Sdk::connect(&proxy, "first")
        .await
        .with("grpc-timeout", "15S");
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..120 {
        let sdk = sdk.clone();
        calls.spawn(async move { sdk.route("T").await });
    }
    for answer in calls.join_all().await {
        is(&answer.status, INTERNAL_SERVER_ERROR, "no name server");
    }
}
