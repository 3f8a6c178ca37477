//! An operator's first questions have their answers with 10,000 topics and 1,000 groups. Times are printed, and not asserted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt};
use minimq_client::{Client, Filter, Message, MessageQueue, Producer};
use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use tokio::runtime::Runtime;

use super::support::{Lab, WAIT};
use super::terminal::on_terminal;
use crate::console::scene::Console;

const TOPICS: usize = 10_000;
const GROUPS: usize = 1_000;
/// The other groups have no members, and are behind in ten topics each.
const RUNNING_GROUPS: usize = 100;
const LARGEST: usize = 7_777;

fn topic(number: usize) -> String {
    format!("topic-{number:04}")
}

fn group(number: usize) -> String {
    format!("group-{:03}", number % GROUPS)
}

fn queue(number: usize) -> MessageQueue {
    MessageQueue::new(topic(number), "broker-a", 0)
}

/// Gives each topic one message and one group.
async fn populate(client: &Client, producer: &Producer, broker: &str) {
    let admin = &client.admin().timeout(WAIT.0);
    for number in 0..GROUPS {
        admin
            .create_group(broker, &SubscriptionGroupConfig::new(group(number)))
            .await
            .unwrap();
    }
    let create = |number| async move {
        admin
            .create_topic(broker, &TopicConfig::new(topic(number)))
            .await
            .unwrap();
    };
    stream::iter(0..TOPICS)
        .for_each_concurrent(64, create)
        .await;
    WAIT.until_async("the routes", async || {
        admin.topic_route(&topic(TOPICS - 1)).await.is_ok()
    })
    .await;
    for number in 0..TOPICS {
        let body = vec![b'x'; if number == LARGEST { 3 << 20 } else { 100 }];
        let message = Message::new(topic(number), body).key(format!("order-{number}"));
        producer.send_to(&queue(number), message).await.unwrap();
        admin
            .set_consumer_offset(broker, &group(number), &queue(number), 0)
            .await
            .unwrap();
    }
}

/// Prints how long `ask` takes, and how long the sends take that go on meanwhile.
fn measure<T>(runtime: &Runtime, producer: &Producer, name: &str, ask: impl FnOnce() -> T) -> T {
    let is_done = Arc::new(AtomicBool::new(false));
    let sending = runtime.spawn(send_until(producer.clone(), is_done.clone()));
    let start = Instant::now();
    let answer = ask();
    let time = start.elapsed();
    is_done.store(true, Ordering::Relaxed);
    let mut sends = runtime.block_on(sending).unwrap();
    sends.sort();
    let [median, p99, max] = [50, 99, 100].map(|percent| sends[(sends.len() - 1) * percent / 100]);
    println!(
        "{name:32} {time:>9.2?}   {:5} sends: median {median:.1?}, p99 {p99:.1?}, max {max:.1?}",
        sends.len()
    );
    answer
}

async fn send_until(producer: Producer, is_done: Arc<AtomicBool>) -> Vec<Duration> {
    let mut times = Vec::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    while times.is_empty() || !is_done.load(Ordering::Relaxed) {
        ticks.tick().await;
        let start = Instant::now();
        producer
            .send_to(&queue(0), Message::new(topic(0), "x"))
            .await
            .unwrap();
        times.push(start.elapsed());
    }
    times
}

#[test]
#[ignore = "takes long without optimisation; .ci/run full runs it"]
fn four_answers_with_more_than_a_thousand_topics_and_groups() {
    let (lab, runtime) = (Lab::start(&[], 1), Runtime::new().unwrap());
    let (producer, _members) = runtime.block_on(async {
        let connect = async || Client::connect(lab.name_server()).await.unwrap();
        let producer = async |client: &Client| {
            client
                .producer("P")
                .compress_from(usize::MAX)
                .timeout(WAIT.0)
                .build()
                .await
                .unwrap()
        };
        // This client would go on refreshing the routes of all topics.
        let loader = connect().await;
        populate(&loader, &producer(&loader).await, lab.broker(0)).await;
        loader.shutdown().await;
        let (client, mut members) = (connect().await, Vec::new());
        for number in 0..RUNNING_GROUPS {
            let member = client
                .push_consumer(group(number))
                .subscribe(topic(number), Filter::all());
            members.push(member.run(|_| async {}).await.unwrap());
        }
        (producer(&client).await, members)
    });
    lab.stored(&topic(TOPICS - 1), 1);
    measure(&runtime, &producer, "no question", || {
        std::thread::sleep(Duration::from_secs(2))
    });

    for (line, expected) in [
        ("cluster health", "The broker runs. Sends work"),
        ("group list", "group-999"),
        ("topic top", "topic-7777"),
        ("topic list", "topic-7777"),
        ("topic search --key order-4321", "topic-4321"),
    ] {
        let (status, text) = measure(&runtime, &producer, line, || {
            on_terminal(
                lab.name_server(),
                &format!("{line} --timeout 120"),
                "",
                true,
            )
        });
        assert!(
            status == 0 && text.contains(expected),
            "{line}: {status} {text:.3000}"
        );
    }
    let console = Console::for_crowd(lab.name_server());
    for (path, expected) in [
        ("/", "The broker runs. Sends work"),
        ("/groups?sort=lag", "1,000 groups"),
        ("/topics?sort=size", "topic-7777"),
        ("/find?key=order-4321", "topic-4321"),
    ] {
        let page = measure(&runtime, &producer, path, || {
            runtime.block_on(console.page(path))
        });
        assert!(page.contains(expected), "{path}: {page}");
    }
}
