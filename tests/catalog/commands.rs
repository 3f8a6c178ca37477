//! What the other commands and the console do in a cluster that has a catalog.

use minimq_protocol::Command;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{SetEntry, SetState};
use minimq_protocol::catalog::map::Read;
use minimq_protocol::code::{request, response};

use super::joining::{assert_says, send_one, setting, stored_messages};
use crate::console::scene::{Console, text_of};
use crate::mqadmin::support::{WAIT, exit};
use crate::processes::{Account, Setup, TestCluster};

const KEEP_ALL: &str = concat!(
    r#"(module (memory (export "memory") 1) (func (export "minimq_filter_abi_1")) "#,
    r#"(func (export "filter") (result i32) (i32.const 1)))"#,
);

/// Such as `broker-a:4 broker-b:2`.
fn queues(cluster: &TestCluster, topic: &str) -> String {
    let described = cluster.json(&format!("topic describe {topic}"));
    let sets = described["sets"].as_array().unwrap().iter();
    Vec::from_iter(sets.map(|set| format!("{}:{}", set["broker"].as_str().unwrap(), set["queues"])))
        .join(" ")
}

#[test]
fn changes_are_made_once_and_reach_a_set_that_is_down() {
    let mut cluster = Setup::sets("ab").users().filter_servers().start();
    for line in [
        "topic create Weighted --queues 2",
        "topic alter Weighted -b broker-b --queues 5",
        "topic create Lone -b broker-b --set reserve.time=2",
        "topic create Old",
        "group create old",
    ] {
        cluster.ok(line);
    }
    for line in [
        "updateTopic -t T",
        "deleteTopic -t Old",
        "updateSubGroup -g G",
        "createUser -u nobody -p password-of-nobody",
    ] {
        let plan = cluster.json(&format!("{line} -c DefaultCluster --dry-run"));
        assert_eq!(plan["requests"].as_array().unwrap().len(), 1, "{plan}");
    }
    send_one(&cluster, "Old", "broker-b");
    cluster.write("all.wat", KEEP_ALL);
    cluster.write(
        "cluster.yaml",
        "topics: {Filed: {queues: 3}, Weighted: {attributes: {dedup.window: 60}}}\ngroups: {filed: {retryMaxTimes: \
         4}}",
    );
    cluster.write(
        "shorter.yaml",
        "topics: {Lone: {sets: [broker-a], attributes: {reserve.time: 1}}}",
    );
    cluster.write(
        "metadata.json",
        concat!(
            r#"{"topicConfigTable":{"Imported":"#,
            r#"{"topicName":"Imported","readQueueNums":4,"writeQueueNums":4,"perm":6}}}"#,
        ),
    );
    cluster.stop("b");
    for line in [
        "topic create Orders --queues 4 --set order=true",
        "topic alter Weighted --set send.rate=100",
        "topic alter Lone --queues 9",
        "updateTopicPerm -c DefaultCluster -t Weighted -p 4",
        "topic delete Old",
        "group create billing --set retryMaxTimes=3",
        "group delete old",
        "setConsumeMode -c DefaultCluster -g billing -t Orders -m POP",
        "createUser -b broker-a -u alice -p password-of-alice",
        "createAcl -c DefaultCluster -s User:alice -r Topic:Orders -a Pub -d Allow",
        "quota set user alice send.rate=50 -c DefaultCluster",
        "filter deploy all all.wat",
        "filter attach all -g billing -t Orders",
        "apply -f cluster.yaml",
        "importMetadata -c DefaultCluster metadata.json",
    ] {
        let run = cluster.run(line);
        assert!(
            run.status == 0
                && run
                    .err
                    .contains("broker-b gets the change from the catalog"),
            "{line}: {run:?}"
        );
    }
    assert_says(
        &cluster.fails("topic create Lone --queues 2", exit::REFUSED),
        &["already exists"],
    );
    assert_says(
        &cluster.fails("topic alter Lone --set reserve.time=-1", exit::USAGE),
        &["for ever"],
    );
    assert_says(
        &cluster.fails("apply -f shorter.yaml", exit::REFUSED),
        &["--allow-loss"],
    );
    assert_says(
        &cluster.fails("group delete old --with-offsets", exit::INCOMPLETE),
        &["broker-b was not reached"],
    );

    cluster.start("b");
    cluster.settle();
    for (topic, placed) in [
        ("Orders", "broker-a:4 broker-b:4"),
        ("Weighted", "broker-a:2 broker-b:5"),
        ("Lone", "broker-b:9"),
        ("Filed", "broker-a:3 broker-b:3"),
        ("Imported", "broker-a:2 broker-b:2"),
    ] {
        assert_eq!(queues(&cluster, topic), placed, "{topic}");
    }
    assert_eq!(
        cluster.json("updateOrderConf -t Orders -m get")["orderConf"],
        "broker-a:4;broker-b:4"
    );
    assert_eq!(setting(&cluster, "topic Weighted", "perm"), "4");
    cluster.fails("topic describe Old", exit::NOT_FOUND);
    assert_says(
        &cluster.ok("getAcl -b broker-b -s User:alice"),
        &["Topic:Orders"],
    );
    // An export warns of each setting in which the sets differ.
    cluster.ok("topic alter Weighted --queues 5");
    let export = cluster.run("export");
    assert_eq!(export.err, "");
    cluster.write("export.yaml", &export.out);
    for file in ["cluster.yaml", "export.yaml"] {
        assert_says(&cluster.ok(&format!("diff -f {file}")), &["0 changes"]);
    }
    for order in ["true", "false"] {
        cluster.ok(&format!("topic alter Filed --set order={order}"));
        assert_eq!(setting(&cluster, "topic Filed", "order"), order);
    }
}

