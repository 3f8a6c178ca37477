//! Empties and retires sets.

use std::collections::BTreeMap;

use minimq_protocol::code::request;
use minimq_protocol::{Command, OffsetId};

use super::{AT_ONCE, WAIT};
use crate::mqadmin::support::exit;
use crate::processes::{Setup, TestCluster};

fn log_offset(stored: &Command) -> String {
    stored
        .ext
        .get("msgId")
        .unwrap()
        .parse::<OffsetId>()
        .unwrap()
        .physical_offset
        .to_string()
}

/// Level -1 makes a dead letter.
#[track_caller]
fn send_back(cluster: &TestCluster, stored: &Command, level: &str) {
    cluster.does(
        "a",
        request::CONSUMER_SEND_MSG_BACK,
        &[
            ("group", "billing"),
            ("offset", &log_offset(stored)),
            ("delayLevel", level),
        ],
    );
}

/// The unfinished messages at broker-a, counted by kind, such as `delays=1 lag=3`.
fn left(cluster: &TestCluster) -> String {
    let mut counts = BTreeMap::<String, i64>::new();
    for item in cluster.json("broker describe broker-a")["left"]
        .as_array()
        .unwrap()
    {
        let stays_until_decided = item["kind"] == "transactions" || item["kind"] == "dead-letters";
        assert_eq!(item["ends"].is_i64(), !stays_until_decided, "{item}");
        *counts
            .entry(item["kind"].as_str().unwrap().to_owned())
            .or_default() += item["messages"].as_i64().unwrap();
    }
    Vec::from_iter(counts.iter().map(|(kind, count)| format!("{kind}={count}"))).join(" ")
}

#[test]
fn a_drain_holds_until_it_is_undone() {
    let mut cluster = Setup::sets("ab").start();
    cluster.ok("topic create Both --queues 2");
    cluster.ok("topic create Orders --queues 2 --set order=true -b broker-a");
    cluster.stores("a", "FirstUse", 0, &[]);
    let plan = cluster.json("broker drain broker-a --ordered Both --dry-run");
    assert_eq!(plan["topics"][0]["topic"], "Both");
    cluster.fails_with(
        "broker drain broker-a --ordered Boht",
        exit::NOT_FOUND,
        "Boht",
    );
    cluster.fails_with(
        "broker retire broker-a",
        exit::REFUSED,
        "broker drain broker-a",
    );

    cluster.switching("broker drain broker-a").kill();
    cluster.has_queues("Both", "a:2/0 b:2/2");
    cluster.has_queues("FirstUse", "a:1/0 b:1/1");
    cluster.stores("a", "Both", 0, &[]);
    cluster.refuses_sends("a", "New", "draining");
    cluster.refuses_sends("b", "Orders", "paused");
    cluster.fails_with(
        "topic resize Orders --abort",
        exit::REFUSED,
        "broker resume broker-a",
    );
    cluster.ok(&format!("broker resume broker-a {AT_ONCE}"));
    cluster.has_queues("Orders", "a:2/2");
    cluster.stores("a", "Orders", 0, &[]);

    cluster.waits_for("broker drain broker-a", "add --ignore-unread");
    cluster
        .switching("broker drain broker-a --ignore-unread")
        .kill();
    cluster.ok("group create billing");
    cluster.commit_billing("a", "Orders", 0, 1);
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    cluster.fails_with(
        "broker drain broker-b",
        exit::REFUSED,
        "no other active set",
    );
    cluster.fails_with(
        "topic resize Both --sets broker-a",
        exit::REFUSED,
        "is draining",
    );
    for topic in ["Both", "Later", "Orders -o true"] {
        cluster.ok(&format!(
            "updateTopic -c DefaultCluster -r 2 -w 2 -t {topic}"
        ));
    }
    cluster.kill("a");
    cluster.start("a");
    cluster.refuses_sends("a", "Both", "draining");
    cluster.has_queues("Orders", "a:2/0 b:2/2");
    cluster.has_queues("Later", "b:2/2");
    cluster.has_queues("TBW102", "b:8/8");
    assert_eq!(cluster.order_config_at("n0", "Orders"), "broker-b:2");
    // A repeat waits only if it has something to mend.
    cluster.ok("broker drain broker-a --route-wait 1h");
    // The stock `updateTopic -c -o true` ends with this request.
    let put = "updateOrderConf -t Orders -m put -v broker-a:2";
    cluster.fails_with(&format!("{put};broker-b:2"), exit::INCOMPLETE, "draining");
    assert!(cluster.run(put).err.contains("name an active one"));
    assert_eq!(cluster.order_config_at("n0", "Orders"), "broker-b:2");

    cluster.switching("broker resume broker-a").kill();
    cluster.refuses_sends("a", "Orders", "paused");
    cluster.ok(&format!("broker resume broker-a {AT_ONCE}"));
    assert_eq!(
        cluster.order_config_at("n0", "Orders"),
        "broker-b:2;broker-a:2"
    );
    cluster.stores("a", "Orders", 0, &[]);

    cluster.commit_billing("a", "Orders", 0, 2);
    cluster.kill("b");
    cluster.has_queues("Orders", "a:2/2");
    cluster.fails_with("broker retire broker-b", exit::UNREACHED, "--abandon all");
    cluster.ok(&format!("broker retire broker-b --abandon all {AT_ONCE}"));
    cluster.has_queues("Later", "a:2/2");
    assert_eq!(cluster.order_config_at("n0", "Orders"), "broker-a:2");
    cluster.stores("a", "Orders", 0, &[]);
}

