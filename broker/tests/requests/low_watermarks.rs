//! A short `reserve.time` and purges: the messages are gone for every reader, on every member.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Condition, Simulated, Storage};
use minimq_protocol::body::{ArchiveStatus, ConsumeStats};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_protocol::{Command, MessageView, name};
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_testkit::wait::until_async;

use super::journal::{commit, delete_topic, done, newest, send_back};
use super::promotion::elect;
use super::receiving::pop;
use super::replication::{FILES, NameServer, SLAVE, end};
use super::rights::{self, BOBS, HALF, by_key, by_offset};
use super::rocketmq5_admin::topic_with;
use super::support::{Harness, records, send_request};
use super::timers::{DAY, RETENTION, Time, clean, fill};
use super::transactions::{self, Half};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;

pub(super) fn purge(topic: &str) -> Command {
    Command::request(request::PURGE_TOPIC).with_ext("topic", topic)
}

fn purge_before(time_ms: i64) -> Command {
    purge("T").with_ext("before", &time_ms.to_string())
}

/// Sends a request that must succeed, and returns a numeric field of its answer.
async fn number(broker: &Harness, request: Command, field: &str) -> i64 {
    let answer = broker.call(request).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    answer.ext.get(field).unwrap().parse().unwrap()
}

fn of_queue(code: i32, queue_id: i32) -> Command {
    Command::request(code)
        .with_ext("topic", "T")
        .with_ext("queueId", &queue_id.to_string())
}

/// The offsets that a queue of T has when the broker has done what is due.
async fn kept(broker: &Harness, queue_id: i32) -> Range<i64> {
    broker.broker.settle().await;
    let min = number(
        broker,
        of_queue(request::GET_MIN_OFFSET, queue_id),
        "offset",
    )
    .await;
    min..number(
        broker,
        of_queue(request::GET_MAX_OFFSET, queue_id),
        "offset",
    )
    .await
}

/// Sends a message with the key `k` to a queue of T, and returns its log offset.
async fn send(broker: &Harness, queue_id: i32) -> i64 {
    let mut request = send_request("T", &[("KEYS", "k")], "body");
    request.ext.set("queueId", &queue_id.to_string());
    Half::of(&broker.call(request).await).physical
}

/// The queue offsets of the messages in the answer.
async fn offsets(broker: &Harness, request: Command) -> Vec<i64> {
    broker.broker.settle().await;
    records(&broker.call(request).await)
        .iter()
        .map(MessageView::queue_offset)
        .collect()
}

