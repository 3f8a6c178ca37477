//! What `status`, `cluster health --check` and `cluster wait` say about servers that cannot do their jobs.

use std::io::Write;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::PullMessageRequest;
use minimq_protocol::message::sys_flag::pull::{CLASS_FILTER, SUBSCRIPTION};
use minimq_remoting::{Client, ClientConfig};
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::{Keys, Mount, ports, skip};
use serde_json::Value;

use super::access::guarded;
use super::support::{Lab, WAIT, bare, exit, runtime};
use super::terminal::on_terminal;
use crate::metrics::{metrics, values};

/// Waits for an error of this kind that has these words. `--check` must fail then.
fn until_error_found(name_server: &str, kind: &str, words: &str) {
    let mut last = None;
    let found = WAIT.attempt(|| {
        let run = last.insert(bare(&format!(
            "cluster health --check --stuck 1 -o json -n {name_server}"
        )));
        let told: Value = serde_json::from_str(&run.out).ok()?;
        let is_it = |one: &Value| {
            one["severity"] == "error" && one["kind"] == kind && one.to_string().contains(words)
        };
        told["findings"].as_array()?.iter().any(is_it).then_some(())
    });
    let run = last.unwrap();
    assert!(found.is_some(), "{kind}, {words}: {run:?}");
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains("errors found"),
        "{run:?}"
    );
}

/// The word for a healthy broker depends on how full this machine's disk is.
fn assert_well(status: &serde_json::Value) {
    let health = &status["brokers"][0]["health"];
    assert!(health == "OK" || health == "DISK HIGH", "{status}");
}

#[test]
fn a_broker_that_takes_no_messages_is_in_trouble_for_every_command() {
    let lab = Lab::start(&[], 1);
    assert_eq!(lab.ok("cluster wait"), "the brokers are ready\n");
    lab.ok("cluster health --check");
    let few = lab.fails("cluster wait --brokers 2 --seconds 0", exit::REFUSED);
    assert!(few.contains("1 of 2 brokers"), "{few}");

    lab.ok("updateBrokerConfig -b broker-a -k brokerPermission -v 4");
    let text = lab.ok("cluster describe");
    assert!(
        text.contains(" TROUBLE ") && text.contains("(brokerPermission=4)"),
        "{text}"
    );
    let broker = &lab.json("cluster describe")["brokers"][0];
    assert_eq!(broker["health"], "TROUBLE");
    assert!(
        broker["error"].as_str().unwrap().contains("read-only"),
        "{broker}"
    );
    until_error_found(lab.name_server(), "cannot do its job", "read-only");
    // Without the option, a diagnosis that is complete has succeeded.
    assert!(lab.ok("cluster health").contains("ERROR cannot do its job"));
    assert!(
        lab.fails("cluster wait --seconds 0", exit::REFUSED)
            .contains("read-only")
    );

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| lab.ok("cluster wait"));
        lab.ok("updateBrokerConfig -b broker-a -k brokerPermission -v 6");
        waiting.join().unwrap();
    });
    assert_well(&lab.json("cluster describe"));
}

#[test]
fn a_broker_with_access_control_is_not_away_but_needs_an_account() {
    let (lab, _folder) = guarded();
    let run = lab.line("cluster describe");
    assert_eq!(run.status, exit::INCOMPLETE, "{run:?}");
    assert!(
        run.out.contains("NEEDS ACCOUNT") && !run.out.contains("AWAY"),
        "{run:?}"
    );
    assert!(run.err.contains("--access-key"), "{run:?}");
    let check = lab.line("cluster health --check");
    assert!(
        check.status == exit::INCOMPLETE
            && check.out.contains("Not examined: ")
            && check.out.contains(lab.broker(0)),
        "{check:?}"
    );
    let report = lab.line("cluster health --json").out;
    assert!(
        report.contains("Only an admin account can see whether sends work."),
        "{report}"
    );
    lab.ok("cluster wait");
    let signed = lab.json("cluster describe --access-key adminkey --secret-key admin-secret-1");
    assert_well(&signed);
}

