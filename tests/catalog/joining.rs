//! `mqadmin cluster init` and `join`: a first catalog, an interrupted run, a lost catalog, and a restored store.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;

use minimq_testkit::Program;
use serde_json::json;

use crate::mqadmin::support::{WAIT, exit};
use crate::processes::{Setup, TestCluster};

#[track_caller]
pub(super) fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// The value that all running sets have. `subject` is a noun and a name.
#[track_caller]
pub(super) fn setting(cluster: &TestCluster, subject: &str, key: &str) -> String {
    let described = cluster.json(&subject.replace(' ', " describe "));
    let rows = Vec::from_iter(
        described["settings"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|row| row["key"] == key),
    );
    assert_eq!(rows.len(), 1, "{key} in {described}");
    rows[0]["value"].as_str().unwrap().to_owned()
}

pub(super) fn stored_messages(cluster: &TestCluster, topic: &str) -> i64 {
    let described = cluster.json(&format!("topic describe {topic}"));
    described["sets"]
        .as_array()
        .unwrap()
        .iter()
        .map(|set| set["messages"].as_i64().unwrap())
        .sum()
}

pub(super) fn send_one(cluster: &TestCluster, topic: &str, set: &str) {
    WAIT.until("the route", || {
        cluster
            .run(&format!("topicRoute -t {topic}"))
            .out
            .contains(set)
    });
    cluster.ok(&format!("sendMessage -t {topic} -p hello -b {set} -i 0"));
}

fn has_user(cluster: &TestCluster, set: &str, user: &str) -> bool {
    cluster.ok(&format!("listUser -b {set}")).contains(user)
}

#[test]
fn init_lists_differences_and_needs_a_choice_for_conflicts() {
    let mut cluster = Setup::sets("ab").users().start_without_catalog();
    for line in [
        "topic create Orders -b broker-a --queues 2 --set send.rate=100",
        "updateTopic -t Orders -b broker-b -r 3 -w 3 -a +send.rate=200",
        "group create billing -b broker-b --set retryMaxTimes=3",
        "createUser -b broker-a -u alice -p password-at-a",
        "createUser -b broker-b -u alice -p password-at-b",
        "createUser -b broker-b -u robert -p password-of-robert",
    ] {
        cluster.ok(line);
    }
    let refusal = cluster.fails("cluster init", exit::REFUSED);
    assert_says(
        &refusal,
        &[
            "--prefer SET",
            "topic Orders: send.rate is 100 at broker-a and 200 at broker-b (conflict)",
            "user alice: broker-a and broker-b differ in password",
            "user robert: only at broker-b",
        ],
    );
    assert!(!refusal.contains("password-"), "{refusal}");
    assert_says(
        &cluster.fails("cluster init --prefer broker-x", exit::USAGE),
        &["broker-a, broker-b"],
    );
    cluster.fails("cluster init --without broker-x", exit::USAGE);
    assert_says(
        &cluster.fails("cluster join broker-a", exit::REFUSED),
        &["cluster init"],
    );
    assert_says(
        &cluster.ok("cluster init --prefer broker-b --dry-run"),
        &["would be created"],
    );
    assert_says(&cluster.ok("cluster status"), &["has no catalog"]);

    cluster.stop("b");
    assert_says(
        &cluster.fails("cluster init", exit::REFUSED),
        &["--without broker-b"],
    );
    cluster.start("b");
    let done = cluster.json("cluster init --prefer broker-b");
    assert_eq!(done["joined"], json!(["broker-a", "broker-b"]));
    assert_eq!(setting(&cluster, "topic Orders", "send.rate"), "200");
    assert_eq!(setting(&cluster, "group billing", "retryMaxTimes"), "3");
    let sets = &cluster.json("topic describe Orders")["sets"];
    assert_eq!([&sets[0]["queues"], &sets[1]["queues"]], [2, 3]);
    assert!(has_user(&cluster, "broker-a", "robert"));
    assert_eq!(cluster.json("cluster init")["id"], done["id"]);
}

#[test]
fn init_refuses_name_servers_that_cannot_keep_the_catalog() {
    let mut cluster = Setup::sets("").users().start_without_catalog();
    let broker = cluster.define_broker("a", 0);
    for key in ["aclEnable", "enableControllerInNamesrv"] {
        cluster.stop("n0");
        cluster.set_keys("n0", [format!("{key}=false")]);
        cluster.start("n0");
        cluster.start(&broker);
        assert_says(&cluster.fails("cluster init", exit::REFUSED), &[key]);
        cluster.stop(&broker);
    }
}

#[test]
fn init_names_what_a_set_cannot_apply() {
    let cluster = Setup::sets("ab").start_without_catalog();
    cluster.ok("topic create Orders");
    cluster.ok("broker alter broker-b --set fileReservedTime=1000");
    cluster.ok("topic alter Orders -b broker-b --set reserve.time=500");
    assert_says(
        &cluster.fails("cluster init --prefer broker-b", exit::INCOMPLETE),
        &["topic/Orders is pending at broker-a"],
    );
    assert_says(&cluster.ok("cluster status"), &["topic/Orders is pending"]);
    assert_says(
        &cluster.fails(
            "topic alter Orders -b broker-b --set reserve.time=600",
            exit::INCOMPLETE,
        ),
        &["broker-a serves without it"],
    );
    cluster.ok("topic create Other");
}

