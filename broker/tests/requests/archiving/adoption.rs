//! Restored backups, lost journals, and adoption.

use std::path::Path;

use minimq_protocol::body::ArchiveAdoption;
use minimq_protocol::message::{SEAL_LEN, split_records};
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::backup::{Restoring, catalogue};

use super::super::promotion::elect;
use super::super::replication::{NameServer, SLAVE};
use super::*;

fn adopt_request() -> Command {
    Command::request(request::ADOPT_ARCHIVE)
}

pub(super) async fn adopt(broker: &Harness) -> ArchiveAdoption {
    ArchiveAdoption::from_json(&body_of(broker, adopt_request()).await).unwrap()
}

/// Starts a broker on what `mqadmin restore` makes of this one's log.
async fn restore(site: &Site, original: &Harness, settings: &[&str]) -> Harness {
    site.time
        .broker_in(backup_of(original), &[&EAGER, settings].concat())
        .await
}

pub(crate) fn backup_of(original: &Harness) -> minimq_common::temporary::TemporaryFolder {
    let log = original.broker.store.log();
    let first = log.min_offset().get();
    let end = end(original);
    original.broker.store.log_store().flush().unwrap();
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let mut restoring =
        Restoring::begin(&folder.path().join("store"), log.file_size(), (first, end)).unwrap();
    for base in (first..end).step_by(log.file_size() as usize) {
        let file = original
            .folder
            .path()
            .join(format!("store/commitlog/{base:020}"));
        restoring
            .write(base, &std::fs::read(file).unwrap())
            .unwrap();
    }
    restoring
        .finish(end, &catalogue(&original.broker.store, first))
        .unwrap();
    folder
}

/// RocketMQ 4.9.8 writes the table of topics without attributes.
fn lose_attributes(config: &Path) {
    let topics = r#"{"topicConfigTable":{"T":{"readQueueNums":1,"writeQueueNums":1,"perm":6}}}"#;
    std::fs::write(config.join("topics.json"), topics).unwrap();
}

/// After days under RocketMQ 4.9.8 the log has no journal, and expired queues may be gone.
fn lose_journal(config: &Path) {
    lose_attributes(config);
    for file in config.with_file_name("commitlog").read_dir().unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let original = bytes::Bytes::from(bytes.clone());
        let place = |part: &[u8]| part.as_ptr().addr() - original.as_ptr().addr();
        let records = split_records(original.clone()).map_while(Result::ok);
        for record in records.filter(|record| record.topic() == JOURNAL_TOPIC) {
            // It becomes a message of another topic, without the origin that precedes the length of its body.
            bytes[place(record.topic().as_bytes())] = b'X';
            bytes[place(record.body()) - 12..][..8].fill(0);
            // The seal would now show damage, so an ordinary property of the same length replaces it.
            let end = record.physical_offset() as usize % bytes.len() + record.size();
            bytes[end - SEAL_LEN..end].copy_from_slice(b"a-property\x01not-seals");
        }
        std::fs::write(path, bytes).unwrap();
    }
    std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap();
    std::fs::remove_file(config.with_file_name("queues")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_restored_broker_nor_its_successor_changes_the_live_archive() {
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let live = site.broker_with_archive(&[]).await;
    let restored = restore(&site, &live, &[&name_server]).await;
    send(&live, 3..5).await;
    leave_log(&live).await;
    let objects = site.objects.names();
    assert_eq!(numbers(&restored, "T").await, [0, 1, 2]);
    done(&restored, delete_topic("T")).await;
    refused(&restored, orphans_request(true), "restored from a backup").await;
    let restored = restored.restart().await;
    until_trouble(&restored, "mqadmin archive adopt").await;

    let successor = site.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_async("the copy", async || end(&successor) == end(&restored)).await;
    restored.stop().await;
    assert_eq!(elect(&successor, true).await.code, 0);
    until_trouble(&successor, "restored from a backup").await;
    assert!(status(&successor).await.is_read_only);
    refused(&successor, orphans_request(true), "restored from a backup").await;
    successor.stop().await;
    assert_eq!(site.objects.names(), objects);
    assert_eq!(numbers(&live, "T").await, [0, 1, 2, 3, 4]);
    live.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adoption_shuts_the_original_out_and_takes_none_of_its_later_messages() {
    let site = Site::new();
    let original = site.broker_with_archive(&[]).await;
    let restored = restore(&site, &original, &[]).await;
    send(&original, 3..4).await;
    until_archived(&original, 4).await;
    // So that the log offsets alone do not tell the two histories apart.
    fill(&restored).await;
    send(&restored, 10..12).await;
    for _ in 0..2 {
        let adopted = adopt(&restored).await;
        assert_eq!(
            (adopted.added, adopted.dropped, adopted.lost_messages),
            (0, 0, 0)
        );
        leave_log(&restored).await;
    }
    assert_eq!(numbers(&restored, "T").await, [0, 1, 2, 10, 11]);
    send(&original, 4..5).await;
    until_trouble(&original, "belongs to another store").await;
    // Message 3 exists nowhere else.
    assert_eq!(orphans(&restored, true).await, 0);
    done(&restored, purge("T")).await;
    until_async("an orphan", async || orphans(&restored, true).await == 1).await;
    original.stop().await;
    restored.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attribute_that_rocketmq_has_dropped_does_not_expire_the_archive() {
    let site = Site::new();
    let broker = site
        .broker_with_archive(&[])
        .await
        .restart_after(lose_attributes)
        .await;
    site.pass_hours(100);
    send(&broker, 3..4).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_objects_alone_rebuild_a_lost_list() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    send(&broker, 3..5).await;
    leave_log(&broker).await;
    let broker = broker.restart_after(lose_journal).await;
    refused(&broker, orphans_request(true), "belongs to another store").await;
    refused(&broker, adopt_request(), "no reserve.time").await;
    done(&broker, set_topic("T", MONTH)).await;
    until_trouble(&broker, "mqadmin archive adopt").await;
    assert_eq!(adopt(&broker).await.added, site.segments().len() as i64);
    send(&broker, 5..6).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3, 4, 5]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_place_is_adopted_only_after_its_messages_are_given_up() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    for name in site.objects.names() {
        site.objects.replace(&name, None);
    }
    send(&broker, 3..4).await;
    until_trouble(&broker, "lacks the marker").await;
    refused(&broker, adopt_request(), "check archiveLocation").await;
    assert!(site.objects.names().is_empty());
    refused(&broker, purge("T"), "are removed, but").await;
    send(&broker, 4..5).await;
    assert!(adopt(&broker).await.dropped > 0);
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [4]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_marker_gives_up_a_lost_archive_and_keeps_what_the_log_has() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    send(&broker, 3..4).await;
    until_archived(&broker, 4).await;
    for name in site.objects.names() {
        site.objects.replace(&name, None);
    }
    send(&broker, 4..5).await;
    refused(&broker, adopt_request(), "create an empty file owner.id").await;
    site.objects.replace("C1/b0/owner.id", Some("".into()));
    adopt(&broker).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [3, 4]);
    assert_eq!(status_of_t(&broker).await.lost_messages, 3);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_store_cannot_make_orphans_of_the_archive_of_a_lost_one() {
    let site = Site::new();
    let lost = site.broker_with_archive(&[]).await;
    send(&lost, 3..5).await;
    leave_log(&lost).await;
    lost.stop().await;
    let empty = site.broker(&[]).await;
    done(&empty, set_topic("T", MONTH)).await;
    refused(&empty, adopt_request(), "segments of another log").await;
    refused(&empty, orphans_request(true), "belongs to another store").await;
    empty.stop().await;
}
