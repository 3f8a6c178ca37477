//! The options that the tool of RocketMQ 5 adds to `updateTopic` and `updateSubGroup`.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use serde_json::{Value, json};

use super::support::{Lab, exit, runtime};

const POLICY: &str = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,5000]}}"#;

#[test]
fn attributes_of_a_topic_are_changed_only_when_they_are_named() {
    let lab = Lab::shared();
    let update = "updateTopic -b broker-a -t Typed";
    let made = lab.ok(&format!("{update} -a +message.type=FIFO"));
    assert!(
        made.ends_with("attributes={message.type=FIFO}]\n"),
        "{made}"
    );
    lab.ok(&format!("{update} -r 9 --patch"));
    lab.ok("updateTopicPerm -b broker-a -t Typed -p 4");
    lab.ok(&format!("{update} -a -message.type --dry-run"));
    let both = lab.line(&format!("{update} --attributes +reserve.time=-1"));
    assert!(
        both.status == 0
            && both.err.contains("for ever")
            && both.out.contains("{message.type=FIFO, reserve.time=-1}"),
        "{both:?}"
    );
    let removed = lab.ok(&format!("{update} -a -message.type,-reserve.time"));
    assert!(removed.contains("attributes={}"), "{removed}");
    assert!(
        lab.fails(&format!("{update} -a +queue.type=RocksDBCQ"), exit::REFUSED)
            .contains("RocksDBCQ")
    );
    assert!(
        lab.fails(&format!("{update} -a FIFO"), exit::USAGE)
            .contains("+key=value")
    );
}

#[test]
fn a_group_takes_order_and_a_retry_policy_and_a_patch_keeps_them() {
    let lab = Lab::shared();
    let update = "updateSubGroup -b broker-a -g OrderedCG";
    let config = || lab.json("getConsumerConfig -g OrderedCG")[0]["config"].clone();
    lab.ok(&format!("{update} -o true -p {POLICY}"));
    for json in ["-o json", "-ojson", "-o=json", "-o true -o json"] {
        let told = lab.ok(&format!("{update} -r 3 --patch {json}"));
        assert_eq!(
            serde_json::from_str::<Value>(&told).unwrap()["group"],
            "OrderedCG"
        );
    }
    let patched = config();
    assert_eq!(
        (&patched["consumeMessageOrderly"], &patched["retryMaxTimes"]),
        (&json!(true), &json!(3))
    );
    assert_eq!(
        patched["groupRetryPolicy"],
        serde_json::from_str::<Value>(POLICY).unwrap()
    );
    for (options, status, words) in [
        ("-o maybe", exit::USAGE, "\"maybe\""),
        ("-p soon", exit::USAGE, "--groupRetryPolicy"),
        (
            r#"-p {"type":"CUSTOMIZED","next":[1]}"#,
            exit::USAGE,
            "is understood",
        ),
        (r#"-p {"type":"RANDOM"}"#, exit::REFUSED, "RANDOM"),
        (
            "--attributes +priority.factor=101",
            exit::REFUSED,
            "priority.factor",
        ),
    ] {
        let err = lab.fails(&format!("{update} {options}"), status);
        assert!(err.contains(words), "{options}: {err}");
    }
    assert_eq!(config(), patched);
    let reset = lab.line(update);
    assert_eq!(reset.status, 0, "{reset:?}");
    assert!(reset.err.contains("consumeMessageOrderly off"), "{reset:?}");
    assert_eq!(config()["groupRetryPolicy"], Value::Null);
}

/// Answers as a broker of RocketMQ 4 does: with success, and without the new settings.
struct OldBroker;

impl Service for OldBroker {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        let tables = r#"{"topicConfigTable":{"T":{}},"subscriptionGroupTable":{"G":{}}}"#;
        answers.answer(
            request.id(),
            Command::response_to(&request, response::SUCCESS).with_body(tables),
        );
    }
}

#[test]
fn a_broker_that_drops_the_new_settings_is_no_success() {
    let (lab, runtime) = (Lab::shared(), runtime());
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let old =
        runtime.block_on(async { Server::bind(config, Arc::new(OldBroker)).unwrap().spawn() });
    for (line, setting) in [
        ("updateTopic -t T -a +message.type=FIFO", "message.type"),
        ("updateSubGroup -g G -o true", "consumeMessageOrderly"),
    ] {
        let err = lab.fails(&format!("{line} -b {}", old.local_addr()), exit::REFUSED);
        assert!(err.contains(&format!("too old for {setting}")), "{err}");
    }
    lab.ok(&format!(
        "updateSubGroup -g G -o false -b {}",
        old.local_addr()
    ));
}

#[test]
fn an_import_brings_back_what_an_export_wrote_in_whatever_encoding_it_was_saved() {
    let folder = tempfile::tempdir().unwrap();
    let export = |lab: &Lab, name: &str| {
        let line = format!(
            "exportMetadata -c DefaultCluster -f {}/{name}",
            folder.path().display()
        );
        let mut content = lab.json(&line)["content"].take();
        content["exportTime"].take();
        content
    };
    let old = Lab::start(&[], 2);
    old.ok("updateTopic -c DefaultCluster -t Orders -r 3 -w 2 -a +message.type=FIFO");
    old.ok(r#"updateSubGroup -c DefaultCluster -g Billing -o true -r 5 -p {"type":"EXPONENTIAL"}"#);
    let exported = export(&old, "old");
    // An export has the sum of both brokers.
    assert_eq!(exported["topicConfigTable"]["Orders"]["readQueueNums"], 6);

    let (new, file) = (Lab::start(&[], 2), folder.path().join("old/metadata.json"));
    let text = format!(
        "\u{FEFF}{}",
        std::fs::read_to_string(&file)
            .unwrap()
            .replace('\n', "\r\n")
    );
    std::fs::write(
        &file,
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    let import = format!("importMetadata {} -c DefaultCluster", file.display());
    new.ok(&format!("{import} --dry-run"));
    assert_ne!(export(&new, "new"), exported);
    assert!(new.ok(&import).contains("topics: 1, groups: 1"));
    assert_eq!(export(&new, "new"), exported);

    std::fs::write(
        &file,
        r#"{"topicConfigTable":{"a b":{"topicName":"a b"},"Kept":{},"Orders":{"readQueueNums":2}}}"#,
    )
    .unwrap();
    let run = new.line(&import);
    assert!(
        run.status == exit::INCOMPLETE
            && run.err.contains("topic a b")
            && run.err.contains("only 1 of 3 queues"),
        "{run:?}"
    );
    assert!(export(&new, "new")["topicConfigTable"]["Kept"].is_object());
}
