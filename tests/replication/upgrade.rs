//! Brokers of a release are replaced by today's. `MINIMQ_RELEASED_BROKER` is the path of its `mqbroker`; `.ci/run full`
//! builds that.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use minimq_client::Client;
use minimq_protocol::code::response;
use minimq_protocol::message::split_records;
use minimq_test_servers::name_server;
use minimq_testkit::{Keys, Program};

use super::WAIT;
use super::elections::{in_sync, master_of, name_servers};
use super::load::{Heard, Load, QUEUES, check};
use super::mixed_workload::{Work, send_request};
use super::receiving::Receivers;
use crate::broker_process::Wire;

const TODAY: &str = env!("CARGO_BIN_EXE_mqbroker");

fn released() -> String {
    std::env::var("MINIMQ_RELEASED_BROKER").expect("MINIMQ_RELEASED_BROKER names a program")
}

fn start(program: &str, store: &Path, name_servers: &str, settings: &[&str]) -> Program {
    let keys = Keys::broker(store)
        .set("brokerName", "b0")
        .set("namesrvAddr", name_servers);
    Program::start(keys.with(settings).command(program))
}

/// Checks every record of a store whose broker has stopped.
fn assert_undamaged(store: &Path) {
    let mut verify = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    let verified = verify.arg("storeVerify").arg(store).output().unwrap();
    assert!(verified.status.success(), "{verified:?}");
}

/// Makes a member master, and waits until it takes messages.
async fn elect(client: &Client, name_servers: &str, broker: &Program, load: &Load) {
    if master_of(load) != broker.address {
        let (admin, any) = (client.admin(), name_servers.split(';').next().unwrap());
        let leader = admin.leading_name_server(any).await.unwrap().unwrap();
        let sets = admin
            .in_sync_sets(&leader, &[])
            .await
            .unwrap()
            .replicas_info_table;
        let mut members = sets["b0"].in_sync_replicas.iter();
        let member = members
            .find(|member| member.broker_address == broker.address)
            .unwrap();
        // A master that has just handed over declines an election until its next heartbeat.
        WAIT.until_async("the election is accepted", async || {
            let election = admin.elect_member(&leader, "b0", Some(member.broker_id), false);
            election
                .await
                .inspect_err(|error| println!("{error}"))
                .is_ok()
        })
        .await;
    }
    load.goes_on(broker);
    in_sync(client, name_servers, 3).await;
}

