//! The API for programs without tokio.

use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use minimq_client::blocking::{Client, Consumer};
use minimq_client::{
    Admin, ConsumerEvent, ConsumerState, Error, Filter, Message, PullConsumerBuilder, StartFrom,
};
use tokio::runtime::Runtime;

use crate::support::scene::Scene;
use crate::support::{Cluster, WAIT};

/// A cluster with the topic `jobs` of one queue. The test's own thread is outside of the runtime, which has to be
/// dropped last.
fn cluster() -> (Runtime, Cluster, Admin) {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start());
    servers.block_on(cluster.topic("jobs", 1));
    let admin = servers.block_on(cluster.client()).admin();
    (servers, cluster, admin)
}

fn jobs(settings: PullConsumerBuilder) -> PullConsumerBuilder {
    let settings = settings.subscribe("jobs", Filter::all());
    settings.start_from(StartFrom::Beginning)
}

fn job(body: &'static str) -> Message {
    Message::new("jobs", body)
}

fn next(consumer: &Consumer) -> minimq_client::Received {
    let next = consumer.next_within(Duration::from_secs(40));
    next.unwrap().expect("a message")
}

async fn committed(admin: &Admin) -> i64 {
    let stats = admin.consume_stats("workers", Some("jobs")).await;
    let queues = stats.unwrap_or_default().offset_table;
    queues.values().map(|one| one.consumer_offset).sum()
}

#[test]
fn a_new_group_starts_at_the_beginning_unless_it_asks_for_the_end() {
    let servers = Runtime::new().unwrap();
    let scene = servers.block_on(Scene::start(1, 0..1));
    let client = Client::new(scene.cluster.client_builder()).unwrap();
    let subscribed = |settings: PullConsumerBuilder| settings.subscribe("T", "*");
    let whole = client.consumer("whole", subscribed).unwrap();
    let at_end = |settings| subscribed(settings).start_from(StartFrom::End);
    let late = client.consumer("late", at_end).unwrap();
    servers.block_on(scene.send(1..2));
    for (consumer, first) in [(whole, "0"), (late, "1")] {
        let message = next(&consumer);
        assert_eq!(message.body(), first);
        message.ack();
    }
}

#[test]
fn a_drop_commits_what_was_acknowledged_and_leaves_the_group() {
    let (servers, cluster, admin) = cluster();
    let client = Client::new(cluster.client_builder()).unwrap();
    let producer = client.producer("senders", |same| same).unwrap();
    producer.send(job("a")).unwrap();
    producer.send_keyed("key", job("b")).unwrap();
    producer.send_batch(vec![job("c"), job("d")]).unwrap();

    let rarely = |settings| jobs(settings).commit_every(Duration::from_secs(3600));
    let consumer = client.consumer("workers", rarely).unwrap();
    drop((client, producer));
    next(&consumer).ack();
    consumer.commit().unwrap();
    assert_eq!(servers.block_on(committed(&admin)), 1);
    next(&consumer).ack();
    assert_eq!(&next(&consumer).body()[..], b"c");
    drop(consumer);
    assert_eq!(servers.block_on(committed(&admin)), 2);
    let members = servers.block_on(admin.consumer_ids("workers", Some(&cluster.broker_addr())));
    assert!(members.is_err(), "{members:?}");
}

#[test]
fn heartbeats_and_commits_go_on_while_the_program_makes_no_call() {
    let (servers, mut cluster, admin) = cluster();
    let client = Client::new(cluster.client_builder()).unwrap();
    let producer = client.producer("senders", |same| same).unwrap();
    producer.send(job("a")).unwrap();
    let often = |settings| jobs(settings).commit_every(Duration::from_millis(50));
    let consumer = client.consumer("workers", often).unwrap();
    next(&consumer).ack();
    servers.block_on(async {
        WAIT.until_async("the commit", async || committed(&admin).await == 1)
            .await;
        cluster.stop_broker().await;
        cluster.start_broker().await;
        let known = async || admin.consumer_ids("workers", None).await.is_ok();
        WAIT.until_async("the heartbeat", known).await;
    });
}

#[test]
fn a_shutdown_ends_the_iteration_of_another_thread() {
    let (_servers, cluster, _) = cluster();
    let client = Client::new(cluster.client_builder()).unwrap();
    let consumer = client.consumer("workers", jobs).unwrap();
    assert!(consumer.next_within(Duration::ZERO).unwrap().is_none());
    std::thread::scope(|threads| {
        let reader = threads.spawn(|| consumer.iter().count());
        consumer.stop().unwrap();
        assert_eq!(reader.join().unwrap(), 0);
    });
    let after = consumer.next_within(Duration::MAX);
    assert!(matches!(after, Err(Error::Closed)), "{after:?}");
}

#[test]
fn it_works_inside_of_a_runtime() {
    let (_servers, cluster, _) = cluster();
    let own = tokio::runtime::Builder::new_current_thread().build();
    own.unwrap().block_on(async {
        let client = Client::connect(cluster.name_server_addr()).unwrap();
        let producer = client.producer("senders", |same| same).unwrap();
        producer.send(job("a")).unwrap();
        next(&client.consumer("workers", jobs).unwrap()).ack();
        assert!(client.producer("no blanks", |same| same).is_err());
    });
}

#[test]
fn a_call_from_a_callback_is_refused_instead_of_waiting_for_ever() {
    let (_servers, cluster, _) = cluster();
    let client = Client::new(cluster.client_builder()).unwrap();
    let producer = Arc::new(client.producer("senders", |same| same).unwrap());
    let (calling, (tell, told)) = (Arc::downgrade(&producer), mpsc::channel());
    let once = OnceLock::new();
    let callback = move |_: &str, _: &[_]| {
        once.get_or_init(|| tell.send(calling.upgrade().unwrap().send(job("a"))).is_ok());
    };
    let _consumer = client.consumer("workers", |settings| jobs(settings).on_assignment(callback));
    let error = told.recv_timeout(Duration::from_secs(40)).unwrap();
    assert!(error.unwrap_err().to_string().contains("another thread"));
}

#[test]
fn a_blocking_consumer_says_how_it_is() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let scene = runtime.block_on(Scene::start(1, 0..0));
    let client = Client::connect(scene.cluster.name_server_addr()).unwrap();
    let consumer = client
        .consumer("G", |builder| builder.subscribe("T", "*"))
        .unwrap();
    consumer.ready().unwrap();
    assert!(consumer.status().is_ready());
    let events = consumer.events();
    consumer.stop().unwrap();
    assert!(matches!(
        events.last(),
        Some(Ok(ConsumerEvent::State(ConsumerState::Stopped)))
    ));
}
