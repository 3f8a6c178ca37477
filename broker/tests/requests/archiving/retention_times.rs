//! Which times are accepted, and when segments expire.

use super::super::journal::set_group;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_archive_no_time_may_exceed_that_of_the_log() {
    let broker = Harness::start(&[FILES]).await;
    refused(
        &broker,
        set_topic("T", "+reserve.time=73"),
        "set archiveLocation",
    )
    .await;
    assert!(!broker.broker.topics.contains("T"));
    done(&broker, set_topic("T", "+reserve.time=72")).await;
    refused(
        &broker,
        set_key("fileReservedTime=71"),
        "reserve.time of topic T",
    )
    .await;
    done(&broker, set_key("deadLetterReserveTime=73")).await;

    // A key that is lowered for the next start cannot be refused like a request, so the broker keeps its log instead.
    send(&broker, 0..1).await;
    let broker = broker.restart_as(&["fileReservedTime=0"]).await;
    until_trouble(&broker, "topic T needs the archive").await;
    fill(&broker).await;
    until_held(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_time_applies_to_what_is_archived() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    let oldest = site.segments();
    done(&broker, set_topic("T", "+reserve.time=9223372036854775807")).await;
    site.pass_hours(1000);
    send(&broker, 3..5).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3, 4]);

    done(&broker, set_topic("T", "+reserve.time=999")).await;
    until_async("the expiry", async || {
        oldest
            .iter()
            .all(|name| site.objects.object(name).is_none())
    })
    .await;
    assert_eq!(numbers(&broker, "T").await, [3, 4]);

    done(&broker, set_topic("T", "-reserve.time")).await;
    site.pass_hours(1);
    until_async("an empty archive", async || site.segments().is_empty()).await;
    assert_eq!(broker.broker.store.reader().min_offset("T", 0).get(), 5);
    send(&broker, 5..6).await;
    leave_log(&broker).await;
    assert!(site.segments().is_empty());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_is_reported_and_expires_like_any_other() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    let name = &site.segments()[0];
    site.objects.replace(name, Some("damaged".into()));
    assert!(name.ends_with(&verify(&broker).await.faults[0].object));
    site.pass_hours(721);
    until_async("an empty archive", async || site.segments().is_empty()).await;
    assert!(numbers(&broker, "T").await.is_empty());
    broker.stop().await;
}

/// Returns when the log no longer has the letter's first record.
async fn make_dead_letter(broker: &Harness, number: i64) {
    send(broker, number..number + 1).await;
    let at = newest(broker, "T").await.start.to_string();
    let back = Command::request(request::CONSUMER_SEND_MSG_BACK).with_ext("offset", &at);
    done(
        broker,
        back.with_ext("group", "G").with_ext("delayLevel", "-1"),
    )
    .await;
    leave_log(broker).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_archive_dead_letters_are_moved_until_their_time_is_over() {
    let mut site = Site::new();
    site.time.environment.archive = None;
    let broker = site
        .broker(&["archiveLocation=", "deadLetterReserveTime=100"])
        .await;
    done(&broker, set_group("G")).await;
    make_dead_letter(&broker, 0).await;
    site.pass_hours(99);
    make_dead_letter(&broker, 1).await;
    assert_eq!(numbers(&broker, "%DLQ%G").await, [0, 1]);
    site.pass_hours(2);
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "%DLQ%G").await, [1]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_key_keeps_all_dead_letters_even_if_a_later_start_lacks_it() {
    let site = Site::new();
    let broker = site.broker(&["deadLetterReserveTime=100"]).await;
    done(&broker, set_group("G")).await;
    make_dead_letter(&broker, 0).await;
    let broker = broker.restart_as(&["deadLetterReserveTime=0"]).await;
    site.pass_hours(99);
    make_dead_letter(&broker, 1).await;
    assert_eq!(numbers(&broker, "%DLQ%G").await, [0, 1]);
    assert!(numbers(&broker, "T").await.is_empty());
    site.pass_hours(2);
    until_async("the expiry", async || site.segments().len() == 1).await;
    assert_eq!(numbers(&broker, "%DLQ%G").await, [1]);
    broker.stop().await;
}
