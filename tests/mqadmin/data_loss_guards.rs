//! What keeps a command from removing messages by mistake.

use std::process::Command;

use minimq_testkit::Program;

use super::backup::{plain, start};
use super::retention::with_archive;
use super::support::{Lab, WAIT, bare, exit};
use super::terminal::on_terminal;
use crate::broker_process::broker_command;

#[test]
fn every_way_to_a_shorter_time_counts_the_messages_and_asks() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    lab.topic("%DLQ%G", 1);
    lab.topic("Plain", 1);
    lab.ok("topic produce Plain one");
    lab.stored("Plain", 1);
    let topic = "updateTopic -c DefaultCluster -t T --patch -a";
    let key = "updateBrokerConfig -c DefaultCluster -k";
    let typed = |line: &str, answer| on_terminal(lab.name_server(), line, answer, true);
    let longer = format!("{topic} +reserve.time=365d");
    assert_eq!(typed(&longer, "n\n").0, 0, "{longer}");
    // Each change is declined and then confirmed, so the rows are cumulative.
    for (line, words) in [
        (
            format!("{topic} +reserve.time=400"),
            "400 hours instead of 365 days",
        ),
        (
            format!("{key} deadLetterReserveTime -v 240"),
            "10 days instead of an unlimited time",
        ),
        (
            format!("{key} deadLetterReserveTime -v 120"),
            "5 days instead of 10 days",
        ),
        (
            format!("{key} fileReservedTime -v 0"),
            "This removes 1 message. Go on?",
        ),
        (
            format!("{topic} -reserve.time"),
            "This removes 1 message. Go on?",
        ),
    ] {
        for (answer, expected) in [("n\n", exit::USAGE), ("y\n", 0)] {
            let (status, shown) = typed(&line, answer);
            assert!(
                status == expected && shown.contains(words),
                "{line}: {shown}"
            );
        }
    }
}

#[test]
fn an_import_does_not_shorten_the_time_that_a_topic_has_from_its_broker() {
    let lab = Lab::shared();
    lab.topic("KeptByImport", 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let topics = concat!(
        r#"{"topicConfigTable":{"KeptByImport":{"readQueueNums":8,"writeQueueNums":8,"perm":6,"#,
        r#""attributes":{"reserve.time":"2"}}}}"#,
    );
    std::fs::write(&file, topics).unwrap();
    let run = lab.line(&format!(
        "importMetadata {} -c DefaultCluster",
        file.path().display()
    ));
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains("kept for 3 days"),
        "{run:?}"
    );
}

#[test]
fn times_that_differ_in_a_set_are_found_and_one_command_sets_all_members() {
    let data = tempfile::tempdir().unwrap();
    let lab = start(plain().replicas(2), data.path());
    let differs = || {
        lab.line("cluster health --stuck 1")
            .out
            .contains("fileReservedTime of broker-a")
    };
    let set = |brokers: &str, hours: i32| {
        lab.ok(&format!(
            "updateBrokerConfig {brokers} -k fileReservedTime -v {hours}"
        ))
    };
    set(&format!("-b {}", lab.broker(0)), 100);
    WAIT.until("the finding", differs);
    for (brokers, hours) in [("-b broker-a", 101), ("-c DefaultCluster", 102)] {
        set(brokers, hours);
        assert!(!differs());
    }
}

#[test]
fn a_command_that_a_name_server_refuses_changes_nothing_at_the_brokers() {
    let home = tempfile::tempdir().unwrap();
    let accounts = "accounts:\n- {accessKey: brokers, secretKey: brokers-hidden, admin: true}";
    std::fs::write(home.path().join("accounts.yml"), accounts).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqnamesrv"));
    command
        .env_clear()
        .env("HOME", home.path())
        .current_dir(home.path());
    command.args("--listen 127.0.0.1:0 --set aclEnable=true --set aclFile=accounts.yml".split(' '));
    let server = Program::start(command);
    let name_server = format!("namesrvAddr={}", server.address);
    let keys = [
        &name_server,
        "brokerClusterName=C",
        "accessKey=brokers",
        "secretKey=brokers-hidden",
    ];
    let _broker = Program::start(broker_command(&home.path().join("store"), &keys));
    let run = |line: &str| bare(&format!("{line} -n {}", server.address));
    WAIT.until("the broker", || {
        run("updateTopic -c C -t T -r 1 -w 1").status == 0
    });
    assert_eq!(run("updateSubGroup -c C -g G").status, 0);
    let state = || {
        [
            "updateTopic -c C -t T --patch --dry-run",
            "getConsumerConfig -g G",
        ]
        .map(|line| run(line).out)
    };
    let before = state();
    for line in [
        "deleteTopic -c C -t T",
        "deleteSubGroup -c C -g G",
        "updateTopic -c C -t T -o true",
    ] {
        assert!(run(line).err.contains("account"), "{line}");
        assert_eq!(state(), before, "{line}");
    }
}
