//! The journal of one broker: crashes, edited files, retention and a full disk.

use std::sync::Arc;
use std::time::Duration;

use minimq_broker::Environment;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody, MessageQueue};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_protocol::message::crc;
use minimq_protocol::name::{JOURNAL_TOPIC, TRANS_OP_HALF_TOPIC};
use minimq_protocol::refusal::RefusalKind;
use minimq_store::io::SimulatedDisk;
use minimq_testkit::errno::ENOSPC;
use minimq_testkit::wait::until_async;

use super::promotion::texts;
use super::receiving::{batch, pop};
use super::replication::{FILES, NameServer, SLAVE, end};
use super::support::{Harness, let_pass, send_request};
use super::transactions::{self, GROUP, TX, half};

pub(crate) fn commit(group: &str, topic: &str, offset: i64) -> Command {
    let commit = Command::request(request::UPDATE_CONSUMER_OFFSET).with_ext("consumerGroup", group);
    commit
        .with_ext("topic", topic)
        .with_ext("queueId", "0")
        .with_ext("commitOffset", &offset.to_string())
}

pub(crate) fn query_offset(group: &str, topic: &str) -> Command {
    Command::request(request::QUERY_CONSUMER_OFFSET)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", "0")
}

pub(crate) fn delete_topic(topic: &str) -> Command {
    Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", topic)
}

pub(crate) fn set_group(name: &str) -> Command {
    let body = format!(r#"{{"groupName":"{name}","retryMaxTimes":3}}"#);
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body)
}

pub(crate) fn send_back(at: i64) -> Command {
    let back =
        Command::request(request::CONSUMER_SEND_MSG_BACK).with_ext("offset", &at.to_string());
    back.with_ext("group", "G").with_ext("delayLevel", "1")
}

pub(crate) fn lock(client: &str) -> Command {
    let body = LockBatchBody {
        consumer_group: "G".into(),
        client_id: client.into(),
        mq_set: vec![MessageQueue::new("T", "b0", 0)],
    };
    Command::request(request::LOCK_BATCH_MQ).with_body(body.to_wire())
}

pub(crate) async fn gets_lock(broker: &Harness, client: &str) -> bool {
    let answer = broker.call(lock(client)).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    !LockBatchResponseBody::from_json(&answer.body)
        .unwrap()
        .lock_ok_mq_set
        .is_empty()
}

/// Sends a request, and asserts that it succeeds.
pub(crate) async fn done(broker: &Harness, request: Command) {
    let answer = broker.call(request).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
}

