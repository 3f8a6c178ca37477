//! No queue begins again, on any member, and no offset beyond its end skips a message.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::name::TRANS_OP_HALF_TOPIC;
use minimq_store::QueueOffset;
use minimq_testkit::wait::until_async;

use super::journal::{commit, delete_topic, done};
use super::promotion::elect;
use super::replication::{FILES, NameServer, SLAVE, end};
use super::support::Harness;
use super::timers::{clean, fill};

const RETENTION: [&str; 3] = [
    FILES,
    "fileReservedTime=0",
    "deleteCommitLogFilesInterval=0",
];

/// A master whose topic T has had three messages, which retention has deleted.
async fn with_quiet_topic(settings: &[&str]) -> Harness {
    let broker = Harness::start(&[&RETENTION, settings].concat()).await;
    broker.create_topic("T", 1).await;
    for _ in 0..3 {
        broker.send("T", &[], "old").await;
    }
    done(&broker, commit("G", "T", 3)).await;
    let log_store = broker.broker.store.log_store();
    // An internal queue without messages has a next offset too, which a new slave must learn.
    log_store.raise_next_queue_offset(TRANS_OP_HALF_TOPIC, 0, QueueOffset(7));
    let written = end(&broker);
    fill(&broker).await;
    clean(&broker, written).await;
    broker
}

async fn new_slave_takes_over(master: Harness, name_server: &str, restarts: bool) -> Harness {
    let mut slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, name_server]).await;
    until_async("the slave has all", async || {
        end(&slave) == end(&master) && slave.broker.topics.contains("Other")
    })
    .await;
    if restarts {
        slave = slave.restart().await;
    }
    master.stop().await;
    let elected = elect(&slave, true).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    slave
}

async fn offset_of_next_message(broker: &Harness) -> String {
    let sent = broker.send("T", &[], "new").await;
    broker.broker.settle().await;
    sent.ext.get("queueOffset").unwrap().to_owned()
}

fn ends(broker: &Harness) -> (i64, i64) {
    let reader = broker.broker.store.reader();
    (
        reader.min_offset("T", 0).get(),
        reader.max_offset("T", 0).get(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_continues_queues_whose_messages_it_never_had() {
    for restarts in [false, true] {
        let (_server, name_server) = NameServer::default().start();
        let master = with_quiet_topic(&[&name_server]).await;
        let master = new_slave_takes_over(master, &name_server, restarts).await;
        assert_eq!(ends(&master), (3, 3));
        let next_op = master
            .broker
            .store
            .log_store()
            .next_queue_offset(TRANS_OP_HALF_TOPIC, 0);
        assert_eq!(next_op, QueueOffset(7));
        assert_eq!(offset_of_next_message(&master).await, "3");
        assert_eq!(master.broker.offsets.get("G", "T", 0), Some(3));
        assert_eq!(master.messages("T", 3).await.len(), 1);
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_deleted_after_the_snapshot_begins_at_zero_on_every_member() {
    for restarts in [false, true] {
        let (_server, name_server) = NameServer::default().start();
        let master = with_quiet_topic(&[&name_server]).await;
        done(&master, delete_topic("T")).await;
        master.create_topic("T", 1).await;
        let master = new_slave_takes_over(master, &name_server, restarts)
            .await
            .restart()
            .await;
        assert_eq!(offset_of_next_message(&master).await, "0");
        assert_eq!(master.messages("T", 0).await.len(), 1);
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cleaned_queue_goes_on_after_a_crash_and_without_any_derived_file() {
    let broker = with_quiet_topic(&[]).await;
    done(
        &broker,
        Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE),
    )
    .await;
    assert!(!broker.folder.path().join("store/consumequeue/T/0").exists());
    assert_eq!(ends(&broker), (3, 3));
    let broker = broker.cut_at(i64::MAX, &[FILES]).await;
    assert_eq!(ends(&broker), (3, 3));
    let broker = broker
        .restart_after(|config| {
            std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap();
            std::fs::remove_file(config.with_file_name("queues")).unwrap();
        })
        .await;
    assert_eq!(offset_of_next_message(&broker).await, "3");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_beyond_the_end_is_set_back_so_that_no_message_is_skipped() {
    let broker = with_quiet_topic(&[])
        .await
        .restart_as(&["fileReservedTime=72"])
        .await;
    for _ in 0..2 {
        offset_of_next_message(&broker).await;
    }
    // The consumer goes on at its group's offset, or at the first message if that is beyond the end too.
    for (committed, next) in [(4, "4"), (20, "3")] {
        done(&broker, commit("G", "T", committed)).await;
        let moved = broker.pull("T", 20, ("TAG", "*")).await;
        assert_eq!(
            (moved.code, moved.ext.get("nextBeginOffset")),
            (response::PULL_OFFSET_MOVED, Some(next))
        );
    }
    let broker = broker.restart().await;
    assert_eq!(broker.broker.offsets.get("G", "T", 0), Some(3));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_deletes_the_unused_queues_that_its_master_deletes() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[FILES, &name_server]).await;
    master.create_topic("T", 1).await;
    master.send("T", &[], "old").await;
    let without_topics = |config: &std::path::Path| {
        std::fs::write(config.join("topics.json"), r#"{"topicConfigTable":{}}"#).unwrap()
    };
    let master = master.restart_after(without_topics).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    until_async("the queue", async || ends(&slave) == (0, 1)).await;
    done(&master, Command::request(request::CLEAN_UNUSED_TOPIC)).await;
    until_async("its deletion", async || {
        slave.broker.store.queues().get("T", 0).is_none()
    })
    .await;
    slave.stop().await;
    master.stop().await;
}