/// A run of `cluster init` whose last request to the name server is held on its way.
struct HeldInit {
    tool: Program,
    release: mpsc::Sender<()>,
}

impl HeldInit {
    fn start(cluster: &TestCluster) -> Self {
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let tool = Program::spawn(
            cluster.command(&format!("cluster init -n {}", relay.local_addr().unwrap())),
        );
        let mut server = TcpStream::connect(cluster.addr("n0")).unwrap();
        let (held, is_held) = mpsc::channel();
        let (release, is_released) = mpsc::channel();
        std::thread::spawn(move || {
            let (mut client, _) = relay.accept().unwrap();
            let (mut answers, mut to_client) =
                (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut answers, &mut to_client));
            let mut bytes = vec![0; 64 << 10];
            while let Ok(len @ 1..) = client.read(&mut bytes) {
                if String::from_utf8_lossy(&bytes[..len]).contains("\"publish\"")
                    && (held.send(()).is_err() || is_released.recv().is_err())
                {
                    return;
                }
                server.write_all(&bytes[..len]).unwrap();
            }
        });
        is_held.recv_timeout(WAIT.0).unwrap();
        Self { tool, release }
    }
}

#[test]
fn a_killed_init_can_be_repeated_and_loses_no_change() {
    let cluster = Setup::sets("ab").start_without_catalog();
    cluster.ok("topic create Orders --set send.rate=100");
    HeldInit::start(&cluster).tool.kill();
    assert_says(&cluster.ok("cluster status"), &["has no catalog"]);

    let mut init = HeldInit::start(&cluster);
    init.tool.kill();
    cluster.ok("topic alter Orders --set send.rate=200");
    init.release.send(()).unwrap();
    WAIT.until("a catalog that no set has joined", || {
        cluster.json("cluster status")["revision"] == 1
    });
    send_one(&cluster, "Orders", "broker-b");

    assert_eq!(
        cluster.json("cluster init")["joined"],
        json!(["broker-a", "broker-b"])
    );
    assert_eq!(setting(&cluster, "topic Orders", "send.rate"), "200");
}

#[test]
fn changes_during_init_reach_the_catalog() {
    let cluster = Setup::sets("ab").users().start_without_catalog();
    cluster.ok("topic create Orders --set send.rate=100");
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    let mut init = HeldInit::start(&cluster);
    cluster.ok("topic alter Orders -b broker-b --set send.rate=200");
    cluster.ok("deleteUser -b broker-b -u alice");
    init.release.send(()).unwrap();
    assert!(init.tool.wait().success());
    cluster.settle();
    assert_eq!(setting(&cluster, "topic Orders", "send.rate"), "200");
    assert!(!has_user(&cluster, "broker-a", "alice"));
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_catalog_that_is_lost_with_its_newest_set_deletes_nothing() {
    let mut cluster = Setup::sets("ab").three_name_servers().users().start();
    cluster.ok("topic create Orders --set send.rate=100");
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    send_one(&cluster, "Orders", "broker-a");
    cluster.stop("a");
    cluster.ok("topic alter Orders --set send.rate=200");
    cluster.ok("topic create Late -b broker-b");
    cluster.ok("deleteUser -c DefaultCluster -u alice");
    send_one(&cluster, "Late", "broker-b");
    cluster.stop("b");
    let name_servers = ["n0", "n1", "n2"];
    for name in name_servers {
        cluster.kill(name);
        cluster.wipe(name);
    }
    for name in name_servers {
        cluster.start(name);
    }
    cluster.start("a");

    assert_says(
        &cluster.fails("cluster init", exit::REFUSED),
        &["--without broker-b"],
    );
    assert_says(
        &cluster.fails("cluster status", exit::INCOMPLETE),
        &["have lost the catalog"],
    );
    assert_says(
        &cluster.fails("topic create Other", exit::REFUSED),
        &["cluster init"],
    );
    send_one(&cluster, "Orders", "broker-a");
    assert_says(
        &cluster.ok("cluster init --without broker-b"),
        &["rebuilt from the copy of broker-a"],
    );

    cluster.start("b");
    assert_says(
        &cluster.fails("cluster init", exit::INCOMPLETE),
        &["cluster join broker-b"],
    );
    assert_says(
        &cluster.fails("cluster join broker-b", exit::REFUSED),
        &[
            "send.rate is 100 at catalog and 200 at broker-b (conflict)",
            "topic Late: only at broker-b (added)",
            "user alice: not at broker-b",
        ],
    );
    cluster.ok("cluster join broker-b --prefer broker-b");
    assert_eq!(setting(&cluster, "topic Orders", "send.rate"), "200");
    assert_eq!(stored_messages(&cluster, "Orders"), 2);
    assert_eq!(stored_messages(&cluster, "Late"), 1);
}

#[test]
fn an_older_catalog_is_rebuilt_from_the_newest_copy() {
    let mut cluster = Setup::sets("ab").users().start();
    cluster.ok("topic create Orders");
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    send_one(&cluster, "Orders", "broker-a");
    cluster.stop("a");
    // The name server later returns with this copy of its folder, which lacks the following changes.
    let (files, older) = (cluster.folder("n0"), cluster.folder("older"));
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&files, &older])
            .status()
            .unwrap()
            .success()
    );
    cluster.ok("deleteUser -c DefaultCluster -u alice");
    cluster.ok("topic delete Orders");
    cluster.ok("group create billing --set retryMaxTimes=3");
    let before = cluster.json("cluster status");
    cluster.kill("n0");
    cluster.wipe("n0");
    std::fs::rename(older, files).unwrap();
    cluster.start("n0");
    cluster.wait_for_registration("b");
    cluster.start("a");

    assert_says(
        &cluster.fails("cluster join broker-b", exit::REFUSED),
        &["cluster init"],
    );
    WAIT.until("the status shows the loss", || {
        cluster
            .run("cluster status")
            .err
            .contains("lost the latest changes")
    });
    assert_says(
        &cluster.ok("cluster init"),
        &[
            "rebuilt from the copy of broker-b",
            "topic Orders: only in the older copy of broker-a",
        ],
    );
    assert_ne!(cluster.json("cluster status")["id"], before["id"]);
    assert!(!has_user(&cluster, "broker-a", "alice"));
    assert_eq!(setting(&cluster, "group billing", "retryMaxTimes"), "3");
    assert_eq!(stored_messages(&cluster, "Orders"), 1);
}

