//! Topics change and brokers come and go, and no message is skipped or leaves its order.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{Client, Error, Message, MessageQueue, Producer, StartFrom};
use minimq_protocol::body::TopicConfig;

use crate::support::applications::{producer, reading, writing};
use crate::support::{Cluster, Seen, WAIT};

const TOPIC: &str = "orders";
const OFTEN: Duration = Duration::from_millis(100);

/// No queue with messages counts as being in memory, so no rule for young topics hides a skipped message.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start_with(&[("accessMessageInMemoryMaxRatio", "0")]).await;
    cluster.topic(TOPIC, 1).await;
    let client = cluster
        .client_builder()
        .route_refresh(OFTEN)
        .build()
        .await
        .unwrap();
    (cluster, client)
}

/// Returns when the message is in its queue.
async fn send(client: &Client, producer: &Producer, queue: &MessageQueue, body: &str) {
    let message = Message::new(TOPIC, body.to_owned());
    let send = async || producer.send_to(queue, message.clone()).await.ok();
    let sent = WAIT.until_async("the queue takes messages", send).await;
    let is_there = async || {
        client
            .admin()
            .max_offset(queue)
            .await
            .is_ok_and(|end| end > sent.queue_offset)
    };
    WAIT.until_async("the message is in its queue", is_there)
        .await;
}

