//! Faults under traffic: connections that are cut, silent or slow; brokers and name servers that restart; consumers
//! that join and leave. Every acknowledged message is delivered in the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_client::{Client, Delivery, Message, Producer, PushConsumer};

use crate::support::applications::reading;
use crate::support::invariants::{Invariants, one_owner_each};
use crate::support::proxy::{Fault, Proxy};
use crate::support::{Cluster, WAIT};

struct Traffic {
    stop: Arc<AtomicBool>,
    sending: tokio::task::JoinHandle<()>,
}

impl Traffic {
    fn start(producer: Producer, topic: &'static str, invariants: &Invariants) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopping, invariants) = (stop.clone(), invariants.clone());
        let sending = tokio::spawn(async move {
            while !stopping.load(Ordering::Relaxed) {
                invariants.send(&producer, topic).await;
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        Self { stop, sending }
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.sending.await.unwrap();
    }
}

async fn producer(client: &Client) -> Producer {
    client
        .producer("faults-producer")
        .timeout(Duration::from_secs(2))
        .build()
        .await
        .unwrap()
}

async fn consumer(client: &Client, topic: &str, invariants: &Invariants) -> PushConsumer {
    let invariants = invariants.clone();
    reading(client, "faults-consumer", topic)
        .run(move |message| {
            invariants.deliver(&message);
            async {}
        })
        .await
        .unwrap()
}

async fn until_messages_flow(invariants: &Invariants) {
    let (acknowledged, delivered) = (invariants.acknowledged(), invariants.delivered());
    WAIT.until_async("messages flow", async || {
        invariants.acknowledged() >= acknowledged + 20 && invariants.delivered() >= delivered + 20
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_slow_silent_or_refused_connection_loses_nothing() {
    let (cluster, proxy) = Cluster::start_behind_proxy().await;
    cluster.topic("cut", 4).await;
    let invariants = Invariants::default();
    let client = cluster.client().await;
    let consumer = consumer(&client, "cut", &invariants).await;
    let other = cluster.client().await;
    let traffic = Traffic::start(producer(&other).await, "cut", &invariants);
    until_messages_flow(&invariants).await;
    // The cut may be within the length of a frame, a header or a record.
    for bytes in [1, 3, 4, 30, 150, 700, 3000] {
        proxy.end_connections(3, Fault::CutAfter(bytes)).await;
        until_messages_flow(&invariants).await;
    }
    proxy.set(Fault::Delay(Duration::from_millis(50)));
    until_messages_flow(&invariants).await;
    // The two clients lose their connections, and further ones are refused.
    proxy.end_connections(4, Fault::Down).await;
    until_messages_flow(&invariants).await;
    proxy.set(Fault::BlackHole);
    tokio::time::sleep(Duration::from_secs(1)).await;
    proxy.set(Fault::None);
    until_messages_flow(&invariants).await;
    traffic.end().await;
    invariants.hold().await;
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_died_silently_is_replaced() {
    let (cluster, proxy) = Cluster::start_behind_proxy().await;
    cluster.topic("stale", 2).await;
    let invariants = Invariants::default();
    let quick = async || {
        let client = cluster.client_builder().heartbeat(Duration::from_secs(1));
        let client = client.max_silence(Duration::from_secs(4));
        client.build().await.unwrap()
    };
    let client = quick().await;
    let consumer = consumer(&client, "stale", &invariants).await;
    let other = quick().await;
    let traffic = Traffic::start(producer(&other).await, "stale", &invariants);
    until_messages_flow(&invariants).await;
    // From now on the open connections are dead, but are not closed.
    proxy.set(Fault::Stale);
    until_messages_flow(&invariants).await;
    traffic.end().await;
    invariants.hold().await;
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_busy_for_longer_than_the_request_timeout_keeps_its_clients() {
    let (cluster, proxy) = Cluster::start_behind_proxy().await;
    cluster.topic("busy", 1).await;
    let client = cluster
        .client_builder()
        .request_timeout(Duration::from_millis(200))
        .heartbeat(Duration::from_millis(200))
        .build()
        .await
        .unwrap();
    let invariants = Invariants::default();
    let consumer = consumer(&client, "busy", &invariants).await;
    let admin = cluster.client().await.admin();
    let connections = async || {
        let members = admin.consumer_connections("faults-consumer", None).await;
        let members = members.unwrap().connection_set;
        members
            .into_iter()
            .map(|one| one.client_addr)
            .collect::<Vec<_>>()
    };
    // The first heartbeat may time out before the broker has registered the group's topic.
    WAIT.until_async("the group is known", async || {
        admin
            .consumer_connections("faults-consumer", None)
            .await
            .is_ok()
    })
    .await;
    let before = connections().await;
    assert_eq!(before.len(), 1);
    proxy.set(Fault::Delay(Duration::from_secs(2)));
    let producer = client.producer("busy").timeout(Duration::from_millis(200));
    let producer = producer.retries(0).build().await.unwrap();
    for _ in 0..3 {
        let sent = producer.send(Message::new("busy", "late")).await;
        assert!(sent.is_err(), "{sent:?}");
    }
    proxy.set(Fault::None);
    WAIT.until_async("the client is served again", async || {
        producer.send(Message::new("busy", "now")).await.is_ok()
    })
    .await;
    assert_eq!(connections().await, before, "still the same connection");
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_continue_after_a_broker_was_killed_and_restarted() {
    let (mut cluster, proxy) = Cluster::start_behind_proxy().await;
    cluster.topic("killed", 4).await;
    let invariants = Invariants::default();
    let client = cluster.client().await;
    let consumer = consumer(&client, "killed", &invariants).await;
    let other = cluster.client().await;
    let traffic = Traffic::start(producer(&other).await, "killed", &invariants);
    for _ in 0..2 {
        until_messages_flow(&invariants).await;
        // For clients this looks like a killed broker: connections end, and answers are lost.
        proxy.set(Fault::Down);
        cluster.stop_broker().await;
        cluster.start_broker().await;
        proxy.set(Fault::None);
    }
    until_messages_flow(&invariants).await;
    traffic.end().await;
    invariants.hold().await;
    one_owner_each(std::slice::from_ref(&consumer), "killed", 4).await;
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_restarts_with_another_address_is_found() {
    let mut cluster = Cluster::start().await;
    cluster.topic("moved", 4).await;
    let invariants = Invariants::default();
    let client = cluster.client().await;
    let consumer = consumer(&client, "moved", &invariants).await;
    let other = cluster.client().await;
    let traffic = Traffic::start(producer(&other).await, "moved", &invariants);
    until_messages_flow(&invariants).await;
    let before = cluster.broker_addr();
    cluster.move_broker().await;
    assert_ne!(before, cluster.broker_addr());
    until_messages_flow(&invariants).await;
    traffic.end().await;
    invariants.hold().await;
    one_owner_each(std::slice::from_ref(&consumer), "moved", 4).await;
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_name_servers_known_topics_can_be_used() {
    let mut cluster = Cluster::start().await;
    cluster.topic("names", 2).await;
    let invariants = Invariants::default();
    let client = cluster
        .client_builder()
        .route_refresh(Duration::from_millis(100))
        .build()
        .await
        .unwrap();
    let consumer = consumer(&client, "names", &invariants).await;
    let traffic = Traffic::start(producer(&client).await, "names", &invariants);
    until_messages_flow(&invariants).await;
    cluster.stop_name_server().await;
    until_messages_flow(&invariants).await;
    // A new consumer needs a route. There is none until the name server is back and the broker has registered.
    let waiting = cluster.client().await;
    assert!(waiting.route("names").await.is_err());
    cluster.start_name_server().await;
    WAIT.until_async("the broker is there again", async || {
        waiting.route("names").await.is_ok()
    })
    .await;
    until_messages_flow(&invariants).await;
    traffic.end().await;
    invariants.hold().await;
    _ = consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_name_server_is_replaced_by_the_next() {
    let cluster = Cluster::start().await;
    cluster.topic("hole", 1).await;
    let target = cluster.name_server_addr().parse().unwrap();
    let any = "127.0.0.1:0".parse().unwrap();
    let (first, second) = (
        Proxy::start(any, target).await,
        Proxy::start(any, target).await,
    );
    let client = Client::builder()
        .name_servers(format!("{};{}", first.addr(), second.addr()))
        .request_timeout(Duration::from_millis(500))
        .build()
        .await
        .unwrap();
    for (hole, open) in [(&first, &second), (&second, &first), (&first, &second)] {
        hole.set(Fault::BlackHole);
        open.set(Fault::None);
        WAIT.until_async("the other one is asked", async || {
            client.route("hole").await.is_ok()
        })
        .await;
    }
    // The only name server, whose connection is dead but not closed.
    let alone = Client::builder()
        .name_servers(second.addr().to_string())
        .request_timeout(Duration::from_millis(500))
        .max_silence(Duration::from_secs(1))
        .build()
        .await
        .unwrap();
    WAIT.until_async("it answers", async || alone.route("hole").await.is_ok())
        .await;
    second.set(Fault::Stale);
    WAIT.until_async("it is asked on a new connection", async || {
        alone.route("hole").await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_consumers_that_start_and_stop_share_every_queue() {
    let cluster = Cluster::start().await;
    cluster.topic("churn", 16).await;
    let invariants = Invariants::default();
    let traffic = Traffic::start(
        producer(&cluster.client().await).await,
        "churn",
        &invariants,
    );
    let mut clients = Vec::new();
    let mut consumers = Vec::new();
    for n in 0..20 {
        let client = cluster.client().await;
        consumers.push(consumer(&client, "churn", &invariants).await);
        clients.push(client);
        // Every third consumer leaves again: half of them by a shutdown, half by being dropped.
        if n % 3 == 2 {
            let leaving = consumers.remove(0);
            if n % 2 == 0 {
                _ = leaving.stop().await;
            }
        }
    }
    one_owner_each(&consumers, "churn", 16).await;
    until_messages_flow(&invariants).await;
    let rest = consumers.split_off(5);
    drop(rest);
    one_owner_each(&consumers, "churn", 16).await;
    traffic.end().await;
    invariants.hold().await;
    for client in clients {
        client.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ordered_handlers_never_run_concurrently_while_queues_change_their_owner() {
    let cluster = Cluster::start().await;
    cluster.topic("orderly", 6).await;
    let invariants = Invariants::default();
    let traffic = Traffic::start(
        producer(&cluster.client().await).await,
        "orderly",
        &invariants,
    );
    let run = async |client: &Client| {
        let invariants = invariants.clone();
        reading(client, "orderly-consumer", "orderly")
            .run_ordered(move |message: Delivery| {
                let invariants = invariants.clone();
                async move {
                    invariants.begin(&message);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    invariants.end(&message);
                }
            })
            .await
            .unwrap()
    };
    let mut members = Vec::new();
    for _ in 0..4 {
        let client = cluster.client().await;
        members.push((run(&client).await, client));
        until_messages_flow(&invariants).await;
    }
    for _ in 0..3 {
        let (leaving, _) = members.remove(0);
        _ = leaving.stop().await;
        until_messages_flow(&invariants).await;
    }
    let consumers: Vec<PushConsumer> = members.iter().map(|(one, _)| one.clone()).collect();
    one_owner_each(&consumers, "orderly", 6).await;
    traffic.end().await;
    invariants.hold().await;
}
