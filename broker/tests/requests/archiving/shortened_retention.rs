//! Only a request shortens a time, and retries have the time of their topic.

use minimq_common::temporary::TemporaryFolder;

use super::super::journal::{commit, set_group};
use super::super::promotion::elect;
use super::super::receiving::pop;
use super::super::replication::{NameServer, SLAVE};
use super::adoption::backup_of;
use super::clocks::{expiry_round, is_a_log_file_due};
use super::members::until_copied;
use super::restores::restored;
use super::*;

async fn hours_of(broker: &Harness, topic: &str) -> i64 {
    let request = Command::request(request::GET_ARCHIVE_STATUS).with_ext("topic", topic);
    ArchiveStatus::from_json(&body_of(broker, request).await)
        .unwrap()
        .topics[0]
        .hours
}

/// Group G fails on a new message 0 of T. With the delay level -1, the message becomes a dead letter at once.
async fn send_back(broker: &Harness, delay_level: &str) {
    done(broker, set_group("G")).await;
    send(broker, 0..1).await;
    let at = newest(broker, "T").await.start.to_string();
    let back = Command::request(request::CONSUMER_SEND_MSG_BACK).with_ext("offset", &at);
    done(
        broker,
        back.with_ext("group", "G")
            .with_ext("delayLevel", delay_level),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_of_a_new_master_or_a_new_start_do_not_shorten_the_time_of_dead_letters() {
    const SHORT: &str = "deadLetterReserveTime=10";
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let master = site
        .broker(&[&name_server, "deadLetterReserveTime=100"])
        .await;
    send_back(&master, "-1").await;
    leave_log(&master).await;
    let mut broker = site
        .broker(&[SLAVE[0], SLAVE[1], &name_server, SHORT])
        .await;
    until_copied(&broker, &master).await;
    master.stop().await;
    site.pass_hours(50);
    assert_eq!(elect(&broker, true).await.code, 0);
    for key in ["fileReservedTime=200", "fileReservedTime=0"] {
        done(&broker, set_key(key)).await;
        expiry_round(&site, &broker).await;
    }
    broker = broker.restart().await;
    assert_eq!(hours_of(&broker, "%DLQ%G").await, 100);
    assert_eq!(numbers(&broker, "%DLQ%G").await, [0]);

    let preview = broker
        .call(Command::request(request::PREVIEW_EXPIRY).with_body(SHORT))
        .await;
    assert_eq!(
        ["topics", "messages", "oldHours", "newHours"].map(|field| preview.ext.get(field).unwrap()),
        ["1", "1", "100", "10"]
    );
    done(&broker, set_key(SHORT)).await;
    until_async("the expiry", async || {
        broker.broker.store.reader().min_offset("%DLQ%G", 0).get() == 1
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_file_of_topics_does_not_shorten_a_time() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    let topics = concat!(
        r#"{"topicConfigTable":{"T":{"readQueueNums":1,"writeQueueNums":1,"perm":6,"#,
        r#""attributes":{"reserve.time":"1"}}}}"#,
    );
    site.pass_hours(2);
    let broker = broker
        .restart_after(|config| std::fs::write(config.join("topics.json"), topics).unwrap())
        .await;
    assert_eq!(hours_of(&broker, "T").await, 720);
    expiry_round(&site, &broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_store_lets_no_archived_topic_expire_before_the_adoption() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 0..1).await;
    until_archived(&broker, 1).await;
    let broker = broker
        .restart_after(|config| std::fs::write(config.with_file_name("restored"), "").unwrap())
        .await;
    site.pass_hours(721);
    assert_eq!(numbers(&broker, "T").await, [0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_outlive_the_log_for_pulls_and_receives_and_expire_with_their_topic() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    done(&broker, set_topic("T", MONTH)).await;
    send_back(&broker, "1").await;
    // Orderly consumers send their retries themselves.
    done(&broker, set_group("H")).await;
    done(&broker, commit("H", "T", 1)).await;
    broker.send("%RETRY%H", &[("RETRY_TOPIC", "T")], "7").await;
    site.pass_hours(1);
    assert_eq!(numbers(&broker, "%RETRY%G").await, [0]);
    leave_log(&broker).await;
    site.pass_hours(700);
    let broker = broker.restart().await;
    assert_eq!(numbers(&broker, "%RETRY%G").await, [0]);
    let received = records(&broker.call(pop("H", "T", &[("pollTime", "20000")])).await);
    assert_eq!(received[0].body(), b"7");

    for hours in [900, 800] {
        done(&broker, set_topic("T", &format!("+reserve.time={hours}"))).await;
        expiry_round(&site, &broker).await;
        assert_eq!(hours_of(&broker, "%RETRY%H").await, hours);
    }
    site.pass_hours(100);
    until_async("the expiry", async || {
        broker.broker.store.reader().min_offset("%RETRY%H", 0).get() == 1
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_dead_letters_still_follow_their_key() {
    const KEY: [&str; 1] = ["deadLetterReserveTime=100"];
    let site = Site::new();
    let lost = site.broker(&KEY).await;
    send_back(&lost, "-1").await;
    leave_log(&lost).await;
    until_async("the note", async || {
        site.objects.object("C1/b0/%DLQ%G.topic")
    })
    .await;
    lost.stop().await;
    let (broker, _) = restored(&site, TemporaryFolder::new().unwrap(), &[]).await;
    assert_eq!(hours_of(&broker, "%DLQ%G").await, 100);
    done(&broker, set_key("deadLetterReserveTime=200")).await;
    assert_eq!(hours_of(&broker, "%DLQ%G").await, 200);
    assert_eq!(numbers(&broker, "%DLQ%G").await, [0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_keeps_its_time_under_a_new_master_until_a_request_lowers_it() {
    const SHORT: &str = "fileReservedTime=10";
    // With `is_requested`, the master gets the long time by a request instead of at its start.
    for (long, is_requested) in [
        ("fileReservedTime=72", false),
        ("fileReservedTime=90", false),
        ("fileReservedTime=90", true),
    ] {
        let (_server, name_server) = NameServer::default().start();
        let site = Site::new();
        let master = site
            .broker(&[&name_server, if is_requested { SHORT } else { long }])
            .await;
        let slave = site
            .broker(&[SLAVE[0], SLAVE[1], &name_server, SHORT])
            .await;
        send(&master, 0..1).await;
        until_async("the slave", async || end(&slave) == end(&master)).await;
        if is_requested {
            done(&master, set_key(long)).await;
        }
        fill(&master).await;
        until_copied(&slave, &master).await;
        if is_requested {
            site.pass_hours(20);
            assert!(!is_a_log_file_due(&slave));
        }
        master.stop().await;
        assert_eq!(elect(&slave, true).await.code, 0);
        site.pass_hours(20);
        assert!(!is_a_log_file_due(&slave));
        let broker = slave.restart().await;
        assert!(!is_a_log_file_due(&broker));

        let preview = broker
            .call(Command::request(request::PREVIEW_EXPIRY).with_body(SHORT))
            .await;
        assert!(long.ends_with(preview.ext.get("oldHours").unwrap()));
        if is_requested {
            site.pass_hours(51);
        } else {
            done(&broker, set_key(SHORT)).await;
        }
        clean(&broker, 0).await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_slave_that_cannot_be_elected_has_a_shorter_time_than_its_master() {
    for long in ["fileReservedTime=72", "fileReservedTime=90"] {
        let (_server, name_server) = NameServer::default().start();
        let site = Site::new();
        let master = site.broker(&[&name_server, long]).await;
        let slave = site
            .broker(&[SLAVE[0], SLAVE[1], &name_server, "fileReservedTime=10"])
            .await;
        send(&master, 0..1).await;
        fill(&master).await;
        until_copied(&slave, &master).await;
        master.stop().await;
        let candidate = slave.restart_as(&["enableControllerMode=true"]).await;
        site.pass_hours(20);
        assert!(!is_a_log_file_due(&candidate), "{long}");
        done(&candidate, set_key("fileReservedTime=9")).await;
        assert!(!is_a_log_file_due(&candidate), "{long}");
        let slave = candidate.restart_as(&["enableControllerMode=false"]).await;
        assert!(is_a_log_file_due(&slave), "{long}");
        slave.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_was_lowered_at_a_slave_does_not_shorten_the_time_after_its_promotion() {
    const LONG: &str = "fileReservedTime=90";
    const SHORT: &str = "fileReservedTime=10";
    for is_requested in [false, true] {
        let (_server, name_server) = NameServer::default().start();
        let site = Site::new();
        let master = site.broker(&[&name_server, LONG]).await;
        let mut slave = site.broker(&[SLAVE[0], SLAVE[1], &name_server, LONG]).await;
        send(&master, 0..1).await;
        fill(&master).await;
        until_copied(&slave, &master).await;
        master.stop().await;
        if is_requested {
            done(&slave, set_key(SHORT)).await;
        } else {
            slave = slave.restart_as(&[SHORT]).await;
        }
        assert_eq!(elect(&slave, true).await.code, 0);
        site.pass_hours(20);
        assert!(!is_a_log_file_due(&slave), "requested: {is_requested}");
        site.pass_hours(71);
        clean(&slave, 0).await;
        slave.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_keeps_the_default_time_under_a_lower_key() {
    for restores_archive in [false, true] {
        let site = Site::new();
        let lost = site.broker(&["fileReservedTime=72"]).await;
        done(&lost, set_topic("T", MONTH)).await;
        send(&lost, 0..1).await;
        until_archived(&lost, 1).await;
        fill(&lost).await;
        let folder = backup_of(&lost);
        lost.stop().await;
        let broker = if restores_archive {
            restored(&site, folder, &[]).await.0
        } else {
            site.time.broker_in(folder, &EAGER).await
        };
        site.pass_hours(20);
        assert!(!is_a_log_file_due(&broker), "archive: {restores_archive}");
        site.pass_hours(53);
        until_async("the expiry", async || is_a_log_file_due(&broker)).await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exactly_the_topics_with_a_reserve_time_are_listed_with_their_hours() {
    let broker = Harness::start(&[]).await;
    for (topic, attributes) in [
        ("B", "+reserve.time=2"),
        ("A", "+reserve.time=1"),
        ("Plain", "+message.type=NORMAL"),
        ("Unset", "+reserve.time=3"),
        ("Unset", "-reserve.time"),
    ] {
        done(&broker, set_topic(topic, attributes)).await;
    }
    let topics = status(&broker).await.topics;
    let listed = Vec::from_iter(topics.iter().map(|topic| (&*topic.topic, topic.hours)));
    assert_eq!(listed, [("A", 1), ("B", 2)]);
    broker.stop().await;
}
