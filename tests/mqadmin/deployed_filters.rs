//! Filters that are deployed by name: what groups get through them, and the commands.

use std::path::Path;

use minimq::Role;
use minimq_client::MessageQueue;
use minimq_protocol::Command;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::verdicts::{DRY_RUN, KEPT};
use minimq_protocol::header::PullMessageRequest;
use minimq_protocol::message::sys_flag::pull::SUBSCRIPTION;
use minimq_remoting::{Credentials, RequestSigner};
use serde_json::json;

use super::failing_consumer::dead_letters;
use super::filter_scene::{A, Scene};
use super::filters::{TALKATIVE, modulo};
use super::support::{Lab, WAIT, exit, runtime};
use crate::broker_process::Wire;

/// Keeps a message if its `SequenceId` can be divided by the parameter `by`, without which it does not start. For a
/// negative one it logs the parameter `say` and traps.
pub(crate) const DIVISIBLE: &str = r#"(module
  (import "minimq" "property_i64" (func $property (param i32 i32 i32) (result i32)))
  (import "minimq" "parameter_i64" (func $number (param i32 i32 i32) (result i32)))
  (import "minimq" "parameter" (func $text (param i32 i32 i32 i32) (result i32)))
  (import "minimq" "log" (func $log (param i32 i32 i32)))
  (memory (export "memory") 1) (data (i32.const 0) "SequenceIdbysay")
  (func (export "minimq_filter_abi_1"))
  (func (export "init") (result i32) (call $number (i32.const 10) (i32.const 2) (i32.const 24)))
  (func (export "filter") (result i32)
    (drop (call $property (i32.const 0) (i32.const 10) (i32.const 16)))
    (if (i64.lt_s (i64.load (i32.const 16)) (i64.const 0)) (then
      (call $log (i32.const 1) (i32.const 64) (call $text (i32.const 12) (i32.const 3) (i32.const 64) (i32.const 999)))
      unreachable))
    (i64.eqz (i64.rem_s (i64.load (i32.const 16)) (i64.load (i32.const 24))))))"#;

#[test]
fn versions_are_attached_switched_rolled_back_and_deleted_at_two_brokers() {
    let scene = Scene::start(crate::cluster_builder().brokers(2));
    let lab = &scene.lab;
    scene.send(A, 0..40);
    scene.send(("T", "broker-b"), 40..50);
    assert_eq!(
        scene.deploy("f", DIVISIBLE),
        "f@1 is deployed at broker-a, broker-b\n"
    );
    let run = lab.line("filter attach f -g G -t T --param by=20 --dry-run");
    assert!(
        run.status == 0 && run.err.contains("knows a group G"),
        "{run:?}"
    );
    assert_eq!(scene.gets(0, "G", 40).len(), 40);
    lab.ok("filter attach f -g G -t T --param by=20 --on-error drop");
    assert_eq!(
        (scene.gets(0, "G", 40), scene.gets(1, "G", 10)),
        (vec![0, 20], vec![40])
    );
    assert_eq!(scene.gets(0, "Other", 40).len(), 40);
    let attached = &lab.json("filterAttachments")[0];
    assert_eq!([&attached["kept"], &attached["dropped"]], [3, 47]);

    scene.deploy("f", &modulo(30, 1));
    let compared = lab.json("filter test f@1 --against f --param by=20 -t T");
    assert_eq!(
        [
            &compared["kept"],
            &compared["against"]["kept"],
            &compared["against"]["differing"]
        ],
        [3, 2, 5]
    );
    assert_eq!(
        scene.gets(0, "G", 40),
        [0, 20],
        "a new version changes nothing by itself"
    );
    lab.ok("filter attach f@2 -g G -t T");
    assert_eq!(scene.gets(0, "G", 40), [1, 31]);
    let back = lab.ok("filter attach f@1 -g G -t T");
    assert!(
        back.ends_with("parameters: by=20. If the filter fails, the message is dropped.\n"),
        "{back}"
    );
    scene
        .runtime
        .block_on(lab.cluster.restart_role(Role::Broker(0)))
        .unwrap();
    WAIT.attempt(|| scene.pull(lab.broker(0), ("G", "T"), 40).1.is_none());
    assert_eq!(scene.gets(0, "G", 40), [0, 20], "after a restart");

    for line in ["filter delete f@1", "filter delete f"] {
        assert!(lab.fails(line, exit::REFUSED).contains("in use by group G"));
    }
    let versions = lab.json("filter versions");
    assert_eq!(
        [&versions[0]["usedBy"], &versions[1]["usedBy"]],
        [&json!(["T@G"]), &json!([])]
    );
    lab.ok("filter delete f@2");
    lab.ok("filter detach -g G -t T");
    assert_eq!(scene.gets(1, "G", 10).len(), 10);
    lab.ok("filter delete f");
    assert_eq!(lab.json("filter versions"), json!([]));
}

