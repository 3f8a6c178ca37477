//! An operator's first questions have their answers with 10,000 topics and 1,000 groups. Times are printed, and not
//! asserted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt};
use minimq_client::{Client, Filter, Message, MessageQueue, Producer};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{SendMessageRequest, SendMessageRequestV2};
use serde_json::json;
use tokio::runtime::Runtime;

use super::support::{Lab, WAIT};
use super::terminal::on_terminal;
use crate::console::scene::Console;

const TOPICS: usize = 10_000;
const GROUPS: usize = 1_000;
/// The other groups have no members, and are behind in ten topics each.
const RUNNING_GROUPS: usize = 100;
/// The number of the topic with the largest message.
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

/// Gives each topic one message and one group. A producer would go on refreshing the routes of all topics, so this
/// makes its own requests.
async fn populate(client: &Client, broker: &str) {
    let admin = &client.admin().timeout(WAIT.0);
    let remoting = &minimq_remoting::Client::new(Default::default()).unwrap();
    let call = &|command: Command| async move {
        let answer = remoting.call(broker, command, WAIT.0).await.unwrap();
        assert_eq!(answer.code, response::SUCCESS, "{answer:?}");
    };
    let groups = Vec::from_iter((0..GROUPS).map(|number| json!({ "groupName": group(number) })));
    let list = json!({ "groupConfigList": groups }).to_string();
    call(
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST)
            .with_body(list.into_bytes()),
    )
    .await;
    let topics = Vec::from_iter((0..TOPICS).map(|number| {
        json!({ "topicName": topic(number), "readQueueNums": 8, "writeQueueNums": 8, "perm": 6 })
    }));
    for batch in topics.chunks(1_000) {
        let list = json!({ "topicConfigList": batch }).to_string();
        call(Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(list.into_bytes()))
            .await;
    }
    let fill = |number: usize| async move {
        let (name, key) = (topic(number), format!("KEYS\u{1}order-{number}"));
        let header = SendMessageRequest {
            producer_group: "P",
            topic: &name,
            default_topic: "TBW102",
            properties: Some(&key),
            ..SendMessageRequest::default()
        };
        let body = vec![b'x'; if number == LARGEST { 3 << 20 } else { 100 }];
        call(
            Command::request_with(request::SEND_MESSAGE_V2, &SendMessageRequestV2(header))
                .with_body(body),
        )
        .await;
        admin
            .set_consumer_offset(broker, &group(number), &queue(number), 0)
            .await
            .unwrap();
    };
    stream::iter(0..TOPICS).for_each_concurrent(64, fill).await;
    WAIT.until_async("the routes", async || {
        admin.topic_route(&topic(TOPICS - 1)).await.is_ok()
    })
    .await;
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
        let client = Client::connect(lab.name_server()).await.unwrap();
        populate(&client, lab.broker(0)).await;
        let mut members = Vec::new();
        for number in 0..RUNNING_GROUPS {
            let member = client
                .push_consumer(group(number))
                .subscribe(topic(number), Filter::all());
            members.push(member.run(|_| async {}).await.unwrap());
        }
        let producer = client.producer("P").timeout(WAIT.0).build().await;
        (producer.unwrap(), members)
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
        // A page waits only 4 s for the figures, which an unoptimised broker on a busy machine may exceed.
        let page = WAIT.until(&format!("all figures on {path}"), || {
            let page = measure(&runtime, &producer, path, || {
                runtime.block_on(console.page(path))
            });
            (!page.contains("did not send all figures")).then_some(page)
        });
        assert!(page.contains(expected), "{path}: {page}");
    }
}
