//! A `SYNC_MASTER` returns with an old copy of its disk. Its slave keeps what was confirmed, unless an operator chooses
//! otherwise.

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::HaRuntimeInfo;
use minimq_protocol::code::{request, response};
use minimq_store::patch::log_losses;
use minimq_testkit::wait::until_async;

use super::damaged_messages::until_restarted;
use super::epochs::trouble;
use super::in_sync::in_sync;
use super::promotion::elect;
use super::replication::{FILES, NameServer, SLAVE, end, has_all};
use super::support::{Harness, send_request};

/// The stores after a crash of both brokers. Only the slave's has the second of two confirmed messages.
struct Stores {
    of_master: TemporaryFolder,
    of_slave: TemporaryFolder,
}

async fn roll_back_master(master_keys: &[&str], slave_keys: &[&str]) -> Stores {
    let master = Harness::start(master_keys).await;
    let slave = Harness::start(slave_keys).await;
    in_sync(&master, 1).await;
    master.send("T", &[], "in the snapshot").await;
    let of_master = master.copy_of_store();
    master.send("T", &[], "confirmed").await;
    let sent_end = end(&master);
    until_async("the confirmation", async || {
        slave.broker.store.confirmed() >= sent_end
    })
    .await;
    slave.broker.store.log_store().checkpoint().write().unwrap();
    let of_slave = slave.copy_of_store();
    slave.stop().await;
    master.stop().await;
    Stores {
        of_master,
        of_slave,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_with_an_old_disk_copies_confirmed_messages_back() {
    let (_server, name_server) = NameServer::default().start();
    let two_copies = "minInSyncReplicas=2";
    let master_keys = [FILES, &name_server, "brokerRole=SYNC_MASTER", two_copies];
    let slave_keys = [SLAVE[0], SLAVE[1], FILES, &name_server];
    let stores = roll_back_master(&master_keys, &slave_keys).await;

    let master = Harness::start_in(stores.of_master, &master_keys).await;
    let slave = Harness::start_in(stores.of_slave, &slave_keys).await;
    let master = until_restarted(master).await;
    slave.broker.registration.changed();
    in_sync(&master, 1).await;
    until_async("both messages", async || {
        master.messages("T", 0).await.len() == 2
    })
    .await;
    assert!(!slave.broker.start_again.is_cancelled(), "it cuts nothing");
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_both_logs_have_confirmed_messages_an_operator_chooses_and_health_shows_the_loss() {
    let (_server, name_server) = NameServer::default().start();
    let master_keys = [FILES, &name_server, "brokerRole=SYNC_MASTER"];
    let slave_keys = [SLAVE[0], SLAVE[1], FILES, &name_server];
    let stores = roll_back_master(&master_keys, &slave_keys).await;

    let master = Harness::start_in(stores.of_master, &master_keys).await;
    let sent = master.call(send_request("T", &[], "alone")).await;
    assert_eq!(sent.code, response::SLAVE_NOT_AVAILABLE);
    until_async("the master shows it", async || {
        master.messages("T", 0).await.len() == 2
    })
    .await;
    let slave = Harness::start_in(stores.of_slave, &slave_keys).await;
    let advice = format!("elect {} --force", slave.broker.identity.address);
    trouble(&slave, &["lacks the confirmed messages", &advice]).await;
    let status = slave
        .call(Command::request(request::GET_BROKER_HA_STATUS))
        .await;
    let status = HaRuntimeInfo::from_json(&status.body).unwrap();
    assert_eq!(status.needs_operator, Some(true));
    for broker in [&master, &slave] {
        assert!(!broker.broker.start_again.is_cancelled(), "it cuts nothing");
    }

    assert_eq!(elect(&slave, true).await.code, 0);
    let former_master = until_restarted(master).await;
    has_all(&former_master, &slave).await;
    assert!(log_losses(&former_master.broker.store).end.is_some());
    former_master.stop().await;
    slave.stop().await;
}
