//! Each risky change through each kind of command.

use minimq_protocol::code::request;
use minimq_testkit::Program;
use serde_json::{Value, json};

use super::AT_ONCE;
use crate::processes::{Setup, TestCluster};

#[derive(Clone, Copy)]
enum Reaction {
    Warns,
    /// With this exit status.
    Fails(i32),
    /// Starts a resize, which pauses the sends to an ordered topic until it has ended.
    Resizes,
}
use crate::mqadmin::support::exit;
use Reaction::{Fails, Resizes, Warns};

/// One setting of a topic or group, and what the commands say about it.
struct Case {
    noun: &'static str,
    key: &'static str,
    value: Value,
    flat_option: &'static str,
    /// A part of the warning or the refusal.
    words: &'static str,
    /// Of `apply`, the verb, the flat command and the import.
    reactions: [Reaction; 4],
}

impl Case {
    /// Makes a new topic or group, and returns the commands that would change it.
    fn prepare(&self, cluster: &TestCluster, name: &str) -> [String; 4] {
        let Self {
            noun,
            key,
            value,
            flat_option,
            ..
        } = self;
        let change = if key.contains('.') {
            json!({ "attributes": { *key: value.to_string() } })
        } else {
            json!({ *key: value })
        };
        let (flat, table, mut exported) = if *noun == "topic" {
            let is_ordered = matches!(self.reactions[0], Resizes);
            cluster.ok(&format!(
                "topic create {name} --queues 2 --set order={is_ordered}"
            ));
            cluster.stores("a", name, 0, &[]);
            cluster.commit_billing("a", name, 0, 1);
            if self.words.contains("timers") {
                cluster.stores("a", name, 1, &["TIMER_DELAY_SEC=3600"]);
            }
            (
                "updateTopic -t",
                "topicConfigTable",
                json!({ "readQueueNums": 2, "writeQueueNums": 2, "perm": 6 }),
            )
        } else {
            cluster.ok(&format!(
                "group create {name} --set consumeMessageOrderly=true"
            ));
            ("updateSubGroup -g", "subscriptionGroupTable", json!({}))
        };
        exported[format!("{noun}Name")] = name.into();
        exported
            .as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        cluster.write(
            "c.yaml",
            &json!({ format!("{noun}s"): { name: change } }).to_string(),
        );
        cluster.write("m.json", &json!({ table: { name: exported } }).to_string());
        [
            "apply -f c.yaml".to_owned(),
            format!("{noun} alter {name} --set {key}={value}"),
            format!("{flat} {name} -c DefaultCluster --patch {flat_option}{value}"),
            "importMetadata m.json -c DefaultCluster".to_owned(),
        ]
    }
}

#[test]
#[ignore = "runs hundreds of commands; .ci/run runs it"]
fn each_risk_is_found_through_each_command() {
    let needs_flag = [Fails(exit::REFUSED), Warns, Warns, Warns];
    let removes = [Fails(exit::REFUSED), Warns, Warns, Fails(exit::INCOMPLETE)];
    let case = |noun, key, value: Value, flat_option, words, reactions| Case {
        noun,
        key,
        value,
        flat_option,
        words,
        reactions,
    };
    let policy = json!({ "exponentialRetryPolicy": { "initial": 60000 } });
    let everywhere = [
        case(
            "topic",
            "writeQueueNums",
            3.into(),
            "-w ",
            "3 queues are written and 2 are read",
            needs_flag,
        ),
        case(
            "topic",
            "readQueueNums",
            1.into(),
            "-r ",
            "only 1 of 2 queues",
            removes,
        ),
        case(
            "topic",
            "reserve.time",
            1.into(),
            "-a +reserve.time=",
            "no longer be kept",
            removes,
        ),
        case(
            "group",
            "retryQueueNums",
            0.into(),
            "-q ",
            "failed messages are dropped",
            needs_flag,
        ),
        case(
            "group",
            "groupRetryPolicy",
            policy,
            "--groupRetryPolicy ",
            "needs `type: EXPONENTIAL`",
            needs_flag,
        ),
        case(
            "group",
            "consumeMessageOrderly",
            false.into(),
            "-o ",
            "no longer gets messages in order",
            [Warns; 4],
        ),
    ];
    let with_catalog = [
        case(
            "topic",
            "writeQueueNums",
            1.into(),
            "-w ",
            "can pass an earlier one",
            [Resizes, Resizes, Warns, Warns],
        ),
        case(
            "topic",
            "readQueueNums",
            1.into(),
            "-r ",
            "timers: 1",
            [
                Fails(exit::REFUSED),
                Fails(exit::REFUSED),
                Warns,
                Fails(exit::INCOMPLETE),
            ],
        ),
    ];
    let cluster = Setup::sets("a").start_without_catalog();
    cluster.ok("group create billing");
    let mut names = (0..).map(|number| format!("N{number}"));
    let mut check_case = |case: &Case| {
        for (index, reaction) in case.reactions.into_iter().enumerate() {
            let name = names.next().unwrap();
            let line = &case.prepare(&cluster, &name)[index];
            match reaction {
                Warns => cluster.fails_with(line, 0, case.words),
                Fails(status) => cluster.fails_with(line, status, case.words),
                Resizes => {
                    // Dropping the program interrupts the resize.
                    Program::spawn(cluster.command(line)).wait_for_output("for producers to fetch");
                    cluster.refuses_sends("a", &name, "paused");
                    cluster.fails_with(line, 0, "stay paused");
                    cluster.ok(&format!("topic resize {name} {AT_ONCE}"));
                    cluster.has_queues(&name, "a:2/1");
                }
            }
        }
    };
    everywhere.iter().for_each(&mut check_case);
    cluster.ok("cluster init");
    everywhere.iter().chain(&with_catalog).for_each(check_case);
}