/// Upgrades the members of an elected set in this order. Member 0 is the first master. With `takes_turns`, a broker of
/// the release becomes master after each upgraded one, and so has to go on with all that this one wrote.
async fn upgrade(order: [usize; 3], takes_turns: bool) {
    println!("order {order:?}, taking turns: {takes_turns}");
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = name_servers(folder.path());
    let member = |program: &str, id: usize| {
        let settings = [
            "brokerRole=SYNC_MASTER",
            "minInSyncReplicas=2",
            "enableControllerMode=true",
            &format!("brokerId={id}"),
        ];
        start(
            program,
            &folder.path().join(format!("b{id}")),
            &addresses,
            &settings,
        )
    };
    let mut brokers = [0, 1, 2].map(|id| member(&released(), id));
    let client = Client::connect(&addresses).await.unwrap();
    in_sync(&client, &addresses, 3).await;
    let producer = client
        .producer("P")
        .new_topic_queues(QUEUES)
        .build()
        .await
        .unwrap();
    // Slowly enough for the receivers.
    let load = Load::slowly(&producer, 0, Duration::from_millis(2));
    let work = Work::start(&addresses);
    let receivers = Receivers::start(&addresses).await;
    let has_sound_journal = |broker: &Program| {
        let log = broker.log();
        !log.contains("the journal record at offset") && !log.contains("later release")
    };
    for (step, id) in order.into_iter().enumerate() {
        master_of(&load);
        receivers.go_on();
        brokers[id].stop();
        assert!(has_sound_journal(&brokers[id]), "{}", brokers[id].log());
        master_of(&load);
        brokers[id] = member(TODAY, id);
        WAIT.until("its copy", || brokers[id].log().contains("has caught up"));
        in_sync(&client, &addresses, 3).await;
        if takes_turns && step < 2 {
            elect(&client, &addresses, &brokers[id], &load).await;
            elect(&client, &addresses, &brokers[order[2]], &load).await;
        }
    }
    let master = master_of(&load);
    assert_eq!(work.check().await, 0, "messages arrived twice");
    let sent = load.end().await;
    receivers.check(&client, &sent).await;
    let master = brokers
        .iter()
        .find(|broker| broker.address == master)
        .unwrap();
    check(master, sent.copied.iter());
    client.shutdown().await;
    for (id, broker) in brokers.iter_mut().enumerate() {
        broker.stop();
        assert_undamaged(&folder.path().join(format!("b{id}")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the broker of a release"]
async fn an_elected_set_is_upgraded_under_load_with_its_master_first_second_or_last() {
    minimq_testkit::turn::take_alone();
    for order in [[0, 1, 2], [1, 0, 2], [2, 1, 0]] {
        upgrade(order, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the broker of a release"]
async fn masters_of_both_releases_take_turns_during_an_upgrade() {
    minimq_testkit::turn::take_alone();
    for order in [[0, 2, 1], [1, 2, 0], [2, 0, 1]] {
        upgrade(order, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the broker of a release"]
async fn a_store_of_the_release_opens_after_a_kill_with_delayed_messages_waiting() {
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let (address, store) = (server.local_addr().to_string(), folder.path().join("store"));
    let mut old = start(&released(), &store, &address, &["messageDelayLevel=3s"]);
    for body in ["first", "second"] {
        let sent =
            Wire::connect(&old.address)
                .unwrap()
                .call(&send_request("Later", body, "DELAY\u{1}1"));
        assert_eq!(sent.code, response::SUCCESS);
    }
    old.kill();
    let _new = start(TODAY, &store, &address, &["messageDelayLevel=3s"]);
    let client = Client::connect(&address).await.unwrap();
    let heard = Heard::start(&client, "later", "Later").await;
    heard.until(&["first", "second"]);
    assert_eq!(heard.end().await.len(), 2);
}

/// Today's broker seals a record with a checksum in a property. The release copies that property into the record that
/// it delivers, where the checksum does not match.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the broker of a release"]
async fn nothing_is_damaged_or_cut_when_both_releases_take_turns_with_delayed_messages() {
    minimq_testkit::turn::take_alone();
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let (address, store) = (server.local_addr().to_string(), folder.path().join("store"));
    let mut new = start(TODAY, &store, &address, &["messageDelayLevel=3s"]);
    let mut wire = Wire::connect(&new.address).unwrap();
    for body in ["first", "second"] {
        assert_eq!(
            wire.call(&send_request("T", body, "DELAY\u{1}1")).code,
            response::SUCCESS
        );
    }
    new.kill();
    let delivered = |broker: &Program| {
        let answer = Wire::connect(&broker.address).unwrap().pull(0, 0);
        Vec::from_iter(split_records(answer.body).map(|record| record.unwrap().into_raw()))
    };
    let mut old = start(&released(), &store, &address, &["messageDelayLevel=3s"]);
    WAIT.until("both deliveries", || delivered(&old).len() == 2);
    let copies = delivered(&old);
    old.kill();
    let mut new = start(TODAY, &store, &address, &["messageDelayLevel=3s"]);
    assert_eq!(delivered(&new), copies);
    new.stop();
    assert_undamaged(&store);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the broker of a release before the last"]
async fn an_older_master_is_refused_by_name_and_its_store_opens() {
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let (address, store) = (server.local_addr().to_string(), folder.path().join("store"));
    let mut old = start(&released(), &store, &address, &[]);
    let sent = Wire::connect(&old.address)
        .unwrap()
        .call(&send_request("Kept", "first", ""));
    assert_eq!(sent.code, response::SUCCESS);

    let as_slave = ["brokerRole=SLAVE", "brokerId=1"];
    let slave = start(TODAY, &folder.path().join("slave"), &address, &as_slave);
    slave.wait_for_output("runs mini-MQ 0.1.6, and");
    let mut health = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    let health = health
        .args(["cluster", "health", "-n", &address])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&health.stdout).contains("release too old"),
        "{health:?}"
    );
    assert!(!slave.log().contains("has caught up"), "{}", slave.log());

    old.stop();
    let _new = start(TODAY, &store, &address, &[]);
    slave.wait_for_output("has caught up");
    let client = Client::connect(&address).await.unwrap();
    let heard = Heard::start(&client, "kept", "Kept").await;
    heard.until(&["first"]);
    assert_eq!(heard.end().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the broker of a release before the last"]
async fn an_older_slave_is_refused_by_name_until_it_is_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let (address, store) = (server.local_addr().to_string(), folder.path().join("slave"));
    let master = start(TODAY, &folder.path().join("master"), &address, &[]);
    let as_slave = ["brokerRole=SLAVE", "brokerId=1"];
    let mut old = start(&released(), &store, &address, &as_slave);
    for broker in [&master, &old] {
        broker.wait_for_output("the slave at 127.0.0.1 runs mini-MQ 0.1.6, and");
    }

    old.stop();
    start(TODAY, &store, &address, &as_slave).wait_for_output("has caught up");
}
