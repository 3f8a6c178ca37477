//! Under traffic, a master is lost with its disk and a slave replaces it. Then a new slave joins, and becomes master
//! too.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use minimq_client::{Client, Error, Message, Producer, TransactionState};
use minimq_protocol::code::request;
use minimq_test_servers::name_server;
use minimq_testkit::Keys;
use minimq_testkit::Program;

use super::load::{Heard, Load, QUEUES, check};
use super::{WAIT, log};
use crate::broker_process::{Wire, start_broker};

fn start(store: &Path, name_server: &str, role: &str, id: &str) -> Program {
    let role = format!("brokerRole={role}");
    let id = format!("brokerId={id}");
    let name_server = format!("namesrvAddr={name_server}");
    let settings = [
        &*role,
        &id,
        &name_server,
        "transactionTimeOut=1000",
        "transactionCheckInterval=500",
    ];
    // A member that has to cut its log restarts, and needs this port again.
    let metrics = format!("metricsPromExporterPort={}", minimq_testkit::ports::free(1));
    start_broker(
        store,
        &[&settings[..], &["metricsExporterType=PROM", &metrics]].concat(),
    )
}

fn elect(name_server: &str) -> String {
    mqadmin(&["electMaster", "-n", name_server, "-b", "b0"])
}

/// Runs a command that has to succeed, and returns its output.
fn mqadmin(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_mqadmin"))
        .env_clear()
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Sends a delayed message and begins two transactions. They are due or end when another broker is master.
async fn leave_open(producer: &Producer, name: &str) -> minimq_client::Transaction {
    let later = |what: &str| Message::new("Later", format!("{what} {name}"));
    producer
        .send(later("delayed").delay_level(2))
        .await
        .unwrap();
    drop(producer.begin(later("forgotten")).await.unwrap());
    producer.begin(later("committed")).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn slaves_take_the_place_of_a_lost_master_and_of_one_that_hands_over() {
    let folder = tempfile::tempdir().unwrap();
    let server = name_server(&Keys::name_server(folder.path()));
    let name_server = server.local_addr().to_string();

    let [lost, second, third] = ["lost", "second", "third"].map(|name| folder.path().join(name));
    let mut master = start(&lost, &name_server, "SYNC_MASTER", "0");
    let client = Client::connect(&name_server).await.unwrap();
    let producer = client.producer("P").new_topic_queues(QUEUES);
    let producer = producer.transaction_checker(|_| async { TransactionState::Commit });
    // No send may fail during a handover, within the time limit of stock producers.
    let producer = producer.timeout(Duration::from_secs(3));
    let producer = producer.build().await.unwrap();
    let order = async |body: &str| {
        let sent = producer.send(Message::new("Orders", body.to_owned())).await;
        sent.unwrap();
    };
    let alone = producer.send(Message::new("Orders", "first")).await;
    assert!(matches!(alone, Err(Error::Unconfirmed { .. })), "{alone:?}");
    let mut tool = std::process::Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    let tool = tool.args(["-n", &name_server, "topic", "produce", "Orders", "tool"]);
    let alone = tool.output().unwrap();
    let is_said = String::from_utf8_lossy(&alone.stderr).contains("did not confirm");
    assert!(is_said && !alone.status.success(), "{alone:?}");
    let billing = Heard::start(&client, "billing", "Orders").await;
    billing.until(&["first", "tool"]);
    billing.end().await;

    // The master is lost with its disk.
    let slave = start(&second, &name_server, "SLAVE", "1");
    let load = Load::start(&producer);
    load.goes_on(&master);
    WAIT.until("the copy of the tables", || {
        let request = minimq_protocol::Command::request(request::GET_ALL_CONSUMER_OFFSET);
        let offsets = Wire::connect(&slave.address).unwrap().call(&request).body;
        String::from_utf8_lossy(&offsets).contains("Orders@billing")
    });
    let open = leave_open(&producer, "1").await;
    let later = Heard::start(&client, "later", "Later").await;
    let was_master = master.address.clone();
    master.kill();
    std::fs::remove_dir_all(&lost).unwrap();
    WAIT.until("a route without the master", || {
        !mqadmin(&["topicRoute", "-n", &name_server, "-t", "Orders"]).contains(&was_master)
    });
    WAIT.until("a message from the slave", || {
        mqadmin(&["consumeMessage", "-n", &name_server, "-t", "Orders"]).contains("first")
    });
    let told = elect(&name_server);
    assert!(told.contains("(SYNC_MASTER)"), "{told}");
    let master = slave;

    // A new slave copies everything.
    let slave = start(&third, &name_server, "SLAVE", "1");
    load.goes_on(&master);
    open.commit().await.unwrap();
    later.until(&["delayed 1", "forgotten 1", "committed 1"]);
    order("second").await;
    let billing = Heard::start(&client, "billing", "Orders").await;
    billing.until(&["second"]);
    assert_eq!(billing.end().await, ["second"], "it had consumed the first");

    // The new slave becomes master while the old master is running.
    let open = leave_open(&producer, "2").await;
    let failures = load.sent.lock().failures.len();
    let told = elect(&name_server);
    assert!(told.contains("has handed over"), "{told}");
    let (former, master) = (master, slave);
    load.goes_on(&master);
    open.commit().await.unwrap();
    later.until(&["delayed 2", "forgotten 2", "committed 2"]);
    order("third").await;
    let billing = Heard::start(&client, "billing", "Orders").await;
    billing.until(&["third"]);
    assert_eq!(billing.end().await, ["third"]);

    let sent = load.end().await;
    let none: &[String] = &[];
    assert_eq!(&sent.failures[failures..], none, "a planned change");
    WAIT.until("the same log on both", || log(&second) == log(&third));
    later.end().await;
    let promised = sent.alone.iter().filter(|taken| !taken.by(&was_master));
    check(&master, sent.copied.iter().chain(promised));
    println!(
        "{} messages copied, {} not, {} failures until the election",
        sent.copied.len(),
        sent.alone.len(),
        failures
    );
    client.shutdown().await;
    drop((former, master));
}