#[test]
fn a_set_retires_only_if_each_kind_of_message_is_finished_or_abandoned() {
    let archive = tempfile::tempdir().unwrap();
    let mut cluster = Setup::sets("ab")
        .keys([format!("archiveLocation={}", archive.path().display())])
        .start();
    cluster.ok("topic create Work --queues 1");
    cluster.ok("topic create Kept --queues 1 --set reserve.time=365d");
    cluster.ok("group create billing");
    assert_eq!(left(&cluster), "");
    cluster.stores("a", "Kept", 0, &[]);
    let [first, second, third] = [(); 3].map(|()| cluster.stores("a", "Work", 0, &[]));
    cluster.commit_billing("a", "Work", 0, 1);
    cluster.stores("a", "Work", 0, &["DELAY=18"]);
    cluster.stores("a", "Work", 0, &["TIMER_DELAY_SEC=3600"]);
    let half = cluster.stores("a", "Work", 0, &["TRAN_MSG=true", "PGROUP=producers"]);
    send_back(&cluster, &first, "-1");
    assert_eq!(
        left(&cluster),
        "archived=1 dead-letters=1 delays=1 lag=3 timers=1 transactions=1"
    );

    // A read-only broker (permission 4) replays dead letters too, as a draining one does below.
    cluster.ok("broker alter broker-a --set brokerPermission=4");
    cluster.ok("dlq replay billing --all");
    cluster.ok("broker alter broker-a --set brokerPermission=6");

    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    assert_eq!(
        cluster.json("broker describe broker-a")["state"],
        "draining"
    );
    let receive = [
        ("consumerGroup", "audit"),
        ("topic", "Kept"),
        ("queueId", "-1"),
        ("maxMsgNums", "1"),
        ("invisibleTime", "3600000"),
        ("pollTime", "0"),
        ("initMode", "0"),
    ];
    cluster.does("a", request::POP_MESSAGE, &receive);
    send_back(&cluster, &second, "18");
    send_back(&cluster, &third, "-1");
    cluster.stores("a", "%RETRY%billing", 0, &[]);
    let error = cluster.fails("broker retire broker-a --abandon timers", exit::REFUSED);
    assert!(
        error.contains(
            "--abandon lag,retries,in-flight,delays,timers,transactions,dead-letters,archived"
        ) && !error.contains("timers:"),
        "{error}"
    );
    cluster.fails_with(
        "broker retire broker-a --abandon letters",
        exit::USAGE,
        "dead-letters",
    );

    cluster.ok("dlq replay billing --all");
    // 8 is `TRANSACTION_COMMIT`.
    let commit = [
        ("producerGroup", "producers"),
        ("tranStateTableOffset", "0"),
        ("commitLogOffset", &log_offset(&half)),
        ("commitOrRollback", "8"),
        ("msgId", "id"),
    ];
    cluster.does("a", request::END_TRANSACTION, &commit);
    WAIT.until("the commit and the replays arrive", || {
        left(&cluster) == "archived=1 delays=1 in-flight=1 lag=3 retries=4 timers=1"
    });

    cluster.ok("broker retire broker-a --abandon archived,delays,in-flight,lag,retries,timers");
    cluster.ok("broker retire broker-a");
    cluster.has_queues("Work", "b:1/1");
    cluster.refuses_sends("a", "%RETRY%billing", "retired");
    cluster.ok("cluster status");
    cluster.stop("a");
    cluster.ok("topic describe Work");
    cluster.ok("topic resize Work --queues 2");

    // Nothing was deleted.
    cluster.start("a");
    WAIT.until("the set names what it has", || {
        left(&cluster).contains("archived=1")
    });
    cluster.ok("broker resume broker-a");
    cluster.ok("topic resize Kept --sets broker-a,broker-b");
    assert!(left(&cluster).contains("archived=1"));
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_retired_set_that_returns_gets_all_its_old_queues_read() {
    let cluster = Setup::sets("ab").start();
    cluster.ok("topic create Work --queues 2 -b broker-b");
    cluster.ok("updateTopic -t Work -b broker-a -r 8 -w 8");
    cluster.ok("group create billing");
    cluster.stores("a", "Work", 7, &[]);
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    cluster.ok("broker retire broker-a --abandon lag");

    let warning = cluster.run("broker resume broker-a --dry-run").err;
    assert!(warning.contains("lag: 1 in Work"), "{warning}");
    cluster.has_queues("Work", "b:2/2");
    cluster.ok("broker resume broker-a --ordered Work");
    cluster.has_queues("Work", "a:8/0 b:2/2");
    assert_eq!(left(&cluster), "lag=1");
    let spread = format!("topic resize Work --sets broker-a,broker-b {AT_ONCE}");
    cluster.fails_with(&spread, exit::INCOMPLETE, "lag: 1 in Work");
    cluster.has_queues("Work", "a:8/2 b:2/2");
    cluster.commit_billing("a", "Work", 7, 1);
    cluster.ok(&spread);
    cluster.has_queues("Work", "a:2/2 b:2/2");
}

#[test]
fn messages_in_further_queues_of_a_dead_letter_topic_are_left() {
    let cluster = Setup::sets("a").start();
    cluster.ok("updateTopic -t %DLQ%billing -b broker-a -r 4 -w 4");
    cluster.stores("a", "%DLQ%billing", 3, &[]);
    let left = &cluster.json("broker describe broker-a")["left"];
    let [item] = &left.as_array().unwrap()[..] else {
        panic!("{left}");
    };
    assert!(
        item["kind"] == "dead-letters" && item["messages"] == 1,
        "{item}"
    );
    // The broker puts its dead letters into the first queue, and keeps only those beyond retention.
    assert!(item["ends"].is_i64(), "{item}");
}
