//! What an operator sees of deduplication.

use serde_json::Value;

use super::support::{Lab, exit, runtime};
use crate::metrics::{metrics, values};

fn findings(lab: &Lab) -> Vec<String> {
    let told: Value = serde_json::from_str(&lab.line("cluster health -o json").out).unwrap();
    let kinds = told["findings"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|one| one["kind"].as_str());
    kinds
        .filter(|kind| kind.starts_with("dedup"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn send_with_a_dedup_id_stores_once_and_a_deliberate_resend_is_stored_again() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 2);
    assert!(
        lab.fails("topic produce T a b --dedup-id 17", exit::USAGE)
            .contains("one message")
    );
    assert!(
        lab.fails(
            "topic produce T a --dedup-id 17 --property DEDUP_ID=18",
            exit::USAGE
        )
        .contains("only one")
    );
    assert_eq!(
        lab.run(&["topic", "produce", "T", "a", "--dedup-id", ""])
            .status,
        exit::USAGE
    );
    let first = lab.json("topic produce T a --dedup-id 17");
    assert!(first["duplicates"].is_null());
    let again = lab.json("topic produce T b --dedup-id 17");
    assert_eq!(
        (again["duplicates"].as_u64(), &again["ids"]),
        (Some(1), &first["ids"])
    );
    assert!(
        lab.ok("topic produce T c --dedup-id 17")
            .contains("1 duplicate was not stored again")
    );
    lab.stored("T", 1);
    lab.ok(&format!(
        "queryMsgById -t T -i {} -s true",
        first["ids"][0].as_str().unwrap()
    ));
    lab.stored("T", 2);

    let exported = lab.line("topic consume T --each json").out;
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let file = folder.path().join("exported.jsonl");
    std::fs::write(&file, exported).unwrap();
    lab.ok(&format!(
        "topic produce T --file {} --each json",
        file.display()
    ));
    lab.stored("T", 4);
}

#[test]
fn the_diagnosis_warns_where_a_repeat_may_reach_another_set() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 2);
    assert!(findings(&lab).is_empty());
    lab.ok(&format!(
        "updateTopic -b {} -t T -a +dedup.window=600",
        lab.broker(0)
    ));
    assert_eq!(
        findings(&lab),
        ["dedup on several sets", "dedup windows differ"]
    );
    lab.ok("updateTopic --patch -c DefaultCluster -t T -a +dedup.window=600");
    assert_eq!(findings(&lab), ["dedup on several sets"]);
    lab.ok(&format!("updateTopicPerm -b {} -t T -p 4", lab.broker(1)));
    assert!(findings(&lab).is_empty());
}

#[test]
fn metrics_and_the_diagnosis_show_the_window_that_is_really_held() {
    let lab = Lab::start(
        &[("metricsExporterType", "PROM"), ("maxDedupBytes", "4096")],
        1,
    );
    lab.ok("updateTopic -c DefaultCluster -t T -a +dedup.window=3600");
    let figure = |name: &str, labels: &[(&str, &str)]| {
        values(
            &runtime().block_on(metrics(&lab.cluster.metrics()[1])),
            name,
            labels,
        )[0]
    };
    let of_topic = |name| figure(name, &[("topic", "T")]);
    for _ in 0..3 {
        lab.ok("topic produce T a --dedup-id 17");
    }
    assert_eq!(of_topic("minimq_dedup_duplicate_messages_total"), 2.0);
    assert_eq!(of_topic("rocketmq_messages_in_total"), 1.0);
    assert_eq!(of_topic("minimq_dedup_window_seconds"), 3600.0);
    assert!(findings(&lab).is_empty());
    lab.ok(&format!("topic produce T {}", "x ".repeat(200)));
    assert!(of_topic("minimq_dedup_window_seconds") < of_topic("minimq_dedup_configured_seconds"));
    // The table grows by doubling, and twice as many slots would exceed `maxDedupBytes`.
    let (slots, slot_bytes) = (128.0, 28.0);
    assert_eq!(figure("minimq_dedup_memory_bytes", &[]), slots * slot_bytes);
    assert_eq!(findings(&lab), ["dedup window not held"]);
}
