//! Precomputed results of SQL filters, which are stored as bits in the queue's extension file. A pull skips the
//! messages that they exclude, and no others. Also `filterSupportRetry`.

use std::path::Path;
use std::sync::Arc;

use minimq_broker::bloom::{BloomParameters, set_bits};
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::message::MessageView;
use minimq_sql::Selector;
use minimq_store::{Blocking, DispatchRecord, FilterBits, PhysicalOffset};
use minimq_testkit::wait::until_async;

use super::support::{Harness, pull_request, records};

const ON: [&str; 2] = ["enableCalcFilterBitMap=true", "enableConsumeQueueExt=true"];

/// The length of a message's bits with the default Bloom parameters.
const BITS_BYTES: usize = 14;

/// Stores this many zero bytes as the bits of each message, so that no filter matches it.
struct NoBits(usize);

impl FilterBits for NoBits {
    fn bits_of(&self, _record: &DispatchRecord<'_>, out: &mut Vec<u8>) {
        out.resize(out.len() + self.0, 0);
    }
}

async fn until_stored(broker: &Harness, topic: &str, count: i64) {
    until_async("the messages", async || {
        broker.broker.store.reader().max_offset(topic, 0).get() == count
    })
    .await;
}

/// Pulls from the first message on, with the subscription of the group's heartbeat. Returns code, bodies and next
/// offset.
async fn by_heartbeat(broker: &Harness, topic: &str) -> (i32, Vec<String>, i64) {
    let mut pull = pull_request("G", topic, 0, ("", ""));
    pull.ext.set("sysFlag", "0");
    let answer = broker.call(pull).await;
    let body = |message: &minimq_protocol::message::MessageView| {
        String::from_utf8_lossy(message.body()).into_owned()
    };
    let bodies = records(&answer).iter().map(body).collect();
    let header: PullMessageResponse = answer.header().unwrap();
    (answer.code, bodies, header.next_begin_offset)
}

