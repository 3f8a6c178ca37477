//! What fills the disk: the bytes of topics, how long the free space lasts, and when a purge frees space.

use minimq_client::Client;
use minimq_common::clock::Clock;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use serde_json::{Value, json};

use super::backup::{plain, start};
use super::support::{Lab, WAIT, exit, register_ghost, runtime};
use super::terminal::on_terminal;

fn produce(lab: &Lab, topic: &str, count: usize, bytes: usize) {
    let body = format!("{} ", "x".repeat(bytes));
    lab.ok(&format!("topic produce {topic} {}", body.repeat(count)));
}

fn top(lab: &Lab) -> Value {
    serde_json::from_str(&lab.ok("topic top --json")).unwrap()
}

/// The words on a terminal, however its lines are wrapped.
fn shown(lab: &Lab, line: &str) -> String {
    let text = on_terminal(lab.name_server(), line, "", true).1;
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_largest_topic_is_found_also_after_a_restart_and_a_purge() {
    let data = TemporaryFolder::new().unwrap();
    let lab = start(plain(), data.path());
    for (topic, count, bytes) in [("Clicks", 50, 1), ("Pictures", 30, 3000)] {
        lab.topic(topic, 2);
        produce(&lab, topic, count, bytes);
        lab.stored(topic, count as i64);
    }
    let bytes = top(&lab)["topics"][0]["estimatedBytes"].as_i64().unwrap();
    assert!((90_000..100_000).contains(&bytes), "{bytes}");

    runtime().block_on(lab.cluster.stop());
    let lab = start(plain(), data.path());
    assert_eq!(top(&lab)["topics"][0]["estimatedBytes"], bytes);
    for line in [
        "topic top",
        "topic list --sort size",
        "topic describe Pictures",
    ] {
        let text = shown(&lab, line);
        let first = text.split("Clicks").next().unwrap();
        assert!(
            first.contains("Pictures") && first.contains("KiB") && text.contains("estimates"),
            "{text}"
        );
    }
    let piped = lab.ok("topicList --sort size");
    assert!(piped.find("Clicks") < piped.find("Pictures"), "{piped}");

    let purged = shown(&lab, "topic purge Pictures --yes");
    assert!(
        purged.contains("disk space comes back") && purged.contains("3 days after"),
        "{purged}"
    );
    produce(&lab, "Pictures", 1, 1);
    lab.stored("Pictures", 31);
    let pictures = top(&lab)["topics"][0].clone();
    assert_eq!(pictures["estimatedRemovedBytes"], bytes);
    assert!(
        (1..400).contains(&pictures["estimatedBytes"].as_i64().unwrap()),
        "{pictures}"
    );
    let back_ms = lab.json("topic purge Clicks")["spaceBackAfter"]
        .as_i64()
        .unwrap();
    // A little less than the 72 hours for which the log is kept.
    assert_eq!((back_ms - Clock::system().now_ms()) / 3_600_000, 71);
}

#[test]
fn the_free_space_runs_out_only_if_the_log_outgrows_it_before_it_expires() {
    let keys = [
        ("fileReservedTime", "1"),
        ("diskSpaceWarningLevelRatio", "100"),
    ];
    let lab = Lab::start(&keys, 1);
    lab.topic("T", 1);
    produce(&lab, "T", 200, 3000);
    assert!(lab.ok("topic top").contains("lasts indefinitely"));
    lab.ok("updateBrokerConfig -b broker-a -k fileReservedTime -v 1000000");
    assert!(lab.ok("topic top").contains("; then sends are refused"));
    let disk = top(&lab)["disks"][0].clone();
    let number = |name: &str| disk[name].as_u64().unwrap();
    assert_eq!(
        number("lastsSeconds"),
        number("roomBytes") / number("bytesPerSecond")
    );
}

#[test]
fn the_totals_of_many_topics_name_the_failed_set_that_they_leave_out() {
    let lab = Lab::start(&[], 1);
    // For more than 200 topics, the tool does not look up which of them a failed set has.
    let topics = Vec::from_iter((0..201).map(|number| {
        json!({ "topicName": format!("T{number}"), "readQueueNums": 1, "writeQueueNums": 1, "perm": 6 })
    }));
    let body = json!({ "topicConfigList": topics }).to_string();
    let create =
        Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(body.into_bytes());
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let admin = client.admin().timeout(WAIT.0);
        admin.raw(lab.broker(0), create).await.unwrap();
    });
    let unused = minimq_testkit::ports::unused_address();
    register_ghost(&lab, "broker-z", &unused.to_string());
    let run = lab.line("topic top");
    let text = run.out + &run.err;
    assert_eq!(run.status, exit::INCOMPLETE, "{text}");
    assert!(text.contains("totals leave out broker-z"), "{text}");
}
