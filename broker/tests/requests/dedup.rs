//! Deduplication: a repeat is stored once, and nothing else is taken for one.

mod commits;
mod order;
mod own_ids;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_broker::Environment;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{CreateTopicRequest, SendMessageRequest};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::io::{Operation, SimulatedDisk};
use minimq_testkit::errno::EIO;
use minimq_testkit::wait::until_async;

use super::in_sync::{Slave, in_sync};
use super::promotion::{elect, texts};
use super::replication::{NameServer, SLAVE, end, has_all};
use super::support::{Harness, TIMEOUT, new_client, send_request};
use super::timers::{RETENTION, Time, clean, fill, recall};
use super::transactions;

const WINDOW: &str = "+dedup.window=600";

async fn set_attributes(broker: &Harness, topic: &str, attributes: &str) -> Command {
    let header = CreateTopicRequest {
        topic,
        default_topic: "TBW102",
        read_queue_nums: 2,
        write_queue_nums: 2,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        attributes: Some(attributes),
        ..Default::default()
    };
    broker
        .call(Command::request_with(
            request::UPDATE_AND_CREATE_TOPIC,
            &header,
        ))
        .await
}

/// A broker whose topic T has a window.
async fn start(time: &Time, settings: &[&str]) -> Harness {
    let broker = time.broker(settings).await;
    assert_eq!(set_attributes(&broker, "T", WINDOW).await.code, 0);
    broker
}

fn keyed(key: &str, body: &str) -> Command {
    send_request("T", &[("UNIQ_KEY", key)], body)
}

fn with_field(mut request: Command, name: &str, value: &str) -> Command {
    request.ext.remove(name);
    request.with_ext(name, value)
}

/// A batch with the properties `shared`, whose messages each have a unique key and a body. An empty key is none.
fn batch(shared: &str, messages: &[(&str, &str)]) -> Command {
    batch_with("UNIQ_KEY", shared, messages)
}

fn batch_with(key_property: &str, shared: &str, messages: &[(&str, &str)]) -> Command {
    let mut body = Vec::new();
    for (key, text) in messages {
        let properties = if key.is_empty() {
            String::new()
        } else {
            format!("{key_property}\u{1}{key}")
        };
        let record = BatchRecord {
            // As in `send_request`.
            flag: 7,
            body: text.as_bytes(),
            properties: properties.as_bytes(),
        };
        record.encode(&mut body).unwrap();
    }
    let header = SendMessageRequest {
        producer_group: "PG",
        topic: "T",
        default_topic: "TBW102",
        properties: Some(shared),
        batch: true,
        ..Default::default()
    };
    Command::request_with(request::SEND_MESSAGE, &header).with_body(body)
}

/// Repeats a send while the broker refuses it because it still reads the window from its log. On a busy machine, that
/// may take longer than the broker lets a send wait.
async fn send(broker: &Harness, request: &Command) -> Command {
    until_async("the window", async || {
        let answer = broker.call(request.clone()).await;
        (RefusalKind::of(&answer) != Some(RefusalKind::ReadingLog)).then_some(answer)
    })
    .await
}

fn ids(answer: &Command) -> [Option<&str>; 4] {
    ["msgId", "queueId", "queueOffset", "recallHandle"].map(|field| answer.ext.get(field))
}

/// Sends `request`, asserts that none of its messages is taken for a repeat, and returns the answer.
async fn assert_new(broker: &Harness, request: &Command) -> Command {
    let answer = send(broker, request).await;
    assert_eq!(
        (answer.code, answer.ext.get("placements")),
        (0, None),
        "{request:?}: {answer:?}"
    );
    answer
}

