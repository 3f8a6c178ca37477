//! Slaves, failovers and new members.

use minimq_archive::Condition;

use super::super::promotion::elect;
use super::super::replication::{NameServer, SLAVE};
use super::*;

pub(super) async fn until_copied(slave: &Harness, master: &Harness) {
    until_async("the copy", async || {
        end(slave) == end(master) && slave.broker.topics.contains("Other")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_serves_the_archive_and_continues_its_queues() {
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let master = site.broker_with_archive(&[&name_server]).await;
    done(
        &master,
        Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE),
    )
    .await;
    let master = master.restart().await;
    assert_eq!(numbers(&master, "T").await, [0, 1, 2]);
    let slave = site.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_copied(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    send(&slave, 3..5).await;
    leave_log(&slave).await;
    assert_eq!(numbers(&slave, "T").await, [0, 1, 2, 3, 4]);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_holds_what_its_master_could_not_upload_and_uploads_it_after_a_failover() {
    let (_server, name_server) = NameServer::default().start();
    let site = Site::new();
    let master = site.broker_with_archive(&[&name_server]).await;
    site.objects.set(Condition::Failing);
    send(&master, 3..5).await;
    fill(&master).await;
    let slave = site.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_copied(&slave, &master).await;
    until_held(&slave).await;
    master.stop().await;
    site.objects.set(Condition::Working);
    assert_eq!(elect(&slave, true).await.code, 0);
    leave_log(&slave).await;
    assert_eq!(numbers(&slave, "T").await, [0, 1, 2, 3, 4]);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_folder_of_its_own_says_so_and_keeps_its_log() {
    let (_server, name_server) = NameServer::default().start();
    let master = Site::new().broker(&[&name_server]).await;
    let elsewhere = Site::new();
    let slave = elsewhere.broker(&[SLAVE[0], SLAVE[1], &name_server]).await;
    done(&master, set_topic("T", MONTH)).await;
    send(&master, 0..3).await;
    until_archived(&master, 3).await;
    fill(&master).await;
    until_copied(&slave, &master).await;
    until_trouble(&slave, "shared by all members").await;
    until_held(&slave).await;

    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    assert!(elsewhere.objects.names().is_empty());
    done(&slave, Command::request(request::ADOPT_ARCHIVE)).await;
    leave_log(&slave).await;
    assert_eq!(numbers(&slave, "T").await, [0, 1, 2]);
    slave.stop().await;
}