/// Where the newest record of a topic's first queue lies in the log.
pub(crate) async fn newest(broker: &Harness, topic: &str) -> std::ops::Range<i64> {
    broker.broker.settle().await;
    let queue = broker.broker.store.queues().get(topic, 0).unwrap();
    let entry = queue.entry(queue.max_offset() - 1).unwrap().unwrap();
    entry.physical_offset..entry.physical_end().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_loses_no_commit_and_no_lock() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    assert!(gets_lock(&broker, "first").await);
    done(&broker, commit("Answered", "T", 5)).await;
    let before = end(&broker);
    broker
        .client
        .oneway(&broker.addr, commit("OneWay", "T", 6))
        .await
        .unwrap();
    until_async("its record", async || end(&broker) > before).await;
    let broker = broker.cut_at(i64::MAX, &[]).await;
    let offsets = ["Answered", "OneWay"].map(|group| broker.broker.offsets.get(group, "T", 0));
    assert_eq!(offsets, [Some(5), Some(6)]);
    assert!(!gets_lock(&broker, "second").await);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_broker_writes_nothing() {
    let broker = Harness::start(&["enablePropertyFilter=true"]).await;
    broker.broker.settle().await;
    assert_eq!(
        end(&broker),
        0,
        "it can still become the slave of any master"
    );
    broker.create_topic("T", 1).await;
    let idle = async || {
        broker
            .register_consumer("G", "T", ("SQL92", "a > 1"), 1)
            .await;
        done(&broker, commit("G", "T", 0)).await;
        assert!(gets_lock(&broker, "first").await);
        broker.broker.settle().await;
        end(&broker)
    };
    let first = idle().await;
    assert_eq!(idle().await, first);
    let broker = broker.restart().await;
    broker.broker.settle().await;
    assert_eq!(end(&broker), first, "nor does a restart");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_can_neither_write_nor_read_the_journal() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    let at = newest(&broker, JOURNAL_TOPIC).await.start;
    let view = Command::request(request::VIEW_MESSAGE_BY_ID).with_ext("offset", &at.to_string());
    for request in [
        send_request(JOURNAL_TOPIC, &[], "x"),
        view,
        send_back(at),
        delete_topic(JOURNAL_TOPIC),
    ] {
        let code = request.code;
        assert_ne!(broker.call(request).await.code, 0, "{code}");
    }
    assert_eq!(
        broker.pull(JOURNAL_TOPIC, 0, ("TAG", "*")).await.code,
        response::TOPIC_NOT_EXIST
    );
    done(&broker, Command::request(request::CLEAN_UNUSED_TOPIC)).await;
    assert!(broker.broker.store.queues().get(JOURNAL_TOPIC, 0).is_some());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edited_file_replaces_its_table_and_an_old_missing_or_damaged_one_does_not() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("Before", 1).await;
    done(&broker, commit("G", "Before", 5)).await;
    let rename = |config: &std::path::Path| {
        let text = std::fs::read_to_string(config.join("topics.json")).unwrap();
        std::fs::write(config.join("topics.json"), text.replace("Before", "Edited")).unwrap();
    };
    let broker = broker.restart_after(rename).await;
    broker.create_topic("Later", 1).await;
    let check = |broker: &Harness| {
        let topics =
            ["Before", "Edited", "Later"].map(|topic| broker.broker.topics.contains(topic));
        assert_eq!(
            (topics, broker.broker.offsets.get("G", "Before", 0)),
            ([false, true, true], Some(5))
        );
    };
    // The file is still the edited one.
    let broker = broker.cut_at(i64::MAX, &[]).await;
    check(&broker);
    let broker = broker
        .restart_after(|config| std::fs::write(config.join("topics.json"), "{").unwrap())
        .await;
    check(&broker);
    let broker = broker
        .restart_after(|config| std::fs::remove_dir_all(config).unwrap())
        .await;
    check(&broker);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_changes_that_an_earlier_release_left_beside_its_files_are_read_once() {
    // A line of such a file, as `broker/src/migrate/table_changes.rs` describes it. `before` is the version of the table
    // before the change.
    let line = |before: i64, sign: char, topic: &str| {
        let version = format!(
            r#""dataVersion":{{"counter":{},"timestamp":7}}"#,
            before + 1
        );
        let text =
            format!(r#"{before} 7 {sign} {{{version},"topicConfigTable":{{"{topic}":{{}}}}}}"#);
        format!("{:08x} {text}\n", crc::body_crc(text.as_bytes()))
    };
    let folder = TemporaryFolder::new().unwrap();
    let config = folder.path().join("store/config");
    std::fs::create_dir_all(&config).unwrap();
    let file = r#"{"dataVersion":{"counter":2,"timestamp":7},"topicConfigTable":{"Deleted":{}}}"#;
    std::fs::write(config.join("topics.json"), file).unwrap();
    // The table file has version 2, so it is newer than the first line. The third line gets a wrong checksum.
    let lines = [
        line(1, '+', "Outdated"),
        line(2, '+', "New"),
        line(3, '+', "Damaged").replace("7", "8"),
        line(4, '-', "Deleted"),
    ];
    let torn = line(5, '+', "Torn");
    std::fs::write(config.join("topics.json.journal-9"), lines[..2].concat()).unwrap();
    std::fs::write(
        config.join("topics.json.journal-10"),
        lines[2..].concat() + torn.trim_end(),
    )
    .unwrap();
    let broker = Harness::start_in(folder, &[]).await;
    assert!(!config.join("topics.json.journal-9").exists());
    let broker = broker.cut_at(i64::MAX, &[]).await;
    let found = ["Outdated", "New", "Damaged", "Deleted", "Torn"]
        .map(|topic| broker.broker.topics.contains(topic));
    assert_eq!(found, [false, true, false, false, false]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_message_is_delivered_once_wherever_a_crash_cuts_the_log() {
    let settings = ["messageDelayLevel=1s"];
    for keeps_copy in [false, true] {
        let broker = Harness::start(&settings).await;
        broker.send("T", &[("DELAY", "1")], "first").await;
        until_async("the delivery", async || {
            texts(&broker, "T").await.len() == 1
        })
        .await;
        let copy = newest(&broker, "T").await;
        let broker = broker
            .cut_at(if keeps_copy { copy.end } else { copy.start }, &settings)
            .await;
        broker.send("T", &[("DELAY", "1")], "second").await;
        until_async("the next", async || {
            texts(&broker, "T").await.contains(&"second".to_owned())
        })
        .await;
        assert_eq!(texts(&broker, "T").await, ["first", "second"]);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_committed_once_also_if_a_crash_removes_its_op_message() {
    let broker = transactions::start(&[]).await;
    let sent = half(&broker, &[]).await;
    let commit = || transactions::end(&sent, GROUP, TRANSACTION_COMMIT);
    done(&broker, commit()).await;
    done(&broker, commit()).await;
    let op = newest(&broker, TRANS_OP_HALF_TOPIC).await;
    let broker = broker.cut_at(op.start, &[]).await;
    done(&broker, commit()).await;
    let broker = broker.restart().await;
    done(&broker, commit()).await;
    broker.broker.settle().await;
    assert_eq!(texts(&broker, TX).await, ["half body"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_deletes_a_snapshot_only_when_a_newer_one_is_safe() {
    let settings = [
        FILES,
        "fileReservedTime=0",
        "deleteCommitLogFilesInterval=0",
    ];
    let broker = Harness::start(&settings).await;
    broker.create_topic("T", 1).await;
    done(&broker, commit("G", "T", 5)).await;
    for _ in 0..8 {
        broker.send("T", &[], &"x".repeat(9000)).await;
    }
    let store = broker.broker.store.clone();
    until_async("the deletion of the first file", async || {
        store.log_store().flush().unwrap();
        store.cleaner().clean_now();
        tokio::task::block_in_place(|| store.cleaner().round());
        store.log().min_offset().get() > 0
    })
    .await;
    drop(store);
    let broker = broker
        .restart_after(|config| std::fs::remove_dir_all(config).unwrap())
        .await;
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(5));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_does_not_fit_is_not_begun_and_leaves_the_room_to_commits() {
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let broker = Harness::start_as(
        environment,
        TemporaryFolder::new().unwrap(),
        &[FILES, "fileReservedTime=0"],
    )
    .await;
    // Their snapshot is longer than two log files.
    for number in 0..800 {
        broker.create_topic(&format!("{number:0>120}"), 1).await;
    }
    broker.create_topic("T", 1).await;
    broker.broker.settle().await;
    disk.fail(minimq_store::io::Operation::Allocate, "commitlog", ENOSPC);
    while broker.call(send_request("T", &[], "x")).await.code == 0 {}
    let store = &broker.broker.store;
    until_async("the refusal of the snapshot", async || {
        store.log_store().flush().unwrap();
        store.cleaner().clean_now();
        tokio::task::block_in_place(|| store.cleaner().round());
        let status = broker
            .call(Command::request(request::GET_BROKER_HA_STATUS))
            .await;
        String::from_utf8_lossy(&status.body).contains("a snapshot of the tables takes")
    })
    .await;
    for offset in 0..5 {
        done(&broker, commit("G", "T", offset)).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_full_disk_consumers_commit_and_acknowledge_and_operators_delete_topics() {
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let broker = Harness::start_as(
        environment,
        TemporaryFolder::new().unwrap(),
        &[
            FILES,
            "diskSpaceWarningLevelRatio=90",
            "brokerName=broker-a",
        ],
    )
    .await;
    broker.create_topic("T", 1).await;
    broker.create_topic("Unused", 1).await;
    let fill = async || loop {
        let answer = broker.call(send_request("T", &[], "x")).await;
        if answer.code != 0 {
            break assert_eq!(
                RefusalKind::of(&answer),
                Some(RefusalKind::DiskFull),
                "{}",
                answer.remark()
            );
        }
    };
    // The files that exist are filled to the end.
    disk.fail(minimq_store::io::Operation::Allocate, "commitlog", ENOSPC);
    fill().await;
    assert!(broker.figures().await["trouble"].contains("No space left"));
    done(&broker, commit("G", "T", 5)).await;
    // Space that is reserved for root takes the disk above `diskSpaceWarningLevelRatio`.
    disk.set_reserved(1 << 40);
    broker.broker.store.cleaner().check_disks();
    assert!(broker.broker.store.log_store().gate().is_disk_full());
    done(&broker, commit("G", "T", 6)).await;
    let received = broker
        .call(pop("R", "T", &[("invisibleTime", "600000")]))
        .await;
    let header: minimq_protocol::header::PopMessageResponse<'_> = received.header().unwrap();
    done(
        &broker,
        batch(("R", "T"), (header.pop_time, header.revive_qid), &[0]),
    )
    .await;
    assert_eq!(broker.broker.offsets.get("R", "T", 0), Some(1));
    done(&broker, delete_topic("Unused")).await;
    let deploy = Command::request(request::DEPLOY_FILTER)
        .with_ext("name", "f")
        .with_ext("version", "1");
    let refused = broker.call(deploy.with_body("module")).await;
    assert_eq!(RefusalKind::of(&refused), Some(RefusalKind::DiskFull));
    assert!(gets_lock(&broker, "first").await);
    disk.set_reserved(0);
    disk.heal();
    minimq_testkit::wait::until_async("health without a further send", async || {
        !broker.figures().await.contains_key("trouble")
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_without_its_table_is_kept_aside_and_changes_nothing() {
    let mut broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    done(&broker, set_group("G")).await;
    done(&broker, commit("G", "T", 5)).await;
    for text in ["{", "{}", r#"{"offsets":{}}"#] {
        let names = [
            "topics.json",
            "subscriptionGroup.json",
            "consumerOffset.json",
        ];
        broker = broker
            .restart_after(|config| {
                names
                    .iter()
                    .for_each(|name| std::fs::write(config.join(name), text).unwrap())
            })
            .await;
        let state = &broker.broker;
        assert!(
            state.topics.contains("T") && state.groups.contains("G"),
            "{text}"
        );
        assert_eq!(state.offsets.get("G", "T", 0), Some(5), "{text}");
        for name in names {
            let aside = broker
                .folder
                .path()
                .join(format!("store/config/{name}.refused"));
            assert_eq!(std::fs::read_to_string(aside).unwrap(), text);
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_keeps_the_tables_of_its_master_when_its_file_was_edited() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.create_topic("Before", 1).await;
    until_async("the topic", async || slave.broker.topics.contains("Before")).await;
    master.stop().await;
    let rename = |config: &std::path::Path| {
        let text = std::fs::read_to_string(config.join("topics.json")).unwrap();
        std::fs::write(config.join("topics.json"), text.replace("Before", "Edited")).unwrap();
    };
    let slave = slave.restart_after(rename).await;
    assert_eq!(
        ["Before", "Edited"].map(|topic| slave.broker.topics.contains(topic)),
        [true, false]
    );
    let aside = slave.folder.path().join("store/config/topics.json.refused");
    assert!(std::fs::read_to_string(aside).unwrap().contains("Edited"));
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_set_with_elections_takes_no_damaged_export_for_an_edit() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.create_topic("T", 1).await;
    done(&master, commit("G", "T", 123)).await;
    let offset = |broker: &Harness| broker.broker.offsets.get("G", "T", 0);
    until_async("the offset", async || offset(&slave) == Some(123)).await;
    master.stop().await;
    let member = slave.restart_as(&["enableControllerMode=true"]).await;
    let flip = |config: &std::path::Path| {
        let path = config.join("consumerOffset.json");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(":123"), "{text}");
        std::fs::write(path, text.replace(":123", ":323")).unwrap();
    };
    let member = member.restart_after(flip).await;
    assert_eq!(offset(&member), Some(123));
    let aside = "store/config/consumerOffset.json.refused";
    assert!(member.folder.path().join(aside).exists());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_deletion_in_the_list_of_queues_neither_hides_nor_revives_messages() {
    let mut broker = Harness::start(&[]).await;
    for topic in ["T0", "T1", "Gone"] {
        broker.create_topic(topic, 1).await;
        broker.send(topic, &[], "old").await;
        broker.send(topic, &[], "older").await;
    }
    done(&broker, delete_topic("T0")).await;
    done(&broker, delete_topic("Gone")).await;
    broker.create_topic("T0", 1).await;
    broker.send("T0", &[], "new").await;
    for (intact, damaged) in [
        ("T0\tdeleted\t", "T0\tdeleted\t9"),
        ("T0\tdeleted\t", "T0\tdeleted\t1\t"),
        ("T0\tdeleted", "T1\tdeleted"),
        ("T0\tdeleted", "T0\tdeletee"),
        ("Gone\tdeleted\t", "Gone\tdeleted\t1\t"),
    ] {
        let damage = |config: &std::path::Path| {
            let path = config.with_file_name("queues");
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(text.contains(intact), "{text}");
            std::fs::write(path, text.replace(intact, damaged)).unwrap();
        };
        broker = broker.restart_after(damage).await;
        assert_eq!(texts(&broker, "T0").await, ["new"], "{damaged}");
        assert_eq!(texts(&broker, "T1").await, ["old", "older"], "{damaged}");
        let log_store = broker.broker.store.log_store();
        let next = ["T0", "Gone"].map(|topic| log_store.next_queue_offset(topic, 0).get());
        assert_eq!(next, [1, 0], "{damaged}");
        assert!(broker.broker.store.queues().of_topic("Gone").is_empty());
    }
    broker.stop().await;
}

#[tokio::test]
async fn offsets_are_exported_when_their_period_has_passed() {
    let broker = Harness::start(&["flushConsumerOffsetInterval=3600000"]).await;
    broker.create_topic("T", 1).await;
    broker.send("T", &[], "one").await;
    done(&broker, commit("Exported", "T", 1)).await;
    let file = broker
        .folder
        .path()
        .join("store/config/consumerOffset.json");
    let is_exported = || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("Exported"));
    assert!(!is_exported());
    let_pass(Duration::from_secs(3600)).await;
    until_async("the export", async || is_exported()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long without optimisation; .ci/run runs it"]
async fn a_file_with_more_than_a_million_offsets_is_read() {
    let queues: Vec<_> = (0..1000).map(|queue| format!("{queue}:0")).collect();
    let queues = queues.join(",");
    let groups: Vec<_> = (0..=1000)
        .map(|group| format!(r#""T@G{group}":{{{queues}}}"#))
        .collect();
    let file = format!(r#"{{"offsetTable":{{{}}}}}"#, groups.join(","));
    let broker = Harness::start(&[]).await;
    let broker = broker
        .restart_after(|config| std::fs::write(config.join("consumerOffset.json"), file).unwrap())
        .await;
    assert_eq!(broker.broker.offsets.get("G1000", "T", 999), Some(0));
    broker.stop().await;
}