#[test]
fn a_user_manages_its_topics_without_an_account_at_the_name_servers() {
    let cluster = Setup::sets("ab").users().start();
    let alice = Account {
        name: "alice",
        secret: "password-of-alice",
    };
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    cluster.ok("createAcl -c DefaultCluster -s User:alice -r Topic:Own -a All -d Allow");
    cluster.ok("topic create Other");
    for (line, status) in [
        ("topic create Own --set send.rate=5", 0),
        ("topic alter Own --queues 9", 0),
        ("topic delete Own", 0),
        ("topic delete Other", exit::REFUSED),
        ("topic alter Other --queues 9", exit::REFUSED),
        ("cluster init", exit::REFUSED),
        ("cluster join broker-a", exit::REFUSED),
        ("cluster status", exit::INCOMPLETE),
    ] {
        let run = cluster.run_as(alice, line);
        assert_eq!(run.status, status, "{line}: {run:?}");
    }
    assert_eq!(queues(&cluster, "Other"), "broker-a:8 broker-b:8");
    let run = cluster.run("updateUser -c DefaultCluster -u operator -p another-password");
    assert!(
        run.status == 0 && run.err.contains("could not be checked"),
        "{run:?}"
    );
}

#[test]
fn sets_that_serve_without_a_change_are_named() {
    let mut cluster = Setup::sets("ab").slaves(1).start();
    cluster.ok("topic create Orders");
    send_one(&cluster, "Orders", "broker-b");
    let stock_deletion =
        Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", "Orders");
    assert_eq!(cluster.call("a", stock_deletion).code, response::SUCCESS);
    assert_says(
        &cluster.ok("cluster health"),
        &["topic Orders was deleted at broker-a, and is still at broker-b"],
    );
    cluster.ok("updateTopic -c DefaultCluster -t Orders --patch --existing");
    assert!(!cluster.ok("cluster health").contains("partly deleted"));
    assert_eq!(stored_messages(&cluster, "Orders"), 1);

    // Only broker-b can keep messages for so long, whichever master answers first.
    cluster.ok("broker alter broker-b --set fileReservedTime=1000");
    cluster.ok("topic alter Orders --set reserve.time=500");
    cluster.write(
        "cluster.yaml",
        "topics: {Orders: {sets: [broker-b], attributes: {reserve.time: 600}}}",
    );
    cluster.ok("apply -f cluster.yaml");

    cluster.ok("topic create Shrunk --queues 2");
    send_one(&cluster, "Shrunk", "broker-b");
    cluster.ok("topic consume Shrunk -g reader --max 1 --idle 60");
    cluster.ok("sendMessage -t Shrunk -p unread -b broker-b -i 1");
    assert_says(
        &cluster.fails("topic alter Shrunk --queues 1", exit::REFUSED),
        &["reader"],
    );
    assert_says(
        &cluster.fails(
            "updateTopic -c DefaultCluster -t Shrunk -r 1 -w 1",
            exit::INCOMPLETE,
        ),
        &["reader"],
    );
    assert_eq!(queues(&cluster, "Shrunk"), "broker-a:1 broker-b:2");

    cluster.stop("b");
    assert_says(
        &cluster.fails("group create billing", exit::INCOMPLETE),
        &["broker-b serves without it"],
    );
}

