//! The sets of a cluster do not come to differ in silence.

use minimq::Role;
use serde_json::json;

use super::support::{Lab, WAIT, exit, runtime};
use super::users::{ROOT, with_users};

#[test]
fn a_topic_or_group_takes_its_settings_along() {
    let lab = Lab::start(&[], 2);
    for (name, how) in [
        ("A", "-c DefaultCluster --patch"),
        ("B", "-b broker-b --patch"),
        ("C", "-b broker-b"),
    ] {
        lab.ok(&format!(
            "updateTopic -b broker-a -t {name} -r 2 -w 2 -a +message.type=PRIORITY"
        ));
        lab.ok(&format!(
            "updateSubGroup -b broker-a -g {name} -r 3 --attributes +consume.rate=7"
        ));
        lab.ok(&format!("updateTopic -t {name} {how}"));
        lab.ok(&format!("updateSubGroup -g {name} {how}"));
        let export = lab.json("export");
        assert_eq!(
            export["topics"][name],
            json!({ "queues": 2, "attributes": { "message.type": "PRIORITY" } })
        );
        assert_eq!(
            export["groups"][name],
            json!({ "retryMaxTimes": 3, "attributes": { "consume.rate": 7 } })
        );
    }
    let before = lab.json("export");
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().display();
    for source in ["-b broker-a", "-c DefaultCluster"] {
        lab.ok(&format!("exportMetadata {source} -t -f {folder}"));
        lab.ok(&format!(
            "importMetadata {folder}/topic.json -c DefaultCluster"
        ));
        assert_eq!(lab.json("export"), before);
    }
}

#[test]
fn the_diagnosis_names_what_differs_between_sets() {
    let lab = with_users(2, 1);
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    let diagnosis = || lab.line(&format!("cluster health {ROOT}")).out;
    ok("updateTopic -c DefaultCluster -t T");
    ok("updateSubGroup -c DefaultCluster -g G");
    for (change, finding) in [
        (
            "updateTopic -t T -a +send.rate=5",
            "topic T at broker-a and broker-b: send.rate is 5 and none",
        ),
        (
            "updateSubGroup -g G -s false",
            "consumeEnable is false and true",
        ),
        ("createUser -u shop -p shop-hidden", "users differ"),
        (
            "quota set user shop send.rate=9",
            "quotas differ: account shop",
        ),
        (
            "updateBrokerConfig -k fileReservedTime -v 99",
            "fileReservedTime is 99 and",
        ),
    ] {
        ok(&format!("{change} -b broker-a"));
        assert!(diagnosis().contains(finding), "{}", diagnosis());
        ok(&format!("{change} -b broker-b"));
    }
    assert!(!diagnosis().contains("differ"), "{}", diagnosis());
}

#[test]
fn a_change_that_can_break_the_order_warns() {
    let lab = Lab::start(&[], 2);
    let wait_for_sets = |count| {
        WAIT.until("the route", || {
            lab.line("topicRoute -t T")
                .out
                .matches("writeQueueNums")
                .count()
                == count
        })
    };
    let assert_warns = |line: &str| {
        let run = lab.line(line);
        assert!(
            run.status == 0 && run.err.contains("warning") && run.err.contains(" order"),
            "{line}: {run:?}"
        );
    };
    lab.ok("updateTopic -b broker-a -t T -a +message.type=FIFO");
    wait_for_sets(1);
    lab.send("T", "x", "");
    lab.stored("T", 1);
    lab.ok("updateTopic -b broker-a -t T --patch -a +send.rate=5");
    assert_warns("updateTopic -c DefaultCluster -t T --patch");
    wait_for_sets(2);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "topics: {T: {queues: 9}}").unwrap();
    for line in [
        "updateTopic -b broker-a -t T --patch -w 4",
        "updateTopicPerm -b broker-a -t T -p 4",
        "updateBrokerConfig -b broker-a -k brokerPermission -v 4",
        "wipeWritePerm -b broker-a",
        &format!("apply -f {}", file.path().display()),
    ] {
        assert_warns(&format!("{line} --dry-run"));
    }
    lab.ok("updateTopicPerm -c DefaultCluster -t T -p 4");
    lab.ok("updateSubGroup -c DefaultCluster -g G -o true");
    assert_warns("updateSubGroup -c DefaultCluster -g G -r 3");
}

#[test]
fn the_advice_to_repeat_a_command_is_safe() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    lab.ok("updateTopic -c DefaultCluster -t T --patch -a +send.rate=500");
    lab.ok("updateSubGroup -c DefaultCluster -g G");
    lab.ok("updateTopic -b broker-b -t OnlyB");
    lab.send("T", "old", "-b broker-b -i 0");
    let runtime = runtime();
    runtime
        .block_on(lab.cluster.stop_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("the absent set", || {
        lab.line("group list").err.contains("none of its brokers")
    });
    lab.fails(
        "updateTopic -c DefaultCluster -t OnlyB --patch -a +send.rate=1",
        exit::INCOMPLETE,
    );
    let removal = "updateTopic -c DefaultCluster -t T --patch -a -send.rate";
    assert_eq!(lab.line(removal).status, exit::INCOMPLETE);
    let advice = ["skipAccumulatedMessage -g G -t T", "topic purge T"].map(|line| {
        let said = lab.line(line).err;
        let (_, rest) = said.split_once("Run `mqadmin ").expect(&said);
        rest.split_once('`').unwrap().0.replace("SET", "broker-b")
    });
    runtime
        .block_on(lab.cluster.start_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("its return", || {
        lab.line("sendMessage -t T -p new -b broker-b -i 0").status == 0
    });
    lab.stored("T", 2);
    lab.ok(removal);
    lab.ok(&advice[0]);
    assert!(lab.ok(&advice[1]).contains("purged 1 message "));
}
