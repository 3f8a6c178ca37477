//! Expired segments stay for a while, and their messages can be brought back.

use minimq_archive::Condition;
use minimq_protocol::body::ArchiveRecovery;

use super::super::replication::{NameServer, SLAVE};
use super::*;

const ONE_DAY_OF_GRACE: &str = "archiveGraceMillis=86400000";

fn recover_request(hours: i64) -> Command {
    Command::request(request::RECOVER_EXPIRED_MESSAGES)
        .with_ext("topic", "T")
        .with_ext("hours", &hours.to_string())
}

async fn recover(broker: &Harness, hours: i64) -> ArchiveRecovery {
    ArchiveRecovery::from_json(&body_of(broker, recover_request(hours)).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_messages_come_back_at_all_members_once_their_time_covers_them() {
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let master = site
        .broker_with_archive(&[ONE_DAY_OF_GRACE, &name_server])
        .await;
    let slave = site.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
    send(&master, 3..5).await;
    until_archived(&master, 5).await;
    site.pass_hours(721);
    until_archived(&master, 0).await;
    site.until_noted("expired ").await;
    site.pass_hours(100);
    assert!(numbers(&master, "T").await.is_empty());
    refused(&master, recover_request(719), "would be fewer").await;
    let of_system = Command::request(request::RECOVER_EXPIRED_MESSAGES)
        .with_ext("topic", minimq_protocol::name::SCHEDULE_TOPIC);
    refused(&master, of_system, "system topic").await;
    let too_short = recover(&master, 720).await;
    assert_eq!(too_short.messages, 0);
    let all = recover(&master, too_short.hours_for_all.unwrap()).await;
    assert_eq!((all.messages, all.hours_for_all), (5, None));
    assert!(!site.note().contains("expired "));
    assert_eq!(numbers(&master, "T").await, [0, 1, 2, 3, 4]);
    until_async("the copy", async || end(&slave) == end(&master)).await;
    until_archived(&slave, 5).await;
    assert_eq!(slave.broker.store.reader().min_offset("T", 0).get(), 0);
    slave.stop().await;
    let master = master.restart().await;
    assert_eq!(numbers(&master, "T").await, [0, 1, 2, 3, 4]);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_is_final_and_also_deletes_what_has_expired() {
    let site = Site::new();
    let broker = site.broker(&[ONE_DAY_OF_GRACE]).await;
    broker.create_topic("T", 1).await;
    send(&broker, 0..2).await;
    site.pass_hours(1);
    send(&broker, 2..4).await;
    done(&broker, set_topic("T", MONTH)).await;
    until_archived(&broker, 4).await;
    let now = site.time.environment.clock.now_ms().to_string();
    done(&broker, purge("T").with_ext("before", &now)).await;
    site.pass_hours(721);
    until_archived(&broker, 0).await;
    leave_log(&broker).await;
    let broker = broker.restart().await;
    assert_eq!(recover(&broker, 800).await.messages, 2);
    assert_eq!(numbers(&broker, "T").await, [2, 3]);
    site.pass_hours(100);
    until_archived(&broker, 0).await;
    done(&broker, purge("T")).await;
    assert_eq!(recover(&broker, 9000).await.messages, 0);
    until_async("the deletion", async || site.segments().is_empty()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_grace_period_counts_only_the_time_that_a_master_has_run() {
    let site = Site::new();
    let broker = site.broker_with_archive(&["archiveGraceMillis=3000"]).await;
    // The manifest's line `expired END MS` says how much of the grace period has passed.
    let counted_ms = || {
        let note = site.note();
        let line = note.lines().find(|line| line.starts_with("expired "))?;
        line.rsplit(' ').next()?.parse::<u64>().ok()
    };
    let begun = std::time::Instant::now();
    site.pass_hours(721);
    until_async("a count", async || {
        counted_ms() > Some(0) || site.segments().is_empty()
    })
    .await;
    let before = counted_ms();
    site.pass_hours(1000);
    let broker = broker.restart().await;
    until_async("the deletion", async || {
        assert!(counted_ms().is_none_or(|now| Some(now) >= before));
        site.segments().is_empty()
    })
    .await;
    assert!(begun.elapsed() >= Duration::from_secs(3));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_cannot_be_read_or_deleted_delays_only_itself() {
    let site = Site::new();
    let broker = site.broker_with_three_segments(&[]).await;
    let forbidden = site.segments().pop().unwrap();
    site.objects.set_for(&forbidden, Condition::Denied);
    let checked = verify(&broker).await;
    assert_eq!((checked.messages, checked.faults.len()), (2, 1));
    done(&broker, set_topic("U", MONTH)).await;
    broker.send("U", &[], "0").await;
    until_async("the upload", async || site.segments().len() == 4).await;
    leave_log(&broker).await;
    site.pass_hours(721);
    until_async("the expiry of U", async || {
        site.segments().iter().all(|name| name.contains("/T/"))
    })
    .await;
    done(&broker, purge("T")).await;
    until_trouble(&broker, "cannot delete").await;
    until_async("the other deletions", async || {
        site.segments() == [forbidden.clone()]
    })
    .await;
    send(&broker, 3..4).await;
    until_archived(&broker, 1).await;
    site.objects.set_for(&forbidden, Condition::Working);
    until_async("the last deletion", async || {
        status(&broker)
            .await
            .trouble
            .is_none_or(|why| !why.contains("cannot delete"))
    })
    .await;
    assert!(site.objects.object(&forbidden).is_none());
    broker.stop().await;
}
