//! A wrong wall clock removes nothing.

use minimq_protocol::header::TROUBLE;
use minimq_protocol::name::JOURNAL_TOPIC;

use super::super::promotion::elect;
use super::super::replication::{NameServer, SLAVE};
use super::super::timers::DAY;
use super::adoption::backup_of;
use super::members::until_copied;
use super::*;

const TWO_YEARS: i64 = 730 * DAY;
/// Keeps log files for three days, instead of letting them expire at once.
const LOCAL: &str = "fileReservedTime=72";

async fn is_suspended(broker: &Harness) -> bool {
    broker
        .figures()
        .await
        .get(TROUBLE)
        .is_some_and(|trouble| trouble.contains("expiry is suspended"))
}

/// Waits until the archiver has looked at the age of every segment of T. A round takes the topics in the order of their
/// names, so the upload and the deletion of a topic Z show that it has passed T.
pub(super) async fn expiry_round(site: &Site, broker: &Harness) {
    let has_objects = || site.segments().iter().any(|name| name.contains("/Z/"));
    done(broker, set_topic("Z", MONTH)).await;
    broker.send("Z", &[], "0").await;
    until_async("an upload", async || has_objects()).await;
    done(broker, delete_topic("Z")).await;
    until_async("a deletion", async || !has_objects()).await;
}

/// Restarts a broker, which loses the corrections that the journal does not have yet.
async fn without_corrections(site: &Site, broker: Harness) -> Harness {
    let forget = |config: &std::path::Path| {
        let history = format!("seen {}", site.time.environment.clock.now_ms());
        std::fs::write(config.join("clock.txt"), history).unwrap();
    };
    broker.restart_after(forget).await
}