#[test]
fn a_restored_store_joins_with_its_topics_and_without_its_users() {
    let mut cluster = Setup::sets("ab").users().start();
    cluster.ok("topic create Orders");
    cluster.ok("group create billing --set retryMaxTimes=3");
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    send_one(&cluster, "Orders", "broker-b");
    cluster.write("passphrase", "a long enough passphrase");
    cluster.ok("backup saved -b broker-b --users --passphrase-file passphrase");
    cluster.ok("topic delete Orders");
    cluster.ok("group alter billing --set retryMaxTimes=5");
    cluster.ok("deleteUser -c DefaultCluster -u alice");
    cluster.stop("b");
    cluster.wipe("b");
    cluster.ok("restore saved b --users --passphrase-file passphrase");
    cluster.start("b");

    WAIT.until("the diagnosis", || {
        cluster
            .run("cluster health")
            .out
            .contains("cluster join broker-b")
    });
    cluster.fails("cluster join broker-b --prefer broker-a", exit::USAGE);
    assert_says(
        &cluster.ok("cluster join broker-b --prefer catalog --dry-run"),
        &[
            "would join",
            "topic Orders: broker-b may have messages from before its deletion",
        ],
    );
    assert_eq!(
        cluster.json("cluster status")["sets"][1]["standing"],
        "outside"
    );
    assert_says(
        &cluster.ok("cluster join broker-b --prefer catalog"),
        &["topic Orders: only at broker-b", "has joined"],
    );
    assert_eq!(stored_messages(&cluster, "Orders"), 1);
    assert_eq!(setting(&cluster, "group billing", "retryMaxTimes"), "5");
    assert!(!has_user(&cluster, "broker-a", "alice") && !has_user(&cluster, "broker-b", "alice"));
    assert_says(&cluster.ok("cluster join broker-b"), &["is a member"]);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn an_adoption_by_a_restored_store_revives_no_user_and_deletes_no_topic() {
    let mut cluster = Setup::sets("a").users().start();
    let broker = cluster.define_broker("b", 0);
    let archive = format!("archiveLocation={}", cluster.folder("archive").display());
    cluster.set_keys(&broker, [&archive, "archiveDelayMillis=0"]);
    cluster.start(&broker);
    cluster.settle();
    for topic in ["Orders", "Kept"] {
        cluster.ok(&format!(
            "topic create {topic} -b broker-b --set reserve.time=720"
        ));
        send_one(&cluster, topic, "broker-b");
    }
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    cluster.write("passphrase", "a long enough passphrase");
    cluster.ok("backup saved -b broker-b --users --passphrase-file passphrase");
    cluster.ok("topic delete Orders");
    cluster.ok("deleteUser -c DefaultCluster -u alice");
    cluster.stop("b");
    cluster.wipe("b");
    cluster.ok("restore saved b --users --passphrase-file passphrase");
    cluster.start("b");

    WAIT.until("the adoption", || {
        cluster.run("archive adopt -b broker-b --yes").status == 0
    });
    assert_eq!(
        cluster.json("cluster status")["sets"][1]["standing"],
        "outside"
    );
    cluster.ok("cluster join broker-b --prefer catalog");
    cluster.stop("b");
    cluster.start("b");
    cluster.settle();
    assert_eq!(stored_messages(&cluster, "Orders"), 1);
    assert_eq!(stored_messages(&cluster, "Kept"), 1);
    assert!(!has_user(&cluster, "broker-a", "alice") && !has_user(&cluster, "broker-b", "alice"));
}
