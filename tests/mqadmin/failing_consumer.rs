//! A consumer group that fails on some messages until it is mended.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use minimq_client::{
    Client, Delivery, Filter, Message, MessageQueue, OrderedOutcome, Outcome, PushConsumer,
    StartFrom,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, name};
use tokio::runtime::Runtime;

use super::support::{Lab, WAIT, runtime};

/// What the handler does with a body that begins with `bad`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Rejects,
    Hangs,
    FailsInOrder,
}

#[derive(Default)]
struct State {
    is_mended: AtomicBool,
    consumed: Mutex<Vec<String>>,
}

impl State {
    fn consumes(&self, message: &Delivery) -> bool {
        let body = String::from_utf8_lossy(message.body()).into_owned();
        let works = !body.starts_with("bad") || self.is_mended.load(Ordering::SeqCst);
        self.consumed.lock().unwrap().extend(works.then_some(body));
        works
    }
}

pub(crate) struct Service {
    state: Arc<State>,
    consumer: PushConsumer,
    pub(crate) client: Client,
    runtime: Runtime,
}

impl Service {
    pub(crate) fn start(lab: &Lab, group: &str, topic: &str, fault: Fault) -> Self {
        let (runtime, state) = (runtime(), Arc::<State>::default());
        let seen = state.clone();
        let (client, consumer) = runtime.block_on(async {
            let client = Client::connect(lab.name_server()).await.unwrap();
            let builder = client
                .push_consumer(group)
                .subscribe(topic, Filter::all())
                .start_from(StartFrom::Beginning)
                .drain(std::time::Duration::from_millis(100));
            let consumer = match fault {
                Fault::FailsInOrder => {
                    let handler = move |message| {
                        std::future::ready(match seen.consumes(&message) {
                            true => OrderedOutcome::Done,
                            false => OrderedOutcome::Suspend,
                        })
                    };
                    builder.run_ordered(handler).await
                }
                _ => {
                    let handler = move |message| {
                        let works = seen.consumes(&message);
                        async move {
                            match fault {
                                _ if works => Outcome::Done,
                                Fault::Rejects => Outcome::Reject,
                                _ => std::future::pending().await,
                            }
                        }
                    };
                    builder.run(handler).await
                }
            };
            (client, consumer.unwrap())
        });
        Self {
            state,
            consumer,
            client,
            runtime,
        }
    }

    pub(crate) fn mend(&self) {
        self.state.is_mended.store(true, Ordering::SeqCst);
    }

    pub(crate) fn consumed(&self) -> Vec<String> {
        self.state.consumed.lock().unwrap().clone()
    }

    /// Waits until it has consumed this body so often.
    pub(crate) fn gets(&self, body: &str, times: usize) {
        let count = || self.consumed().iter().filter(|one| *one == body).count();
        WAIT.until(body, || count() >= times);
    }

    pub(crate) fn stop(self) {
        self.runtime.block_on(async {
            self.consumer.stop().await.unwrap();
            self.client.shutdown().await;
        });
    }
}

/// Sends messages to a queue. Each has its body as its key.
pub(crate) fn fill(lab: &Lab, (topic, broker, id): (&str, &str, i32), tag: &str, bodies: &[&str]) {
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let producer = client.producer("fillers").build().await.unwrap();
        let queue = MessageQueue::new(topic, broker, id);
        for body in bodies {
            let message = Message::new(topic, (*body).to_owned()).key(*body).tag(tag);
            producer.send_to(&queue, message).await.unwrap();
        }
        client.shutdown().await;
    });
}

/// Stores a dead letter with any properties, also those that only brokers and consumers set.
pub(crate) async fn bury(client: &Client, broker: &str, group: &str, properties: &[(&str, &str)]) {
    let pairs = properties.iter();
    let properties: String = pairs
        .map(|(name, value)| format!("{name}\u{1}{value}\u{2}"))
        .collect();
    let mut send = Command::request(request::SEND_MESSAGE)
        .with_ext("producerGroup", "buriers")
        .with_ext("topic", &name::dlq_topic(group))
        .with_ext("defaultTopic", name::AUTO_CREATE_TOPIC)
        .with_ext("properties", &properties)
        .with_body("x");
    for field in [
        "defaultTopicQueueNums",
        "queueId",
        "sysFlag",
        "bornTimestamp",
        "flag",
    ] {
        send.ext.push(field, "0");
    }
    let answer = client.admin().raw(broker, send).await.unwrap();
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
}

/// Waits until a group has so many dead letters, and returns their list.
pub(crate) fn dead_letters(lab: &Lab, group: &str, total: usize) -> Vec<serde_json::Value> {
    WAIT.until(&format!("{total} dead letters of {group}"), || {
        let run = lab.line(&format!("dlq list {group} --max 1000 -o json"));
        let list: serde_json::Value = serde_json::from_str(&run.out).ok()?;
        let letters = list["letters"].as_array()?;
        (list["total"] == total && letters.len() == total).then(|| letters.clone())
    })
}