#[test]
fn queues_that_are_written_but_not_read_are_an_error() {
    let lab = Lab::start(&[], 1);
    let run = lab.line("updateTopic -c DefaultCluster -t Half -r 4 -w 8");
    assert!(
        run.status == 0 && run.err.contains("nobody gets"),
        "{run:?}"
    );
    until_error_found(
        lab.name_server(),
        "queues without readers",
        "topic Half at broker-a",
    );
    lab.ok("updateTopic -c DefaultCluster -t Half -r 8 --patch");
    lab.ok("cluster health --check");
}

#[test]
fn two_masters_with_one_name_are_an_error() {
    let lab = Lab::start(&[], 1);
    let (folder, runtime) = (tempfile::tempdir().unwrap(), runtime());
    let keys = Keys::broker(folder.path()).set("brokerName", "broker-a");
    let mut twin = runtime.block_on(LocalBroker::start(
        keys.set("namesrvAddr", lab.name_server()),
    ));
    until_error_found(lab.name_server(), "cannot do its job", "is master too");
    runtime.block_on(twin.stop());
}

#[test]
fn an_elected_set_that_never_gets_a_master_is_an_error() {
    let (folder, runtime) = (tempfile::tempdir().unwrap(), runtime());
    let addr = format!("127.0.0.1:{}", ports::free(1));
    let keys = Keys::electing_name_server(folder.path(), 0, std::slice::from_ref(&addr));
    let _server = runtime.block_on(async { name_server(&keys) });
    let keys = Keys::broker(&folder.path().join("store"))
        .with([
            "enableControllerMode=true",
            "brokerRole=SLAVE",
            "brokerId=1",
            "brokerName=headless",
        ])
        .set("namesrvAddr", &addr);
    let mut member = runtime.block_on(LocalBroker::start(keys));
    until_error_found(&addr, "no master", "headless");
    runtime.block_on(member.stop());
}

#[test]
fn a_filter_that_blocks_one_queue_is_an_error_although_it_works_on_another() {
    let needs_property = r#"(module (import "minimq" "property_i64" (func $get (param i32 i32 i32) (result i32)))
        (memory (export "memory") 1) (data (i32.const 0) "n") (func (export "minimq_filter_abi_1"))
        (func (export "filter") (result i32)
          (if (call $get (i32.const 0) (i32.const 1) (i32.const 16)) (then unreachable)) (i32.const 1)))"#;
    let lab = Lab::start(&[], 1);
    lab.topic("Blocked", 2);
    lab.ok("updateSubGroup -c DefaultCluster -g BlockedCG");
    lab.ok("topic produce Blocked bad -b broker-a -i 0");
    lab.ok("topic produce Blocked good --property n=1 -b broker-a -i 1");
    lab.stored("Blocked", 2);
    let folder = tempfile::tempdir().unwrap();
    let module = folder.path().join("filter.wat");
    std::fs::write(&module, needs_property).unwrap();
    let push = format!("filterPush {} -t Blocked -g BlockedCG", module.display());
    WAIT.until("the filter server in the route", || {
        lab.line(&push).status == 0
    });
    let runtime = runtime();
    let client = runtime.block_on(async { Client::new(ClientConfig::default()).unwrap() });
    let pull = |queue_id| {
        let header = PullMessageRequest {
            consumer_group: "BlockedCG",
            topic: "Blocked",
            queue_id,
            max_msg_nums: 1,
            sys_flag: SUBSCRIPTION | CLASS_FILTER,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        let request = Command::request_with(request::PULL_MESSAGE, &header);
        let answer = client.call(&lab.cluster.filter_servers()[0], request, WAIT.0);
        runtime.block_on(answer).unwrap().code
    };
    let state = || lab.json("filter list")[0]["filters"][0]["state"].clone();
    assert_eq!(
        (pull(0), pull(1)),
        (response::SYSTEM_ERROR, response::SUCCESS)
    );
    // A single failure does not count yet.
    assert_eq!(state(), "active");
    assert_eq!(
        (pull(0), pull(1)),
        (response::SYSTEM_ERROR, response::SUCCESS)
    );
    assert_eq!(state(), "failing");
    until_error_found(lab.name_server(), "filter failing", "Blocked@BlockedCG");
}

