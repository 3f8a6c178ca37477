//! Every acknowledged message is delivered: with synchronous flush, when the log begins a new file, and when consumers
//! crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_testkit::wait::until_async;
use parking_lot::Mutex;

use super::invariants::GroupLedgers;
use super::support::Harness;
use super::support::wire::*;

const QUEUES: i32 = 4;

/// Sends `count` messages, and stops early if its connection ends.
async fn produce(
    addr: std::net::SocketAddr,
    name: String,
    count: usize,
    len: usize,
    ledger: Arc<Mutex<GroupLedgers>>,
) {
    const IN_FLIGHT: usize = 16;
    let mut wire = Wire::connect(addr).await;
    let mut under_way = std::collections::HashMap::new();
    // Answers that wait for a flush may overtake each other. The ledger checks the order of the sends, so it gets them
    // in that order.
    let mut answered = std::collections::BTreeMap::new();
    let record = |(queue, offset, body): (i32, i64, String)| {
        let queue = ("T".to_owned(), queue);
        ledger.lock().acknowledged(&name, &queue, offset, &body);
    };
    let (mut sent, mut recorded) = (0, 0);
    loop {
        while sent < count && under_way.len() < IN_FLIGHT {
            let queue = sent as i32 % QUEUES;
            let mut body = format!("{name}-{sent}-");
            body.push_str(&"x".repeat(len.saturating_sub(body.len())));
            let opaque = wire
                .write(&Send::new("T", queue, body.as_bytes()).command())
                .await;
            under_way.insert(opaque, (sent, queue, body));
            sent += 1;
        }
        if under_way.is_empty() {
            return;
        }
        let Some(answer) = wire.next().await else {
            return answered.into_values().for_each(record);
        };
        let (place, queue, body) = under_way.remove(&answer.opaque).expect("asked for");
        ok(&answer);
        answered.insert(place, (queue, number(&answer, "queueOffset"), body));
        while let Some(next) = answered.remove(&recorded) {
            record(next);
            recorded += 1;
        }
    }
}

/// Pulls every queue to its end over one connection.
async fn drain(broker: &Harness, group: &str, ledger: &Mutex<GroupLedgers>) {
    let mut wire = broker.connect().await;
    for queue in 0..QUEUES {
        let mut offset = 0;
        loop {
            let pulled = wire
                .pull(&Pull {
                    group,
                    ..Pull::new("T", queue, offset)
                })
                .await;
            record_deliveries(&mut ledger.lock(), group, queue, &pulled);
            if pulled.code == response::PULL_NOT_FOUND {
                break;
            }
            assert_eq!(pulled.code, response::SUCCESS, "{}", pulled.remark);
            offset = pulled.next;
        }
    }
}

fn record_deliveries(ledger: &mut GroupLedgers, group: &str, queue: i32, pulled: &Pulled) {
    for (message, body) in pulled.messages.iter().zip(pulled.bodies()) {
        assert!(message.body_crc_holds());
        let queue = ("T".to_owned(), queue);
        ledger.delivered(group, &queue, message.queue_offset(), &body);
    }
}

fn assert_no_faults(ledger: &Mutex<GroupLedgers>, groups: &[&str]) {
    let faults = ledger.lock().faults(groups);
    assert!(
        faults.is_empty(),
        "{} faults, the first: {:#?}",
        faults.len(),
        &faults[..faults.len().min(10)]
    );
}

/// Creates T, and waits until each producer has sent `count` messages of `len` bytes.
async fn produce_with(
    broker: &Harness,
    producers: usize,
    count: usize,
    len: usize,
) -> Arc<Mutex<GroupLedgers>> {
    let ledger = Arc::new(Mutex::new(GroupLedgers::default()));
    let mut setup = broker.connect().await;
    ok(&setup.create_topic("T", QUEUES, QUEUES, 6).await);
    let all: Vec<_> = (0..producers)
        .map(|p| {
            tokio::spawn(produce(
                broker.socket_addr(),
                format!("p{p}"),
                count,
                len,
                ledger.clone(),
            ))
        })
        .collect();
    for one in all {
        one.await.unwrap();
    }
    assert_eq!(ledger.lock().count(), producers * count);
    ledger
}

