//! Lost objects: readers stop, the log fills in, and what is given up is counted.

use minimq_archive::Condition;
use minimq_broker::repair_journal;
use minimq_common::temporary::TemporaryFolder;

use super::super::support::send_request;
use super::adoption::adopt;
use super::restores::restored;
use super::*;

async fn assert_stops_at(broker: &Harness, offset: i64) {
    let answer = broker.pull("T", offset, ("TAG", "*")).await;
    assert_eq!(
        answer.code,
        response::SYSTEM_ERROR,
        "{offset}: {}",
        answer.remark()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_log_still_has_is_uploaded_again() {
    let site = Site::new();
    let broker = site.broker_with_three_segments(&[]).await;
    let old = site.segments();
    site.objects.replace(&old[0], None);
    let broker = broker.restart().await;
    until_async("a new object", async || site.segments().len() == 3).await;
    site.objects.replace(&old[1], Some("damaged".into()));
    until_async("the repair", async || {
        verify(&broker).await.faults.is_empty()
    })
    .await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    assert_eq!(status_of_t(&broker).await.lost_messages, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_stop_at_any_hole_until_it_is_counted_and_its_object_can_return() {
    for lost in 0..3 {
        let site = Site::new();
        let original = site.broker_with_three_segments(&[]).await;
        // The manifest's line `queue ID FIRST NEXT` has the archived offsets.
        site.until_noted("queue 0 0 3").await;
        original.stop().await;
        let name = &site.segments()[lost as usize];
        let object = site.objects.object(name);
        site.objects.replace(name, None);
        let (broker, report) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
        assert!(report.contains("no object has 1 more"), "{report}");
        assert_stops_at(&broker, lost).await;
        assert_eq!(verify(&broker).await.faults.len(), 1);
        assert_eq!(adopt(&broker).await.lost_messages, 1);
        assert_eq!(adopt(&broker).await.lost_messages, 0);
        send(&broker, 3..4).await;
        leave_log(&broker).await;
        let broker = broker.restart().await;
        assert_eq!(
            numbers(&broker, "T").await,
            Vec::from_iter((0..4).filter(|number| *number != lost))
        );
        assert_eq!(verify(&broker).await.faults, []);
        assert_eq!(status_of_t(&broker).await.lost_messages, 1);
        assert_eq!(status_of_t(&broker).await.messages, 3);

        site.objects.replace(name, object);
        assert_eq!(orphans(&broker, true).await, 0);
        adopt(&broker).await;
        assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3]);
        assert_eq!(status_of_t(&broker).await.messages, 4);
        assert_eq!(status_of_t(&broker).await.lost_messages, 0);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_can_return_after_its_end_was_uploaded_again() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    site.objects.set(Condition::Failing);
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 0..2).await;
    let written = end(&broker);
    fill(&broker).await;
    send(&broker, 2..3).await;
    until_held(&broker).await;
    broker.broker.store.log_store().flush().unwrap();
    broker.broker.settle().await;
    site.objects.set(Condition::Working);
    site.until_noted("queue 0 0 3").await;
    clean(&broker, written).await;
    let [name] = &site.segments()[..] else {
        panic!("one segment has all messages");
    };
    let object = site.objects.object(name);
    site.objects.replace(name, None);
    assert_eq!(adopt(&broker).await.lost_messages, 2);
    assert_eq!(numbers(&broker, "T").await, [2]);
    until_async("the upload of its end", async || site.segments().len() == 1).await;

    site.objects.replace(name, object);
    adopt(&broker).await;
    assert_eq!(status_of_t(&broker).await.lost_messages, 0);
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    assert_eq!(verify(&broker).await.faults, []);
    broker.stop().await;

    // A restore prefers the whole object to its two parts.
    let (broker, _) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
    assert_eq!(orphans(&broker, true).await, 2);
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adoption_gives_up_a_hole_that_no_reader_has_met() {
    let site = Site::new();
    let original = site.broker_with_three_segments(&[]).await;
    site.until_noted("queue 0 0 3").await;
    original.stop().await;
    // The manifest names only the outer segments, so the restore does not list this one.
    site.objects.replace(&site.segments()[1], None);
    let (broker, _) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
    assert_eq!(adopt(&broker).await.lost_messages, 1);
    assert_eq!(numbers(&broker, "T").await, [0, 2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_our_own_objects_without_a_sole_copy_are_orphans() {
    let site = Site::new();
    let broker = site.broker_with_three_segments(&[]).await;
    let name = &site.segments()[1];
    let object = site.objects.object(name);
    site.objects.replace(name, Some("damaged".into()));
    verify(&broker).await;
    until_async("the replacement", async || {
        site.objects.object(name).is_none()
    })
    .await;
    site.objects.replace(name, object);
    site.objects
        .replace("C1/b0/T/read.me", Some("foreign".into()));
    until_async("a spare copy", async || orphans(&broker, false).await == 1).await;
    leave_log(&broker).await;
    let replacement = site
        .segments()
        .drain(1..3)
        .find(|other| other != name)
        .unwrap();
    site.objects.replace(&replacement, None);
    assert_eq!(orphans(&broker, true).await, 0);
    assert_eq!(adopt(&broker).await.lost_messages, 0);
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    assert!(site.objects.object("C1/b0/T/read.me").is_some());
    broker.stop().await;
}

/// Makes the first of the seven segments 725 hours old and the second 715, while T keeps its messages for 720.
const HOURS_UNTIL_ONLY_THE_FIRST_EXPIRES: u64 = 665;

/// A broker whose topic T has the messages 0 to 6 in the archive only, each in its own segment and ten hours after the
/// last.
async fn broker_with_seven_segments(site: &Site) -> Harness {
    let broker = site.broker(&["archiveGraceMillis=86400000"]).await;
    done(&broker, set_topic("T", MONTH)).await;
    for number in 0..7 {
        site.pass_hours(10);
        send(&broker, number..number + 1).await;
        until_archived(&broker, number + 1).await;
    }
    leave_log(&broker).await;
    broker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_hole_stops_readers_before_and_beside_a_counted_loss() {
    // Message 3 is a counted loss. Then the segment of message `lost` disappears too, and readers stop at `stop`.
    for (lost, stop) in [(1, 1), (2, 2), (4, 3)] {
        let site = Site::new();
        let original = broker_with_seven_segments(&site).await;
        let names = site.segments();
        site.objects.replace(&names[3], None);
        assert_eq!(adopt(&original).await.lost_messages, 1);
        original.stop().await;
        site.objects.replace(&names[lost], None);
        let (broker, report) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
        assert!(
            report.contains("T: 5 messages") && report.contains("no object has 1 more"),
            "{report}"
        );
        assert_stops_at(&broker, stop).await;
        assert_eq!(adopt(&broker).await.lost_messages, 1);
        assert_eq!(numbers(&broker, "T").await.len(), 5);
        let status = status_of_t(&broker).await;
        assert_eq!((status.messages, status.lost_messages), (5, 2));
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_hole_stops_readers_when_the_floor_reaches_it() {
    let site = Site::new();
    let original = broker_with_seven_segments(&site).await;
    site.until_noted("queue 0 0 7").await;
    original.stop().await;
    site.objects.replace(&site.segments()[1], None);
    let (broker, _) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
    site.pass_hours(HOURS_UNTIL_ONLY_THE_FIRST_EXPIRES);
    site.until_noted("floor-queue 0 1").await;
    assert_stops_at(&broker, 1).await;
    assert_eq!(adopt(&broker).await.lost_messages, 1);
    assert_eq!(numbers(&broker, "T").await, [2, 3, 4, 5, 6]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_an_expired_damaged_segment_nor_a_pause_in_archiving_leaves_a_hole() {
    let site = Site::new();
    let broker = broker_with_seven_segments(&site).await;
    site.objects
        .replace(&site.segments()[0], Some("damaged".into()));
    let broker = broker.restart().await;
    site.pass_hours(HOURS_UNTIL_ONLY_THE_FIRST_EXPIRES);
    until_archived(&broker, 6).await;
    assert_eq!(numbers(&broker, "T").await, [1, 2, 3, 4, 5, 6]);

    done(&broker, set_topic("T", "-reserve.time")).await;
    until_archived(&broker, 0).await;
    send(&broker, 7..8).await;
    leave_log(&broker).await;
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 8..9).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await.last(), Some(&8));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_stop_where_a_queue_has_lost_its_only_segment_and_the_record_of_it() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    // These were never archived, so they are no loss.
    send(&broker, 0..2).await;
    leave_log(&broker).await;
    site.objects.set(Condition::Failing);
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 2..5).await;
    let written = end(&broker);
    fill(&broker).await;
    until_held(&broker).await;
    site.objects.set(Condition::Working);
    site.until_noted("queue 0 2 5").await;
    clean(&broker, written).await;
    let name = site.segments().remove(0);
    let broker = lose_object_and_record(&site, broker, &name).await;
    assert_stops_at(&broker, 2).await;
    let broker = broker.restart().await;
    assert_stops_at(&broker, 2).await;
    site.objects.set(Condition::Working);
    assert_eq!(adopt(&broker).await.lost_messages, 3);
    send(&broker, 5..6).await;
    assert_eq!(numbers(&broker, "T").await, [5]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_whose_record_was_lost_returns_after_later_uploads_of_other_queues() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    let mut archive_both = set_topic("T", MONTH);
    for field in ["readQueueNums", "writeQueueNums"] {
        archive_both.ext.set(field, "2");
    }
    done(&broker, archive_both).await;
    send(&broker, 0..1).await;
    until_archived(&broker, 1).await;
    site.objects.set(Condition::Failing);
    send(&broker, 1..3).await;
    let written = end(&broker);
    fill(&broker).await;
    until_held(&broker).await;
    site.objects.set(Condition::Working);
    site.until_noted("queue 0 0 3").await;
    clean(&broker, written).await;
    let name = site.segments().remove(1);
    let copy = site.objects.object(&name);
    let broker = lose_object_and_record(&site, broker, &name).await;
    site.objects.set(Condition::Working);
    let mut to_other_queue = send_request("T", &[], "other");
    to_other_queue.ext.set("queueId", "1");
    done(&broker, to_other_queue).await;
    until_async("the upload", async || site.segments().len() == 2).await;
    assert_stops_at(&broker, 1).await;

    site.objects.replace(&name, copy);
    assert_eq!(adopt(&broker).await.lost_messages, 0);
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    broker.stop().await;
}

/// Restarts the broker with a repaired journal that lacks a segment. Its object is gone too, and the archive fails.
async fn lose_object_and_record(site: &Site, broker: Harness, name: &str) -> Harness {
    // The name ends with the segment's upload id, which the journal writes as a varint. Every record that has the first
    // five bytes of that varint gets damaged, because a snapshot may list the segment too.
    let upload_id = u64::from_str_radix(name.rsplit('-').next().unwrap(), 16).unwrap();
    let id_bytes = [0, 7, 14, 21, 28].map(|shift| (upload_id >> shift) as u8 | 0x80);
    broker.create_topic("Later", 1).await;
    let keys = broker.broker.config.to_arc();
    let lose_both = |config: &std::path::Path| {
        for file in std::fs::read_dir(config.with_file_name("commitlog")).unwrap() {
            let path = file.unwrap().path();
            let mut bytes = std::fs::read(&path).unwrap();
            while let Some(at) = bytes
                .windows(id_bytes.len())
                .position(|bytes| bytes == id_bytes)
            {
                bytes[at] ^= 1;
            }
            std::fs::write(path, bytes).unwrap();
        }
        tokio::task::block_in_place(|| repair_journal(&keys)).unwrap();
        site.objects.replace(name, None);
        site.objects.set(Condition::Failing);
    };
    broker.restart_after(lose_both).await
}