async fn until_seen(seen: &Seen, body: &str) {
    WAIT.until_async(body, async || seen.count(body) > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_an_empty_queue_gets_what_was_sent_while_it_was_away() {
    let (_cluster, client) = start().await;
    let (seen, queue) = (Seen::default(), MessageQueue::new(TOPIC, "broker-a", 0));
    let run = || {
        reading(&client, "billing", TOPIC)
            .start_from(StartFrom::End)
            .run(writing(&seen))
    };
    let consumer = run().await.unwrap();
    WAIT.until_async("it has the queue", async || {
        consumer.assignment().contains(&queue)
    })
    .await;
    _ = consumer.stop().await;
    send(
        &client,
        &producer(&client, "shop").await,
        &queue,
        "meanwhile",
    )
    .await;
    let stored = client.admin().consumer_offset("billing", &queue).await;
    assert_eq!(stored.unwrap(), Some(0));
    let _consumer = run().await.unwrap();
    until_seen(&seen, "meanwhile").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_consumer_gets_all_of_a_topic_that_was_made_again() {
    // The new topic ends before, at, or behind the consumer's offset in the old one.
    let cases = [(2, false), (3, false), (5, false), (5, true)];
    join_all(cases.map(async |(count, broadcast)| {
        let (cluster, client) = start().await;
        let (seen, queue) = (Seen::default(), MessageQueue::new(TOPIC, "broker-a", 0));
        let producer = producer(&client, "shop").await;
        let consumer = reading(&client, "billing", TOPIC)
            .broadcast(broadcast)
            .commit_every(OFTEN);
        let consumer = consumer
            .rebalance_every(OFTEN)
            .run(writing(&seen))
            .await
            .unwrap();
        for body in ["old 0", "old 1", "old 2"] {
            send(&client, &producer, &queue, body).await;
            until_seen(&seen, body).await;
        }
        let admin = client.admin();
        admin
            .delete_topic_at_broker(&cluster.broker_addr(), TOPIC)
            .await
            .unwrap();
        cluster.topic(TOPIC, 1).await;
        let bodies: Vec<_> = (0..count)
            .map(|n| format!("new {n} of {count}, broadcast: {broadcast}"))
            .collect();
        for body in &bodies {
            send(&client, &producer, &queue, body).await;
        }
        for body in &bodies {
            until_seen(&seen, body).await;
        }
        if !broadcast {
            let is_stored =
                async || admin.consumer_offset("billing", &queue).await.unwrap() == Some(count);
            WAIT.until_async("its offset in the new topic", is_stored)
                .await;
        }
        _ = consumer.stop().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_queue_or_broker_is_read_from_the_beginning() {
    let added = [("broker-a", 1), ("broker-b", 0)];
    let cases = added
        .into_iter()
        .flat_map(|added| ["stopped", "running", "broadcasting"].map(|how| (added, how)));
    let checks = cases.map(|((broker, queue_id), how)| async move {
        let (mut cluster, client) = start().await;
        let (seen, first) = (Seen::default(), MessageQueue::new(TOPIC, "broker-a", 0));
        let producer = producer(&client, "shop").await;
        let run = || {
            let consumer = reading(&client, "billing", TOPIC).start_from(StartFrom::End);
            consumer
                .broadcast(how == "broadcasting")
                .rebalance_every(OFTEN)
                .run(writing(&seen))
        };
        send(&client, &producer, &first, "before the group").await;
        let mut consumer = run().await.unwrap();
        WAIT.until_async("it has the queue", async || {
            consumer.assignment().contains(&first)
        })
        .await;
        send(&client, &producer, &first, "first").await;
        until_seen(&seen, "first").await;
        if how == "stopped" {
            _ = consumer.stop().await;
        }

        if broker == "broker-b" {
            cluster.start_second_broker().await;
        }
        let admin = client.admin();
        let find = async || {
            admin
                .cluster_info()
                .await
                .ok()?
                .broker_addr_table
                .remove(broker)?
                .broker_addrs
                .remove(&0)
        };
        let address = WAIT.until_async("the broker is known", find).await;
        let set_queues = async |read_queue_nums| {
            let config = TopicConfig {
                read_queue_nums,
                write_queue_nums: queue_id + 1,
                ..TopicConfig::new(TOPIC)
            };
            admin.create_topic(&address, &config).await.unwrap();
        };
        // The queue becomes writable first, so that it already has a message when consumers find it.
        set_queues(queue_id).await;
        let body = format!("at {broker}, {how}");
        send(
            &client,
            &producer,
            &MessageQueue::new(TOPIC, broker, queue_id),
            &body,
        )
        .await;
        set_queues(queue_id + 1).await;
        if how == "stopped" {
            let has_both = async || {
                client
                    .route(TOPIC)
                    .await
                    .unwrap()
                    .data
                    .queue_datas
                    .iter()
                    .map(|one| one.read_queue_nums)
                    .sum::<i32>()
                    == 2
            };
            WAIT.until_async("the route has both queues", has_both)
                .await;
            consumer = run().await.unwrap();
        }
        until_seen(&seen, &body).await;
        assert_eq!(seen.count("before the group"), 0);
        _ = consumer.stop().await;
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_waits_for_its_broker_or_fails() {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    cluster.topic(TOPIC, 2).await;
    let client = cluster
        .client_builder()
        .route_refresh(OFTEN)
        .build()
        .await
        .unwrap();
    let producer = |group: &str, timeout| client.producer(group).timeout(timeout).build();
    let patient = producer("patient", WAIT.0).await.unwrap();
    let hasty = producer("hasty", Duration::from_millis(500)).await.unwrap();
    let send = async |producer: &Producer, key: &str| {
        let sent = producer.send_keyed(key, Message::new(TOPIC, "x")).await?;
        Ok::<_, Error>((sent.queue.broker_name, sent.queue.queue_id))
    };
    let (near, far) = (("broker-a".to_owned(), 1), ("broker-b".to_owned(), 1));
    // The hashes of "1" and "3" are 49 and 51, which select the second and the last of the four queues.
    assert_eq!(send(&patient, "3").await.unwrap(), far);
    assert_eq!(
        WAIT.until_async("a send", async || send(&hasty, "3").await.ok())
            .await,
        far
    );

    cluster.stop_second_broker().await;
    let is_gone = async || client.route(TOPIC).await.unwrap().each_broker().count() == 1;
    WAIT.until_async("the route lacks the broker", is_gone)
        .await;
    let meanwhile = async {
        assert_eq!(send(&patient, "1").await.unwrap(), near);
        send(&hasty, "3").await.unwrap_err();
        // A producer that has never seen the second broker knows its queues too.
        let late_client = cluster.client_builder().build().await.unwrap();
        let late = late_client
            .producer("late")
            .timeout(Duration::from_millis(500));
        let late = late.build().await.unwrap();
        let error = send(&late, "3").await.unwrap_err();
        assert!(error.never_sent(), "{error}");
        cluster.start_second_broker().await;
    };
    let (waited, ()) = tokio::join!(send(&patient, "3"), meanwhile);
    assert_eq!(waited.unwrap(), far);
}