#[test]
fn each_policy_decides_about_a_message_on_which_the_filter_fails() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    let ids = scene.send(A, [0, 1, -2, 3, 4]);
    scene.deploy("f", DIVISIBLE);
    let attach = |policy| {
        lab.ok(&format!(
            "filter attach f -g {policy} -t T --param by=2 --param say=oh --on-error {policy}"
        ))
    };
    for policy in FilterAttachment::ON_ERROR {
        attach(policy);
    }
    assert_eq!(scene.gets(0, "pass", 5), [0, -2, 4]);
    assert_eq!(scene.gets(0, "drop", 5), [0, 4]);
    assert_eq!(scene.gets(0, "dead-letter", 5), [0, 4]);
    let letter = &dead_letters(lab, "dead-letter", 1)[0];
    assert!(
        letter["id"] == ids[2] && letter["error"].to_string().contains("f@1"),
        "{letter}"
    );
    assert_eq!(scene.pull(lab.broker(0), ("fail", "T"), 5).0, [0]);
    let refusal = scene.pull(lab.broker(0), ("fail", "T"), 5).1.unwrap();
    let shown = lab.ok("filterAttachments -g fail");
    for part in ["offset 2 of T", "queue 0", &ids[2], "trapped"] {
        assert!(
            refusal.contains(part) && shown.contains(part),
            "{part}: {refusal} {shown}"
        );
    }
    assert!(shown.contains("broker-a: WARN \"oh\""), "{shown}");
    WAIT.until("the diagnosis", || {
        // A consumer whose queue is blocked pulls from the failing message's offset.
        let queue = MessageQueue::new("T", "broker-a", 0);
        let header = PullMessageRequest {
            consumer_group: "fail",
            topic: &queue.topic,
            queue_offset: 2,
            max_msg_nums: 1,
            sys_flag: SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        let request = Command::request_with(request::PULL_MESSAGE, &header);
        scene
            .runtime
            .block_on(scene.client.admin().raw(lab.broker(0), request))
            .unwrap();
        scene.diagnosis().contains("filter failing: T@fail")
    });
    WAIT.until("a consumer that tells the reason", || {
        let run = lab.line("topic consume T -g fail --idle 1");
        run.status == exit::INCOMPLETE && run.err.contains("offset 2 of T")
    });
    lab.ok("filter attach f -g fail -t T --on-error drop");
    assert_eq!(scene.gets(0, "fail", 5), [0, 4]);
    assert!(!scene.diagnosis().contains("filter failing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_has_to_pass_an_uploaded_filter_too() {
    use crate::filtersrv::harness::{
        How, client, consumer, filter_server, send, topic, wait_for_route,
    };

    for own_group in ["pullAsOwnGroup=true", "pullAsOwnGroup=false"] {
        let cluster = crate::cluster_builder()
            .filter_servers(0)
            .start()
            .await
            .unwrap();
        let (server, client) = (
            filter_server(&cluster.brokers()[0], &[own_group]),
            client(&cluster).await,
        );
        topic(&client, &cluster, "T", 1).await;
        wait_for_route(&client, "T", &[&server.address]).await;
        send(&client, "T", 0..31).await;
        let admin = client.admin();
        assert_eq!(
            admin
                .deploy_filter("f", modulo(2, 0))
                .await
                .unwrap()
                .version,
            1
        );
        assert_eq!(
            admin
                .attach_filter(&FilterAttachment::new("f", "G", "T"))
                .await
                .unwrap()
                .done,
            ["broker-a"]
        );
        let (_consumer, got) = consumer(&client, "G", "T", &modulo(3, 0), How::default()).await;
        got.exactly((0..31).step_by(6)).await;
        client.shutdown().await;
    }
}

#[test]
fn without_a_filter_server_a_group_gets_nothing_and_health_says_so() {
    let scene = Scene::start(crate::cluster_builder());
    let (lab, cluster) = (&scene.lab, &scene.lab.cluster);
    scene.send(A, 0..4);
    scene.deploy("f", DIVISIBLE);
    lab.ok("filter attach f -g G -t T --param by=2 --on-error pass");
    scene
        .runtime
        .block_on(cluster.stop_role(Role::FilterServer(0)))
        .unwrap();
    WAIT.until("the diagnosis", || {
        scene
            .diagnosis()
            .contains("group G has a filter for topic T and gets nothing")
    });
    let (numbers, refusal) = scene.pull(lab.broker(0), ("G", "T"), 4);
    assert!(numbers.is_empty() && refusal.unwrap().contains("no filter server"));
    assert!(
        lab.fails("filter attach f -g H -t T --param by=2", exit::REFUSED)
            .contains("Start mqfiltersrv")
    );
    scene
        .runtime
        .block_on(cluster.start_role(Role::FilterServer(0)))
        .unwrap();
    assert_eq!(scene.gets(0, "G", 4), [0, 2]);
    assert!(!scene.diagnosis().contains("gets nothing"));
}

#[test]
fn a_broker_that_was_away_is_named_and_mended_by_the_same_command() {
    let scene = Scene::start(crate::cluster_builder().brokers(2));
    let (lab, cluster) = (&scene.lab, &scene.lab.cluster);
    scene.send(("T", "broker-b"), 0..4);
    scene
        .runtime
        .block_on(cluster.stop_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("one broker", || !lab.ok("clusterList").contains("broker-b"));
    let run = lab.line(&format!("filter deploy f {}", scene.file(DIVISIBLE)));
    assert_eq!(
        (run.status, &*run.out),
        (exit::INCOMPLETE, "f@1 is deployed at broker-a\n")
    );
    let attach = "filter attach f -g G -t T --param by=2";
    let run = lab.line(attach);
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains("broker-b was not reached"),
        "{run:?}"
    );
    let second = lab.line("filter attach f -g Detached -t T --param by=2");
    assert_eq!(second.status, exit::INCOMPLETE);
    scene
        .runtime
        .block_on(cluster.start_role(Role::Broker(1)))
        .unwrap();
    let (numbers, refusal) = scene.pull(lab.broker(1), ("G", "T"), 4);
    assert!(numbers.is_empty() && refusal.unwrap().contains("filter attach f@1 -g G -t T"));
    let receive = Command::request(request::POP_MESSAGE)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext("queueId", "-1")
        .with_ext("maxMsgNums", "8")
        .with_ext("invisibleTime", "60000")
        .with_ext("pollTime", "0")
        .with_ext("initMode", "0");
    let answer = Wire::connect(lab.broker(1)).unwrap().call(&receive);
    assert!(
        answer.remark().contains("lacks the filter f@1"),
        "{answer:?}"
    );
    assert_eq!(scene.gets(1, "Unfiltered", 4), [0, 1, 2, 3]);
    WAIT.until("its trouble", || {
        scene.diagnosis().contains("lacks the filter f@1")
    });
    lab.ok("filter detach -g Detached -t T");
    WAIT.until("the detachment", || {
        scene.pull(lab.broker(1), ("Detached", "T"), 4).0 == [0, 1, 2, 3]
    });
    WAIT.until("the differences", || {
        let found = scene.diagnosis();
        found.contains("at broker-a; none at broker-b")
            && found.contains("is at broker-a, but not at broker-b")
    });
    WAIT.until("its filter server", || lab.line(attach).status == 0);
    assert_eq!(scene.gets(1, "G", 4), [0, 2]);
    assert!(!scene.diagnosis().contains("filters differ"));
    // As if each had been deployed while the other broker was away.
    for (broker, by) in [(0, 2), (1, 3)] {
        let deploy = Command::request(request::DEPLOY_FILTER)
            .with_ext("name", "f")
            .with_ext("version", "2")
            .with_body(modulo(by, 0));
        assert_eq!(
            scene
                .runtime
                .block_on(scene.client.admin().raw(lab.broker(broker), deploy))
                .unwrap()
                .code,
            response::SUCCESS
        );
    }
    assert!(
        lab.fails(attach, exit::USAGE)
            .contains("f@2 is not the same module")
    );
    let attach = "filter attach f@1 -g G -t T";

    super::support::register_ghost(
        lab,
        "broker-c",
        &format!("127.0.0.1:{}", minimq_testkit::ports::free(1)),
    );
    for line in [
        attach,
        "filter detach -g G -t T",
        "filter delete f",
        "filter versions",
    ] {
        let run = lab.line(line);
        assert!(
            run.status == exit::INCOMPLETE && run.err.contains("broker-c"),
            "{line}: {run:?}"
        );
    }
}

#[test]
fn wrong_input_and_input_past_a_limit_are_refused_by_name() {
    let scene = Scene::start(crate::cluster_builder());
    scene.deploy("f", DIVISIBLE);
    let (module, long) = (scene.file(DIVISIBLE), "x".repeat(4096));
    let attach = "filter attach f -g G -t T";
    for (line, status, named) in [
        (
            &*format!("filter deploy a@b {module}"),
            exit::REFUSED,
            "letters, digits",
        ),
        (
            &format!(
                "filter deploy g {}",
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join("LICENSE")
                    .display()
            ),
            exit::REFUSED,
            "LICENSE",
        ),
        (
            attach,
            exit::REFUSED,
            "does not start with these parameters",
        ),
        (
            &format!("{attach} --param by=two"),
            exit::REFUSED,
            "does not start",
        ),
        (&format!("{attach} --param by"), exit::USAGE, "NAME=VALUE"),
        (
            &format!("{attach} --param by=1 say=2"),
            exit::USAGE,
            "belongs to no option",
        ),
        (
            &format!("{attach} --param by=1 --param by=2"),
            exit::USAGE,
            "twice",
        ),
        (
            &format!("{attach} --param by=1 --param say={long}"),
            exit::REFUSED,
            "at most 4096 bytes",
        ),
        (
            &format!("{attach} --on-error ignore"),
            exit::USAGE,
            "dead-letter",
        ),
        ("filter attach f@0 -g G -t T", exit::USAGE, "from 1"),
        (
            "filter attach f@2 -g G -t T",
            exit::NOT_FOUND,
            "no filter f@2",
        ),
        ("filter attach f -g G -t Typo", exit::NOT_FOUND, "Typo"),
        (
            "filter attach f -g TOOLS_CONSUMER -t T",
            exit::REFUSED,
            "a group of your own",
        ),
        ("filter detach -g G -t T", exit::NOT_FOUND, "group G"),
        ("filter delete g", exit::NOT_FOUND, "no filter g"),
        ("filter test g -t T", exit::NOT_FOUND, "no filter g"),
    ] {
        let error = scene.lab.fails(line, status);
        assert!(error.contains(named), "{line}: {error}");
    }
    let deploy = |module: String| {
        scene
            .runtime
            .block_on(scene.client.admin().deploy_filter("big", module))
    };
    let padded = |bytes: usize| DIVISIBLE.to_owned() + &" ".repeat(bytes - DIVISIBLE.len());
    assert!(
        deploy("no module".into())
            .unwrap_err()
            .to_string()
            .contains("the filter server refuses")
    );
    assert!(
        deploy(padded((8 << 20) + 1))
            .unwrap_err()
            .to_string()
            .contains("8388608 bytes")
    );
    for version in 1..=3 {
        assert_eq!(deploy(padded(8 << 20)).unwrap().version, version);
    }
    for (version, group) in [(1, "G"), (2, "H")] {
        // A module of this size may take long enough for lines of progress.
        let run = scene.lab.line(&format!(
            "filter attach big@{version} -g {group} -t T --param by=2"
        ));
        assert_eq!(run.status, 0, "{run:?}");
    }
    assert!(
        deploy(padded(8 << 20))
            .unwrap_err()
            .to_string()
            .contains("32 MiB")
    );
    scene
        .runtime
        .block_on(scene.lab.cluster.restart_role(Role::Broker(0)))
        .unwrap();
    let stored = WAIT.until("the broker", || {
        scene
            .runtime
            .block_on(scene.client.admin().filter_module("big", 2))
            .ok()
    });
    assert!(stored.1 == padded(8 << 20));
}

#[test]
fn only_an_administrator_changes_filters_and_only_a_consumer_reads_their_failures() {
    let (lab, folder) = super::access::guarded();
    let module = folder.path().join("f.wat");
    std::fs::write(&module, DIVISIBLE).unwrap();
    let admin = "--access-key adminkey --secret-key admin-secret-1";
    lab.ok(&format!("updateTopic -b broker-a -t T -r 1 -w 1 {admin}"));
    lab.ok(&format!(
        "updateAclConfig -b broker-a -a someone -s some-secret -i SUB -u SUB -g G=DENY {admin}"
    ));
    let keys = minimq_testkit::Keys::filter_server(lab.broker(0))
        .with(["accessKey=adminkey", "secretKey=admin-secret-1"]);
    let _server = minimq_testkit::Program::start(keys.command(env!("CARGO_BIN_EXE_mqfiltersrv")));
    let someone = "--access-key someone --secret-key some-secret";
    let deploy = format!("filter deploy f {}", module.display());
    let attach = "filter attach f -g G -t T --param by=2";
    WAIT.until("the topic", || {
        lab.line(&format!("topicRoute -t T {admin}")).status == 0
    });
    for line in [
        &*deploy,
        attach,
        "filter detach -g G -t T",
        "filter delete f",
    ] {
        assert!(
            lab.fails(&format!("{line} {someone}"), exit::REFUSED)
                .contains("admin"),
            "{line}"
        );
        lab.ok(&format!("{line} {admin}"));
        if line == attach {
            lab.ok(&format!("filterAttachments {someone}"));
            lab.fails(&format!("filterAttachments -g G {someone}"), exit::REFUSED);
        }
    }
}

#[test]
fn an_account_sees_only_the_filters_of_its_topics_and_groups() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
- {accessKey: the-owner, secretKey: the-secret, topicPerms: [T=SUB], groupPerms: [G=SUB]}
- {accessKey: the-other, secretKey: the-secret, topicPerms: [T=SUB]}
- {accessKey: the-server, secretKey: the-secret, admin: true}
";
    std::fs::write(&file, accounts).unwrap();
    let keys = crate::cluster_builder().set("aclEnable", "true");
    let (scene, _server) = Scene::with_filter_server(
        keys.set("aclFile", file.to_str().unwrap()),
        ["accessKey=the-server", "secretKey=the-secret"],
    );
    let lab = &scene.lab;
    scene.deploy("divisible", DIVISIBLE);
    lab.ok("filter attach divisible -g G -t T --param by=3 --param say=private");
    scene.send(A, [3]);
    lab.stored("T", 1);
    let pull = PullMessageRequest {
        consumer_group: "G",
        topic: "T",
        max_msg_nums: 1,
        sys_flag: SUBSCRIPTION,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    let pull = Command::request_with(request::PULL_MESSAGE, &pull);
    let trial = Command::request(request::GET_DEPLOYED_FILTERS)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext(DRY_RUN, "true")
        .with_body(Wire::connect(lab.broker(0)).unwrap().call(&pull).body);
    // So far the white list has let the test in without an account. From now on it must sign.
    lab.ok("updateGlobalWhiteAddr -c DefaultCluster -g 127.0.0.2");
    let mut wire = Wire::connect(lab.broker(0)).unwrap();
    let module = Command::request(request::GET_FILTER_MODULE)
        .with_ext("name", "divisible")
        .with_ext("version", "1");
    for (account, is_shown) in [("the-owner", true), ("the-other", false)] {
        let mut ask = |mut request| {
            Credentials::new(account, "the-secret").sign(&mut request);
            wire.call(&request)
        };
        let list = ask(Command::request(request::GET_DEPLOYED_FILTERS));
        for word in ["private", "divisible"] {
            assert_eq!(
                String::from_utf8_lossy(&list.body).contains(word),
                is_shown,
                "{list:?}"
            );
        }
        assert_eq!(ask(module.clone()).code == response::SUCCESS, is_shown);
        let verdict = ask(trial.clone());
        assert_eq!(verdict.ext.get(KEPT).is_some(), is_shown, "{verdict:?}");
    }
}

#[test]
fn a_late_broker_that_may_not_see_a_filter_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "accounts:
- {accessKey: the-admin, secretKey: the-secret, admin: true}
- {accessKey: the-broker, secretKey: the-secret}
";
    std::fs::write(&file, accounts).unwrap();
    let builder = crate::cluster_builder()
        .brokers(2)
        .set("aclEnable", "true")
        .set("aclFile", file.to_str().unwrap())
        .set("accessKey", "the-broker")
        .set("secretKey", "the-secret");
    let runtime = runtime();
    let lab = Lab {
        cluster: runtime.block_on(builder.start()).unwrap(),
    };
    let keys = minimq_testkit::Keys::filter_server(lab.broker(0))
        .with(["accessKey=the-admin", "secretKey=the-secret"]);
    let _server = minimq_testkit::Program::start(keys.command(env!("CARGO_BIN_EXE_mqfiltersrv")));
    let admin = |line: &str| {
        lab.line(&format!(
            "{line} --access-key the-admin --secret-key the-secret"
        ))
    };
    let module = folder.path().join("f.wat");
    std::fs::write(&module, DIVISIBLE).unwrap();
    admin("updateTopic -c DefaultCluster -t T");
    runtime
        .block_on(lab.cluster.stop_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("the attachment at one broker", || {
        admin(&format!("filter deploy f {}", module.display()));
        admin("filter attach f -g G -t T --param by=2")
            .out
            .contains("broker-a")
    });

    runtime
        .block_on(lab.cluster.start_role(Role::Broker(1)))
        .unwrap();
    let is_reported = || {
        admin("cluster health")
            .out
            .contains("may get unfiltered messages")
    };
    WAIT.until("its trouble", is_reported);
    admin("filter detach -g G -t T");
    WAIT.until("the end of its trouble", || !is_reported());
}

#[test]
fn a_filter_that_reads_a_body_or_its_length_gets_the_body_in_every_batch() {
    let scene = Scene::start(crate::cluster_builder());
    scene.send(A, 0..24);
    let length = "(drop (call $read (i32.const 8) (i32.const 0))) (i32.load (i32.const 0))";
    let copied = "(call $read (i32.const 0) (i32.const 0) (i32.const 1))";
    for (import, parameters, verdict) in [
        ("number", "i32 i32", length),
        ("body", "i32 i32 i32", copied),
    ] {
        let module = format!(
            r#"(module (import "minimq" "{import}" (func $read (param {parameters}) (result i32)))
              (memory (export "memory") 1) (func (export "minimq_filter_abi_1"))
              (func (export "filter") (result i32) {verdict}))"#
        );
        scene.deploy(import, &module);
        scene
            .lab
            .ok(&format!("filter attach {import} -g {import} -t T"));
        assert_eq!(scene.gets(0, import, 24), Vec::from_iter(0..24));
    }
}

#[test]
fn messages_that_are_read_ahead_in_vain_are_neither_skipped_nor_counted_twice() {
    let scene = Scene::start(crate::cluster_builder());
    let even = || (0..20).map(|number| 2 * number);
    scene.send(A, [1; 8].into_iter().chain(even()).chain([-1]));
    scene.deploy("f", DIVISIBLE);
    scene
        .lab
        .ok("filter attach f -g G -t T --param by=2 --on-error drop");
    assert_eq!(scene.gets(0, "G", 29), Vec::from_iter(even()));
    let attached = &scene.lab.json("filterAttachments")[0];
    assert_eq!(
        [&attached["kept"], &attached["dropped"], &attached["failed"]],
        [20, 8, 1]
    );
}

#[test]
fn the_text_of_an_error_is_shown_wherever_the_failure_is() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    scene.send(A, [0]);
    scene.deploy("f", TALKATIVE);
    let refusal = lab.fails("filter attach f -g G -t T", exit::REFUSED);
    assert!(refusal.contains("its own error: say why"), "{refusal}");
    lab.ok("filter attach f -g G -t T --param why=no-price");
    lab.ok("filter attach f -g D -t T --param why=no-price --on-error dead-letter");
    assert!(scene.gets(0, "D", 1).is_empty());
    for shown in [
        scene.pull(lab.broker(0), ("G", "T"), 1).1.unwrap(),
        dead_letters(lab, "D", 1)[0]["error"].to_string(),
        lab.ok("dlq list D"),
        lab.ok("filterAttachments -g G"),
        lab.json("filter list").to_string(),
    ] {
        assert!(shown.contains("its own error: no-price"), "{shown}");
    }
}

#[test]
fn a_missing_filter_is_a_problem_only_for_a_broker_that_has_its_topic() {
    let scene = Scene::start(crate::cluster_builder().brokers(2));
    let (lab, cluster) = (&scene.lab, &scene.lab.cluster);
    lab.ok("updateTopic -b broker-a -t OnlyAtA");
    scene.deploy("f", DIVISIBLE);
    scene
        .runtime
        .block_on(cluster.stop_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("one broker", || !lab.ok("clusterList").contains("broker-b"));
    lab.line("filter attach f -g G -t OnlyAtA --param by=2");
    scene
        .runtime
        .block_on(cluster.start_role(Role::Broker(1)))
        .unwrap();
    // This would fail if `broker-b`, which lacks the topic, reported a problem.
    lab.ok("cluster wait --brokers 2 --seconds 20");
    lab.line("updateTopic -b broker-b -t OnlyAtA");
    assert!(scene.diagnosis().contains("lacks the filter f@1"));
}