#[test]
fn a_repeated_apply_moves_nothing_and_an_export_leaves_a_drained_set_out() {
    let mut cluster = Setup::sets("ab").start();
    cluster.write("c.yaml", "topics: {Orders: {queues: 4, order: true}}");
    cluster.ok("apply -f c.yaml");
    cluster.add_set("c");
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    assert_eq!(cluster.json("apply -f c.yaml")["changes"], json!([]));
    cluster.has_queues("Orders", "a:4/0 b:4/4");
    assert_eq!(
        cluster.json("export")["topics"]["Orders"],
        json!({ "queues": 4, "order": true, "sets": ["broker-b"] })
    );

    // RocketMQ's `updateTopicPerm` takes the counts of the drained set.
    for perm in ["4", "6"] {
        let fields = [
            ("topic", "Orders"),
            ("defaultTopic", "TBW102"),
            ("readQueueNums", "4"),
            ("writeQueueNums", "0"),
            ("perm", perm),
            ("topicFilterType", "SINGLE_TAG"),
            ("order", "false"),
        ];
        let answer = cluster.call(
            "b",
            super::request_with(request::UPDATE_AND_CREATE_TOPIC, &fields),
        );
        assert!(
            answer.remark().contains(&format!("--set perm={perm}")),
            "{answer:?}"
        );
    }
    cluster.stores("b", "Orders", 0, &[]);
}

#[test]
fn a_zero_that_no_draining_set_shows_is_taken_as_meant() {
    let cluster = Setup::sets("abc").start();
    cluster.ok("topic create Logs --queues 4");
    cluster.ok("topic alter Logs -b broker-b --queues 2");
    cluster.ok(&format!("broker drain broker-a {AT_ONCE}"));
    let fields = [
        ("topic", "Logs"),
        ("defaultTopic", "TBW102"),
        ("readQueueNums", "2"),
        ("writeQueueNums", "0"),
        ("perm", "6"),
        ("topicFilterType", "SINGLE_TAG"),
        ("order", "false"),
    ];
    cluster.does("b", request::UPDATE_AND_CREATE_TOPIC, &fields);
    cluster.has_queues("Logs", "a:4/0 b:2/0 c:4/4");
}

#[test]
fn a_group_without_a_retry_topic_shows_its_offsets() {
    let cluster = Setup::sets("a").start_without_catalog();
    cluster.ok("topic create Logs --queues 1");
    cluster.ok("group create billing --set retryQueueNums=0");
    assert!(
        cluster
            .ok("group describe billing")
            .contains("no offsets yet")
    );
    cluster.stores("a", "Logs", 0, &[]);
    cluster.commit_billing("a", "Logs", 0, 0);
    let described = cluster.ok("group describe billing");
    assert!(described.contains("Its lag is 1."), "{described}");
}
