//! The broker at an address is, or is not, the one that the name servers mean.

use std::sync::Arc;

use minimq_client::{Client, Message, Producer};
use minimq_protocol::Command;
use minimq_protocol::header::fingerprint::FINGERPRINTS_FIELD;
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use minimq_test_servers::LocalCluster;
use minimq_testkit::ports;

use super::{EVEN_LENGTH, ok, run};
use crate::mqadmin::support::WAIT;

const WRONG_BROKER: &str = "another broker than the registered one answers";

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_leads_into_another_cluster_is_refused() {
    let start = async || crate::cluster_builder().start().await.unwrap();
    let clusters = tokio::join!(start(), start());
    let (first, second) = (clusters.0.name_server(), clusters.1.name_server());
    for cluster in [first, second] {
        ok(cluster, "topic create Orders --queues 1");
        ok(cluster, "topic produce Orders old");
    }
    let taken = &clusters.0.brokers()[0];
    let port = taken.rsplit(':').next().unwrap();
    let own = &clusters.1.brokers()[0];
    // The second cluster's broker now advertises the port on which the first cluster's broker listens.
    ok(
        second,
        &format!("updateBrokerConfig -b {own} -k listenPort -v {port}"),
    );
    WAIT.until("the misleading route", || {
        run(second, "topicRoute -t Orders").out.contains(taken)
    });

    for line in [
        "topic produce Orders new",
        "topic consume Orders",
        "topic delete Orders --yes",
        "topic purge Orders --yes",
        "cluster health --check",
        &format!("brokerStatus -b {taken}"),
    ] {
        let run = run(second, line);
        let text = format!("{}{}", run.out, run.err);
        // The error recommends the gateway, whose usual port is 8081.
        assert!(
            run.status != 0 && text.contains(WRONG_BROKER) && text.contains("8081"),
            "{line}: {run:?}"
        );
    }
    let client = Client::connect(second).await.unwrap();
    let producer = client.producer("p").build().await.unwrap();
    let error = producer
        .send(Message::new("Orders", "new"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains(WRONG_BROKER), "{error}");
    let (admin, module) = (client.admin(), EVEN_LENGTH.into());
    let uploads = admin
        .push_filter("Orders", "g", "even", &module)
        .await
        .unwrap();
    assert!(
        matches!(&uploads[..], [(_, Err(error))] if error.to_string().contains(WRONG_BROKER)),
        "{uploads:?}"
    );
    assert_eq!(ok(first, "topic consume Orders --each body"), "old\n");
}

async fn until_sent(producer: &Producer) {
    WAIT.until_async("a send", async || {
        producer.send(Message::new("T", "x")).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_follows_a_new_store_and_a_restart_but_no_stranger_on_the_same_port() {
    let (mut ours, mut theirs) = (LocalCluster::start(1), LocalCluster::start(1));
    let port = ports::for_broker();
    let keys = |cluster: &LocalCluster, store: &str| {
        cluster
            .broker_keys("a", "127.0.0.1")
            .set("listenPort", port)
            .set("storePathRootDir", cluster.folder().join(store).display())
    };
    ours.start_broker("a", keys(&ours, "lost")).await;
    let client = Client::connect(&ours.name_servers()[0]).await.unwrap();
    let producer = client.producer("p").build().await.unwrap();
    until_sent(&producer).await;

    ours.stop_broker("a").await;
    ours.start_broker("a", keys(&ours, "restored")).await;
    // This request fetches no route, which would bring the new fingerprint.
    let (admin, broker) = (client.admin(), format!("127.0.0.1:{port}"));
    WAIT.until_async("the new store", async || {
        admin.broker_runtime(&broker).await.is_ok()
    })
    .await;
    until_sent(&producer).await;

    ours.stop_name_server(0).await;
    ours.stop_broker("a").await;
    ours.start_broker("a", keys(&ours, "restored")).await;
    until_sent(&producer).await;

    ours.stop_broker("a").await;
    theirs.start_broker("a", keys(&theirs, "restored")).await;
    WAIT.until_async("the refusal", async || {
        let error = producer.send(Message::new("T", "x")).await.unwrap_err();
        error.to_string().contains(WRONG_BROKER)
    })
    .await;
}

/// A name server that has one broker, and claims that its leader is at this address.
struct Follower(String);

impl Service for Follower {
    type Session = ();

    fn open(&self, _: &Connection) {}

    fn request(&self, _: &mut (), request: Command, answers: &mut Answers<'_>) {
        let answer = Command::response_to(&request, 0)
            .with_ext("group", "n0;n1")
            .with_ext("peers", "n0")
            .with_ext("controllerLeaderAddress", &self.0)
            .with_ext(FINGERPRINTS_FIELD, "broker:1=0123");
        answers.answer(request.id(), answer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_another_cluster_is_not_asked() {
    let other = crate::cluster_builder()
        .filter_servers(0)
        .start()
        .await
        .unwrap();
    let follower = Arc::new(Follower(other.name_server().to_owned()));
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let follower = Server::bind(config, follower).unwrap().spawn();
    let run = run(
        &follower.local_addr().to_string(),
        "getSyncStateSet -b broker-a",
    );
    assert!(run.err.contains("leads to another cluster"), "{run:?}");
}
