//! `minimq::Cluster` stops, starts and restarts single roles.

use std::time::Duration;

use minimq::{Cluster, ClusterError, Role, RoleError};
use minimq_client::{Client, Filter, Message, PullConsumer, StartFrom};
use minimq_protocol::message::id::OffsetId;
use minimq_testkit::wait::Within;
use tokio::net::TcpStream;

const WAIT: Within = Within::seconds(60);

async fn listens(address: &str) -> bool {
    TcpStream::connect(address).await.is_ok()
}

/// Sends with a new client, which knows only what the name servers tell it now. Returns the broker that stored the
/// message.
async fn send(cluster: &Cluster, body: &str) -> minimq_client::Result<String> {
    let client = Client::connect(cluster.name_server()).await?;
    let producer = client.producer("sellers").build().await?;
    let message = Message::new("Orders", body.to_owned()).property("SequenceId", "12");
    let sent = producer.send(message).await;
    client.shutdown().await;
    let id: OffsetId = sent?.offset_id.parse().unwrap();
    Ok(id.host.to_string())
}

async fn consumer(client: &Client, filter: Filter) -> PullConsumer {
    let consumer = client.pull_consumer("billing").subscribe("Orders", filter);
    let consumer = consumer.start_from(StartFrom::Beginning);
    consumer.start().await.unwrap()
}

async fn until_received(consumer: &PullConsumer, bodies: &[&str]) {
    let mut missing = bodies.to_vec();
    WAIT.until_async(&format!("{bodies:?} arrive"), async || {
        for message in consumer.poll(Duration::from_millis(200)).await.unwrap() {
            missing.retain(|body| body.as_bytes() != &message.body()[..]);
        }
        missing.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_comes_back_with_its_addresses_and_files() {
    let builder = crate::cluster_builder().replicas(2);
    let builder = builder.set("metricsExporterType", "PROM");
    let cluster = builder.start().await.unwrap();
    send(&cluster, "before").await.unwrap();
    // Those of the name server, the master, the slave, and then the two filter servers.
    let metrics = cluster.metrics();
    let roles = [
        (Role::NameServer(0), cluster.name_server(), &metrics[0]),
        (Role::Broker(0), &cluster.brokers()[0], &metrics[1]),
        (Role::Slave(0), &cluster.slaves()[0], &metrics[2]),
        (
            Role::FilterServer(1),
            &cluster.filter_servers()[1],
            &metrics[4],
        ),
    ];
    for (role, _, _) in roles {
        // The second call of each kind changes nothing.
        for runs in [false, false, true, true] {
            match runs {
                false => cluster.stop_role(role).await.unwrap(),
                true => cluster.start_role(role).await.unwrap(),
            }
            for (other, address, metrics) in roles {
                let expected = runs || other != role;
                assert_eq!(listens(address).await, expected, "{role:?}: {other:?}");
                assert_eq!(listens(metrics).await, expected, "{role:?}: {other:?}");
            }
        }
    }
    let client = Client::connect(cluster.name_server()).await.unwrap();
    until_received(&consumer(&client, Filter::all()).await, &["before"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_name_server_has_its_routes() {
    let cluster = crate::cluster_builder().brokers(2).start().await.unwrap();
    let broker = send(&cluster, "before").await.unwrap();
    cluster.restart_role(Role::NameServer(0)).await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let route = client.admin().topic_route("Orders").await.unwrap();
    let mut brokers = route.data.broker_datas.iter();
    assert!(
        brokers.any(|one| one.broker_addrs[&0] == broker),
        "{route:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_a_filter_goes_on_after_restarts() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    send(&cluster, "before").await.unwrap();
    let client = Client::builder().name_servers(cluster.name_server());
    let client = client.route_refresh(Duration::from_millis(200));
    let client = client.heartbeat(Duration::from_millis(200));
    let client = client.build().await.unwrap();
    let module = include_str!("../filtersrv/examples/sequence_id.wat");
    let consumer = consumer(&client, Filter::wasm(module)).await;
    until_received(&consumer, &["before"]).await;
    for role in [Role::FilterServer(0), Role::Broker(0)] {
        cluster.restart_role(role).await.unwrap();
        let body = format!("after {role:?}");
        send(&cluster, &body).await.unwrap();
        until_received(&consumer, &[&body]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_master_of_an_elected_set_is_replaced_and_returns_as_a_slave() {
    let builder = crate::cluster_builder().replicas(3).name_servers(3);
    let cluster = builder.filter_servers(0).start().await.unwrap();
    let former = send(&cluster, "before").await.unwrap();
    assert_eq!(former, cluster.brokers()[0]);
    for index in 0..3 {
        cluster.stop_role(Role::NameServer(index)).await.unwrap();
    }
    for index in 0..3 {
        cluster.start_role(Role::NameServer(index)).await.unwrap();
    }
    cluster.stop_role(Role::Broker(0)).await.unwrap();
    let sent = async || send(&cluster, "after").await.ok();
    let master = WAIT.until_async("a new master", sent).await;
    assert!(cluster.slaves().contains(&master), "{master}");

    cluster.start_role(Role::Broker(0)).await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    WAIT.until_async("both slaves are in sync", async || {
        let state = client.admin().replication(&master).await;
        state.is_ok_and(|state| state.in_sync_slave_nums == 2)
    })
    .await;
    until_received(
        &consumer(&client, Filter::all()).await,
        &["before", "after"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_is_missing_or_cannot_start_is_named() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    for (role, count) in [
        (Role::NameServer(1), 1),
        (Role::Broker(1), 1),
        (Role::Slave(0), 0),
        (Role::FilterServer(usize::MAX), 1),
    ] {
        let error = cluster.restart_role(role).await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("no {role:?}: it has {count} ")),
            "{error}"
        );
    }

    let address = &cluster.brokers()[0];
    cluster.stop_role(Role::Broker(0)).await.unwrap();
    let squatter = tokio::net::TcpListener::bind(address).await.unwrap();
    let error = cluster.start_role(Role::Broker(0)).await.unwrap_err();
    assert!(matches!(
        error,
        RoleError::Start(ClusterError::Broker { .. })
    ));
    let text = error.to_string();
    assert!(text.contains(address) && text.contains("in use"), "{text}");
    drop(squatter);
    // The port may stay in use for a moment: a process that another test is starting has a copy of the socket.
    let started = async || cluster.start_role(Role::Broker(0)).await.is_ok();
    WAIT.until_async("the broker starts", started).await;
    assert_eq!(&send(&cluster, "after").await.unwrap(), address);
}
