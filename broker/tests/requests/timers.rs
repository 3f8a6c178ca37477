//! Timed messages and their recall, on a clock that the test moves.

use std::sync::Arc;

use minimq_broker::Environment;
use minimq_common::clock::{Clock, ManualTime};
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::WaitingMessageList;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::timer::RecallHandle;
use minimq_protocol::name::TIMER_TOPIC;
use minimq_store::io::{Disk, Operation, SimulatedDisk};
use minimq_testkit::errno::ENOSPC;
use minimq_testkit::wait::until_async;

use super::in_sync::in_sync;
use super::journal::{delete_topic, done};
use super::promotion::{elect, texts};
use super::replication::{FILES, NameServer, SLAVE, end, has_all};
use super::support::{Harness, records, send_request, send_request_with};

pub(super) const DAY: i64 = 86_400_000;
/// Small log files that expire after three days.
pub(super) const RETENTION: [&str; 3] = [
    FILES,
    "fileReservedTime=72",
    "deleteCommitLogFilesInterval=0",
];

/// A manual clock that starts at the system's time, for one or more brokers.
pub(super) struct Time {
    pub(super) start: i64,
    pub(super) manual: ManualTime,
    pub(super) environment: Environment,
}

impl Time {
    pub(super) fn new() -> Self {
        let start = Clock::system().now_ms();
        let ((clock, manual), mut environment) = (Clock::manual(start), Environment::default());
        environment.clock = clock;
        Self {
            start,
            manual,
            environment,
        }
    }

    pub(super) async fn broker(&self, settings: &[&str]) -> Harness {
        self.broker_in(TemporaryFolder::new().unwrap(), settings)
            .await
    }

    pub(super) async fn broker_in(&self, folder: TemporaryFolder, settings: &[&str]) -> Harness {
        Harness::start_as(self.environment.clone(), folder, settings).await
    }

    /// Sets the clock to so many ms after its start. Returns what topic T has then.
    pub(super) async fn at(&self, ms: i64, broker: &Harness) -> Vec<String> {
        self.manual.set_ms(self.start + ms);
        broker.broker.settle().await;
        texts(broker, "T").await
    }
}

/// Sends a message to T whose id and key are its body. Returns its handle.
async fn timed(broker: &Harness, body: &str, delay_ms: i64) -> String {
    let properties = [
        ("TIMER_DELAY_MS", &*delay_ms.to_string()),
        ("UNIQ_KEY", body),
        ("KEYS", &format!("key-{body}")),
    ];
    let answer = broker.send("T", &properties, body).await;
    answer.ext.get("recallHandle").unwrap().to_owned()
}

pub(crate) fn recall(topic: &str, handle: &str) -> Command {
    Command::request(request::RECALL_MESSAGE)
        .with_ext("topic", topic)
        .with_ext("recallHandle", handle)
}

/// One page of at most three waiting messages of T: their ids, and the whole answer.
async fn waiting(broker: &Harness, fields: &[(&str, &str)]) -> (Vec<String>, WaitingMessageList) {
    broker.broker.settle().await;
    let request = Command::request(request::GET_WAITING_MESSAGES)
        .with_ext("topic", "T")
        .with_ext("maxNum", "3");
    let answer = broker
        .call(fields.iter().fold(request, |request, (name, value)| {
            request.with_ext(name, value)
        }))
        .await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let list = WaitingMessageList::from_json(&answer.body).unwrap();
    (
        list.messages.iter().map(|one| one.id.clone()).collect(),
        list,
    )
}

/// Fills log files with other messages.
pub(super) async fn fill(broker: &Harness) {
    for _ in 0..16 {
        broker.send("Other", &[], &"x".repeat(9000)).await;
    }
}

