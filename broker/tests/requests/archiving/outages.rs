//! An archive that fails, a disk that fills up meanwhile, and crashes.

use std::sync::Arc;

use minimq_archive::Condition;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::io::SimulatedDisk;

use super::super::support::{let_pass, send_request};
use super::*;

const MARKER: &str = "C1/b0/owner.id";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_holds_the_log_also_over_a_restart() {
    for condition in [
        Condition::Failing,
        Condition::Stalled,
        Condition::LosingAnswers,
    ] {
        let site = Site::new();
        let broker = site.broker_with_archive(&[]).await;
        site.objects.set(condition);
        send(&broker, 3..5).await;
        fill(&broker).await;
        until_held(&broker).await;
        let broker = broker.restart().await;
        until_held(&broker).await;
        if condition != Condition::Stalled {
            until_trouble(&broker, "the archive fails").await;
        }
        site.objects.set(Condition::Working);
        leave_log(&broker).await;
        assert_eq!(
            numbers(&broker, "T").await,
            [0, 1, 2, 3, 4],
            "{condition:?}"
        );
        until_async("health", async || status(&broker).await.trouble.is_none()).await;
        broker.stop().await;
    }
}

#[tokio::test]
async fn health_tells_of_a_stalled_archive_before_anything_is_due() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 0..1).await;
    until_archived(&broker, 1).await;
    site.objects.set(Condition::Stalled);
    until_async("the trouble", async || {
        let_pass(Duration::from_secs(2)).await;
        broker
            .figures()
            .await
            .values()
            .any(|value| value.contains("has not answered within 10 s"))
    })
    .await;
    broker.stop().await;
}

/// Starts a broker, and sends to T during an outage until the disk is full. Also returns the number of messages in T.
async fn fill_disk(site: &mut Site, settings: &[&str]) -> (Harness, i64) {
    let disk = Arc::new(SimulatedDisk::new());
    disk.set_capacity(Some(1 << 20));
    site.time.environment.disk = disk;
    let small = [
        "mappedFileSizeConsumeQueue=2000",
        "messageIndexEnable=false",
    ];
    let broker = site.broker_with_archive(&[&small, settings].concat()).await;
    // An old file that is left would make room during the outage.
    clean(
        &broker,
        end(&broker) - broker.broker.store.log().file_size(),
    )
    .await;
    site.objects.set(Condition::Failing);
    let mut count = 3;
    while try_send(&broker, count).await {
        count += 1;
    }
    until_trouble(&broker, "the archive fails").await;
    (broker, count)
}

async fn try_send(broker: &Harness, number: i64) -> bool {
    broker
        .call(send_request("T", &[], &format!("{number:<9000}")))
        .await
        .code
        == 0
}

