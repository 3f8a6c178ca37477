//! Resizes without load.

use minimq_protocol::code::request;
use minimq_testkit::Program;

use super::{AT_ONCE, request_with};
use crate::mqadmin::support::exit;
use crate::processes::Setup;

#[test]
fn old_queues_stay_readable_until_nothing_is_left_in_them() {
    let cluster = Setup::sets("ab").start_without_catalog();
    cluster.fails_with(
        "topic resize Logs --queues 2",
        exit::REFUSED,
        "mqadmin cluster init",
    );
    cluster.ok("cluster init");
    cluster.ok("group create billing");
    // First use gives the topic no entry.
    cluster.stores("a", "Logs", 0, &[]);
    cluster.fails_with("topic resize Logs", exit::USAGE, "--queues");
    cluster.fails_with(
        "topic resize Logs --abort",
        exit::REFUSED,
        "nothing to undo",
    );
    cluster.fails_with(
        "topic resize Lost --queues 2",
        exit::NOT_FOUND,
        "no topic Lost",
    );
    cluster.fails_with(
        "topic resize Logs --sets broker-x --wait 0s",
        exit::NOT_FOUND,
        "no set broker-x",
    );
    let grow = "topic resize Logs --queues 4 --sets broker-a,broker-b --route-wait 1h";
    assert_eq!(
        cluster.json(&format!("{grow} --ordered --dry-run"))["topics"][0]["withPause"],
        true
    );
    cluster.has_queues("Logs", "a:1/1");
    assert_eq!(cluster.json(grow)["topics"][0]["withPause"], false);
    cluster.has_queues("Logs", "a:4/4 b:4/4");

    cluster.stores("a", "Logs", 3, &[]);
    let timer = cluster.stores(
        "b",
        "Logs",
        0,
        &["TIMER_DELAY_SEC=3600", "UNIQ_KEY=7F0000010001"],
    );
    let shrink = format!("topic resize Logs --queues 2 --sets broker-a {AT_ONCE}");
    cluster.fails_with(&shrink, exit::INCOMPLETE, "lag: 1 in Logs");
    cluster.has_queues("Logs", "a:4/2 b:4/0");
    let described = cluster.ok("topic describe Logs");
    assert!(described.contains("leaves out empty queues"), "{described}");
    cluster.commit_billing("a", "Logs", 3, 1);
    cluster.fails_with(&shrink, exit::INCOMPLETE, "gone: timers: 1 in Logs");
    let recall = [
        ("producerGroup", "producers"),
        ("topic", "Logs"),
        ("recallHandle", timer.ext.get("recallHandle").unwrap()),
    ];
    cluster.does("b", request::RECALL_MESSAGE, &recall);
    cluster.ok(&format!("topic resize Logs {AT_ONCE}"));
    cluster.has_queues("Logs", "a:2/2");
    cluster.ok(&shrink);

    let pauses = |topic: &str| {
        cluster.json(&format!("topic resize {topic} --queues 3 --dry-run"))["topics"][0]["withPause"]
            == true
    };
    cluster.ok("topic create Jobs --queues 8 --set message.type=PRIORITY");
    let warning = cluster.run("topic resize Jobs --queues 4 --dry-run").err;
    assert!(warning.contains("4 priorities instead of 8"), "{warning}");
    assert!(
        !cluster
            .run("topic resize Jobs --queues 9")
            .err
            .contains("broadcasting")
    );
    cluster.ok("topic create Locked");
    assert!(!pauses("Logs") && !pauses("Locked"));
    cluster.ok("updateSubGroup -c DefaultCluster -g billing -o true");
    let lock = concat!(
        r#"{"consumerGroup":"other","clientId":"one","#,
        r#""mqSet":[{"topic":"Locked","brokerName":"broker-b","queueId":0}]}"#,
    );
    cluster.call(
        "b",
        request_with(request::LOCK_BATCH_MQ, &[]).with_body(lock),
    );
    assert!(pauses("Logs") && pauses("Locked"));
}