async fn until_all_readable(broker: &Harness) {
    until_async("everything stored can be pulled", async || {
        broker.broker.store.dispatch_behind_bytes() == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn synchronous_flush_answers_every_send_of_many_producers() {
    let broker = Harness::start(&["flushDiskType=SYNC_FLUSH"]).await;
    let ledger = produce_with(&broker, 8, 100, 1_000).await;
    let log = broker.broker.store.log();
    assert_eq!(log.flushed_offset(), log.max_offset());
    until_all_readable(&broker).await;
    drain(&broker, "G", &ledger).await;
    assert_no_faults(&ledger, &["G"]);
}

/// Files of 256 KiB, so that the log begins a new one every 60 messages.
#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_at_the_end_of_a_log_file() {
    for flush in ["flushDiskType=ASYNC_FLUSH", "flushDiskType=SYNC_FLUSH"] {
        let mut broker = Harness::start(&["mappedFileSizeCommitLog=262144", flush]).await;
        let ledger = produce_with(&broker, 4, 150, 4_000).await;
        until_all_readable(&broker).await;
        drain(&broker, "G", &ledger).await;
        broker = broker.restart().await;
        drain(&broker, "H", &ledger).await;
        assert_no_faults(&ledger, &["G", "H"]);
        let folder = &broker.broker.config.get().store.store_path_commit_log;
        assert!(std::fs::read_dir(folder).unwrap().count() >= 9);
    }
}

/// A consumer that commits and crashes at intervals. After a crash it continues at its last committed offset.
async fn consume(
    addr: std::net::SocketAddr,
    group: &'static str,
    queue: i32,
    crash_every: usize,
    ledger: Arc<Mutex<GroupLedgers>>,
    done: Arc<AtomicBool>,
) {
    loop {
        let mut wire = Wire::connect(addr).await;
        let query = Command::request(request::QUERY_CONSUMER_OFFSET)
            .with_ext("consumerGroup", group)
            .with_ext("topic", "T")
            .with_ext("queueId", &queue.to_string());
        let mut offset = number(&wire.call(&query).await, "offset");
        for turn in 1..=crash_every {
            let pull = Pull {
                group,
                suspend_ms: Some(500),
                max_count: 10,
                // The messages of the last pulls are not committed when it crashes.
                commit: turn.is_multiple_of(3).then_some(offset),
                ..Pull::new("T", queue, offset)
            };
            let pulled = wire.pull(&pull).await;
            record_deliveries(&mut ledger.lock(), group, queue, &pulled);
            match pulled.code {
                response::SUCCESS => offset = pulled.next,
                response::PULL_NOT_FOUND if done.load(Ordering::SeqCst) => return,
                response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => {}
                code => panic!("{code} {}", pulled.remark),
            }
        }
    }
}

/// Some consumers crash and restart, another one is slow. Every group gets all messages in order. `MINIMQ_SOAK_S` sets
/// the duration in seconds.
#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_crash_and_restart_miss_no_message() {
    let soak = std::env::var("MINIMQ_SOAK_S")
        .ok()
        .and_then(|s| s.parse().ok());
    let end = Instant::now() + Duration::from_secs(soak.unwrap_or(3));
    let mut broker = Harness::start(&[]).await;
    let mut setup = broker.connect().await;
    ok(&setup.create_topic("T", QUEUES, QUEUES, 6).await);
    let ledger = Arc::new(Mutex::new(GroupLedgers::default()));
    let done = Arc::new(AtomicBool::new(false));
    let mut consumers = Vec::new();
    for (group, crash_every) in [("Steady", usize::MAX), ("Crashing", 7)] {
        for queue in 0..QUEUES {
            let (ledger, done) = (ledger.clone(), done.clone());
            consumers.push(tokio::spawn(consume(
                broker.socket_addr(),
                group,
                queue,
                crash_every,
                ledger,
                done,
            )));
        }
    }
    let mut round = 0;
    while Instant::now() < end {
        let producing = (0..2).map(|p| {
            tokio::spawn(produce(
                broker.socket_addr(),
                format!("p{p}r{round}"),
                50,
                200,
                ledger.clone(),
            ))
        });
        for one in producing.collect::<Vec<_>>() {
            one.await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        round += 1;
    }
    until_all_readable(&broker).await;
    done.store(true, Ordering::SeqCst);
    for consumer in consumers {
        consumer.await.unwrap();
    }
    drain(&broker, "Lagging", &ledger).await;
    broker = broker.restart().await;
    drain(&broker, "AfterRestart", &ledger).await;
    assert_no_faults(&ledger, &["Steady", "Crashing", "Lagging", "AfterRestart"]);
    println!("{} messages", ledger.lock().count());
}
