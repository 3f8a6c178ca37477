//! Sends to topics with `dedup.window`.

use std::time::Duration;

use minimq_client::{Batching, Client, Message, MessageQueue, ProducerBuilder, TransactionState};
use minimq_protocol::body::TopicConfig;
use minimq_protocol::code::{request, response};

use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT};

fn patient(client: &Client) -> ProducerBuilder {
    client.producer("P").timeout(WAIT.0)
}

fn order(id: &str) -> Message {
    Message::new("T", "paid").dedup_id(id)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_receipt_of_a_duplicate_says_so_and_names_the_first_copy() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    let topic = TopicConfig {
        attributes: Some([("dedup.window".into(), "600".into())].into()),
        ..TopicConfig::new("T")
    };
    client
        .admin()
        .create_topic(&cluster.broker_addr(), &topic)
        .await
        .unwrap();
    let producer = patient(&client)
        .batching(Batching {
            max_messages: 3,
            linger: WAIT.0,
            ..Batching::default()
        })
        .transaction_checker(|_| async { TransactionState::Unknown });
    let producer = producer.build().await.unwrap();
    let first = producer.send(order("a")).await.unwrap();
    let again = producer.send(order("a")).await.unwrap();
    assert!(!first.is_duplicate() && again.is_duplicate());
    assert_eq!((&again.id, &again.offset_id), (&first.id, &first.offset_id));
    assert_eq!(
        (&again.queue, again.queue_offset),
        (&first.queue, first.queue_offset)
    );
    assert_eq!(again.transaction_id, None);

    let batch = producer
        .send_batch(vec![order("b"), order("a")])
        .await
        .unwrap();
    assert_eq!((batch.is_duplicate(), batch.duplicates()), (false, vec![1]));
    assert!(batch.id.ends_with(&first.id));
    let batched = async |id| producer.send_batched(order(id)).await.unwrap();
    let (old, one, two) = tokio::join!(biased; batched("a"), batched("c"), batched("d"));
    assert_eq!(old, again);
    assert!(!one.is_duplicate() && one.queue != old.queue);
    assert_eq!(two.queue_offset, one.queue_offset + 1);

    let timed = order("timed").deliver_after(Duration::from_secs(3600));
    let first = producer.send(timed.clone()).await.unwrap();
    let again = producer.send(timed).await.unwrap();
    assert!(again.is_duplicate());
    assert_eq!(again.recall_handle(), Some(first.recall_handle().unwrap()));

    producer
        .begin(order("half"))
        .await
        .unwrap()
        .commit()
        .await
        .unwrap();
    let again = WAIT
        .until_async("the commit", async || {
            producer.begin(order("half")).await.ok()
        })
        .await;
    assert!(again.receipt().is_duplicate());
}

/// Two brokers that answer every send with this code.
async fn refusing_sets(code: i32, has_window: bool) -> [Fake; 2] {
    let sets = [Fake::start("a").await, Fake::start("b").await];
    sets[0].beside(&sets[1]);
    for set in &sets {
        set.script(request::SEND_MESSAGE_V2, move |_| {
            Reply::Refusal(code, "no")
        });
        set.script(request::DESCRIBE_FOR_SDK, move |_| {
            Reply::With(Box::new(move |answer| {
                if has_window {
                    answer.with_ext("dedupWindow", "600")
                } else {
                    answer
                }
            }))
        });
    }
    sets
}

/// How many sends each broker has got, in ascending order.
fn attempts(sets: &[Fake; 2]) -> [usize; 2] {
    let mut counts = sets
        .each_ref()
        .map(|set| set.requests(request::SEND_MESSAGE_V2).len());
    counts.sort_unstable();
    counts
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_stays_with_its_set_only_after_an_uncertain_attempt_on_a_topic_with_a_window() {
    // After `SYSTEM_ERROR` the message may be stored, and after `NO_PERMISSION` it is not. `expected` is how the three
    // attempts are divided between the sets.
    for (code, has_window, expected) in [
        (response::SYSTEM_ERROR, true, [0, 3]),
        (response::SYSTEM_ERROR, false, [1, 2]),
        (response::NO_PERMISSION, true, [1, 2]),
    ] {
        for takes_fast_path in [false, true] {
            let sets = refusing_sets(code, has_window).await;
            let client = sets[0].client().await;
            let producer = patient(&client).build().await.unwrap();
            if takes_fast_path {
                producer.warm_up(&["T"]).await.unwrap();
            }
            producer.send(Message::new("T", "x")).await.unwrap_err();
            assert_eq!(attempts(&sets), expected, "{code} {has_window}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_to_a_given_queue_is_repeated_after_a_timeout_since_that_is_safe() {
    let sets = refusing_sets(response::SYSTEM_ERROR, true).await;
    let mut is_first = true;
    sets[0].script(request::SEND_MESSAGE_V2, move |_| {
        if std::mem::take(&mut is_first) {
            Reply::Wait
        } else {
            Reply::Usual
        }
    });
    // The other set has to tell about the window.
    sets[0].script(request::DESCRIBE_FOR_SDK, |_| Reply::Wait);
    let client = sets[0].client().await;
    let producer = patient(&client)
        .attempt_timeout(Duration::from_millis(200))
        .retries(100);
    let producer = producer.build().await.unwrap();
    producer
        .send_to(&MessageQueue::new("T", "a", 1), Message::new("T", "x"))
        .await
        .unwrap();
    assert!(matches!(attempts(&sets), [0, (2..)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_read_changed_and_written_back_keeps_its_window() {
    let cluster = Cluster::start().await;
    let (client, addr) = (cluster.client().await, cluster.broker_addr());
    let admin = client.admin();
    let topic = TopicConfig {
        attributes: Some([("dedup.window".into(), "600".into())].into()),
        ..TopicConfig::new("T")
    };
    admin.create_topic(&addr, &topic).await.unwrap();
    let mut read = admin.topic_config(&addr, "T").await.unwrap().unwrap();
    assert_eq!(read, topic);

    read.read_queue_nums += 1;
    admin.create_topic(&addr, &read).await.unwrap();
    assert_eq!(admin.topic_config(&addr, "T").await.unwrap(), Some(read));
}
