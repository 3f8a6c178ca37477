//! The rules that delay levels, retries and open transactions share with timers.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_protocol::name;
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_testkit::wait::until_async;

use super::journal::{delete_topic, done};
use super::promotion::{elect, texts};
use super::replication::{NameServer, SLAVE, end, has_all};
use super::support::{Harness, send_request};
use super::timers::{DAY, RETENTION, Time, clean, fill};
use super::transactions::{self, GROUP, Half, TX, half, max};

const LEVELS: &str = "messageDelayLevel=1s 30d";
const RETRIES: &str = "%RETRY%G";

fn commit(half: &Half) -> Command {
    transactions::end(half, GROUP, TRANSACTION_COMMIT)
}

/// Sends a message to T, and has group G send it back with the second delay level.
async fn retry(broker: &Harness, body: &str) {
    let at = Half::of(&broker.send("T", &[], body).await).physical;
    broker.broker.settle().await;
    let back = Command::request(request::CONSUMER_SEND_MSG_BACK)
        .with_ext("offset", &at.to_string())
        .with_ext("group", "G")
        .with_ext("delayLevel", "2")
        .with_ext("unitMode", "false");
    done(broker, back).await;
}

/// Sets the clock to this day, and lets retention delete all that the log has now.
async fn expire(time: &Time, day: i64, broker: &Harness) {
    let written = end(broker);
    fill(broker).await;
    time.at(day * DAY, broker).await;
    clean(broker, written).await;
}

fn questions(broker: &Harness) -> usize {
    broker
        .received
        .of_code(request::CHECK_TRANSACTION_STATE)
        .len()
}

