//! Consumers that read from slaves.

use minimq_client::{Client, Filter, Message};
use minimq_test_servers::LocalBroker;

use crate::support::applications::{counting, producer};
use crate::support::{Cluster, Seen, WAIT};

async fn send(client: &Client, count: usize) {
    let producer = producer(client, "sellers").await;
    for n in 0..count {
        let message = Message::new("orders", format!("{n}"));
        producer.send(message).await.unwrap();
    }
}

/// Waits until the slave has this many messages and their topic.
async fn until_copied(slave: &LocalBroker, count: i64) {
    WAIT.until_async("the slave has all", async || {
        let queues = slave.state().store.queues().of_topic("orders");
        let ends = queues.iter().map(|queue| queue.max_offset());
        ends.sum::<i64>() == count && slave.state().topics.contains("orders")
    })
    .await;
}

async fn messages_read_from(client: &Client, broker: &LocalBroker) -> i64 {
    let figures = client
        .admin()
        .broker_runtime(broker.running().advertised())
        .await;
    figures.unwrap()["msgGetTotalTodayNow"].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_read_from_a_slave_while_its_master_is_away() {
    let mut cluster = Cluster::start().await;
    cluster.topic("orders", 2).await;
    let mut slave = cluster.start_slave().await;
    let client = cluster.client().await;
    send(&client, 10).await;
    until_copied(&slave, 10).await;
    cluster.stop_broker().await;
    let seen = Seen::default();
    let consumer = counting(&client, "billing", "orders", Filter::all(), &seen).await;
    WAIT.until_async("all are consumed", async || seen.len() == 10)
        .await;
    _ = consumer.stop().await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_sends_consumers_that_are_far_behind_to_its_slave() {
    // With this setting every consumer counts as far behind, unless it reads the newest message.
    let settings = [
        ("slaveReadEnable", "true"),
        ("accessMessageInMemoryMaxRatio", "0"),
    ];
    let cluster = Cluster::start_with(&settings).await;
    cluster.topic("orders", 1).await;
    let mut slave = cluster.start_slave().await;
    let client = cluster.client().await;
    // More than one pull brings.
    send(&client, 300).await;
    until_copied(&slave, 300).await;
    let seen = Seen::default();
    let consumer = counting(&client, "billing", "orders", Filter::all(), &seen).await;
    WAIT.until_async("all are consumed", async || seen.len() == 300)
        .await;
    assert!(messages_read_from(&client, &slave).await > 0);
    _ = consumer.stop().await;
    slave.stop().await;
}
