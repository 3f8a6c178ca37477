//! Members of a set whose journal has a damaged record. `tests/damaged_journal.rs` has a broker that is alone.

use std::ops::Range;
use std::path::Path;

use minimq_protocol::code::response;
use minimq_protocol::message::SEAL_LEN;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_testkit::Keys;
use minimq_testkit::wait::until_async;

use super::damaged_messages::{damaged_parts, overwrite, until_restarted};
use super::journal::newest;
use super::promotion::{elect, texts};
use super::replication::{FILES, NameServer, SLAVE, has_all};
use super::support::Harness;
use super::timers::fill;

/// The distance of a byte of the topic from the end of a journal record.
const IN_TOPIC: i64 = SEAL_LEN as i64 + 5;
/// The distances of a byte of the size, and of a byte of the body, from the start of a record.
const IN_SIZE: i64 = 3;
const IN_BODY: i64 = 120;

/// Changes the first log file of the store that has the folder `config`.
fn change_log(config: &Path, change: impl FnOnce(&mut [u8])) {
    let path = config
        .with_file_name("commitlog")
        .join(format!("{:020}", 0));
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

/// Creates topic T with a message, and returns the place of the record that has created it.
async fn with_topic(master: &Harness) -> Range<i64> {
    master.create_topic("Earlier", 1).await;
    master.broker.settle().await;
    master.create_topic("T", 1).await;
    let record = newest(master, JOURNAL_TOPIC).await;
    master.send("T", &[], "first").await;
    record
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_and_slave_copy_a_record_with_a_damaged_size_from_each_other() {
    copy_a_damaged_record(Byte::FromStart(IN_SIZE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_and_slave_copy_a_record_with_a_damaged_body_from_each_other() {
    copy_a_damaged_record(Byte::FromStart(IN_BODY)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_and_slave_copy_a_record_with_a_damaged_topic_from_each_other() {
    copy_a_damaged_record(Byte::FromEnd(IN_TOPIC)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_asks_its_other_slave_if_the_first_has_a_damaged_topic_too() {
    let folder = tempfile::tempdir().unwrap();
    let server = minimq_test_servers::name_server(&Keys::name_server(folder.path()));
    let name_server = format!("namesrvAddr={}", server.local_addr());
    let master = Harness::start(&[FILES, &name_server]).await;
    let mut slaves = Vec::new();
    for id in ["brokerId=1", "brokerId=2"] {
        slaves.push(Harness::start(&["brokerRole=SLAVE", id, FILES, &name_server]).await);
    }
    let record = with_topic(&master).await;
    master.create_topic("Later", 1).await;
    for slave in &slaves {
        has_all(slave, &master).await;
        slave.broker.settle().await;
    }
    // Members are asked in the order of their addresses.
    slaves.sort_by_key(|slave| slave.broker.identity.address.clone());
    let in_topic = record.end - IN_TOPIC;
    overwrite(slaves[0].folder.path(), in_topic, b"x");
    let store = master.folder.clone();
    let damage = |config: &Path| {
        overwrite(store.path(), in_topic, b"y");
        std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap();
    };
    let master = master.restart_after(damage).await;
    assert_eq!(texts(&master, "T").await, ["first"]);
    for slave in slaves {
        slave.stop().await;
    }
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_master_replaces_a_record_that_nobody_has_by_a_snapshot() {
    let master = Harness::start(&[FILES]).await;
    let record = with_topic(&master).await;
    master.create_topic("Later", 1).await;
    let master = master.restart().await;
    overwrite(master.folder.path(), record.start + IN_BODY, b"?");
    until_async("the scrub's finding", async || damaged_parts(&master) == 1).await;
    master.broker.settle().await;
    let master = master.restart().await;
    assert_eq!(texts(&master, "T").await, ["first"]);
    master.stop().await;
}

enum Byte {
    FromStart(i64),
    FromEnd(i64),
}

async fn copy_a_damaged_record(damaged: Byte) {
    let folder = tempfile::tempdir().unwrap();
    let server = minimq_test_servers::name_server(&Keys::name_server(folder.path()));
    let name_server = format!("namesrvAddr={}", server.local_addr());
    let master = Harness::start(&[FILES, &name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    let record = with_topic(&master).await;
    master.create_topic("Later", 1).await;
    has_all(&slave, &master).await;
    let at = match damaged {
        Byte::FromStart(distance) => record.start + distance,
        Byte::FromEnd(distance) => record.end - distance,
    };
    let damage = |config: &Path| {
        change_log(config, |log| log[at as usize] ^= 1);
        // Without the queues, the start has to find every record by its own bytes.
        if matches!(damaged, Byte::FromEnd(_)) {
            std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap();
        }
    };
    let slave = slave.restart_after(damage).await;
    has_all(&slave, &master).await;
    let master = master.restart_after(damage).await;
    for broker in [&master, &slave] {
        assert_eq!(texts(broker, "T").await, ["first"]);
        assert_eq!(broker.broker.store.log_store().damage().ranges(), []);
    }
    has_all(&slave, &master).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_without_a_sound_peer_serves_nothing_and_cannot_be_promoted_until_its_master_is_back()
 {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[FILES, &name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    let record = with_topic(&master).await;
    // A slave compares the end of its log with its master's, and would copy the record again if it were there.
    fill(&master).await;
    has_all(&slave, &master).await;
    let store_of_master = master.copy_of_store();
    master.stop().await;
    let damage = |config: &Path| {
        change_log(config, |log| {
            log[record.start as usize + IN_BODY as usize] ^= 1
        })
    };
    let slave = slave.restart_after(damage).await.restart().await;

    let named = format!("record at offset {} is damaged", record.start);
    for refused in [
        slave.pull("Earlier", 0, ("TAG", "*")).await,
        elect(&slave, true).await,
    ] {
        assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE);
        assert!(refused.remark().contains(&named), "{}", refused.remark());
    }
    let figures = slave.figures().await;
    assert!(
        figures.values().any(|value| value.contains(&named)),
        "{figures:?}"
    );

    let master = Harness::start_in(store_of_master, &[FILES, &name_server]).await;
    let slave = until_restarted(slave).await;
    until_async("the master's tables", async || {
        slave.pull("T", 0, ("TAG", "*")).await.code == 0
    })
    .await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_replicas_ends_its_log_at_the_first_page_that_a_power_cut_took() {
    let broker = Harness::start(&[FILES]).await;
    broker.create_topic("First", 1).await;
    let broker = broker.restart().await;
    let checkpoint = std::fs::read(broker.folder.path().join("store/checkpoint")).unwrap();
    let record = with_topic(&broker).await;
    broker.send("T", &[], &"x".repeat(5_000)).await;
    broker.create_topic("Later", 1).await;
    broker.broker.settle().await;
    broker.broker.store.flush_queues().unwrap();
    let folder = broker.copy_of_store();
    broker.stop().await;
    // With the earlier checkpoint, the records since then do not count as flushed.
    std::fs::write(folder.path().join("store/checkpoint"), checkpoint).unwrap();
    change_log(&folder.path().join("store/config"), |log| {
        log[record.start as usize..(record.end as usize).next_multiple_of(4096)].fill(0)
    });
    let broker = Harness::start_in(folder, &[FILES]).await;
    let report = broker.broker.store.log_store().report();
    assert_eq!((report.end.get(), report.damaged.len()), (record.start, 0));
    assert!(broker.broker.topics.contains("Earlier"));
    broker.restart().await.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_copies_the_messages_again_that_a_power_cut_took_from_the_middle_of_its_log() {
    let (_server, name_server) = NameServer::default().start();
    let settings = [SLAVE[0], SLAVE[1], FILES, &name_server];
    let master = Harness::start(&[FILES, &name_server]).await;
    let slave = Harness::start(&settings).await;
    with_topic(&master).await;
    has_all(&slave, &master).await;
    let slave = slave.restart().await;
    let checkpoint = std::fs::read(slave.folder.path().join("store/checkpoint")).unwrap();
    master.send("T", &[], "in the hole").await;
    let hole = newest(&master, "T").await;
    // A slave compares the end of its log with its master's when it connects. This puts the hole before that part.
    fill(&master).await;
    has_all(&slave, &master).await;
    let log_store = slave.broker.store.log_store();
    // A start clears `intact` like this after a power cut, which it recognises by a new boot id.
    log_store.update_epochs(|own| own.intact = false).unwrap();
    let folder = slave.copy_of_store();
    slave.stop().await;
    std::fs::write(folder.path().join("store/checkpoint"), checkpoint).unwrap();
    change_log(&folder.path().join("store/config"), |log| {
        log[hole.start as usize..hole.end as usize].fill(0)
    });

    let slave = Harness::start_in(folder, &settings).await;
    has_all(&slave, &master).await;
    slave.broker.settle().await;
    assert_eq!(texts(&slave, "T").await, ["first", "in the hole"]);
    slave.stop().await;
    master.stop().await;
}