/// Sends `request`, and asserts that it is answered as a repeat, with the ids of the answer `first`.
async fn assert_repeat(broker: &Harness, request: &Command, first: &Command) {
    let answer = send(broker, request).await;
    assert_eq!(
        (answer.code, answer.ext.get("duplicate")),
        (0, Some("true")),
        "{request:?}: {answer:?}"
    );
    assert_eq!(ids(&answer), ids(first));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_within_the_window_gets_the_ids_of_the_first_copy() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    let first = assert_new(&broker, &keyed("K", "a")).await;
    assert_repeat(
        &broker,
        &with_field(keyed("K", "a"), "queueId", "1"),
        &first,
    )
    .await;
    time.at(600_000, &broker).await;
    assert_repeat(&broker, &keyed("K", "a"), &first).await;
    assert_eq!(time.at(600_001, &broker).await, ["a"]);
    let second = assert_new(&broker, &keyed("K", "a")).await;
    assert_repeat(&broker, &keyed("K", "a"), &second).await;

    set_attributes(&broker, "T", "-dedup.window").await;
    assert_new(&broker, &keyed("K", "a")).await;
    assert_eq!(time.at(600_001, &broker).await, ["a"; 3]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_same_key_and_body_or_the_same_dedup_id_make_a_repeat() {
    let broker = start(&Time::new(), &[]).await;
    set_attributes(&broker, "Other", WINDOW).await;
    // These two bodies have the same checksum, so only their bytes tell them apart.
    assert_eq!(body_crc(b"plumless"), body_crc(b"buckeroo"));
    let with_id = |id, key, body| send_request("T", &[("DEDUP_ID", id), ("UNIQ_KEY", key)], body);
    let different = [
        with_id("K", "K", "plumless"),
        with_id("L", "K", "plumless"),
        keyed("K", "plumless"),
        keyed("K", "buckeroo"),
        keyed("K", "other"),
        keyed("L", "plumless"),
        send_request("Other", &[("UNIQ_KEY", "K")], "plumless"),
    ];
    let mut firsts = Vec::new();
    for request in &different {
        firsts.push(assert_new(&broker, request).await);
    }
    for (request, first) in different.iter().zip(&firsts) {
        assert_repeat(&broker, request, first).await;
    }
    assert_repeat(
        &broker,
        &with_id("K", "another key", "another body"),
        &firsts[0],
    )
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_replays_and_messages_without_an_id_are_never_repeats() {
    let broker = start(&Time::new(), &[]).await;
    let key = ("UNIQ_KEY", "K");
    assert_new(&broker, &keyed("K", "a")).await;
    for request in [
        send_request("T", &[], "a"),
        send_request("T", &[key, ("RETRY_TOPIC", "T")], "a"),
        with_field(keyed("K", "a"), "reconsumeTimes", "1"),
        send_request("%RETRY%G", &[key, ("DELAY", "3")], "a"),
        send_request("Plain", &[key, ("REAL_TOPIC", "T")], "a"),
    ] {
        assert_new(&broker, &request).await;
        assert_new(&broker, &request).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_attributes_are_refused_by_name() {
    let broker = Harness::start(&[]).await;
    for (topic, attribute, named) in [
        ("T", "+dedup.windows=5", "dedup.windows"),
        ("T", "+dedup.window=2m", "dedup.window is 2m"),
        ("T", "+dedup.window=0", "from 1 to 604800"),
        ("T", "+dedup.window=604801", "from 1 to 604800"),
        ("%RETRY%G", WINDOW, "cannot have dedup.window"),
        ("%DLQ%G", WINDOW, "cannot have dedup.window"),
    ] {
        let answer = set_attributes(&broker, topic, attribute).await;
        assert!(
            answer.code != 0 && answer.remark().contains(named),
            "{answer:?}"
        );
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_in_one_read_and_on_other_connections_are_stored_once() {
    // The log needs several files, so appends wait for room.
    let broker = start(&Time::new(), &RETENTION).await;
    assert_new(&broker, &keyed("first", "a")).await;
    let clients = [(); 4].map(|()| new_client().0);
    let mut calls = Vec::new();
    for number in 0..600 {
        let request = keyed(&(number / 2 % 100).to_string(), &"x".repeat(4000));
        for client in &clients {
            calls.push(client.call(&broker.addr, request.clone(), TIMEOUT));
        }
    }
    let answers: Vec<_> = join_all(calls)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    assert!(answers.iter().all(|answer| answer.code == 0));
    assert_eq!(BTreeSet::from_iter(answers.iter().map(ids)).len(), 100);
    broker.broker.settle().await;
    assert_eq!(transactions::max(&broker, "T"), 101);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_is_judged_message_by_message() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    assert_new(&broker, &with_field(keyed("B", "b"), "queueId", "1")).await;
    let mixed = batch(
        "",
        &[
            ("A", "plumless"),
            ("B", "b"),
            ("A", "buckeroo"),
            ("A", "plumless"),
            ("B", "b"),
            ("C", "c"),
        ],
    );
    // A placement is `QUEUE:OFFSET`, or `QUEUE:OFFSET:KEY` for a repeat. "plumless" and "buckeroo" have the same
    // checksum.
    let first = send(&broker, &mixed).await;
    assert_eq!(
        first.ext.get("placements"),
        Some("0:0,1:0:B,0:1,0:0:A,1:0:B,0:2")
    );
    assert!(!first.ext.contains("duplicate"));
    assert_repeat(&broker, &mixed, &first).await;
    assert_eq!(time.at(0, &broker).await, ["plumless", "buckeroo", "c"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_whole_batch_does_not_merge_its_messages() {
    let time = Time::new();
    let mut broker = start(&time, &[]).await;
    for shared in ["UNIQ_KEY\u{1}K", "DEDUP_ID\u{1}K"] {
        let request = batch(shared, &[("", "a"); 3]);
        let first = assert_new(&broker, &request).await;
        broker = broker.restart().await;
        assert_repeat(&broker, &request, &first).await;
    }
    assert_eq!(time.at(0, &broker).await, ["a"; 6]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_or_a_level_comes_once_and_a_recalled_timer_can_be_sent_again() {
    let time = Time::new();
    let mut broker = start(&time, &[]).await;
    let timer = |key| send_request("T", &[("UNIQ_KEY", key), ("TIMER_DELAY_MS", "9000")], key);
    let recalled = assert_new(&broker, &timer("again")).await;
    broker.broker.settle().await;
    let handle = recalled.ext.get("recallHandle").unwrap();
    assert_eq!(broker.call(recall("T", handle)).await.code, 0);
    let level = send_request("T", &[("UNIQ_KEY", "L"), ("DELAY", "2")], "level");
    let mut sent = Vec::new();
    for request in [level, timer("timer"), timer("again")] {
        sent.push((assert_new(&broker, &request).await, request));
    }
    for ms in [1000, 6000, 10_000, 11_000] {
        time.at(ms, &broker).await;
        for (first, request) in &sent {
            assert_repeat(&broker, request, first).await;
        }
        broker = broker.restart().await;
    }
    assert_eq!(time.at(60_000, &broker).await, ["level", "timer", "again"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_crash_exactly_the_messages_in_the_log_count() {
    let settings = ["mappedFileSizeConsumeQueue=2000"];
    let broker = start(&Time::new(), &settings).await;
    let mut sent = Vec::new();
    for number in 0..1200 {
        let request = with_field(
            keyed(&number.to_string(), "a"),
            "queueId",
            ["0", "1", "1"][number % 3],
        );
        sent.push((assert_new(&broker, &request).await, request));
    }
    let kept = end(&broker);
    assert_new(&broker, &keyed("cut", "a")).await;
    // The cut is inside the last record.
    let broker = broker.cut_at(kept + 20, &settings).await;
    assert_new(&broker, &keyed("cut", "a")).await;
    for (first, request) in &sent {
        assert_repeat(&broker, request, first).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_leaves_no_entry_and_a_full_disk_still_knows_repeats() {
    let disk = SimulatedDisk::new();
    let mut time = Time::new();
    time.environment.disk = Arc::new(disk.clone());
    let broker = start(
        &time,
        &["diskSpaceWarningLevelRatio=90", "maxMessageSize=1024"],
    )
    .await;
    let first = assert_new(&broker, &keyed("A", "a")).await;
    let reserve = |bytes| {
        disk.set_reserved(bytes);
        broker.broker.store.cleaner().check_disks();
    };
    // With so much space reserved for root, the disk counts as full.
    reserve(1 << 40);
    let mixed = batch("", &[("A", "a"), ("B", "b"), ("B", "b")]);
    for request in [keyed("B", "b"), keyed("B", "b"), mixed] {
        assert_eq!(
            RefusalKind::of(&send(&broker, &request).await),
            Some(RefusalKind::DiskFull)
        );
    }
    assert_repeat(&broker, &keyed("A", "a"), &first).await;
    reserve(0);
    assert_new(&broker, &keyed("B", "b")).await;

    let with_id = |body: &str| broker.call(send_request("T", &[("DEDUP_ID", "C")], body));
    let (large, small) = tokio::join!(biased; with_id(&"c".repeat(2000)), with_id("c"));
    assert_eq!((large.code, small.code), (response::MESSAGE_ILLEGAL, 0));
    assert_eq!(time.at(0, &broker).await, ["a", "b", "c"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_is_confirmed_only_when_the_disk_has_the_first_copy() {
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let settings = ["flushDiskType=SYNC_FLUSH", "syncFlushTimeout=200"];
    let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &settings).await;
    set_attributes(&broker, "T", WINDOW).await;
    disk.hold_syncs(true);
    let first = send(&broker, &keyed("A", "a")).await;
    let second = send(&broker, &keyed("A", "a")).await;
    disk.hold_syncs(false);
    assert_eq!([first.code, second.code], [response::FLUSH_DISK_TIMEOUT; 2]);
    broker.broker.store.log_store().flush().unwrap();
    assert_repeat(&broker, &keyed("A", "a"), &first).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_cannot_be_read_block_no_send_and_the_broker_says_so() {
    let disk = SimulatedDisk::new();
    let mut time = Time::new();
    time.environment.disk = Arc::new(disk.clone());
    let broker = time.broker(&RETENTION).await;
    let first = assert_new(&broker, &keyed("A", "a")).await;
    fill(&broker).await;
    let broker = broker.restart().await;
    broker.broker.settle().await;
    disk.fail(Operation::Read, "commitlog/00000000000000000000", EIO);
    set_attributes(&broker, "T", WINDOW).await;
    let second = assert_new(&broker, &keyed("A", "a")).await;
    assert_ne!(ids(&first), ids(&second));
    assert_repeat(&broker, &keyed("A", "a"), &second).await;
    disk.heal();
    assert_eq!(broker.figures().await["dedupShortWindow@T"], "0");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_is_confirmed_only_when_the_slaves_have_the_first_copy() {
    let master = Harness::start(&[
        "brokerRole=SYNC_MASTER",
        "slaveTimeout=100",
        "haMaxTimeSlaveNotCatchup=600000",
    ])
    .await;
    set_attributes(&master, "T", WINDOW).await;
    for _ in 0..2 {
        assert_eq!(
            send(&master, &keyed("A", "a")).await.code,
            response::SLAVE_NOT_AVAILABLE
        );
    }
    let mut slave = Slave::join(&master, 1).await;
    slave.receive(end(&master)).await;
    slave.acknowledge().await;
    in_sync(&master, 1).await;
    let first = keyed("B", "b");
    for request in [first, keyed("B", "b"), batch("", &[("B", "b"), ("A", "a")])] {
        assert_eq!(
            send(&master, &request).await.code,
            response::FLUSH_SLAVE_TIMEOUT
        );
    }
    assert_eq!(send(&master, &keyed("A", "a")).await.code, 0);
    slave.receive(end(&master)).await;
    slave.acknowledge().await;
    until_async("the confirmation", async || {
        send(&master, &keyed("B", "b")).await.code == 0
    })
    .await;
    until_async("both messages", async || {
        texts(&master, "T").await == ["a", "b"]
    })
    .await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_knows_what_its_predecessor_has_stored() {
    let (_server, name_server) = NameServer::default().start();
    let master = start(&Time::new(), &[&name_server]).await;
    let before = assert_new(&master, &keyed("A", "before the slave")).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    in_sync(&master, 1).await;
    let last = assert_new(&master, &keyed("B", "last")).await;
    has_all(&slave, &master).await;
    assert_eq!(
        RefusalKind::of(&send(&slave, &keyed("B", "last")).await),
        Some(RefusalKind::NotMaster)
    );
    master.stop().await;
    let elected = elect(&slave, true).await;
    assert_eq!(elected.code, 0, "{elected:?}");
    assert_repeat(&slave, &keyed("B", "last"), &last).await;
    assert_repeat(&slave, &keyed("A", "before the slave"), &before).await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_was_deleted_purged_or_cleaned_away_does_not_count() {
    let mut broker = start(&Time::new(), &RETENTION).await;
    let message = keyed("K", "a");
    assert_new(&broker, &message).await;
    for restarts in [false, true] {
        for code in [request::DELETE_TOPIC_IN_BROKER, request::PURGE_TOPIC] {
            broker.broker.settle().await;
            assert_eq!(
                broker
                    .call(Command::request(code).with_ext("topic", "T"))
                    .await
                    .code,
                0
            );
            set_attributes(&broker, "T", WINDOW).await;
            if restarts {
                broker = broker.restart().await;
            }
            let first = assert_new(&broker, &message).await;
            assert_repeat(&broker, &message, &first).await;
        }
    }
    broker.stop().await;

    let time = Time::new();
    let broker = start(&time, &RETENTION).await;
    set_attributes(&broker, "T", "+dedup.window=604800,+reserve.time=1").await;
    until_async(
        "a window no longer than the messages are kept",
        async || {
            broker
                .figures()
                .await
                .get("dedupShortWindow@T")
                .is_some_and(|held| held == "3600")
        },
    )
    .await;
    set_attributes(&broker, "T", "-reserve.time").await;
    assert_new(&broker, &message).await;
    let stored = end(&broker);
    fill(&broker).await;
    time.at(4 * 86_400_000, &broker).await;
    clean(&broker, stored).await;
    assert_new(&broker, &message).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_limit_of_memory_the_newest_messages_count_and_the_broker_says_how_old_they_are() {
    let time = Time::new();
    // Room for 128 messages: of the 200 below, one a second, those from number 72 on. The oldest is then 127 s old.
    let mut broker = start(&time, &["maxDedupBytes=4096"]).await;
    let mut sent = Vec::new();
    for second in 0..200 {
        time.manual.set_ms(time.start + 1000 * second);
        let request = keyed(&second.to_string(), "a");
        sent.push((assert_new(&broker, &request).await, request));
    }
    for _ in 0..2 {
        for (first, request) in &sent[72..] {
            assert_repeat(&broker, request, first).await;
        }
        assert_eq!(broker.figures().await["dedupShortWindow@T"], "127");
        broker = broker.restart().await;
    }
    assert_new(&broker, &sent[71].1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_of_a_whole_batch_does_not_hide_the_ids_of_its_messages() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    for messages in [[("A", "a"), ("B", "b")], [("B", "b"), ("C", "c")]] {
        send(
            &broker,
            &batch_with("DEDUP_ID", "UNIQ_KEY\u{1}K", &messages),
        )
        .await;
    }
    assert_eq!(time.at(0, &broker).await, ["a", "b", "c"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_message_counts_until_it_is_delivered_and_purged() {
    for wait in [("DELAY", "1"), ("TIMER_DELAY_MS", "1000")] {
        let time = Time::new();
        let broker = start(&time, &[]).await;
        let purge = async || {
            let request = Command::request(request::PURGE_TOPIC).with_ext("topic", "T");
            assert_eq!(broker.call(request).await.code, 0);
        };
        let message = send_request("T", &[wait, ("DEDUP_ID", "order")], "a");
        let first = assert_new(&broker, &message).await;
        assert_new(&broker, &keyed("K", "raises the floor")).await;
        purge().await;
        assert_repeat(&broker, &message, &first).await;
        time.at(5000, &broker).await;
        until_async("the delivery", async || {
            broker.broker.store.reader().max_offset("T", 0).get() == 2
        })
        .await;
        purge().await;
        assert_new(&broker, &message).await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_delay_tag_or_property_makes_another_message_unless_it_has_a_dedup_id() {
    let mut broker = start(&Time::new(), &[]).await;
    let key = ("UNIQ_KEY", "K");
    let id = ("DEDUP_ID", "order");
    assert_new(&broker, &keyed("K", "a")).await;
    assert_new(&broker, &with_field(keyed("K", "a"), "flag", "8")).await;
    let with_id = assert_new(&broker, &send_request("T", &[id], "a")).await;
    let mut sent = Vec::new();
    for change in [
        ("DELAY", "1"),
        ("DELAY", "2"),
        ("TIMER_DELAY_MS", "5000"),
        ("TIMER_DELAY_MS", "6000"),
        ("TAGS", "paid"),
        ("KEYS", "k"),
        ("step", "1"),
        ("step", "2"),
    ] {
        sent.push((
            change,
            assert_new(&broker, &send_request("T", &[key, change], "a")).await,
        ));
        assert_repeat(&broker, &send_request("T", &[id, change], "a"), &with_id).await;
    }
    broker = broker.restart().await;
    for (change, first) in sent {
        let attempt = send_request("T", &[change, ("BORN_TIMESTAMP", "5"), key], "a");
        assert_repeat(&broker, &with_field(attempt, "queueId", "1"), &first).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_received_message_can_be_postponed_again_and_again() {
    let broker = start(&Time::new(), &[]).await;
    // Such properties show that a consumer has received the message. Only `CONSUME_START_TIME` tells a second
    // postponement from a retried request.
    let postponed = |added| {
        send_request(
            "T",
            &[("UNIQ_KEY", "K"), ("CLUSTER", "C"), ("DELAY", "1"), added],
            "a",
        )
    };
    for time in ["1", "2"] {
        assert_new(&broker, &postponed(("MAX_OFFSET", "1"))).await;
        let pushed = postponed(("CONSUME_START_TIME", time));
        let first = assert_new(&broker, &pushed).await;
        assert_repeat(&broker, &pushed, &first).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_seal_of_a_forwarded_message_makes_no_difference() {
    let broker = start(&Time::new(), &[]).await;
    let forwarded = |seal| send_request("T", &[("__CRC32#", seal), ("UNIQ_KEY", "A")], "body");
    let first = assert_new(&broker, &forwarded("1111111110")).await;
    assert_repeat(&broker, &forwarded("2222222220"), &first).await;
    assert_repeat(&broker, &keyed("A", "body"), &first).await;
    broker.stop().await;
}