/// Moves the clock on by milliseconds until a round has passed the half messages that there are now.
async fn round(time: &Time, broker: &Harness) {
    broker.broker.settle().await;
    let halves = max(broker, name::TRANS_HALF_TOPIC);
    until_async("a round", async || {
        time.manual.advance(std::time::Duration::from_millis(1));
        let offsets = &broker.broker.offsets;
        offsets.get(name::TRANS_CONSUMER_GROUP, name::TRANS_HALF_TOPIC, 0) >= Some(halves)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_messages_and_retries_outlive_retention_and_keep_their_order() {
    let time = Time::new();
    let mut broker = time.broker(&[&RETENTION[..], &[LEVELS]].concat()).await;
    retry(&broker, "retry").await;
    let mut bodies: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    for body in &bodies {
        broker.send("T", &[("DELAY", "2")], body).await;
    }
    for day in [4, 8] {
        expire(&time, day, &broker).await;
        broker = broker.restart().await;
    }
    // A message that is sent with the clock set back stays in the queue of its level, and is due with the moved ones.
    time.at(0, &broker).await;
    broker.send("T", &[("DELAY", "2")], "last").await;
    bodies.push("last".into());
    time.at(30 * DAY - 1, &broker).await;
    assert_eq!((max(&broker, "T"), max(&broker, RETRIES)), (1, 0));
    time.at(30 * DAY, &broker).await;
    let delivered = broker.messages("T", 1).await;
    let delivered = delivered
        .iter()
        .map(|one| String::from_utf8_lossy(one.body()));
    assert_eq!(delivered.collect::<Vec<_>>(), bodies);
    assert_eq!(texts(&broker, RETRIES).await, ["retry"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_message_without_room_for_its_due_time_is_late_but_not_lost() {
    let time = Time::new();
    let broker = time.broker(&[&RETENTION[..], &[LEVELS]].concat()).await;
    let mut long = "k".repeat(32_750);
    let send = |long: &str| send_request("T", &[("DELAY", "2"), ("p", long)], "long");
    while broker.call(send(&long)).await.code == response::MESSAGE_ILLEGAL {
        long.pop();
    }
    expire(&time, 4, &broker).await;
    assert_eq!(time.at(30 * DAY - 1, &broker).await, [""; 0]);
    assert_eq!(time.at(34 * DAY, &broker).await, ["long"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_outlives_retention_and_is_committed_once() {
    let time = Time::new();
    let mut broker = time.broker(&RETENTION).await;
    broker.create_topic(TX, 1).await;
    let (first, second) = (half(&broker, &[]).await, half(&broker, &[]).await);
    for day in [4, 8] {
        expire(&time, day, &broker).await;
        broker = broker.restart().await;
    }
    done(&broker, commit(&first)).await;
    // A snapshot must not forget that it has ended, since its copy is still in the log.
    fill(&broker).await;
    let broker = broker.restart().await;
    done(&broker, commit(&first)).await;
    broker.broker.settle().await;
    assert_eq!(max(&broker, TX), 1);

    let broker = broker.restart_as(&["transactionCheckInterval=100"]).await;
    broker.register_producer(GROUP, "producer-1").await;
    until_async("a check", async || {
        time.manual.advance(std::time::Duration::from_millis(1));
        questions(&broker) > 0
    })
    .await;
    done(&broker, commit(&second)).await;
    broker.broker.settle().await;
    assert_eq!(max(&broker, TX), 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_transaction_is_not_called_missing_while_its_copy_is_dispatched() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    broker.create_topic(TX, 1).await;
    let open = half(&broker, &[]).await;
    expire(&time, 4, &broker).await;
    let broker = broker.restart_as(&["transactionCheckInterval=100"]).await;
    let log = broker.broker.store.log();
    // The copy that the next round appends stays out of its consume queue.
    log.set_dispatch_cap(Some(log.max_offset()));
    round(&time, &broker).await;

    let answer = broker.call(commit(&open)).await;
    assert!(answer.remark().contains("try again"), "{answer:?}");
    log.set_dispatch_cap(None);
    done(&broker, commit(&open)).await;
    broker.broker.settle().await;
    assert_eq!(max(&broker, TX), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slower_clock_delivers_nothing_early_and_holds_up_nothing() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    broker.send("T", &[("DELAY", "1")], "old").await;
    assert_eq!(time.at(-3_000, &broker).await, [""; 0]);
    assert_eq!(time.at(-DAY, &broker).await, [""; 0]);
    broker.send("T", &[("DELAY", "1")], "new").await;
    assert_eq!(time.at(1_000 - DAY, &broker).await, ["new"]);
    assert_eq!(time.at(999, &broker).await, ["new"]);
    assert_eq!(time.at(1_000, &broker).await, ["new", "old"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slower_clock_checks_no_transaction_early() {
    let time = Time::new();
    let broker = time.broker(&["transactionCheckInterval=100"]).await;
    broker.register_producer(GROUP, "producer-1").await;
    let immunity = [("CHECK_IMMUNITY_TIME_IN_SECONDS", "60")];
    half(&broker, &immunity).await;
    time.at(-DAY, &broker).await;
    half(&broker, &immunity).await;
    for _ in 0..3 {
        round(&time, &broker).await;
    }
    assert_eq!(questions(&broker), 0);
    time.at(70_000 - DAY, &broker).await;
    until_async("both checks", async || questions(&broker) == 2).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_waits_reaches_a_later_topic_of_a_new_master() {
    let (time, (_server, name_server)) = (Time::new(), NameServer::default().start());
    let slave = time
        .broker(&[SLAVE[0], SLAVE[1], LEVELS, &name_server])
        .await;
    let master = time.broker(&[LEVELS, &name_server]).await;
    retry(&master, "retry").await;
    master.send("Delayed", &[("DELAY", "2")], "old").await;
    let open = half(&master, &[]).await;
    for topic in ["T", "Delayed", TX] {
        done(&master, delete_topic(topic)).await;
    }
    has_all(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    for topic in ["T", "Delayed", TX] {
        slave.create_topic(topic, 1).await;
    }
    slave.send("Delayed", &[("DELAY", "2")], "new").await;
    assert_eq!(
        slave.call(commit(&open)).await.code,
        response::TOPIC_NOT_EXIST
    );

    let slave = slave.restart_as(&["transactionCheckInterval=100"]).await;
    slave.register_producer(GROUP, "producer-1").await;
    time.at(31 * DAY, &slave).await;
    round(&time, &slave).await;
    assert_eq!(
        slave.call(commit(&open)).await.code,
        response::ILLEGAL_OPERATION
    );
    assert_eq!(texts(&slave, "Delayed").await, ["new"]);
    assert_eq!(
        (max(&slave, RETRIES), max(&slave, TX), questions(&slave)),
        (0, 0, 0)
    );
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_does_not_hide_the_deletion_of_a_topic() {
    let time = Time::new();
    let broker = time.broker(&[&RETENTION[..], &[LEVELS]].concat()).await;
    broker.send("T", &[("DELAY", "2")], "moved before").await;
    let moved = half(&broker, &[]).await;
    expire(&time, 4, &broker).await;
    broker.send("T", &[("DELAY", "2")], "not moved").await;
    let not_moved = half(&broker, &[]).await;
    for topic in ["T", TX] {
        done(&broker, delete_topic(topic)).await;
        broker.create_topic(topic, 1).await;
    }
    expire(&time, 8, &broker).await;
    let broker = broker.restart().await;
    for open in [moved, not_moved] {
        assert_ne!(broker.call(commit(&open)).await.code, 0);
    }
    time.at(40 * DAY, &broker).await;
    assert_eq!((max(&broker, "T"), max(&broker, TX)), (0, 0));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_without_any_room_comes_free_around_a_file_of_waiting_messages() {
    let (mut time, disk) = (Time::new(), SimulatedDisk::new());
    time.environment.disk = Arc::new(disk.clone());
    let keys = [
        // The simulated disk has no sparse files, and a queue file of the usual size would never fit.
        "mappedFileSizeConsumeQueue=4000",
        "diskSpaceWarningLevelRatio=100",
        "cleanFileForciblyEnable=true",
        "diskSpaceCleanForciblyRatio=50",
    ];
    let broker = time
        .broker(&[&RETENTION[..], &keys, &[LEVELS]].concat())
        .await;
    let (body, mut halves) = ("w".repeat(1_500), Vec::new());
    while end(&broker) < 70_000 {
        broker.send("T", &[("TIMER_DELAY_SEC", "90")], &body).await;
        broker.send("T", &[("DELAY", "2")], &body).await;
        halves.push(half(&broker, &[("p", &body)]).await);
    }
    let written = end(&broker);
    fill(&broker).await;
    broker.broker.settle().await;
    let space = disk.space(broker.folder.path()).unwrap();
    disk.set_capacity(Some(space.total - space.free + 4 * 65_536));
    let send = async |len| {
        broker
            .call(send_request("Other", &[], &"x".repeat(len)))
            .await
    };
    for len in [9_000, 100] {
        while send(len).await.code == 0 {}
    }
    // Not `clean`, which waits for queue entries. These may find no room until a file is deleted.
    let store = &broker.broker.store;
    until_async("room for messages", async || {
        store.log_store().flush().unwrap();
        tokio::task::block_in_place(|| store.cleaner().round());
        store.log().min_offset().get() > written && send(9_000).await.code == 0
    })
    .await;

    disk.set_capacity(None);
    for half in &halves {
        until_async("the commit", async || {
            broker.call(commit(half)).await.code == 0
        })
        .await;
    }
    let count = halves.len() as i64;
    until_async("the deliveries", async || {
        time.at(30 * DAY, &broker).await;
        (max(&broker, "T"), max(&broker, TX)) == (2 * count, count)
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_moves_what_waits_when_only_its_slave_wants_to_delete() {
    let time = Time::new();
    let (_server, name_server) = NameServer::default().start();
    let shared = [
        &RETENTION[..],
        &[LEVELS, &name_server, "haSendHeartbeatInterval=100"],
    ]
    .concat();
    let master = time
        .broker(&[&shared[..], &["fileReservedTime=2400"]].concat())
        .await;
    let slave = time.broker(&[&shared[..], &SLAVE[..]].concat()).await;
    master.create_topic(TX, 1).await;
    has_all(&slave, &master).await;
    master.send("T", &[("DELAY", "2")], "level").await;
    let delay = (20 * DAY).to_string();
    master
        .send("T", &[("TIMER_DELAY_MS", &delay)], "timer")
        .await;
    let open = half(&master, &[]).await;
    let written = end(&master);
    fill(&master).await;
    has_all(&slave, &master).await;
    time.at(4 * DAY, &master).await;
    clean(&slave, written).await;
    assert_eq!(master.broker.store.log().min_offset().get(), 0);
    done(&master, commit(&open)).await;
    assert_eq!(time.at(30 * DAY, &master).await, ["timer", "level"]);
    assert_eq!(max(&master, TX), 1);
    slave.stop().await;
    master.stop().await;
}