/// Skips the waits of `broker drain` and `broker retire`.
async fn set_state(cluster: &TestCluster, set: &str, state: SetState) {
    let client = cluster.client().await;
    let catalog = client.admin().catalog_client("DefaultCluster");
    let mut content = Content::default();
    content.update(catalog.read(&Read::default()).await.unwrap());
    let mut edits = Edits::default();
    edits.set(
        set,
        &SetEntry {
            state,
            ..SetEntry::default()
        },
    );
    catalog.propose(&content.proposals(edits)[0]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_creates_a_topic_on_all_active_sets_even_if_one_is_down() {
    let mut cluster = Setup::sets("abc").start();
    set_state(&cluster, "broker-a", SetState::Draining).await;
    cluster.settle();
    cluster.stop("c");
    let client = cluster.client().await;
    client.create_topic("Orders").await.unwrap();
    cluster.start("c");
    WAIT.until("the active sets have it", || {
        queues(&cluster, "Orders") == "broker-b:8 broker-c:8"
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_show_the_state_of_each_set_and_wait_for_all_but_retired_ones() {
    let mut cluster = Setup::sets("").start_without_catalog();
    cluster.stop("n0");
    cluster.set_keys("n0", ["absentBrokerKeepTime=0"]);
    cluster.start("n0");
    ["a", "b", "c"]
        .into_iter()
        .for_each(|set| cluster.add_set(set));
    cluster.ok("cluster init");
    let console = Console::start(&cluster.name_servers(), &[]);
    console.says("/", "broker-c active member").await;
    set_state(&cluster, "broker-b", SetState::Draining).await;
    set_state(&cluster, "broker-c", SetState::Retired).await;
    cluster.settle();
    cluster.stop("c");

    let fields = [
        ("topic", "Orders"),
        ("cluster", "DefaultCluster"),
        ("queues", "2"),
    ];
    console
        .act("/create-topic", &fields)
        .await
        .1
        .says("was created on 1 broker");
    cluster.write("cluster.yaml", "topics: {Orders: {queues: 3, order: true}}");
    cluster.ok("apply -f cluster.yaml");
    assert_eq!(queues(&cluster, "Orders"), "broker-a:3");
    assert_says(
        &cluster.fails("topic create Other -b broker-b", exit::REFUSED),
        &["takes new topics"],
    );
    let page = text_of(&console.page("/").await);
    assert_says(
        &page,
        &[
            "broker-a active member",
            "broker-b draining member",
            "broker-c retired away",
        ],
    );
    assert!(!page.contains("MISSING"), "{page}");
    let diagnosis = cluster.ok("cluster health");
    assert!(!diagnosis.contains("broker-c"), "{diagnosis}");

    cluster.stop("b");
    WAIT.until("the diagnosis", || {
        cluster
            .run("cluster health")
            .out
            .contains("no broker of broker-b is registered")
    });
    assert_says(
        &cluster.fails("group list", exit::INCOMPLETE),
        &["broker-b was not reached"],
    );
}