#[test]
fn an_ordered_topic_stays_paused_until_one_command_finishes_or_undoes_its_resize() {
    let mut cluster = Setup::sets("ab").three_name_servers().users().start();
    cluster.ok("topic create Orders --queues 2 --set order=true -b broker-a");
    cluster.ok("group create billing");
    cluster.stores("a", "Orders", 0, &[]);
    cluster.commit_billing("a", "Orders", 0, 0);
    let spread = format!(
        "topic resize Orders --sets broker-a,broker-b -n {}",
        cluster.addr("n0")
    );
    cluster.waits_for(&spread, "stopped groups would hold up the pause");
    cluster.stores("a", "Orders", 0, &[]);

    let mut first = cluster.switching(&format!("{spread} --ignore-group billing"));
    assert_eq!(
        cluster.order_config_at("n2", "Orders"),
        "broker-a:2;broker-b:2"
    );
    cluster.refuses_sends("b", "Orders", "paused");
    cluster.fails_with(
        "topic resize Orders --queues 8",
        exit::REFUSED,
        "another resize",
    );
    cluster.fails_with("broker drain broker-b", exit::REFUSED, "another resize");
    cluster.fails_with("updateTopic -b broker-a -t Orders", exit::REFUSED, "resize");
    assert!(cluster.run("cluster health").out.contains("paused"));

    let mut second = Program::spawn(cluster.command(&format!("topic resize Orders {AT_ONCE}")));
    second.wait_for_output("lag: 2 of billing in Orders");
    assert_eq!(first.wait().code(), Some(exit::REFUSED));
    first.wait_for_output("this one stops");
    second.kill();
    cluster.kill("a");
    cluster.start("a");
    cluster.refuses_sends("a", "Orders", "paused");

    // An abort needs neither the new set nor the group.
    cluster.stop("b");
    cluster.switching("topic resize Orders --abort").kill();
    cluster.fails_with("topic resize Orders", exit::REFUSED, "being undone");
    cluster.ok(&format!("topic resize Orders --abort {AT_ONCE}"));
    assert_eq!(cluster.order_config_at("n2", "Orders"), "broker-a:2");
    cluster.stores("a", "Orders", 0, &[]);
    cluster.start("b");
    cluster.settle();
    cluster.has_queues("Orders", "a:2/2");

    cluster.commit_billing("a", "Orders", 0, 3);
    cluster.ok(&format!("topic resize Orders --sets broker-b {AT_ONCE}"));
    cluster.has_queues("Orders", "b:2/2");
    cluster.stores("b", "Orders", 0, &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resize_that_gives_up_lets_sends_go_on() {
    let cluster = Setup::sets("a").start();
    cluster.ok("topic create Orders --queues 1");
    cluster.stores("a", "Orders", 0, &[]);
    let builder = cluster.client().await.pull_consumer("billing");
    let _never_polled = builder.subscribe("Orders", "*").start().await.unwrap();
    let resize = "topic resize Orders --queues 2 --ordered --route-wait 0s --wait 5s";
    cluster.waits_for(&format!("{resize} --max-lag 0"), "a smaller lag");
    cluster.stores("a", "Orders", 0, &[]);
    cluster.fails_with(resize, exit::REFUSED, "The resize is undone");
    cluster.has_queues("Orders", "a:1/1");
    cluster.stores("a", "Orders", 0, &[]);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_name_server_that_fails_in_the_pause_holds_up_neither_the_resize_nor_its_abort() {
    let mut cluster = Setup::sets("a").three_name_servers().start();
    for topic in ["Finished", "Undone"] {
        cluster.ok(&format!("topic create {topic} --queues 2 --set order=true"));
        cluster
            .switching(&format!("topic resize {topic} --queues 3"))
            .kill();
    }
    let line = "topic resize Orders --queues 3 --route-wait 4s --wait 20s";
    cluster.ok("topic create Orders --queues 2 --set order=true");
    let mut running = Program::spawn(cluster.command(line));
    running.wait_for_output("for producers to fetch");
    // The first one usually leads.
    cluster.kill("n0");
    assert!(running.wait().success());

    let down = cluster.addr("n0");
    cluster.fails_with(
        &format!("topic resize Finished {AT_ONCE} --wait 20s"),
        0,
        down,
    );
    cluster.fails_with(
        &format!("topic resize Undone --abort {AT_ONCE} --wait 20s"),
        0,
        down,
    );
    for (topic, queues) in [("Orders", 3), ("Finished", 3), ("Undone", 2)] {
        cluster.stores("a", topic, 0, &[]);
        assert_eq!(
            cluster.order_config_at("n1", topic),
            format!("broker-a:{queues}")
        );
    }
    // No new pause begins.
    cluster.fails_with(
        "topic resize Undone --queues 3 --wait 0s",
        exit::UNREACHED,
        down,
    );
    cluster.stores("a", "Undone", 0, &[]);
}

#[test]
fn health_warns_of_each_topic_that_a_resize_has_just_paused() {
    let cluster = Setup::sets("a").start();
    for topic in ["First", "Second"] {
        cluster.ok(&format!("topic create {topic} --queues 2 --set order=true"));
        cluster
            .switching(&format!("topic resize {topic} --queues 3"))
            .kill();
    }
    let found = cluster.run("cluster health").out;
    assert!(
        found.contains("sends to First, Second are paused"),
        "{found}"
    );
    assert!(!found.contains("cannot do its job"), "{found}");
}