async fn clean_until_sent(broker: &Harness, number: i64) {
    until_async("room on the disk", async || {
        let cleaner = broker.broker.store.cleaner();
        cleaner.clean_now();
        tokio::task::block_in_place(|| cleaner.round());
        try_send(broker, number).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_full_disk_refuses_sends_and_loses_nothing() {
    let mut site = Site::new();
    // Without the default watermark, only the reserve for the journal's next snapshot would refuse sends. That is sized
    // by the last snapshot with any messages between its records, so it can shrink when the sends stop.
    let watermarks = [
        "cleanFileForciblyEnable=true",
        "diskSpaceCleanForciblyRatio=50",
        "diskSpaceWarningLevelRatio=90",
    ];
    let (broker, count) = fill_disk(&mut site, &watermarks).await;
    until_held(&broker).await;
    assert!(!try_send(&broker, count).await);
    let names_both = |value: &String| {
        value.contains("sends are refused") && value.contains("archiveWhenDiskFull=HOLD")
    };
    assert!(broker.figures().await.values().any(names_both));
    site.objects.set(Condition::Working);
    clean_until_sent(&broker, count).await;
    assert_eq!(numbers(&broker, "T").await, Vec::from_iter(0..=count));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_drop_a_full_disk_loses_the_oldest_waiting_messages_and_counts_them() {
    let mut site = Site::new();
    let (broker, count) = fill_disk(&mut site, &["archiveWhenDiskFull=DROP"]).await;
    clean_until_sent(&broker, count).await;
    site.objects.set(Condition::Working);
    until_async("the upload", async || {
        status_of_t(&broker).await.waiting_messages == 0
    })
    .await;
    let log_file_size = 65_536;
    clean(&broker, end(&broker) - 2 * log_file_size).await;
    let lost = status_of_t(&broker).await.lost_messages;
    assert!((1..count / 2).contains(&lost), "{lost} of {count}");
    assert_eq!(
        numbers(&broker, "T").await,
        Vec::from_iter((0..3).chain(3 + lost..=count))
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_between_an_object_and_its_record_costs_only_an_orphan() {
    // The journal's last records say that the marker is written, and list the segment.
    for lost_records in [1, 2] {
        let folder = TemporaryFolder::new().unwrap();
        let location = format!("archiveLocation={}", folder.path().display());
        let settings = [&EAGER[..], &[&location]].concat();
        let broker = Harness::start(&settings).await;
        send(&broker, 0..3).await;
        done(&broker, set_topic("T", MONTH)).await;
        until_archived(&broker, 3).await;
        broker.broker.settle().await;
        let journal = broker.broker.store.queues().get(JOURNAL_TOPIC, 0).unwrap();
        let first_lost = journal
            .entry(journal.max_offset() - lost_records)
            .unwrap()
            .unwrap();
        let broker = broker.cut_at(first_lost.physical_offset, &settings).await;
        leave_log(&broker).await;
        assert_eq!(orphans(&broker, true).await, 1);
        assert_eq!(orphans(&broker, false).await, 0);
        assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_outlasts_its_topic_is_not_listed() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    send(&broker, 0..3).await;
    site.objects
        .set(Condition::Slow(Duration::from_millis(200)));
    done(&broker, set_topic("T", MONTH)).await;
    // The marker is read once more between the object and its record.
    let uploaded = until_async("the object", async || site.segments().pop()).await;
    done(&broker, delete_topic("T")).await;
    done(&broker, set_topic("T", MONTH)).await;
    site.objects.set(Condition::Working);
    send(&broker, 10..11).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [10]);
    until_async("the deletion", async || {
        site.objects.object(&uploaded).is_none()
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_note_is_written_again_if_the_archive_was_replaced_during_the_write() {
    const NOTE: &str = "C1/b0/T.topic";
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    site.until_noted("queue 0 0 3").await;
    let marker = site.objects.object(MARKER);
    let note = site.objects.object(NOTE);

    site.objects.set_for(NOTE, Condition::Stalled);
    // Without its marker, the archive looks as if another one had taken its place.
    let unmount = async {
        until_async("the write", async || {
            site.objects.has_stalled().then_some(())
        })
        .await;
        site.objects.replace(MARKER, None);
        site.objects.set_for(NOTE, Condition::Working);
    };
    tokio::join!(
        refused(&broker, purge("T"), "the archive does not know that yet"),
        unmount
    );

    site.objects.replace(NOTE, note);
    site.objects.replace(MARKER, marker);
    site.until_noted("purged-queue 0 3").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_is_deleted_again_if_the_archive_was_replaced_during_the_deletion() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    let name = site.segments().pop().unwrap();
    let segment = site.objects.object(&name);
    let marker = site.objects.object(MARKER);

    site.objects.set_for(&name, Condition::Stalled);
    done(&broker, purge("T")).await;
    until_async("the deletion", async || site.objects.has_stalled()).await;
    site.objects.replace(MARKER, None);
    site.objects.set_for(&name, Condition::Working);
    until_async("its end", async || site.objects.object(&name).is_none()).await;
    until_trouble(&broker, "lacks the marker").await;

    site.objects.replace(&name, segment);
    site.objects.replace(MARKER, marker);
    until_async("the second deletion", async || site.segments().is_empty()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_that_the_archive_has_not_noted_says_so_and_is_noted_later() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    site.objects.set(Condition::Failing);
    refused(&broker, purge("T"), "the archive does not know that yet").await;
    assert!(numbers(&broker, "T").await.is_empty());
    site.objects.set(Condition::Working);
    site.until_noted("purged-queue 0 3").await;
    broker.stop().await;
}
