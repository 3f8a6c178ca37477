//! Damaged queue entries beside a sound log, and files that somebody has edited.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::name::{JOURNAL_TOPIC, SCHEDULE_TOPIC, TIMER_TOPIC};
use minimq_store::consume_queue::QueueEntry;
use minimq_store::patch::lost_journal_end;
use minimq_testkit::wait::until_async;

use super::archiving::set_topic;
use super::journal::done;
use super::support::{Harness, WITH_METRICS, send_request, warnings};
use super::timers::Time;

/// One entry in each file. A start reads only the last three files of a queue, so it leaves the first entries to their
/// readers.
pub(super) const SHORT_FILES: &str = "mappedFileSizeConsumeQueue=20";

/// The positions of bytes in a queue entry, whose numbers are big-endian.
const LOW_BYTE_OF_SIZE: usize = 11;
const LOW_BYTE_OF_TAGS_CODE: usize = 19;

/// Restarts a broker with a change to the first entry of a topic's queue 0.
pub(super) async fn with_damaged_entry(
    broker: Harness,
    topic: &str,
    change: fn(&mut [u8]),
) -> Harness {
    broker.broker.settle().await;
    broker
        .restart_after(|config| {
            let file = config.join(format!("../consumequeue/{topic}/0/{:020}", 0));
            let mut bytes = std::fs::read(&file).unwrap();
            change(&mut bytes[..20]);
            std::fs::write(file, bytes).unwrap();
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_entry_neither_hastens_nor_strands_a_waiting_message() {
    // Bytes 12 to 19 of the entry of a waiting message are its due time. These change its high bytes.
    let too_early: fn(&mut [u8]) = |entry| entry[14] = 0;
    let too_late: fn(&mut [u8]) = |entry| entry[13] = 1;
    let zeroed: fn(&mut [u8]) = |entry| entry.fill(0);
    for (topic, delay) in [
        (TIMER_TOPIC, ("TIMER_DELAY_MS", "1000")),
        (SCHEDULE_TOPIC, ("DELAY", "1")),
    ] {
        for change in [too_early, too_late, zeroed] {
            let time = Time::new();
            let broker = time.broker(&[SHORT_FILES]).await;
            for _ in 0..5 {
                broker.send("T", &[delay], "waits").await;
            }
            let broker = with_damaged_entry(broker, topic, change).await;
            assert_eq!(time.at(999, &broker).await, [""; 0], "{topic}");
            until_async("all are delivered", async || {
                time.at(1_001, &broker).await;
                broker.broker.store.reader().max_offset("T", 0).get() == 5
            })
            .await;
            broker.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_entry_of_the_journal_loses_no_change() {
    let broker = Harness::start(&[SHORT_FILES]).await;
    for topic in ["A", "B", "C", "D", "T"] {
        broker.create_topic(topic, 1).await;
    }
    let broker =
        with_damaged_entry(broker, JOURNAL_TOPIC, |entry| entry[LOW_BYTE_OF_SIZE] ^= 1).await;
    assert!(broker.broker.topics.get("A").is_some());
    broker.create_topic("Later", 1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_last_entry_of_the_journal_is_not_taken_for_a_lost_record() {
    let broker = Harness::start(&[SHORT_FILES]).await;
    broker.create_topic("T", 1).await;
    broker.send("T", &[], "behind the journal").await;
    let broker = broker
        .restart_after(|config| {
            let folder = config.join(format!("../consumequeue/{JOURNAL_TOPIC}/0"));
            let files = std::fs::read_dir(folder).unwrap();
            let last = files.map(|file| file.unwrap().path()).max().unwrap();
            let mut entry = QueueEntry::decode(&std::fs::read(&last).unwrap().try_into().unwrap());
            entry.size += 1;
            std::fs::write(last, entry.encode()).unwrap();
        })
        .await;
    assert_eq!(lost_journal_end(&broker.broker.store), None);
    broker.create_topic("Later", 1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_is_recognised_although_the_entry_of_the_first_copy_is_damaged() {
    let mut broker = Harness::start(&[SHORT_FILES, "scrubBytesPerSecond=0"]).await;
    done(&broker, set_topic("T", "+dedup.window=600")).await;
    for key in ["first", "b", "c", "d", "e"] {
        broker.send("T", &[("UNIQ_KEY", key)], "order").await;
    }
    let changes: [fn(&mut [u8]); 2] = [|entry| entry.fill(0), |entry| entry[LOW_BYTE_OF_SIZE] -= 1];
    for change in changes {
        broker = with_damaged_entry(broker, "T", change).await;
        let repeat = until_async("the window", async || {
            let request = send_request("T", &[("UNIQ_KEY", "first")], "order");
            Some(broker.call(request).await).filter(|answer| answer.code == 0)
        })
        .await;
        assert_eq!(repeat.ext.get("queueOffset"), Some("0"));
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_can_be_switched_on_and_tells_what_it_finds() {
    let broker =
        Harness::start(&[WITH_METRICS, &[SHORT_FILES, "scrubBytesPerSecond=0"]].concat()).await;
    broker.send("T", &[("TAGS", "paid")], "order").await;
    let broker = with_damaged_entry(broker, "T", |entry| entry[LOW_BYTE_OF_TAGS_CODE] ^= 1).await;
    assert!(broker.pull("T", 0, ("TAG", "paid")).await.body.is_empty());
    done(
        &broker,
        Command::request(request::UPDATE_BROKER_CONFIG).with_body("scrubBytesPerSecond=1G"),
    )
    .await;
    until_async("a pass", async || {
        broker.metric("minimq_store_scrub_passes_total") > 0
    })
    .await;
    assert!(!broker.pull("T", 0, ("TAG", "paid")).await.body.is_empty());
    assert_eq!(broker.metric("minimq_store_corrected_entries_total"), 1);
    assert_eq!(broker.metric("minimq_scrub_remaining_bytes"), 0);
    let figures = broker.figures().await;
    assert!(
        figures
            .values()
            .any(|value| value.contains("queues or index were damaged")),
        "{figures:?}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_logs_the_values_that_it_changes() {
    let warnings = warnings();
    let broker = Harness::start(&[]).await;
    broker.create_topic("Imported", 37).await;
    let broker = broker
        .restart_after(|config| {
            let path = config.join("topics.json");
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(
                path,
                text.replace("\"readQueueNums\":37", "\"readQueueNums\":39"),
            )
            .unwrap();
        })
        .await;
    let change = "/topicConfigTable/Imported/readQueueNums from 37 to 39";
    assert!(
        warnings
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.contains(change))
    );
    broker.stop().await;
}
