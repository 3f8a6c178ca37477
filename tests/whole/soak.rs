//! A long test with consumers that crash, and consumers that stop and return later. Every group gets every acknowledged
//! message, and the broker's memory does not grow.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use minimq_client::{Client, Delivery, Filter, Message, PushConsumer, StartFrom};
use minimq_protocol::body::TopicConfig;
use minimq_testkit::Ledger;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::roles::soak_or;
use super::start_cluster;
use super::traffic::{WAIT, connect, producer};

const TOPIC: &str = "soak";
/// How much the broker's memory may grow from the first half of the test to the second.
const SLACK_KIB: u64 = 8 * 1024;
/// Number of producers. Each waits for the answer and pauses before it sends its next message.
const SENDERS: u64 = 4;

type SharedLedger = Arc<Mutex<Ledger<u64>>>;

#[derive(Clone, Copy)]
enum Leaves {
    /// They stay until the end.
    Not,
    /// Like a killed process: without unregistering, and without committing their progress.
    Crashing,
    /// They stop properly, and the group has no member for a while.
    Lagging,
}

/// A consumer group that has at most one member at a time.
struct Group {
    ledger: SharedLedger,
    stop: Arc<AtomicBool>,
    /// How many members have left so far.
    lives: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Group {
    fn start(name: &'static str, leaves: Leaves, name_server: &str) -> Self {
        let (ledger, stop) = (SharedLedger::default(), Arc::<AtomicBool>::default());
        let lives = Arc::<AtomicU64>::default();
        let thread = std::thread::spawn({
            let (ledger, stop, lives) =
                (Arc::clone(&ledger), Arc::clone(&stop), Arc::clone(&lives));
            let name_server = name_server.to_owned();
            move || {
                while !live(name, leaves, &name_server, &ledger, &stop) {
                    lives.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self {
            ledger,
            stop,
            lives,
            thread,
        }
    }
}

/// Runs one member of a group on threads of its own, until it leaves. Returns whether it was the last.
fn live(
    name: &'static str,
    leaves: Leaves,
    name_server: &str,
    ledger: &SharedLedger,
    stop: &AtomicBool,
) -> bool {
    let (up, down) = match leaves {
        Leaves::Not => (Duration::MAX, Duration::ZERO),
        // Long enough for the new member to get the queues that the crashed one had locked.
        Leaves::Crashing => (Duration::from_secs(5), Duration::ZERO),
        Leaves::Lagging => (Duration::from_secs(1), Duration::from_secs(2)),
    };
    let runtime = Runtime::new().unwrap();
    let begin = Instant::now();
    let (client, consumer) = runtime.block_on(async {
        let client = connect(name_server).await;
        let consumer = member(&client, name, ledger).await;
        while begin.elapsed() < up && !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        (client, consumer)
    });
    let last = stop.load(Ordering::Relaxed);
    if matches!(leaves, Leaves::Crashing) && !last {
        // This ends its tasks and closes its sockets before it can unregister.
        runtime.shutdown_timeout(Duration::from_secs(10));
        drop((client, consumer));
    } else {
        runtime.block_on(async {
            _ = consumer.stop().await;
            client.shutdown().await;
        });
        drop((client, consumer));
    }
    let away = Instant::now();
    while away.elapsed() < down && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(20));
    }
    last
}

async fn member(client: &Client, group: &str, ledger: &SharedLedger) -> PushConsumer {
    let ledger = ledger.clone();
    client
        .push_consumer(group)
        .subscribe(TOPIC, Filter::all())
        .start_from(StartFrom::Beginning)
        .run(move |message: Delivery| {
            let number = String::from_utf8_lossy(message.body());
            let number = number.trim_start().parse().unwrap();
            ledger.lock().deliver(number);
            async { Ok::<_, Infallible>(()) }
        })
        .await
        .unwrap()
}

/// Memory of a process without files (`RssAnon`), KiB.
fn rss_anon(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:"));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    number.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a soak; .ci/run full runs it"]
async fn groups_get_every_message_although_consumers_crash_and_pause_and_broker_memory_stays_constant()
 {
    let mut cluster = start_cluster("a");
    let name_server = &cluster.name_servers();
    let client = connect(name_server).await;
    let config = TopicConfig {
        read_queue_nums: 4,
        write_queue_nums: 4,
        ..TopicConfig::new(TOPIC)
    };
    let broker = &*cluster.program("a");
    let admin = client.admin();
    admin.create_topic(&broker.address, &config).await.unwrap();

    let acknowledged = Arc::<Mutex<Vec<u64>>>::default();
    let stop = Arc::new(AtomicBool::new(false));
    let mut senders = Vec::new();
    for first in 0..SENDERS {
        let producer = producer(&client, &format!("soak-producer-{first}")).await;
        let (acknowledged, stop) = (acknowledged.clone(), stop.clone());
        senders.push(tokio::spawn(async move {
            let mut number = first;
            while !stop.load(Ordering::Relaxed) {
                let message = Message::new(TOPIC, format!("{number:200}"));
                if producer.send(message).await.is_ok() {
                    acknowledged.lock().push(number);
                }
                number += SENDERS;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }));
    }
    let groups = [
        Group::start("steady", Leaves::Not, name_server),
        Group::start("crashing", Leaves::Crashing, name_server),
        Group::start("lagging", Leaves::Lagging, name_server),
    ];
    WAIT.until_async("every group gets messages", async || {
        groups
            .iter()
            .all(|group| !group.ledger.lock().delivered().is_empty())
    })
    .await;

    let (length, begin) = (soak_or(20), Instant::now());
    // The peak of the broker's memory in each half of the test.
    let mut most = [0; 2];
    while begin.elapsed() < length {
        let half = usize::from(begin.elapsed() > length / 2);
        most[half] = most[half].max(rss_anon(broker.pid()));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    stop.store(true, Ordering::Relaxed);
    for sender in senders {
        sender.await.unwrap();
    }
    let acknowledged = acknowledged.lock().clone();
    for group in &groups {
        for &number in &acknowledged {
            group.ledger.lock().acknowledge(number);
        }
    }
    WAIT.attempt_async(async || groups.iter().all(|group| group.ledger.lock().is_complete()))
        .await;
    for group in &groups {
        group.ledger.lock().check();
    }
    let lives = groups
        .each_ref()
        .map(|group| group.lives.load(Ordering::Relaxed));
    println!(
        "{} messages, lives {lives:?}, the broker's RssAnon {} and {} KiB",
        acknowledged.len(),
        most[0],
        most[1]
    );
    // The crashing and the lagging group must have replaced their members.
    assert!(lives[1] > 1 && lives[2] > 1, "{lives:?}");
    assert!(
        most[1] <= most[0] + SLACK_KIB,
        "the broker's own memory grew from {} to {} KiB",
        most[0],
        most[1]
    );
    for group in &groups {
        group.stop.store(true, Ordering::Relaxed);
    }
    for group in groups {
        group.thread.join().unwrap();
    }
    client.shutdown().await;
}