/// Waits until new messages have a later timestamp than the registered filters.
async fn next_millisecond(broker: &Harness) {
    let now_ms = broker.broker.clock.now_ms();
    until_async("the next millisecond", async || {
        broker.broker.clock.now_ms() > now_ms
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_bits_change_no_result() {
    let broker = Harness::start(&ON).await;
    broker.create_topic("T", 1).await;
    broker.send("T", &[("a", "5")], "before").await;
    until_stored(&broker, "T", 1).await;
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
        .await;
    next_millisecond(&broker).await;
    for (a, body) in [("1", "one"), ("2", "two"), ("x", "no number")] {
        broker.send("T", &[("a", a)], body).await;
    }
    broker.send("T", &[], "without").await;
    until_stored(&broker, "T", 5).await;
    let expected = (0, vec!["before".to_owned(), "two".to_owned()], 5);
    assert_eq!(by_heartbeat(&broker, "T").await, expected);
    let broker = broker.restart().await;
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
        .await;
    assert_eq!(by_heartbeat(&broker, "T").await, expected);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_bits_are_used_only_for_the_filter_they_were_computed_for() {
    let broker = Harness::start(&ON).await;
    broker.create_topic("T", 1).await;
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
        .await;
    next_millisecond(&broker).await;
    // The wrong bits show whether a pull uses them.
    broker
        .broker
        .store
        .set_filter_bits(Some(Arc::new(NoBits(BITS_BYTES))));
    broker.send("T", &[("a", "2")], "two").await;
    until_stored(&broker, "T", 1).await;
    let (code, bodies, next) = by_heartbeat(&broker, "T").await;
    assert_eq!(
        (code, bodies.len(), next),
        (response::PULL_RETRY_IMMEDIATELY, 0, 1),
        "passed over by its bits"
    );
    let found = async |group, expression| {
        let pull = pull_request(group, "T", 0, ("SQL92", expression));
        records(&broker.call(pull).await).len()
    };
    assert_eq!(
        found("G", "a > 0").await,
        1,
        "an expression of the pull's own"
    );
    assert_eq!(found("OTHER", "a > 1").await, 1, "a group without a filter");
    // The group subscribes with another expression, so the bits do not belong to it.
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1 OR a > 0"), 6)
        .await;
    assert_eq!(by_heartbeat(&broker, "T").await.1, ["two"]);

    // Bits of another length were computed with other parameters.
    broker
        .broker
        .store
        .set_filter_bits(Some(Arc::new(NoBits(BITS_BYTES - 1))));
    next_millisecond(&broker).await;
    broker.send("T", &[("a", "3")], "three").await;
    until_stored(&broker, "T", 2).await;
    assert_eq!(by_heartbeat(&broker, "T").await.1, ["two", "three"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_messages_are_filtered_by_the_filter_of_their_first_topic_when_the_key_is_set() {
    for (settings, expected) in [
        (vec!["filterSupportRetry=true"], vec!["two", "elsewhere"]),
        (vec![], vec!["one", "two", "elsewhere"]),
    ] {
        let broker = Harness::start(&settings).await;
        broker.create_topic("T", 1).await;
        broker
            .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
            .await;
        for (topic, a, body) in [
            ("T", "1", "one"),
            ("T", "2", "two"),
            ("U", "1", "elsewhere"),
        ] {
            let properties = [("RETRY_TOPIC", topic), ("a", a)];
            broker.send("%RETRY%G", &properties, body).await;
        }
        until_stored(&broker, "%RETRY%G", 3).await;
        let answer = broker
            .call(pull_request("G", "%RETRY%G", 0, ("TAG", "*")))
            .await;
        let found = records(&answer);
        let bodies: Vec<_> = found
            .iter()
            .map(|message| String::from_utf8_lossy(message.body()))
            .collect();
        assert_eq!(bodies, expected);
        broker.stop().await;
    }
}

/// Topic, group and expression of each filter in the recorded store.
const RECORDED: [(&str, &str, &str); 4] = [
    ("StoreA", "CGsql1", "n > 10 AND color = 'red'"),
    (
        "StoreA",
        "CGsql2",
        "price BETWEEN 1.5 AND 3 OR color IS NULL",
    ),
    (
        "StoreA",
        "CGsql3",
        "color IN ('red','blue') AND NOT (n = 3)",
    ),
    (
        "StoreB",
        "CGsql2",
        "price BETWEEN 1.5 AND 3 OR color IS NULL",
    ),
];

/// All messages of a queue with their stored bits.
fn messages_and_bits(broker: &Harness, topic: &str, queue_id: i32) -> Vec<(MessageView, Vec<u8>)> {
    let store = &broker.broker.store;
    let queue = store.queues().get(topic, queue_id).unwrap();
    (queue.min_offset()..queue.max_offset())
        .map(|number| {
            let entry = queue.entry(number).unwrap().unwrap();
            let unit = queue.ext_unit(entry.tags_code, Blocking::Allowed).unwrap();
            let at = PhysicalOffset(entry.physical_offset);
            let record = store.reader().record(at, Blocking::Allowed).unwrap();
            let message = MessageView::parse(record.unwrap()).unwrap();
            (message, unit.unwrap().bit_map)
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bits_stored_by_a_4_9_8_broker_filter_out_no_matching_message() {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/store/cqext.tar.gz");
    let unpacked = std::process::Command::new("tar")
        .arg("-xzf")
        .arg(archive)
        .arg("-C")
        .arg(folder.path())
        .status();
    assert!(unpacked.unwrap().success());
    let broker = Harness::start_in(
        folder,
        &[
            ON[0],
            ON[1],
            "mappedFileSizeCommitLog=65536",
            "mappedFileSizeConsumeQueue=20000",
            "mappedFileSizeConsumeQueueExt=100000",
            "maxHashSlotNum=100",
            "maxIndexNum=400",
            "fileReservedTime=1000000",
        ],
    )
    .await;
    let (error_percent, expected_groups) = (20, 32);
    let bloom = BloomParameters::new(error_percent, expected_groups).unwrap();
    let (mut seen, mut wrongly_unset) = (0, 0);
    for topic in ["StoreA", "StoreB"] {
        for queue_id in 0..4 {
            for (message, stored) in messages_and_bits(&broker, topic, queue_id) {
                let mut bits = bloom.empty_bits();
                for (_, group, expression) in RECORDED.iter().filter(|f| f.0 == topic) {
                    let selector = Selector::parse(expression).unwrap();
                    if !selector.matches_properties(message.properties()) {
                        continue;
                    }
                    // 4.9.8 fails when it compares a price such as `2.0` with the integer 3.
                    let price = message.properties().get("price");
                    let reaches_the_integer =
                        price.is_some_and(|price| price.parse::<f64>().unwrap() >= 1.5);
                    if *group == "CGsql2" && reaches_the_integer {
                        wrongly_unset += 1;
                    } else {
                        set_bits(&mut bits, &bloom.positions(&format!("{group}#{topic}")));
                    }
                }
                assert_eq!(
                    bits,
                    stored,
                    "{topic} {queue_id} {}",
                    message.queue_offset()
                );
                seen += 1;
            }
        }
    }
    assert!(seen > 60 && wrongly_unset > 0, "{seen} {wrongly_unset}");

    for (topic, group, expression) in RECORDED {
        let data = broker.broker.registered_filters.get(topic, group).unwrap();
        assert_eq!(data.expression.as_deref(), Some(expression));
        let version = data.client_version;
        broker
            .register_consumer(group, topic, ("SQL92", expression), version)
            .await;
        let selector = Selector::parse(expression).unwrap();
        for queue_id in 0..4 {
            let all = messages_and_bits(&broker, topic, queue_id);
            let takes = |message: &&MessageView| selector.matches_properties(message.properties());
            let expected: Vec<i64> = all
                .iter()
                .map(|(message, _)| message)
                .filter(takes)
                .map(|message| message.queue_offset())
                .collect();
            let mut pull = pull_request(group, topic, 0, ("", ""));
            pull.ext.set("sysFlag", "0");
            pull.ext.set("queueId", &queue_id.to_string());
            let answer = broker.call(pull).await;
            let found: Vec<i64> = records(&answer)
                .iter()
                .map(MessageView::queue_offset)
                .collect();
            assert_eq!(found, expected, "{topic} {queue_id} {group}");
        }
    }
    broker.stop().await;
}
