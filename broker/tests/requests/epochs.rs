//! A mini-MQ slave and its mini-MQ master: they compare the epochs of their logs, and the slave has to authenticate.

use std::sync::Arc;

use minimq_broker::Environment;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::code::response;
use minimq_store::Beginning;
use minimq_store::io::SimulatedDisk;
use minimq_store::patch::log_losses;
use minimq_test_servers::LocalCluster;
use minimq_testkit::wait::{Within, until_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::damaged_messages::until_restarted;
use super::in_sync::in_sync;
use super::replication::{FILES, GREETING_LEN, NameServer, SLAVE, end, has_all};
use super::support::{Harness, TIMEOUT, send_request, signed};

const FILE_SIZE: i64 = 65_536;

/// Waits until the slave reports trouble with its master in a text that has all these words.
pub(super) async fn trouble(slave: &Harness, words: &[&str]) {
    let mut last = None;
    until_async(&words.join(", "), async || {
        last = slave.broker.master.trouble();
        let text = last.as_deref().unwrap_or_default();
        words.iter().all(|word| text.contains(word))
    })
    .await;
}

/// Sends messages of this letter until the log has a second file.
async fn fill_first_file(master: &Harness, letter: &str) {
    for _ in 0..8 {
        master.send("T", &[], &letter.repeat(9_000)).await;
    }
    master.broker.settle().await;
}

fn delete_oldest_file(member: &Harness) {
    let log = member.broker.store.log();
    log.delete_oldest_file().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_follows_a_master_that_lost_more_than_one_log_file() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[FILES, &name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    master.send("T", &[], "both have it").await;
    let common = end(&master);
    let body = "x".repeat(20_000);
    for _ in 0..12 {
        master.send("T", &[], &body).await;
    }
    has_all(&slave, &master).await;
    let [(_, known)] = master.broker.slaves.connected()[..] else {
        panic!("one slave");
    };
    // Only a mini-MQ slave sends its ids.
    assert!(known.member.is_some(), "it is of this kind");
    let lost = end(&master) - common;
    assert!(lost > 3 * FILE_SIZE, "{lost}");

    let master = master
        .cut_at(common, &[FILES, "skipDamagedRecords=true", &name_server])
        .await;
    for _ in 0..2 {
        master.send("T", &[], "only the master has it").await;
    }
    slave.broker.registration.changed();
    let differs = slave.broker.start_again.cancelled();
    tokio::time::timeout(TIMEOUT, differs).await.unwrap();
    let kept = slave
        .folder
        .path()
        .join(format!("store/cut/{common:020}.stranded"));
    assert_eq!(std::fs::metadata(kept).unwrap().len(), lost as u64);
    let slave = slave.restart().await;
    has_all(&slave, &master).await;
    let epochs = |broker: &Harness| broker.broker.store.log_store().epochs().unwrap().epochs;
    assert_eq!(epochs(&slave), epochs(&master));
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_copies_again_what_is_damaged_in_the_first_file_that_it_shares_with_its_master() {
    let cluster = LocalCluster::start(1);
    let name_server = format!("namesrvAddr={}", cluster.name_servers()[0]);
    let master = Harness::start(&[FILES, &name_server]).await;
    // Otherwise its start would find and repair a damaged body.
    let unchecked = "checkCRCOnRecover=false";
    let mut slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, unchecked, &name_server]).await;
    while end(&master) < FILE_SIZE + 10_000 {
        master.send("T", &[], &"x".repeat(9_000)).await;
    }
    has_all(&slave, &master).await;
    let second_file = format!("store/commitlog/{FILE_SIZE:020}");
    let (in_body, in_flag) = (1_000, 19);
    for (is_own_first_file, byte) in [(false, in_body), (true, in_flag)] {
        let deleting = if is_own_first_file { &slave } else { &master };
        delete_oldest_file(deleting);
        let path = slave.folder.path().join(&second_file);
        let sound = std::fs::read(&path).unwrap()[byte];
        let damage = |_: &std::path::Path| {
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[byte] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        };
        slave = slave.restart_after(damage).await;
        until_async("the copy", async || {
            std::fs::read(&path).unwrap()[byte] == sound
        })
        .await;
        assert!(!slave.broker.start_again.is_cancelled(), "it cuts nothing");
    }
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_begins_anew_if_its_master_has_deleted_the_file_that_it_had_no_room_for() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[FILES, &name_server]).await;
    fill_first_file(&master, "x").await;
    let disk = Arc::new(SimulatedDisk::new());
    disk.set_capacity(Some(60_000));
    let mut environment = Environment::default();
    environment.disk = disk.clone();
    let keys = [SLAVE[0], SLAVE[1], FILES, &name_server];
    let slave = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &keys).await;
    trouble(&slave, &["no next commit-log file"]).await;

    delete_oldest_file(&master);
    let begins_anew = slave.broker.start_again.cancelled();
    tokio::time::timeout(TIMEOUT, begins_anew).await.unwrap();
    disk.set_capacity(None);
    let slave = slave.restart().await;
    until_async("the copy", async || end(&slave) == end(&master)).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_without_epochs_keeps_its_log_and_says_why_if_its_master_has_deleted_their_common_part()
 {
    let (_server, name_server) = NameServer::default().start();
    let old = Harness::start(&[FILES]).await;
    old.send("T", &[], "both have it").await;
    let master = Harness::start_in(old.copy_of_store(), &[FILES, &name_server]).await;
    fill_first_file(&old, "x").await;
    fill_first_file(&master, "y").await;
    delete_oldest_file(&master);

    let old_end = end(&old);
    let slave = old.restart_as(&[SLAVE[0], SLAVE[1], &name_server]).await;
    trouble(&slave, &["65536", "lost its file `epochs`", "an empty one"]).await;
    assert!(end(&slave) >= old_end && !slave.broker.start_again.is_cancelled());
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_gets_acknowledged_messages_back_from_its_slave_after_a_power_cut() {
    let (first, other) = (NameServer::default(), NameServer::default());
    let (_server, name_server) = first.start();
    let settings = [
        FILES,
        &name_server,
        "brokerRole=SYNC_MASTER",
        "minInSyncReplicas=2",
    ];
    let until_accepting = async |master: &Harness| {
        let gate = master.broker.store.log_store().gate();
        until_async("a slave in sync", async || gate.refusal().is_none()).await;
    };
    let master = Harness::start(&settings).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    until_accepting(&master).await;
    master.send("T", &[], "on disk").await;
    let flushed = end(&master);
    for _ in 0..8 {
        master.send("T", &[], &"x".repeat(20_000)).await;
    }
    has_all(&slave, &master).await;
    let acknowledged = end(&master);

    let log_store = master.broker.store.log_store();
    until_async("a saved in-sync set", async || {
        log_store.epochs().unwrap().in_sync.len() == 1
    })
    .await;
    // The slave does not find the new port of its master until the test tells it.
    let (_other_server, other_name_server) = other.start();
    let settings = [FILES, &other_name_server, settings[2], settings[3]];
    // A start clears `intact` like this after a power cut, which it recognises by a new boot id.
    log_store
        .update_epochs(|epochs| epochs.intact = false)
        .unwrap();
    let master = master.cut_at(flushed, &settings).await;
    let empty = Harness::start(&[SLAVE[0], "brokerId=2", FILES, &other_name_server]).await;
    trouble(
        &empty,
        &["power cut", "brokerId [1]", "minInSyncReplicas=1"],
    )
    .await;
    empty.stop().await;
    assert_eq!(
        master.call(send_request("T", &[], "early")).await.code,
        response::SERVICE_NOT_AVAILABLE
    );
    let pulled = master.pull("T", 9, ("TAG", "*")).await;
    assert_eq!(
        pulled.code,
        response::SERVICE_NOT_AVAILABLE,
        "the consumer's offset is not moved"
    );

    *first.master.lock().unwrap() = other.master.lock().unwrap().clone();
    slave.broker.registration.changed();
    until_accepting(&master).await;
    assert_eq!(end(&master), acknowledged);
    assert!(
        !slave.broker.start_again.is_cancelled(),
        "the slave has cut its log"
    );
    master.send("T", &[], "after the cut").await;
    has_all(&slave, &master).await;
    until_async("all messages in their queue", async || {
        master.messages("T", 0).await.len() == 10
    })
    .await;
    let epochs = |broker: &Harness| broker.broker.store.log_store().epochs().unwrap().epochs;
    assert_eq!(epochs(&slave), epochs(&master));
    assert_eq!(epochs(&master).last().unwrap().start.get(), acknowledged);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_lost_its_page_cache_lacks_nothing_after_it_has_caught_up() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    master.send("T", &[], "one").await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    has_all(&slave, &master).await;
    let log_store = slave.broker.store.log_store();
    log_store
        .update_epochs(|epochs| epochs.intact = false)
        .unwrap();
    let slave = slave.restart().await;
    until_async("an intact store", async || {
        slave.broker.store.log_store().epochs().unwrap().intact
    })
    .await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_access_control_a_slave_proves_an_admin_account() {
    let (_server, name_server) = NameServer::default().start();
    let folder = TemporaryFolder::new().unwrap();
    std::fs::create_dir(folder.path().join("conf")).unwrap();
    let rules = "accounts:\n  - {accessKey: replica, secretKey: 'replica-secret', admin: true}\n  \
                 - {accessKey: someone, secretKey: 'replica-secret', admin: false}\n";
    std::fs::write(folder.path().join("conf/plain_acl.yml"), rules).unwrap();
    let master = Harness::start_in(folder, &["aclEnable=true", &name_server]).await;
    let send = signed(send_request("T", &[], "x"), "replica", "replica-secret");
    assert_eq!(master.call(send).await.code, 0);
    for (key, secret) in [
        ("", ""),
        ("someone", "replica-secret"),
        ("replica", "another-secret"),
    ] {
        let account = [format!("accessKey={key}"), format!("secretKey={secret}")];
        let mut settings = vec![SLAVE[0], SLAVE[1], &name_server];
        if !key.is_empty() {
            settings.extend(account.iter().map(String::as_str));
        }
        let stranger = Harness::start(&settings).await;
        let named = format!("accessKey={key})");
        trouble(&stranger, &[&named, "globalWhiteRemoteAddresses"]).await;
        assert_eq!(end(&stranger), 0);
        stranger.stop().await;
    }
    let account = ["accessKey=replica", "secretKey=replica-secret"];
    let settings = [SLAVE[0], SLAVE[1], account[0], account[1], &name_server];
    let slave = Harness::start(&settings).await;
    has_all(&slave, &master).await;
    // The slave also signs its requests for the tables.
    until_async("the topic", async || slave.broker.topics.contains("T")).await;
    let file = master.folder.path().join("conf/plain_acl.yml");
    std::fs::write(file, rules.replace("admin: true", "admin: false")).unwrap();
    trouble(&slave, &["accessKey=replica)"]).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_is_told_why_it_is_refused() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let start = async |settings: &[&str]| {
        let mut all = vec![SLAVE[0], &name_server];
        all.extend(settings);
        Harness::start(&all).await
    };
    let other = start(&["brokerId=1", "brokerName=other"]).await;
    trouble(&other, &["brokerName=other", "b0"]).await;
    other.stop().await;

    master.send("T", &[], "x").await;
    let slave = start(&["brokerId=1"]).await;
    has_all(&slave, &master).await;
    let double = start(&["brokerId=1"]).await;
    trouble(&double, &["brokerId=1", "number of its own"]).await;
    double.stop().await;

    // This slave was promoted before, and now connects as a slave to the old master that it replaced.
    slave
        .broker
        .store
        .log_store()
        .begin_epoch(Beginning::Promotion(1))
        .unwrap();
    let slave = slave.restart().await;
    trouble(&slave, &["promoted", "brokerRole=SLAVE"]).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_does_not_copy_the_tables_of_a_master_of_another_set() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    master.send("T", &[], "x").await;
    let other = Harness::start(&[SLAVE[0], "brokerId=2", "brokerName=other", &name_server]).await;
    trouble(&other, &["brokerName=other"]).await;
    // A slave that starts later shows that there was time for a copy.
    let slave = Harness::start(&[SLAVE[0], "brokerId=1", &name_server]).await;
    until_async("the topic", async || slave.broker.topics.contains("T")).await;
    assert!(!other.broker.topics.contains("T"));
    for broker in [other, slave, master] {
        broker.stop().await;
    }
}

/// Invalid data, as a port scan or a broken slave might send it after the offset with which mini-MQ slaves begin.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_connections_get_nothing_of_the_log() {
    let second = std::time::Duration::from_secs(1);
    let master = Harness::start_timed(&[], |timings| timings.handshake_step = second).await;
    master.send("T", &[], "secret").await;
    for nonsense in [
        &[0; 32][..],
        &[255; 64],
        b"GET / HTTP/1.1\r\n\r\n------------------",
    ] {
        let address = &master.broker.identity.ha_address;
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&(-1_i64).to_be_bytes()).await.unwrap();
        stream.read_exact(&mut [0; GREETING_LEN]).await.unwrap();
        stream.write_all(nonsense).await.unwrap();
        let mut heard = Vec::new();
        let reading = stream.read_to_end(&mut heard);
        // The connection may also end with a reset.
        let _ = tokio::time::timeout(TIMEOUT, reading).await.unwrap();
        assert_eq!(heard, b"", "a greeting is all it gets");
        assert!(master.broker.slaves.connected().is_empty());
    }
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_master_that_may_work_alone_first_asks_its_slaves_for_some_seconds() {
    for is_slave_in_time in [true, false] {
        let (_server, name_server) = NameServer::default().start();
        let of_master = [FILES, &name_server, "brokerRole=SYNC_MASTER"];
        let of_slave = [SLAVE[0], SLAVE[1], FILES, &name_server];
        let master = Harness::start(&of_master).await;
        let slave = Harness::start(&of_slave).await;
        in_sync(&master, 1).await;
        master.send("T", &[], "on disk").await;
        let after_power_cut = master.copy_of_store();
        master.send("T", &[], "acknowledged").await;
        let store_of_slave = slave.copy_of_store();
        slave.stop().await;
        master.stop().await;
        reboot(&after_power_cut);
        forget_confirmed_offset(&store_of_slave);

        let master = Harness::start_in(after_power_cut, &of_master).await;
        let refused = master.call(send_request("T", &[], "early")).await;
        assert!(refused.remark().contains("power cut"), "{refused:?}");
        if !is_slave_in_time {
            let gate = master.broker.store.log_store().gate();
            Within(3 * TIMEOUT)
                .until_async("it goes on alone", async || gate.refusal().is_none())
                .await;
        }
        let mut slave = Harness::start_in(store_of_slave, &of_slave).await;
        if is_slave_in_time {
            in_sync(&master, 1).await;
            until_async("both messages", async || {
                master.messages("T", 0).await.len() == 2
            })
            .await;
        } else {
            slave = until_restarted(slave).await;
        }
        assert_eq!(
            log_losses(&slave.broker.store).end.is_none(),
            is_slave_in_time
        );
        slave.stop().await;
        master.stop().await;
    }
}

/// Zeroes the confirmed offset in the checkpoint, as after a crash right before it is saved. Otherwise the slave would
/// refuse to truncate the messages that it knows to be confirmed.
fn forget_confirmed_offset(folder: &TemporaryFolder) {
    let path = folder.path().join("store/checkpoint");
    let mut bytes = std::fs::read(&path).unwrap();
    let confirmed_offset_and_its_checksum = 108..120;
    bytes[confirmed_offset_and_its_checksum].fill(0);
    std::fs::write(path, bytes).unwrap();
}

/// Changes the boot id in the file `epochs`, so that the next start takes the machine for rebooted.
fn reboot(folder: &TemporaryFolder) {
    let path = folder.path().join("store/epochs");
    let text = std::fs::read_to_string(&path).unwrap();
    let lines = text
        .rsplit_once("sum\t")
        .unwrap()
        .0
        .replace("boot\t", "boot\tearlier ");
    let sum = crc32fast::hash(lines.as_bytes());
    std::fs::write(path, format!("{lines}sum\t{sum:08x}\n")).unwrap();
}