/// Runs the cleaner once, and returns whether it has deleted a log file or wants to.
pub(super) fn is_a_log_file_due(broker: &Harness) -> bool {
    let cleaner = broker.broker.store.cleaner();
    cleaner.clean_now();
    tokio::task::block_in_place(|| cleaner.round()).log_files > 0
        || cleaner.wants_to_delete().get() > 0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_suspends_expiry_in_the_archive_until_it_is_undone() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    site.time.manual.step_ms(TWO_YEARS);
    assert!(is_suspended(&broker).await);
    send(&broker, 3..4).await;
    let broker = broker.restart().await;
    assert!(is_suspended(&broker).await);
    expiry_round(&site, &broker).await;
    site.time.manual.step_ms(-TWO_YEARS);
    assert!(!is_suspended(&broker).await);
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3]);

    // The segment from the future does not keep those behind it.
    send(&broker, 4..5).await;
    until_archived(&broker, 5).await;
    site.pass_hours(721);
    until_archived(&broker, 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_stays_is_no_age_for_messages_or_log_files() {
    for (is_running, days) in [(true, 730), (false, 730), (false, 10)] {
        let site = Site::new();
        let mut broker = site.broker(&[LOCAL]).await;
        done(&broker, set_topic("T", "+reserve.time=2")).await;
        send(&broker, 0..2).await;
        fill(&broker).await;
        if is_running {
            site.time.manual.step_ms(days * DAY);
        } else {
            broker = broker
                .restart_after(|_| site.time.manual.step_ms(days * DAY))
                .await;
        }
        refused(
            &broker,
            Command::request(request::DELETE_EXPIRED_COMMITLOG),
            &format!("forward by {days} days"),
        )
        .await;
        assert!(!is_a_log_file_due(&broker));
        assert_eq!(numbers(&broker, "T").await, [0, 1]);

        // Expiry resumes an hour after a step that stays.
        site.pass_hours(1);
        let broker = broker.restart().await;
        assert!(!is_suspended(&broker).await && !is_a_log_file_due(&broker));
        assert_eq!(numbers(&broker, "T").await, [0, 1]);
        site.pass_hours(2);
        assert!(numbers(&broker, "T").await.is_empty());
        site.pass_hours(70);
        clean(&broker, 0).await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_a_clock_behind_has_dated_live_their_time_also_after_a_failover() {
    let (_server, name_server) = NameServer::default().start();
    let sites = [Site::new(), Site::new()];
    let pass_hours = |hours| sites.iter().for_each(|site| site.pass_hours(hours));
    let master = sites[0].broker(&[LOCAL, &name_server]).await;
    let slave = sites[1]
        .broker(&[LOCAL, SLAVE[0], SLAVE[1], &name_server])
        .await;
    done(&master, set_topic("T", "+reserve.time=10")).await;
    fill(&master).await;
    let send_to_both = async |numbers| {
        send(&master, numbers).await;
        until_copied(&slave, &master).await;
        assert!(!is_suspended(&slave).await);
        is_suspended(&master).await
    };
    send_to_both(0..1).await;
    pass_hours(2);
    send_to_both(1..2).await;
    pass_hours(3);
    sites[0].time.manual.step_ms(-TWO_YEARS);
    assert!(send_to_both(2..6).await);
    sites[0].time.manual.step_ms(TWO_YEARS);
    assert!(!send_to_both(6..7).await);
    pass_hours(6);
    assert_eq!(numbers(&master, "T").await, Vec::from_iter(1..7));

    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    pass_hours(2);
    assert_eq!(numbers(&slave, "T").await, Vec::from_iter(2..7));
    pass_hours(5);
    assert!(numbers(&slave, "T").await.is_empty());
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_file_from_the_future_goes_with_the_next_one() {
    let broker = Site::new().broker(&[]).await;
    fill(&broker).await;
    let first = broker
        .folder
        .path()
        .join(format!("store/commitlog/{:020}", 0));
    let future = std::time::SystemTime::now() + Duration::from_millis(TWO_YEARS as u64);
    std::fs::File::open(first)
        .unwrap()
        .set_modified(future)
        .unwrap();
    clean(&broker, 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_corrections_early_dates_do_not_remove_the_segments_before_them() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    done(&broker, set_topic("T", MONTH)).await;
    for number in 0..2 {
        site.pass_hours(400);
        send(&broker, number..number + 1).await;
        until_archived(&broker, number + 1).await;
    }
    site.time.manual.step_ms(-TWO_YEARS);
    send(&broker, 2..6).await;
    site.time.manual.step_ms(TWO_YEARS);
    send(&broker, 6..7).await;
    let broker = without_corrections(&site, broker).await;
    site.pass_hours(400);
    assert_eq!(numbers(&broker, "T").await, Vec::from_iter(1..7));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_corrections_expiry_stops_at_young_messages_before_early_dates() {
    // The numbers of messages that are sent five hours apart, before the clock is set back.
    for (old, young) in [(1, 1), (40, 6)] {
        let site = Site::new();
        let broker = site.broker(&[LOCAL]).await;
        done(&broker, set_topic("T", "+reserve.time=10")).await;
        send(&broker, 0..old).await;
        site.pass_hours(5);
        send(&broker, old..old + young).await;
        site.time.manual.step_ms(-TWO_YEARS);
        send(&broker, old + young..99).await;
        site.time.manual.step_ms(TWO_YEARS);
        send(&broker, 99..100).await;
        let broker = without_corrections(&site, broker).await;
        site.pass_hours(6);
        assert_eq!(numbers(&broker, "T").await, Vec::from_iter(old..100));
        site.pass_hours(5);
        assert!(numbers(&broker, "T").await.is_empty());
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_member_and_a_backup_have_the_corrections_of_the_master() {
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let master = site.broker(&[LOCAL, &name_server]).await;
    done(&master, set_topic("T", "+reserve.time=10")).await;
    send(&master, 0..2).await;
    fill(&master).await;
    site.time.manual.step_ms(TWO_YEARS);
    assert!(is_suspended(&master).await);
    let before = newest(&master, JOURNAL_TOPIC).await;
    site.pass_hours(1);
    until_async("the record", async || {
        newest(&master, JOURNAL_TOPIC).await != before
    })
    .await;

    let folder = backup_of(&master);
    for name in ["clock.txt", "clock.txt.bak"] {
        let _ = std::fs::remove_file(folder.path().join("store/config").join(name));
    }
    let copy = site.time.broker_in(folder, &[FILES]).await;
    let slave = site
        .broker(&[LOCAL, SLAVE[0], SLAVE[1], &name_server])
        .await;
    until_copied(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    // The hours add up, and the other columns count the messages that are left. At the slave, the 10 hours count from
    // the step. In the copy they count from the restore, an hour later.
    for (hours, at_slave, in_copy) in [(8, 2, 2), (2, 0, 2), (1, 0, 0)] {
        site.pass_hours(hours);
        assert_eq!(numbers(&slave, "T").await.len(), at_slave);
        assert_eq!(numbers(&copy, "T").await.len(), in_copy);
    }
    slave.stop().await;
    copy.stop().await;
}
