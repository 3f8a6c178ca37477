//! `mqbroker --restore-archive`.

use minimq_archive::{Condition, QueueRange, TopicManifest};
use minimq_broker::restore_archive;
use minimq_common::temporary::TemporaryFolder;

use super::super::promotion::elect;
use super::super::replication::{NameServer, SLAVE};
use super::adoption::{adopt, backup_of};
use super::*;

/// Returns what the command prints.
fn run_restore(site: &Site, folder: &TemporaryFolder) -> Result<String, String> {
    let environment = &site.time.environment;
    let config = Harness::configure(environment.clone(), folder, &EAGER)
        .keys
        .config();
    let mut lines = Vec::new();
    let outcome = tokio::task::block_in_place(|| {
        restore_archive(config, environment, &mut |line| lines.push(line))
    });
    outcome
        .map(|()| lines.join("\n"))
        .map_err(|error| error.to_string())
}

/// Restores the archive into `folder`, and starts a broker there. Also returns what the restore has printed.
pub(super) async fn restored(
    site: &Site,
    folder: TemporaryFolder,
    settings: &[&str],
) -> (Harness, String) {
    let report = run_restore(site, &folder).unwrap();
    (
        site.time
            .broker_in(folder, &[&EAGER, settings].concat())
            .await,
        report,
    )
}