pub(super) async fn lag(broker: &Harness, group: &str) -> i64 {
    let request = Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", group);
    let stats = ConsumeStats::from_json(&broker.call(request).await.body).unwrap();
    assert!(!stats.offset_table.is_empty());
    stats
        .offset_table
        .values()
        .map(|queue| queue.broker_offset - queue.consumer_offset)
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_messages_are_gone_for_every_reader_and_stay_gone() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    done(&broker, topic_with("T", "+reserve.time=2")).await;
    broker.send("Other", &[], "as old").await;
    let old = send(&broker, 0).await;
    done(&broker, commit("G", "T", 0)).await;
    time.manual.set_ms(time.start + HOUR);
    let young = send(&broker, 0).await;
    time.manual.set_ms(time.start + 2 * HOUR);
    assert_eq!(kept(&broker, 0).await, 0..2);

    time.manual.set_ms(time.start + 2 * HOUR + MINUTE);
    until_async("the broker's own look at the time", async || {
        broker.call(by_offset(old)).await.code != 0
    })
    .await;
    done(&broker, topic_with("T", "-reserve.time")).await;
    assert_eq!(kept(&broker, 0).await, 1..2);
    let moved = broker.pull("T", 0, ("TAG", "*")).await;
    assert_eq!(moved.code, response::PULL_OFFSET_MOVED);
    assert_eq!(moved.ext.get("nextBeginOffset"), Some("1"));
    assert_eq!(offsets(&broker, pop("R", "T", &[])).await, [1]);
    assert_eq!(offsets(&broker, by_key("T")).await, [1]);
    assert_eq!(offsets(&broker, by_offset(young)).await, [1]);
    assert_ne!(broker.call(send_back(old)).await.code, 0);
    let search = of_queue(request::SEARCH_OFFSET_BY_TIMESTAMP, 0).with_ext("timestamp", "0");
    assert_eq!(number(&broker, search, "offset").await, 1);
    let earliest = of_queue(request::GET_EARLIEST_MSG_STORETIME, 0);
    assert_eq!(
        number(&broker, earliest, "timestamp").await,
        time.start + HOUR
    );
    assert_eq!(lag(&broker, "G").await, 1);
    assert_eq!(broker.messages("Other", 0).await.len(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_gets_a_floor_only_when_a_message_expires() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    send(&broker, 0).await;
    // None of these times lets the message expire yet.
    for (round, hours) in (1..).zip(["-1", "0", "72"]) {
        done(&broker, topic_with("T", &format!("+reserve.time={hours}"))).await;
        let before = end(&broker);
        time.manual.set_ms(time.start + round * HOUR);
        assert_eq!(kept(&broker, 0).await, 0..1);
        assert_eq!(end(&broker), before);
    }
    done(&broker, topic_with("T", "+reserve.time=1")).await;
    assert_eq!(
        kept(&broker, 0).await,
        1..1,
        "a shorter time counts at once"
    );
    let before = end(&broker);
    time.manual.set_ms(time.start + DAY);
    assert_eq!(kept(&broker, 0).await, 1..1);
    assert_eq!(number(&broker, purge("T"), "count").await, 0);
    assert_eq!(end(&broker), before);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_is_exact_in_every_queue_and_keeps_groups_and_numbering() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    broker.create_topic("T", 3).await;
    for (ms, queue_id) in [(0, 0), (0, 2), (1, 1), (1, 0), (2, 1), (2, 0), (3, 0)] {
        time.manual.set_ms(time.start + ms);
        send(&broker, queue_id).await;
    }
    done(&broker, commit("G", "T", 1)).await;
    // Each purge counts only the messages that the ones before it have left.
    for (before, count) in [
        (i64::MIN, 0),
        (time.start, 0),
        (time.start + 2, 4),
        (time.start + 1, 0),
    ] {
        assert_eq!(number(&broker, purge_before(before), "count").await, count);
    }
    for (queue_id, offsets) in (0..).zip([2..4, 1..2, 1..1]) {
        assert_eq!(kept(&broker, queue_id).await, offsets);
    }
    assert_eq!(number(&broker, purge("T"), "count").await, 3);
    assert_eq!(lag(&broker, "G").await, 0);
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(1));
    send(&broker, 0).await;
    assert_eq!(kept(&broker, 0).await, 4..5);
    assert_eq!(number(&broker, purge_before(i64::MAX), "count").await, 1);
    send(&broker, 0).await;
    assert_eq!(
        kept(&broker, 0).await,
        5..6,
        "a purge does not reach into the future"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_floor_survives_a_restart_a_crash_and_the_loss_of_the_queue_files() {
    let broker = Harness::start(&[FILES]).await;
    let old = send(&broker, 0).await;
    done(&broker, purge("T")).await;
    send(&broker, 0).await;
    let broker = broker.cut_at(i64::MAX, &[FILES]).await;
    assert_eq!(kept(&broker, 0).await, 1..2);
    // The low watermark is then read from a snapshot.
    broker.create_topic("Other", 1).await;
    let created = newest(&broker, name::JOURNAL_TOPIC).await;
    until_async("a snapshot", async || {
        fill(&broker).await;
        newest(&broker, name::JOURNAL_TOPIC).await != created
    })
    .await;
    let broker = broker.restart().await;
    assert_eq!(kept(&broker, 0).await, 1..2);
    let broker = broker
        .restart_after(|config| {
            std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap()
        })
        .await;
    assert_eq!(kept(&broker, 0).await, 1..2);
    assert_ne!(broker.call(by_offset(old)).await.code, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_whose_record_is_lost_has_destroyed_nothing() {
    let small_queues = ["mappedFileSizeConsumeQueue=40"];
    let broker = Harness::start(&small_queues).await;
    for _ in 0..7 {
        send(&broker, 0).await;
    }
    let before = end(&broker);
    done(&broker, purge("T")).await;
    done(
        &broker,
        Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE),
    )
    .await;
    let broker = broker.cut_at(before, &small_queues).await;
    assert_eq!(kept(&broker, 0).await, 0..7);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_has_the_same_floors_and_moves_them_when_it_is_master() {
    let time = Time::new();
    let (_server, name_server) = NameServer::default().start();
    let master = time.broker(&[FILES, &name_server]).await;
    done(&master, topic_with("T", "+reserve.time=1")).await;
    send(&master, 0).await;
    done(&master, purge("T")).await;
    send(&master, 0).await;
    let slave = time
        .broker(&[SLAVE[0], SLAVE[1], FILES, &name_server])
        .await;
    until_async("the purge", async || kept(&slave, 0).await == (1..2)).await;
    time.manual.set_ms(time.start + 2 * HOUR);
    send(&master, 0).await;
    until_async("the expiry", async || kept(&slave, 0).await == (2..3)).await;
    assert_eq!(offsets(&slave, by_key("T")).await, [2]);
    let behind = slave.pull("T", 0, ("TAG", "*")).await;
    assert_eq!(behind.ext.get("nextBeginOffset"), Some("2"));
    assert!(slave.call(purge("T")).await.remark().contains("master"));

    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    assert_eq!(kept(&slave, 0).await, 2..3);
    time.manual.set_ms(time.start + 4 * HOUR);
    assert_eq!(kept(&slave, 0).await, 3..3);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_expire_on_a_slave_whose_master_has_dropped_them() {
    let time = Time::new();
    let (_server, name_server) = NameServer::default().start();
    let master = time
        .broker(&[&RETENTION[..], &[&name_server]].concat())
        .await;
    let slave = time
        .broker(&[
            SLAVE[0],
            SLAVE[1],
            FILES,
            "fileReservedTime=999",
            &name_server,
        ])
        .await;
    let old = send(&master, 0).await;
    until_async("the message", async || kept(&slave, 0).await == (0..1)).await;
    fill(&master).await;
    until_async("the copy", async || end(&slave) == end(&master)).await;
    time.manual.set_ms(time.start + 4 * DAY);
    clean(&master, old).await;
    assert_eq!(kept(&slave, 0).await, 0..1);
    time.manual.set_ms(time.start + 5 * DAY);
    done(&master, topic_with("T", "+reserve.time=1")).await;
    until_async("the expiry", async || kept(&slave, 0).await == (1..1)).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_made_again_shows_its_own_messages_and_no_purged_one() {
    let broker = Harness::start(&[]).await;
    send(&broker, 0).await;
    send(&broker, 0).await;
    done(&broker, purge("T")).await;
    done(&broker, delete_topic("T")).await;
    broker.create_topic("T", 1).await;
    send(&broker, 0).await;
    assert_eq!(kept(&broker, 0).await, 0..1);
    let broker = broker.restart().await;
    assert_eq!(offsets(&broker, by_key("T")).await, [0]);
    assert_eq!(offsets(&broker, pop("R", "T", &[])).await, [0]);
    assert_eq!(number(&broker, purge("T"), "count").await, 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_floor_of_a_deleted_topic_is_forgotten_with_its_log_file() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    send(&broker, 0).await;
    done(&broker, purge("T")).await;
    done(&broker, delete_topic("T")).await;
    let deleted = end(&broker);
    fill(&broker).await;
    time.manual.set_ms(time.start + 4 * DAY);
    clean(&broker, deleted).await;
    assert_eq!(broker.broker.store.low_watermark("T"), 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_messages_in_flight_are_no_lag_and_hold_back_nothing() {
    let broker = Time::new().broker(&[]).await;
    broker.create_topic("T", 1).await;
    for _ in 0..3 {
        send(&broker, 0).await;
    }
    let in_order = || pop("R", "T", &[("order", "true"), ("maxMsgNums", "1")]);
    assert_eq!(offsets(&broker, in_order()).await, [0]);
    assert_eq!(lag(&broker, "R").await, 3);
    done(&broker, purge("T")).await;
    assert_eq!(lag(&broker, "R").await, 0);
    send(&broker, 0).await;
    assert_eq!(offsets(&broker, in_order()).await, [3]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_messages_outlive_a_purge_and_their_first_ids_go_with_the_next_one() {
    let time = Time::new();
    let broker = time.broker(&["transactionTimeOut=3600000"]).await;
    send(&broker, 0).await;
    let mut waiting = Vec::new();
    for kind in [&HALF[..], &[("DELAY", "1")], &[("TIMER_DELAY_SEC", "1")]] {
        waiting.push(Half::of(&broker.send("T", kind, "waits").await));
    }
    assert_eq!(number(&broker, purge("T"), "count").await, 1);
    for one in &waiting {
        done(&broker, by_offset(one.physical)).await;
    }
    done(
        &broker,
        transactions::end(&waiting[0], "PG", TRANSACTION_COMMIT),
    )
    .await;
    time.manual.set_ms(time.start + MINUTE);
    assert_eq!(kept(&broker, 0).await, 1..4);
    done(&broker, purge("T")).await;
    for one in &waiting {
        assert_ne!(broker.call(by_offset(one.physical)).await.code, 0);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_whose_dead_letter_was_purged_can_get_another() {
    let broker = Harness::start(&[]).await;
    let mut bury = send_back(send(&broker, 0).await);
    // This level makes the message a dead letter at once.
    bury.ext.set("delayLevel", "-1");
    let letters = || Command::request(request::GET_DEAD_LETTERS).with_ext("group", "G");
    done(&broker, bury.clone()).await;
    assert_eq!(number(&broker, purge("%DLQ%G"), "count").await, 1);
    assert_eq!(broker.call(letters()).await.body, "");
    done(&broker, bury).await;
    broker.broker.settle().await;
    assert_eq!(broker.call(letters()).await.body, "1..2");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_expire_and_are_purged_on_a_full_disk() {
    let mut time = Time::new();
    let disk = SimulatedDisk::new();
    time.environment.disk = Arc::new(disk.clone());
    let broker = time.broker(&[FILES]).await;
    done(&broker, topic_with("T", "+reserve.time=2")).await;
    broker.create_topic("Other", 1).await;
    send(&broker, 0).await;
    time.manual.set_ms(time.start + 2 * HOUR);
    send(&broker, 0).await;
    let space = disk.space(broker.folder.path()).unwrap();
    disk.set_capacity(Some(space.total - space.free));
    let filler = send_request("Other", &[], &"x".repeat(9000));
    while broker.call(filler.clone()).await.code == 0 {}
    time.manual.set_ms(time.start + 3 * HOUR);
    let min = async || number(&broker, of_queue(request::GET_MIN_OFFSET, 0), "offset").await;
    until_async("the expiry", async || min().await == 1).await;
    done(&broker, purge("T")).await;
    assert_eq!(min().await, 2);
    disk.set_capacity(None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_expire_inside_a_segment_and_a_stalled_archive_delays_no_other_topic() {
    let mut time = Time::new();
    let objects = Simulated::default();
    time.environment.archive = Some(Storage::simulated(&objects));
    let broker = time
        .broker(&[&RETENTION[..], &["archiveLocation=simulated"]].concat())
        .await;
    let old = send(&broker, 0).await;
    time.manual.set_ms(time.start + DAY);
    send(&broker, 0).await;
    done(&broker, topic_with("T", "+reserve.time=240")).await;
    let written = end(&broker);
    fill(&broker).await;
    time.manual.set_ms(time.start + 5 * DAY);
    clean(&broker, written).await;
    assert_eq!(kept(&broker, 0).await, 0..2);
    done(&broker, topic_with("Short", "+reserve.time=1")).await;
    let short = Half::of(&broker.send("Short", &[], "local").await).physical;

    objects.set(Condition::Stalled);
    time.manual.set_ms(time.start + 10 * DAY + HOUR);
    until_async("the local expiry", async || {
        broker.call(by_offset(short)).await.code != 0
    })
    .await;
    assert_eq!(kept(&broker, 0).await, 0..2);
    objects.set(Condition::Working);
    until_async("the expiry in the archive", async || {
        kept(&broker, 0).await == (1..2)
    })
    .await;
    assert_eq!(offsets(&broker, by_key("T")).await, [1]);
    assert_ne!(broker.call(by_offset(old)).await.code, 0);

    objects.set(Condition::Failing);
    let answer = broker.call(purge("T")).await;
    assert!(answer.remark().contains("are removed, but"));
    assert_eq!(kept(&broker, 0).await, 2..2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_was_set_back_purges_no_young_message() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    broker.create_topic("T", 2).await;
    for (ms, queue_id) in [(0, 0), (2 * HOUR, 1), (1, 0), (2, 0)] {
        time.manual.set_ms(time.start + ms);
        send(&broker, queue_id).await;
    }
    assert_eq!(
        number(&broker, purge_before(time.start + HOUR), "count").await,
        1
    );
    assert_eq!(kept(&broker, 0).await, 1..3);
    assert_eq!(kept(&broker, 1).await, 0..1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_purges_are_refused_and_accounts_see_only_their_topics() {
    let (broker, ann, bob) = rights::start(&[]).await;
    done(&broker, topic_with(BOBS, "+reserve.time=1")).await;
    broker.send(BOBS, &[], "stays").await;
    bob.is_refused(purge(BOBS), "admin").await;
    for (request, why) in [
        (purge("Unknown"), "not exist"),
        (purge(name::JOURNAL_TOPIC), "system topic"),
        (purge(name::TIMER_TOPIC), "system topic"),
        (purge(name::SCHEDULE_TOPIC), "system topic"),
        (purge(name::TRANS_HALF_TOPIC), "system topic"),
        (purge(BOBS).with_ext("before", "yesterday"), "before"),
        (purge(BOBS).with_ext("before", ""), "before"),
        (
            topic_with(BOBS, "+reserve.time=1.5"),
            "whole number of hours",
        ),
        (
            topic_with(BOBS, "+reserve.time=30d"),
            "whole number of hours",
        ),
    ] {
        let answer = broker.call(request).await;
        assert!(
            answer.code != 0 && answer.remark().contains(why),
            "{why}: {answer:?}"
        );
    }
    broker.broker.settle().await;
    assert_eq!(broker.messages(BOBS, 0).await.len(), 1);
    for (user, count) in [(ann, 0), (bob, 1)] {
        let answer = user.ok(Command::request(request::GET_ARCHIVE_STATUS)).await;
        assert_eq!(
            ArchiveStatus::from_json(&answer.body).unwrap().topics.len(),
            count
        );
    }
    broker.stop().await;
}
