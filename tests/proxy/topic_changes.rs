//! Changes of topics and brokers reach a proxy with its next call, and new topics stay in one cluster.

use std::net::SocketAddr;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::perm::{READ, WRITE};
use minimq_proxy::code::*;
use minimq_proxy::wire::*;
use minimq_proxy::{Host, Proxy, Timings};
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::Keys;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::broker_process::Wire;
use crate::mqadmin::support::Lab;

const MIB: usize = 1 << 20;

/// A client of a new proxy, which fetches no route just because it is old.
async fn through_proxy(lab: &Lab, keys: &[&str]) -> Sdk {
    let timings = Timings {
        route_refresh: Duration::from_secs(3600),
        ..Timings::default()
    };
    let keys = Keys::proxy()
        .set("namesrvAddr", lab.name_server())
        .with(keys);
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    Sdk::connect(&proxy.local_addr().to_string(), "one").await
}

async fn two_brokers() -> (Lab, Sdk) {
    let cluster = cluster().brokers(2).without_proxy().start().await.unwrap();
    let lab = Lab { cluster };
    let sdk = through_proxy(&lab, &[]).await;
    (lab, sdk)
}

fn in_group(group: usize) -> Message {
    with(message("T", "x"), |system| {
        system.message_group = Some(group.to_string())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_follow_fewer_queues() {
    let (lab, sdk) = two_brokers().await;
    for fewer in ["-r 1 -w 1", "-r 8 -w 1"] {
        lab.ok("updateTopic -c DefaultCluster -t T -r 8 -w 8");
        assert_eq!(sdk.route("T").await.message_queues.len(), 16);
        lab.ok(&format!("updateTopic -c DefaultCluster -t T {fewer}"));
        for group in 0..8 {
            sdk.send(in_group(group)).await;
            sdk.send(message("T", "x")).await;
        }
    }
    for got in sdk.receive(&receive_request("G", "T"), 32).await {
        assert_eq!(system(&got).queue_id, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_and_receives_follow_permissions() {
    let (lab, sdk) = two_brokers().await;
    let permit = |broker, perm: i32| {
        lab.ok(&format!(
            "updateTopic -b {} -t T -p {perm}",
            lab.broker(broker)
        ))
    };
    let request = receive_request("G", "T");
    permit(0, READ);
    is(
        &sdk.try_send(&[in_group(0)]).await.status,
        FORBIDDEN,
        "no writable queue",
    );
    permit(0, WRITE);
    sdk.send(in_group(0)).await;
    is(
        &sdk.try_receive(&request).await.0,
        FORBIDDEN,
        "no readable queue",
    );
    permit(0, READ | WRITE);
    assert_eq!(sdk.try_receive(&request).await.1.len(), 1);

    permit(0, READ);
    permit(1, READ | WRITE);
    sdk.send(in_group(1)).await;
    assert_eq!(
        system(&sdk.receive(&request, 1).await[0]).store_host,
        lab.broker(1)
    );
    permit(0, WRITE);
    sdk.gets_nothing(&request).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_follow_the_type_of_their_topic() {
    let (lab, sdk) = two_brokers().await;
    let normal = message("T", "x");
    let fifo = in_group(0);
    sdk.send(normal.clone()).await;
    for (kind, right, wrong) in [
        ("FIFO", &fifo, &normal),
        ("NORMAL", &normal, &fifo),
        ("FIFO", &fifo, &normal),
    ] {
        lab.ok(&format!(
            "updateTopic -c DefaultCluster -t T -a +message.type={kind}"
        ));
        for count in [1, 2] {
            is(
                &sdk.try_send(&vec![wrong.clone(); count]).await.status,
                MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
                kind,
            );
        }
        is_ok(&sdk.try_send(&[right.clone(), right.clone()]).await.status);
        // Now the proxy knows the type that is about to change.
        is_ok(&sdk.route("T").await.status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_body_follows_the_brokers_unless_the_proxy_has_its_own() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    let limit = |broker, bytes: usize| {
        lab.ok(&format!(
            "updateBrokerConfig -b {} -k maxMessageSize -v {bytes}",
            lab.broker(broker)
        ))
    };
    let send = async |sdk: &Sdk, len| sdk.try_send(&[message("T", vec![1_u8; len])]).await.status;
    is_ok(&send(&sdk, 1).await);
    // The proxy reads requests of up to the limit that it knows, 4 MiB, plus 1 MiB. The first size is within that, and
    // the second beyond it. The other broker refuses both.
    for bytes in [4 * MIB + 1, 6 * MIB] {
        limit(1, bytes);
        is_ok(&send(&sdk, bytes).await);
    }
    let settings = sdk
        .telemetry(producer_settings(&["T"]))
        .await
        .1
        .settings
        .unwrap();
    assert_eq!(settings.publishing.unwrap().max_body_size as usize, 6 * MIB);
    let capped = through_proxy(&lab, &["maxMessageSize=2000"]).await;
    is_ok(&send(&capped, 2000).await);
    is(&send(&capped, 2001).await, MESSAGE_BODY_TOO_LARGE, "2000");

    limit(0, 1000);
    limit(1, 1000);
    is(&send(&sdk, 1001).await, MESSAGE_BODY_TOO_LARGE, "1000");
    is_ok(&send(&sdk, 1000).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_and_the_settings_of_a_group_stay_in_one_cluster() {
    let (lab, inside) = start(cluster().brokers(2).set("brokerClusterName", "Second")).await;
    let folder = tempfile::tempdir().unwrap();
    let keys = Keys::broker(folder.path()).set("namesrvAddr", lab.name_server());
    let mut other = LocalBroker::new(keys.with(["brokerClusterName=First", "brokerName=other"]));
    other.open().await;
    WAIT.until_async("the other cluster", async || {
        lab.ok("topicRoute -t TBW102").contains("other")
    })
    .await;
    let unset = through_proxy(&lab, &[]).await;
    let named = through_proxy(&lab, &["rocketMQClusterName=Second"]).await;
    // A new topic gets four queues at each broker of one cluster. Second has two brokers, and First has one.
    for (sdk, topic, queues) in [(&inside, "A", 8), (&named, "B", 8), (&unset, "C", 4)] {
        assert_eq!(
            sdk.route(topic).await.message_queues.len(),
            queues,
            "{topic}"
        );
    }
    let misspelt = through_proxy(&lab, &["rocketMQClusterName=Third"]).await;
    is(
        &misspelt.route("D").await.status,
        TOPIC_NOT_FOUND,
        "Third (rocketMQClusterName)",
    );
    misspelt.send(message("A", "x")).await;

    // Topic C is in the cluster First, so this setting does not apply to it.
    lab.ok("updateSubGroup -c Second -g G -o true");
    let settings = inside
        .telemetry(consumer_settings("G", "C"))
        .await
        .1
        .settings
        .unwrap();
    assert_eq!(settings.subscription.unwrap().fifo, Some(false));
}

/// Forwards connections to `server`, and holds back what the clients send while the gate is closed.
async fn behind_gate(server: SocketAddr, is_open: watch::Receiver<bool>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut requests, mut to_client) = near.into_split();
            let (mut answers, mut to_server) =
                TcpStream::connect(server).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut to_client).await });
            let mut is_open = is_open.clone();
            tokio::spawn(async move {
                let mut bytes = [0; 4096];
                while let Ok(len @ 1..) = requests.read(&mut bytes).await
                    && is_open.wait_for(|is_open| *is_open).await.is_ok()
                    && to_server.write_all(&bytes[..len]).await.is_ok()
                {}
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_call_for_a_topic_waits_for_a_slow_registration() {
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let (gate, is_open) = watch::channel(true);
    let gated = behind_gate(server.local_addr(), is_open).await;
    let keys = Keys::broker(&folder.path().join("store")).set("namesrvAddr", gated);
    let broker = LocalBroker::start(keys).await;
    let timings = Timings {
        short_timeout: WAIT.0,
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", server.local_addr());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let sdk = Sdk::connect(&proxy.local_addr().to_string(), "one").await;
    WAIT.until_async("the broker", async || {
        !sdk.route("First").await.message_queues.is_empty()
    })
    .await;

    gate.send_replace(false);
    let slow_registration = tokio::task::spawn_blocking(move || {
        // The broker waits briefly before each answer, so the proxy has its own before the last of these.
        let create = Command::request(request::DESCRIBE_FOR_SDK)
            .with_ext("topic", "Second")
            .with_ext("create", "true");
        let mut wire = Wire::connect(&broker.addr().to_string()).unwrap();
        for _ in 0..3 {
            assert_eq!(wire.call(&create).code, response::SUCCESS);
        }
        gate.send_replace(true);
        (broker, gate)
    });
    is_ok(&sdk.route("Second").await.status);
    slow_registration.await.unwrap();
}