fn empty_folder() -> TemporaryFolder {
    TemporaryFolder::new().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_or_restored_store_gets_all_messages_and_so_do_its_slave_and_backup() {
    for has_backup in [false, true] {
        let (_server, name_server) = NameServer::default().start();
        let site = Site::new();
        let lost = site.broker_with_archive(&[]).await;
        send(&lost, 3..4).await;
        let folder = if has_backup {
            backup_of(&lost)
        } else {
            empty_folder()
        };
        fill(&lost).await;
        send(&lost, 4..6).await;
        let id = newest(&lost, "T").await.start.to_string();
        done(&lost, set_topic("T", "+reserve.time=900")).await;
        until_archived(&lost, 6).await;
        site.until_noted("hours 900").await;
        lost.stop().await;

        run_restore(&site, &folder).unwrap();
        let (master, report) = restored(&site, folder, &[&name_server]).await;
        assert!(
            report.contains("T: 6 messages")
                && report.contains("Read ")
                && !report.contains("warning"),
            "{report}"
        );
        assert_eq!(status_of_t(&master).await.hours, 900);
        assert_eq!(numbers(&master, "T").await, Vec::from_iter(0..6));
        let viewed = master
            .call(Command::request(request::VIEW_MESSAGE_BY_ID).with_ext("offset", &id))
            .await;
        assert_eq!(records(&viewed)[0].queue_offset(), 5);
        send(&master, 6..7).await;
        let copy = site.time.broker_in(backup_of(&master), &EAGER).await;
        assert_eq!(numbers(&copy, "T").await, Vec::from_iter(0..7));
        copy.stop().await;

        let slave = site.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
        until_async("the copy", async || end(&slave) == end(&master)).await;
        master.stop().await;
        assert_eq!(elect(&slave, true).await.code, 0);
        send(&slave, 7..8).await;
        assert_eq!(numbers(&slave, "T").await, Vec::from_iter(0..8));
        leave_log(&slave).await;
        assert_eq!(numbers(&slave, "T").await, Vec::from_iter(0..8));
        assert_eq!(status_of_t(&slave).await.lost_messages, 0);
        assert_eq!(verify(&slave).await.faults, []);
        slave.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_keeps_its_timers_and_fills_in_for_lost_objects() {
    let site = Site::new();
    let lost = site.broker_with_three_segments(&[]).await;
    lost.send("T", &[("TIMER_DELAY_SEC", "3000")], "4").await;
    let folder = backup_of(&lost);
    send(&lost, 3..4).await;
    until_archived(&lost, 4).await;
    lost.stop().await;
    site.objects.replace(&site.segments()[1], None);
    let (broker, _) = restored(&site, folder, &[]).await;
    site.pass_hours(1);
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3, 4]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purges_and_deletions_hold_and_old_messages_do_not_expire_at_once() {
    let site = Site::new();
    let lost = site.broker_with_archive(&[]).await;
    // The purge cannot delete the segments, so only the manifest keeps the restore from bringing them back.
    site.objects.set_for("/T/", Condition::Denied);
    done(&lost, purge("T")).await;
    assert!(site.note().contains("purged-queue 0 3"));
    send(&lost, 3..5).await;
    until_archived(&lost, 2).await;
    lost.stop().await;
    site.objects.set_for("/T/", Condition::Working);
    site.pass_hours(1000);
    let (broker, report) = restored(&site, empty_folder(), &[]).await;
    assert!(report.contains("720 hours is raised"), "{report}");
    assert!(status_of_t(&broker).await.hours > 1000);
    assert_eq!(numbers(&broker, "T").await, [3, 4]);

    site.objects.set_for("/T/", Condition::Denied);
    done(&broker, delete_topic("T")).await;
    assert!(site.note().contains("hours 0"));
    broker.stop().await;
    site.objects.set_for("/T/", Condition::Working);
    let (broker, report) = restored(&site, empty_folder(), &[]).await;
    assert!(
        report.contains("T: was deleted") && !broker.broker.topics.contains("T"),
        "{report}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_other_messages_is_refused_and_an_adopters_history_wins() {
    let site = Site::new();
    assert!(
        run_restore(&site, &empty_folder())
            .unwrap_err()
            .contains("check archiveLocation")
    );
    let original = site.broker_with_archive(&[]).await;
    let adopter = site.time.broker_in(backup_of(&original), &EAGER).await;
    fill(&original).await;
    send(&original, 3..5).await;
    done(&original, set_topic("T", "+reserve.time=900")).await;
    until_archived(&original, 5).await;
    site.until_noted("hours 900").await;
    original.stop().await;
    send(&adopter, 10..11).await;
    let marker = site.objects.object("C1/b0/owner.id");
    assert!(
        run_restore(&site, &backup_of(&adopter))
            .unwrap_err()
            .contains("different messages")
    );
    assert_eq!(site.objects.object("C1/b0/owner.id"), marker);

    assert!(adopt(&adopter).await.abandoned > 0);
    assert_eq!(status_of_t(&adopter).await.hours, 900);
    until_archived(&adopter, 4).await;
    adopter.stop().await;
    let (broker, _) = restored(&site, empty_folder(), &[]).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 10]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_broke_off_must_be_repeated() {
    let site = Site::new();
    site.broker_with_archive(&[]).await.stop().await;
    let folder = empty_folder();
    site.objects.set(Condition::LosingAnswers);
    run_restore(&site, &folder).unwrap_err();
    site.objects.set(Condition::Working);
    let local = Harness::configure(site.time.environment.clone(), &folder, &EAGER);
    let started =
        minimq_broker::Broker::start_in(local.keys.config(), site.time.environment.clone(), |_| ())
            .await;
    assert!(started.is_err_and(|error| error.to_string().contains("run it again")));
    let (broker, _) = restored(&site, folder, &[]).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_messages_at_the_offsets_of_dropped_ones_do_not_count_as_lost() {
    let site = Site::new();
    let lost = site.broker_with_archive(&[]).await;
    site.until_noted("queue 0 0 3").await;
    lost.stop().await;
    // As if a full disk had dropped the topic's last two messages.
    let mut note = TopicManifest::parse(site.note().as_bytes()).unwrap();
    note.lost = 2;
    note.losses.insert(QueueRange {
        queue_id: 0,
        offsets: 3..5,
    });
    site.objects
        .replace("C1/b0/T.topic", Some(note.encode().unwrap().into()));

    let (broker, _) = restored(&site, empty_folder(), &[]).await;
    send(&broker, 5..8).await;
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 5, 6, 7]);
    let status = status_of_t(&broker).await;
    assert_eq!((status.messages, status.lost_messages), (6, 2));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_during_an_outage_holds_if_the_backup_knows_of_it() {
    for is_made_again in [false, true] {
        let site = Site::new();
        let lost = site.broker_with_archive(&[]).await;
        site.until_noted("queue 0 0 3").await;
        site.objects.set(Condition::Failing);
        let answer = lost.call(delete_topic("T")).await;
        assert!(
            answer.code == 0
                && answer
                    .remark()
                    .contains("the archive does not know that yet")
        );
        if is_made_again {
            done(&lost, set_topic("T", MONTH)).await;
            send(&lost, 10..11).await;
        }
        let folder = backup_of(&lost);
        lost.stop().await;
        site.objects.set(Condition::Working);
        let (broker, report) = restored(&site, folder, &[]).await;
        assert!(report.contains("are not restored"), "{report}");
        assert_eq!(broker.broker.topics.contains("T"), is_made_again);
        if is_made_again {
            assert_eq!(numbers(&broker, "T").await, [10]);
        }
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_during_an_outage_is_noted_also_after_a_restart() {
    let site = Site::new();
    let broker = site.broker(&[]).await;
    done(&broker, set_topic("T", MONTH)).await;
    site.until_noted("hours 720").await;
    site.objects.set(Condition::Failing);
    done(&broker, delete_topic("T")).await;
    let broker = broker.restart().await;
    site.objects.set(Condition::Working);
    site.until_noted("hours 0").await;
    broker.stop().await;
    assert!(
        run_restore(&site, &empty_folder())
            .unwrap()
            .contains("T: was deleted")
    );
}
