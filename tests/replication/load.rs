//! Producers and consumers that go on while brokers are replaced, and what they were promised.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_client::{Client, Error, Message, Outcome, Producer, PushConsumer, StartFrom};
use minimq_protocol::message::id::OffsetId;
use minimq_testkit::{Ledger, Program};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinHandle;

use super::{WAIT, pull_when_shown};

/// Of the topic T, which `pull_all` reads.
pub(crate) const QUEUES: i32 = 3;

/// A message that a broker has taken.
#[derive(Clone, Copy)]
pub(crate) struct Taken {
    pub(crate) queue: i32,
    /// In the queue.
    pub(crate) offset: i64,
    pub(crate) number: u32,
    /// The broker that answered, and the place in its log.
    pub(crate) id: OffsetId,
    /// When it was sent and when it was answered, since the start of this machine.
    pub(crate) sent: Duration,
    pub(crate) answered: Duration,
}

impl Taken {
    /// Whether this broker answered.
    pub(crate) fn by(&self, address: &str) -> bool {
        self.id.host.to_string() == address
    }
}

/// Time since the start of this machine, the same for all processes.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

/// Waits until a count of copied messages has grown by 300. Each step has its own time limit, so a slow machine passes
/// and a stall fails.
pub(crate) fn until_more_copied(copied: impl Fn() -> usize) {
    let before = copied();
    for more in (30..=300).step_by(30) {
        WAIT.until("new messages on slaves", || copied() > before + more);
    }
}

#[derive(Default)]
pub(crate) struct Sent {
    /// Slaves have these.
    pub(crate) copied: Vec<Taken>,
    /// No slave has these yet.
    pub(crate) alone: Vec<Taken>,
    pub(crate) failures: Vec<String>,
}

/// Producers that send to each queue one message after the other, and again what was not answered.
pub(crate) struct Load {
    pub(crate) sent: Arc<Mutex<Sent>>,
    ends: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(producer: &Producer) -> Self {
        Self::slowly(producer, 0, Duration::ZERO)
    }

    /// With a pause before each message. The numbers start with `first`.
    pub(crate) fn slowly(producer: &Producer, first: u32, pause: Duration) -> Self {
        let (sent, ends) = (Arc::<Mutex<Sent>>::default(), Arc::<AtomicBool>::default());
        let tasks = (0..QUEUES).map(|queue| {
            let (producer, sent, ends) = (producer.clone(), sent.clone(), ends.clone());
            tokio::spawn(async move {
                let mut number = first;
                while !ends.load(Ordering::Relaxed) {
                    if !pause.is_zero() {
                        tokio::time::sleep(pause).await;
                    }
                    let begun = now();
                    let message = Message::new("T", number.to_string());
                    let answer = producer
                        .send_selected(message, move |_| queue as usize)
                        .await;
                    let mut sent = sent.lock();
                    let (receipt, list) = match answer {
                        Ok(receipt) => (receipt, &mut sent.copied),
                        Err(Error::Unconfirmed { receipt, .. }) => (*receipt, &mut sent.alone),
                        Err(error) => {
                            sent.failures.push(error.to_string());
                            continue;
                        }
                    };
                    list.push(Taken {
                        queue,
                        offset: receipt.queue_offset,
                        number,
                        id: receipt.offset_id.parse().unwrap(),
                        sent: begun,
                        answered: now(),
                    });
                    number += 1;
                }
            })
        });
        let tasks = tasks.collect();
        Self { sent, ends, tasks }
    }

    /// Waits until this broker has taken 300 more messages, and a slave has copied them.
    pub(crate) fn goes_on(&self, broker: &Program) {
        let copied = || {
            let sent = self.sent.lock();
            let here = sent.copied.iter();
            here.filter(|taken| taken.by(&broker.address)).count()
        };
        until_more_copied(copied);
    }

    pub(crate) async fn end(self) -> Sent {
        self.ends.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
        std::mem::take(&mut *self.sent.lock())
    }
}

/// Has one group consume everything of a topic, whoever is master.
pub(crate) struct Heard {
    bodies: Arc<Mutex<Vec<String>>>,
    consumer: PushConsumer,
}

impl Heard {
    pub(crate) async fn start(client: &Client, group: &str, topic: &str) -> Self {
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let heard = bodies.clone();
        let consumer = client
            .push_consumer(group)
            .subscribe(topic, "*")
            .start_from(StartFrom::Beginning)
            .run(move |message| {
                let body = String::from_utf8(message.body().to_vec()).unwrap();
                heard.lock().push(body);
                async { Outcome::Done }
            });
        let consumer = consumer.await.unwrap();
        Self { bodies, consumer }
    }

    pub(crate) fn has(&self, body: &str) -> bool {
        self.bodies.lock().iter().any(|one| one == body)
    }

    pub(crate) fn until(&self, wanted: &[&str]) {
        let wanted: BTreeSet<&str> = wanted.iter().copied().collect();
        WAIT.until(&format!("{wanted:?}"), || {
            let bodies = self.bodies.lock();
            let heard: BTreeSet<&str> = bodies.iter().map(String::as_str).collect();
            wanted.is_subset(&heard)
        });
    }

    /// Stops the consumer, which commits its offsets, and returns the bodies that it got.
    pub(crate) async fn end(self) -> Vec<String> {
        _ = self.consumer.stop().await;
        std::mem::take(&mut *self.bodies.lock())
    }
}

/// Checks that a broker has these messages at their places, and those of each queue in order.
pub(crate) fn check<'s>(broker: &Program, sent: impl Iterator<Item = &'s Taken>) {
    let sent: Vec<_> = sent.collect();
    let found = pull_when_shown(broker, sent.iter().map(|taken| (taken.queue, taken.offset)));
    let mut ledger = Ledger::default();
    for taken in sent {
        ledger.acknowledge(((taken.queue, taken.offset), taken.number.to_string()));
    }
    for message in found.clone() {
        ledger.deliver(message);
    }
    ledger.check();
    for queue in 0..QUEUES {
        let numbers = found.range((queue, 0)..(queue + 1, 0));
        let numbers = numbers.map(|(_, body)| body.parse::<u32>().unwrap());
        assert!(numbers.is_sorted(), "queue {queue}");
    }
}