/// Lets retention run until the log begins behind this offset.
pub(super) async fn clean(broker: &Harness, behind: i64) {
    let store = &broker.broker.store;
    until_async("the deletion of old files", async || {
        store.log_store().flush().unwrap();
        store.cleaner().clean_now();
        tokio::task::block_in_place(|| store.cleaner().round());
        broker.broker.settle().await;
        store.log().min_offset().get() > behind
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_property_delays_and_messages_come_in_the_order_of_their_times() {
    let time = Time::new();
    let broker = time.broker(&["enableConsumeQueueExt=true"]).await;
    let at = |ms: i64| (time.start + ms).to_string();
    for (name, value, body) in [
        ("TIMER_DELAY_SEC", "90".to_owned(), "seconds"),
        ("TIMER_DELAY_MS", "500".to_owned(), "first of 500"),
        ("TIMER_DELIVER_MS", at(500), "second of 500"),
        ("__STARTDELIVERTIME", at(499), "499"),
        ("TIMER_DELIVER_MS", at(0), "now"),
    ] {
        // A program may send a message that it has received.
        let answer = broker
            .send(
                "T",
                &[
                    (name, &value),
                    ("UNIQ_KEY", "id"),
                    ("TAGS", "A"),
                    ("TIMER_OUT_MS", "1"),
                ],
                body,
            )
            .await;
        assert_eq!(answer.ext.get("recallHandle").is_some(), body != "now");
    }
    assert_eq!(time.at(499, &broker).await, ["now"]);
    assert_eq!(
        time.at(89_999, &broker).await,
        ["now", "499", "first of 500", "second of 500"]
    );
    time.at(90_001, &broker).await;
    let last = records(&broker.pull("T", 4, ("TAG", "A")).await).remove(0);
    assert_eq!((last.body(), last.flag()), (&b"seconds"[..], 7));
    for (name, value) in [
        ("TIMER_OUT_MS", at(90_000)),
        ("TIMER_ENQUEUE_MS", at(0)),
        ("TIMER_DEQUEUE_MS", at(90_001)),
        ("TIMER_DELAY_SEC", "90".into()),
        ("REAL_TOPIC", "T".into()),
    ] {
        assert_eq!(last.properties().get(name), Some(&*value), "{name}");
    }
    // A delay level wins.
    broker
        .send("T", &[("DELAY", "1"), ("TIMER_DELAY_SEC", "90")], "level")
        .await;
    assert_eq!(time.at(91_001, &broker).await.len(), 6);
    assert_eq!(
        broker.messages("T", 5).await[0]
            .properties()
            .get("TIMER_DELAY_SEC"),
        None
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_cannot_be_kept_is_refused_by_name() {
    let broker = Time::new().broker(&[]).await;
    let send = |properties: &[(&str, &str)]| send_request("T", properties, "x");
    let batch = |of_batch: &[(&str, &str)], properties: &[u8]| {
        let mut body = Vec::new();
        BatchRecord {
            flag: 0,
            body: b"x",
            properties,
        }
        .encode(&mut body)
        .unwrap();
        send_request_with(request::SEND_BATCH_MESSAGE, "T", of_batch, "")
            // `m` is the field `batch` in the short header.
            .with_ext("m", "true")
            .with_body(body)
    };
    let later = ("TIMER_DELAY_SEC", "90");
    for (request, named) in [
        (
            send(&[("TIMER_DELAY_SEC", "soon")]),
            "TIMER_DELAY_SEC=soon is no whole number",
        ),
        (
            send(&[("TIMER_DELAY_MS", "9223372036854775807")]),
            "too large",
        ),
        (
            send(&[("__STARTDELIVERTIME", "99999999999999999999")]),
            "too large",
        ),
        (send(&[("TIMER_DELAY_SEC", "31536001")]), "timerMaxDelaySec"),
        (
            send(&[]).with_ext("properties", "TIMER_DELAY_MS\u{1}\u{2}"),
            "TIMER_DELAY_MS= is no",
        ),
        (send(&[later, ("TRAN_MSG", "true")]), "a transaction"),
        (batch(&[later], b""), "a batch"),
        (batch(&[], b"TIMER_DELAY_MS\x015"), "a batch"),
        (
            send_request_with(request::SEND_REPLY_MESSAGE, "T", &[later], "x"),
            "a reply",
        ),
    ] {
        let answer = broker.call(request).await;
        let remark = answer.remark();
        assert_eq!(answer.code, response::MESSAGE_ILLEGAL, "{named}: {remark}");
        assert!(
            remark.starts_with("timer message illegal") && remark.contains(named),
            "{remark}"
        );
    }
    broker
        .send("T", &[("TIMER_DELAY_SEC", "31536000")], "in a year")
        .await;
    assert_eq!(
        broker.call(send_request(TIMER_TOPIC, &[], "x")).await.code,
        response::NO_PERMISSION
    );
    let broker = broker
        .restart_as(&["timerWheelEnable=false", "recallMessageEnable=false"])
        .await;
    assert!(
        broker
            .call(send(&[later]))
            .await
            .remark()
            .contains("timerWheelEnable")
    );
    assert_eq!(
        broker.call(recall("T", "any")).await.code,
        response::NO_PERMISSION
    );
    assert_eq!(texts(&broker, "T").await, [""; 0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_steps_delivers_nothing_early_and_loses_nothing() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    let first = timed(&broker, "a", 1_000).await;
    timed(&broker, "b", 200 * DAY).await;
    assert_eq!(time.at(-400 * DAY, &broker).await, [""; 0]);
    timed(&broker, "earlier", 5).await;
    assert_eq!(time.at(1_001, &broker).await, ["earlier", "a"]);
    assert_eq!(time.at(0, &broker).await, ["earlier", "a"]);
    let refused = broker.call(recall("T", &first)).await;
    assert!(
        refused.code == response::ILLEGAL_OPERATION && refused.remark().contains("delivered"),
        "{}",
        refused.remark()
    );
    assert_eq!(time.at(4_000 * DAY, &broker).await, ["earlier", "a", "b"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recalled_message_never_comes() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    broker.create_topic("Other", 1).await;
    let (kept, gone) = (
        timed(&broker, "kept", 1_000).await,
        timed(&broker, "gone", 1_000).await,
    );
    // A send that is repeated, and another message with the same id.
    time.at(300, &broker).await;
    timed(&broker, "gone", 1_000).await;
    broker
        .send(
            "T",
            &[("TIMER_DELAY_MS", "2000"), ("UNIQ_KEY", "gone")],
            "other",
        )
        .await;
    for _ in 0..2 {
        let answer = broker.call(recall("T", &gone)).await;
        assert_eq!(
            (answer.code, answer.ext.get("msgId")),
            (0, Some("gone")),
            "{}",
            answer.remark()
        );
    }
    let foreign = RecallHandle {
        broker_name: "b1".to_owned(),
        ..kept.parse().unwrap()
    };
    let unknown = RecallHandle {
        id: "kep".to_owned(),
        ..kept.parse().unwrap()
    };
    for (topic, handle, code) in [
        ("T", &*unknown.encode(), response::ILLEGAL_OPERATION),
        ("None", &*kept, response::TOPIC_NOT_EXIST),
        ("Other", &kept, response::ILLEGAL_OPERATION),
        ("T", "nonsense", response::ILLEGAL_OPERATION),
        ("T", &foreign.encode(), response::ILLEGAL_OPERATION),
    ] {
        assert_eq!(
            broker.call(recall(topic, handle)).await.code,
            code,
            "{topic} {handle}"
        );
    }
    let after_kill = time.broker_in(broker.copy_of_store(), &[]).await;
    for broker in [broker, after_kill] {
        assert_eq!(time.at(9_000, &broker).await, ["kept", "other"]);
        assert_eq!(
            broker.call(recall("T", &kept)).await.code,
            response::ILLEGAL_OPERATION
        );
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_waits_is_listed_by_time_and_by_key_and_goes_with_its_topic() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    for (body, delay) in [("d", 40), ("b", 20), ("recalled", 15), ("a", 10), ("c", 20)] {
        let handle = timed(&broker, body, delay).await;
        broker
            .send("Other", &[("TIMER_DELAY_MS", "5"), ("KEYS", "key-b")], "x")
            .await;
        if body == "recalled" {
            done(&broker, recall("T", &handle)).await;
        }
    }
    let (ids, page) = waiting(&broker, &[]).await;
    assert_eq!(ids, ["a", "b", "c"]);
    let after = [page.last_timestamp, page.last_offset].map(|number| number.unwrap().to_string());
    let (ids, rest) = waiting(
        &broker,
        &[("afterTimestamp", &after[0]), ("afterOffset", &after[1])],
    )
    .await;
    assert_eq!((ids, rest.last_offset), (vec!["d".to_owned()], None));
    assert_eq!(waiting(&broker, &[("key", "key-b")]).await.0, ["b"]);
    assert_eq!(
        waiting(&broker, &[("key", "key-recalled")]).await.0,
        [""; 0]
    );
    done(
        &broker,
        recall("T", rest.messages[0].recall_handle.as_ref().unwrap()),
    )
    .await;
    assert_eq!(waiting(&broker, &[("key", "d")]).await.0, [""; 0]);

    done(&broker, delete_topic("T")).await;
    timed(&broker, "new", 30).await;
    assert_eq!(waiting(&broker, &[]).await.0, ["new"]);
    assert_eq!(time.at(100, &broker).await, ["new"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_of_another_topic_hide_no_timer() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    let handle = timed(&broker, "own", 1_000).await;
    for _ in 0..1_100 {
        let properties = [("TIMER_DELAY_MS", "9000"), ("KEYS", "own key-own")];
        broker.send("Other", &properties, "x").await;
    }
    assert_eq!(waiting(&broker, &[("key", "key-own")]).await.0, ["own"]);
    done(&broker, recall("T", &handle)).await;
    assert_eq!(time.at(2_000, &broker).await, [""; 0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_is_delivered_once_wherever_a_power_cut_ends_the_log() {
    let time = Time::new();
    let broker = time.broker(&[FILES]).await;
    for (body, delay) in [("b", 20), ("a", 10), ("c", 30)] {
        timed(&broker, body, delay).await;
    }
    let sent = end(&broker);
    time.at(21, &broker).await;
    let copies = broker.messages("T", 0).await;
    let ends = copies
        .iter()
        .map(|copy| copy.physical_offset() + copy.size() as i64);
    for cut in [sent, copies[0].physical_offset(), end(&broker)]
        .into_iter()
        .chain(ends)
    {
        let folder = broker.copy_of_store();
        let file = folder.path().join("store/commitlog/00000000000000000000");
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[cut as usize..].fill(0);
        std::fs::write(file, bytes).unwrap();
        let later = Time::new();
        later.manual.set_ms(time.start + DAY);
        let after = later.broker_in(folder, &[FILES]).await;
        assert_eq!(later.at(DAY, &after).await, ["a", "b", "c"], "cut at {cut}");
        let after = after.restart().await;
        assert_eq!(later.at(DAY, &after).await.len(), 3, "cut at {cut}");
        after.stop().await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_of_300_days_outlives_a_retention_of_3() {
    let time = Time::new();
    let mut broker = time.broker(&RETENTION).await;
    timed(&broker, "kept", 300 * DAY).await;
    let handle = timed(&broker, "recalled", 300 * DAY).await;
    for day in [4, 100, 299] {
        let written = end(&broker);
        fill(&broker).await;
        assert_eq!(time.at(day * DAY, &broker).await, [""; 0]);
        clean(&broker, written).await;
        if day == 100 {
            done(&broker, recall("T", &handle)).await;
        } else if day > 100 {
            let repeated = broker.call(recall("T", &handle)).await;
            assert!(repeated.remark().contains("retention"), "{repeated:?}");
        }
        broker = broker.restart().await;
    }
    assert_eq!(time.at(300 * DAY + 1, &broker).await, ["kept"]);
    assert_eq!(
        broker.messages("T", 0).await[0]
            .properties()
            .get("TIMER_ROLL_TIMES"),
        Some("3")
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_cleaned_around_timers_and_delays_none() {
    let (mut time, disk) = (Time::new(), SimulatedDisk::new());
    time.environment.disk = Arc::new(disk.clone());
    let broker = time
        .broker(&[
            FILES,
            RETENTION[2],
            "diskSpaceWarningLevelRatio=90",
            "cleanFileForciblyEnable=true",
            "maxHashSlotNum=1000000",
        ])
        .await;
    let mut long = "k".repeat(32_700);
    timed(&broker, "a", 10).await;
    // The longest properties that the broker accepts, which leave no room for further ones.
    while broker
        .call(send_request(
            "T",
            &[("TIMER_DELAY_MS", "20"), ("p", &long)],
            "b",
        ))
        .await
        .code
        == response::MESSAGE_ILLEGAL
    {
        long.pop();
    }
    let written = end(&broker);
    fill(&broker).await;
    // The disk is to be above its limit and still have room. A queue file that is made after the measurement would take
    // all of it.
    broker.broker.settle().await;
    broker.broker.store.flush_queues().unwrap();
    let space = disk.space(broker.folder.path()).unwrap();
    disk.set_reserved(space.free - (space.total - space.free) / 12);
    clean(&broker, written).await;
    assert!(broker.broker.store.log_store().gate().is_disk_full());
    assert_eq!(time.at(11, &broker).await, ["a"]);
    // Without any room the message goes on waiting, and the broker says so.
    disk.set_reserved(0);
    broker.broker.store.cleaner().check_disks();
    disk.fail(Operation::Allocate, "commitlog", ENOSPC);
    while broker
        .call(send_request("Other", &[], &"x".repeat(9000)))
        .await
        .code
        == 0
    {}
    time.at(21, &broker).await;
    let figures = broker
        .call(Command::request(request::GET_BROKER_RUNTIME_INFO))
        .await;
    assert!(String::from_utf8_lossy(&figures.body).contains("timed messages are not delivered"));
    disk.heal();
    until_async("the delivery", async || {
        time.at(21, &broker).await.iter().any(|body| body == "b")
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_delivers_what_waits_and_nothing_else() {
    let (time, (_server, name_server)) = (Time::new(), NameServer::default().start());
    let slave = time
        .broker(&[
            SLAVE[0],
            SLAVE[1],
            RETENTION[0],
            RETENTION[1],
            RETENTION[2],
            &name_server,
        ])
        .await;
    let master = time
        .broker(&["brokerRole=SYNC_MASTER", FILES, &name_server])
        .await;
    in_sync(&master, 1).await;
    timed(&master, "before", 10).await;
    timed(&master, "after", 300 * DAY).await;
    let handle = timed(&master, "recalled", 300 * DAY).await;
    done(&master, recall("T", &handle)).await;
    assert_eq!(
        slave.call(recall("T", &handle)).await.code,
        response::SERVICE_NOT_AVAILABLE
    );
    until_async("the first delivery", async || {
        time.at(11, &master).await == ["before"]
    })
    .await;
    fill(&master).await;
    has_all(&slave, &master).await;
    // The slave's retention is due, but the master has not moved the timer.
    time.manual.set_ms(time.start + 100 * DAY);
    let store = &slave.broker.store;
    until_async("a round that is held back", async || {
        store.log_store().flush().unwrap();
        store.cleaner().clean_now();
        assert_eq!(
            tokio::task::block_in_place(|| store.cleaner().round()).log_files,
            0
        );
        store.cleaner().wants_to_delete().get() > 0
    })
    .await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    let slave = slave.restart_as(&["haMaxTimeSlaveNotCatchup=100"]).await;
    until_async("the second delivery", async || {
        time.at(301 * DAY, &slave).await.len() > 1
    })
    .await;
    assert_eq!(time.at(302 * DAY, &slave).await, ["before", "after"]);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_whose_log_has_no_waiting_message_goes_on_with_their_numbers() {
    let (time, (_server, name_server)) = (Time::new(), NameServer::default().start());
    let master = time
        .broker(&[RETENTION[0], RETENTION[1], RETENTION[2], &name_server])
        .await;
    timed(&master, "old-timer", 10).await;
    master.send("T", &[("DELAY", "1")], "old level").await;
    assert_eq!(time.at(4 * DAY, &master).await.len(), 2);
    let written = end(&master);
    fill(&master).await;
    clean(&master, written).await;
    let slave = time
        .broker(&[SLAVE[0], SLAVE[1], FILES, &name_server])
        .await;
    until_async("the copy", async || end(&slave) == end(&master)).await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    timed(&slave, "timer", 10).await;
    slave.send("T", &[("DELAY", "1")], "level").await;
    time.at(5 * DAY, &slave).await;
    let delivered = slave.messages("T", 2).await;
    let mut bodies: Vec<_> = delivered.iter().map(|message| message.body()).collect();
    bodies.sort();
    assert_eq!(bodies, [b"level", b"timer"]);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_rocketmq_has_built_is_not_taken_for_a_time() {
    let time = Time::new();
    let broker = time.broker(&["mappedFileSizeConsumeQueue=2000"]).await;
    timed(&broker, "later", 1_000).await;
    broker.broker.settle().await;
    let broker = broker
        .restart_after(|config| {
            let file = config.join(format!(
                "../consumequeue/{TIMER_TOPIC}/0/00000000000000000000"
            ));
            let mut bytes = std::fs::read(&file).unwrap();
            // Bytes 12 to 19 of an entry are its tags code, where mini-MQ stores a timer's due time. RocketMQ 4.9.8
            // stores the tag's hash there, such as 65 for "A".
            bytes[12..20].copy_from_slice(&65_i64.to_be_bytes());
            std::fs::write(file, bytes).unwrap();
        })
        .await;
    assert_eq!(time.at(1_000, &broker).await, [""; 0]);
    assert_eq!(time.at(1_001, &broker).await, ["later"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivered_message_that_a_consumer_sends_on_does_not_wait_again() {
    let time = Time::new();
    let broker = time.broker(&[]).await;
    let again = send_request(
        "%RETRY%G",
        &[("TIMER_DELAY_SEC", "90"), ("TIMER_OUT_MS", "1")],
        "retry",
    );
    done(&broker, again).await;
    let last = send_request("%RETRY%G", &[("TIMER_DELAY_SEC", "90")], "dead");
    // After 16 retries, it becomes a dead letter.
    done(&broker, last.with_ext("reconsumeTimes", "16")).await;
    broker.broker.settle().await;
    assert_eq!(texts(&broker, "%RETRY%G").await, ["retry"]);
    assert_eq!(texts(&broker, "%DLQ%G").await, ["dead"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slower_clock_recalls_no_delivered_message_that_retention_has_deleted() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    let timer = [("TIMER_DELAY_SEC", "60"), ("UNIQ_KEY", "id")];
    let sent = broker.send("T", &timer, "due").await;
    assert_eq!(time.at(61_000, &broker).await, ["due"]);
    let written = broker.broker.store.log().max_offset().get();
    fill(&broker).await;
    time.at(4 * DAY, &broker).await;
    clean(&broker, written).await;
    time.manual.set_ms(time.start);
    let recall = Command::request(request::RECALL_MESSAGE)
        .with_ext("topic", "T")
        .with_ext("recallHandle", sent.ext.get("recallHandle").unwrap());
    let answer = broker.call(recall).await;
    assert_eq!(answer.code, response::ILLEGAL_OPERATION);
    assert!(answer.remark().contains("retention"), "{}", answer.remark());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_pages_show_what_was_sent_and_recalled_meanwhile() {
    for key in [None, Some(("key", "shared"))] {
        let broker = Time::new().broker(&[]).await;
        let send = async |id: &str, seconds: usize| {
            let delay = seconds.to_string();
            let properties = [
                ("TIMER_DELAY_SEC", &*delay),
                ("UNIQ_KEY", id),
                ("KEYS", "shared"),
            ];
            let answer = broker.send("T", &properties, id).await;
            answer.ext.get("recallHandle").unwrap().to_owned()
        };
        let mut handles = Vec::new();
        for (at, id) in ('a'..='k').enumerate() {
            handles.push(send(&id.to_string(), 10 + at).await);
        }
        let (mut ids, mut list) = waiting(&broker, key.as_slice()).await;
        assert_eq!(broker.call(recall("T", &handles[7])).await.code, 0);
        send("earlier", 1).await;
        send("z", 99).await;
        while let Some((time, offset)) = list.last_timestamp.zip(list.last_offset) {
            let after = [
                ("afterTimestamp", &*time.to_string()),
                ("afterOffset", &*offset.to_string()),
            ];
            let (more, next) = waiting(&broker, &[&after, key.as_slice()].concat()).await;
            ids.extend(more);
            list = next;
        }
        assert_eq!(ids.concat(), "abcdefgijkz");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_to_a_recall_has_the_region_that_a_trace_needs() {
    let broker = Harness::start(&["regionId=north"]).await;
    let properties = [("TIMER_DELAY_SEC", "900"), ("UNIQ_KEY", "U1")];
    let sent = broker.send("T", &properties, "later").await;
    let answer = broker
        .call(recall("T", sent.ext.get("recallHandle").unwrap()))
        .await;
    assert_eq!(answer.ext.get("MSG_REGION"), Some("north"), "{answer:?}");
    broker.stop().await;
}