#[test]
fn two_problems_of_a_broker_are_two_findings() {
    let lab = Lab::start(&[], 1);
    lab.ok("updateBrokerConfig -b broker-a -k brokerPermission -v 0");
    let text = lab.ok("cluster health");
    assert_eq!(text.matches("ERROR cannot do its job").count(), 2, "{text}");
    let status = lab.ok("cluster describe");
    assert!(
        status.contains("read-only") && status.contains("consumers are refused"),
        "{status}"
    );
}

#[test]
fn a_full_disk_is_in_the_summary_and_is_one_finding() {
    let Some(disk) = Mount::tmpfs() else {
        return skip("no right to mount a tmpfs");
    };
    let (folder, runtime) = (tempfile::tempdir().unwrap(), runtime());
    let server = runtime.block_on(async { name_server(&Keys::name_server(folder.path())) });
    let addr = server.local_addr().to_string();
    let keys = Keys::broker(disk.path()).set("namesrvAddr", &addr).with([
        "brokerName=small",
        "diskSpaceWarningLevelRatio=90",
        "mappedFileSizeCommitLog=8388608",
    ]);
    let mut broker = runtime.block_on(LocalBroker::start(keys));
    let health = || on_terminal(&addr, "cluster health", "", true).1;
    WAIT.until("health", || {
        health().contains("All is well: 1 broker checked.")
    });

    let mut other_file = tempfile::tempfile_in(disk.path()).unwrap();
    while other_file.write_all(&[0; 4096]).is_ok() {}
    let text = health();
    assert!(
        text.contains("The broker runs. Sends are refused: the disk of small is 100 % full."),
        "{text}"
    );
    assert!(
        text.contains("lacks. Free disk space") && text.matches("remedy:").count() == 1,
        "{text}"
    );
    drop(other_file);
    runtime.block_on(broker.stop());
}

#[test]
fn a_set_that_has_only_slaves_refuses_sends_while_another_works() {
    let lab = Lab::start(&[], 1);
    let (folder, runtime) = (tempfile::tempdir().unwrap(), runtime());
    let keys = Keys::broker(folder.path())
        .with(["brokerName=b", "brokerRole=SLAVE", "brokerId=1"])
        .set("namesrvAddr", lab.name_server());
    let mut slave = runtime.block_on(LocalBroker::start(keys));
    until_error_found(lab.name_server(), "no master", "b has only slaves");
    let report = lab.line("cluster health --json").out;
    assert!(
        report.contains("Sends to b are refused: no master answers. Sends to broker-a work."),
        "{report}"
    );
    runtime.block_on(slave.stop());
}

#[test]
fn a_cluster_without_brokers_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = runtime();
    let _inside = runtime.enter();
    let server = name_server(&Keys::name_server(folder.path()));
    until_error_found(&server.local_addr().to_string(), "no broker", "registered");
}

#[test]
fn the_lost_messages_of_a_stopped_group_are_named() {
    let lab = Lab::start(&[], 1);
    lab.topic("Orders", 1);
    lab.send("Orders", "read", "");
    lab.ok("topic consume Orders -g billing --max 1 --idle 60");
    lab.send("Orders", "unread", "");
    lab.stored("Orders", 2);
    lab.ok("topic purge Orders --yes");
    let loss = "group billing has lost 1 unread message of Orders at broker-a";
    let described = lab.line("group describe billing");
    assert!(described.err.contains(loss), "{described:?}");
    assert!(lab.ok("cluster health --check").contains(loss));
}

#[test]
fn health_asks_once_for_the_connections_and_queues_of_a_running_group() {
    let (lab, runtime) = (Lab::start(&[("metricsExporterType", "PROM")], 1), runtime());
    lab.topic("T", 1);
    let _member = runtime.block_on(async {
        let client = minimq_client::Client::connect(lab.name_server())
            .await
            .unwrap();
        let member = client
            .push_consumer("G")
            .subscribe("T", minimq_client::Filter::all());
        member.run(|_| async {}).await.unwrap()
    });
    lab.ok("cluster health");
    let text = runtime.block_on(metrics(&lab.cluster.metrics()[1]));
    for name in ["get_consumer_connection_list", "get_received_queues"] {
        let counts = values(
            &text,
            "rocketmq_rpc_latency_milliseconds_count",
            &[("request_code", name)],
        );
        assert_eq!(counts, [1.0], "{name}");
    }
}
