//! Topics that outlive the log are copied to the archive, and nothing is deleted before that.

pub(super) mod adoption;
mod clocks;
mod grace_period;
mod holes;
mod members;
mod outages;
mod restores;
mod retention_times;
mod shortened_retention;

use std::ops::Range;
use std::time::Duration;

use minimq_archive::{Simulated, Storage};
use minimq_protocol::Command;
use minimq_protocol::body::{ArchiveCheck, ArchiveOrphans, ArchiveStatus, TopicRetention};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_testkit::wait::until_async;

use super::damaged_queues::{SHORT_FILES, with_damaged_entry};
use super::journal::{delete_topic, done, newest};
use super::replication::{FILES, end};
use super::support::{Harness, records};
use super::timers::{Time, clean, fill};
use super::transactions;

/// Everything is due at once, both for the archive and for the cleaner.
const EAGER: [&str; 8] = [
    FILES,
    "archiveLocation=simulated",
    "archiveDelayMillis=0",
    "archiveGraceMillis=0",
    "fileReservedTime=0",
    "deleteCommitLogFilesInterval=0",
    "deleteConsumeQueueFilesInterval=0",
    "flushIntervalCommitLog=20",
];
const MONTH: &str = "+reserve.time=720";

struct Site {
    time: Time,
    objects: Simulated,
}

impl Site {
    fn new() -> Self {
        let mut time = Time::new();
        let objects = Simulated::default();
        time.environment.archive = Some(Storage::simulated(&objects));
        let site = Self { time, objects };
        // Log files are dated by the machine's clock, so the broker's must be ahead of it for them to expire.
        site.pass_hours(1);
        site
    }

    async fn broker(&self, settings: &[&str]) -> Harness {
        self.time.broker(&[&EAGER, settings].concat()).await
    }

    /// A broker whose topic T has the messages 0 to 2, in the archive only.
    async fn broker_with_archive(&self, settings: &[&str]) -> Harness {
        let broker = self.broker(settings).await;
        done(&broker, set_topic("T", MONTH)).await;
        send(&broker, 0..3).await;
        leave_log(&broker).await;
        broker
    }

    /// A broker whose topic T has the messages 0 to 2 in its log, and each in a segment of its own.
    async fn broker_with_three_segments(&self, settings: &[&str]) -> Harness {
        let broker = self.broker(settings).await;
        done(&broker, set_topic("T", MONTH)).await;
        for number in 0..3 {
            send(&broker, number..number + 1).await;
            until_archived(&broker, number + 1).await;
        }
        broker
    }

    /// The text of T's manifest.
    fn note(&self) -> String {
        String::from_utf8_lossy(&self.objects.object("C1/b0/T.topic").unwrap_or_default())
            .into_owned()
    }

    async fn until_noted(&self, text: &str) {
        until_async(text, async || self.note().contains(text)).await;
    }

    fn pass_hours(&self, hours: u64) {
        self.time.manual.advance(Duration::from_secs(hours * 3600));
    }

    fn segments(&self) -> Vec<String> {
        let mut names = self.objects.names();
        names.retain(|name| !name.contains('.'));
        names
    }
}

pub(super) fn set_topic(topic: &str, attributes: &str) -> Command {
    super::limits::create(topic).with_ext("attributes", attributes)
}

fn purge(topic: &str) -> Command {
    Command::request(request::PURGE_TOPIC).with_ext("topic", topic)
}

fn set_key(pair: &'static str) -> Command {
    Command::request(request::UPDATE_BROKER_CONFIG).with_body(pair)
}

fn orphans_request(remove: bool) -> Command {
    Command::request(request::FIND_ARCHIVE_ORPHANS).with_ext("remove", &remove.to_string())
}

async fn refused(broker: &Harness, request: Command, words: &str) {
    let answer = broker.call(request).await;
    assert!(
        answer.code != 0 && answer.remark().contains(words),
        "{}: {}",
        answer.code,
        answer.remark()
    );
}

async fn body_of(broker: &Harness, request: Command) -> bytes::Bytes {
    let answer = broker.call(request).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    answer.body
}

async fn send(broker: &Harness, numbers: Range<i64>) {
    for number in numbers {
        broker.send("T", &[], &format!("{number:<900}")).await;
    }
}

/// Pulls a whole topic, and returns the numbers in its bodies.
async fn numbers(broker: &Harness, topic: &str) -> Vec<i64> {
    broker.broker.settle().await;
    let mut numbers = Vec::new();
    let mut offset = broker.broker.store.reader().min_offset(topic, 0).get();
    loop {
        let answer = broker.pull(topic, offset, ("TAG", "*")).await;
        if answer.code == response::PULL_NOT_FOUND {
            return numbers;
        }
        for record in records(&answer) {
            numbers.push(
                String::from_utf8_lossy(record.body())
                    .trim()
                    .parse()
                    .unwrap(),
            );
        }
        let next = answer
            .ext
            .get("nextBeginOffset")
            .map(|next| next.parse().unwrap());
        assert!(next > Some(offset), "{}: {}", answer.code, answer.remark());
        offset = next.unwrap();
    }
}

/// Returns when the log has none of its present messages.
async fn leave_log(broker: &Harness) {
    let written = end(broker);
    fill(broker).await;
    clean(broker, written).await;
}

async fn status(broker: &Harness) -> ArchiveStatus {
    ArchiveStatus::from_json(&body_of(broker, Command::request(request::GET_ARCHIVE_STATUS)).await)
        .unwrap()
}

async fn status_of_t(broker: &Harness) -> TopicRetention {
    status(broker)
        .await
        .topics
        .into_iter()
        .find(|topic| topic.topic == "T")
        .unwrap_or_default()
}

async fn until_archived(broker: &Harness, messages: i64) {
    until_async("the upload", async || {
        status_of_t(broker).await.messages == messages
    })
    .await;
}

async fn until_trouble(broker: &Harness, words: &str) {
    until_async(words, async || {
        status(broker)
            .await
            .trouble
            .is_some_and(|trouble| trouble.contains(words))
    })
    .await;
}

/// Runs the cleaner until only the archive holds it back.
async fn until_held(broker: &Harness) {
    let cleaner = broker.broker.store.cleaner();
    until_async("a held log", async || {
        cleaner.clean_now();
        tokio::task::block_in_place(|| cleaner.round());
        status(broker).await.held_bytes > 0
    })
    .await;
}

async fn verify(broker: &Harness) -> ArchiveCheck {
    ArchiveCheck::from_json(&body_of(broker, Command::request(request::VERIFY_ARCHIVE)).await)
        .unwrap()
}

async fn orphans(broker: &Harness, remove: bool) -> i64 {
    ArchiveOrphans::from_json(&body_of(broker, orphans_request(remove)).await)
        .unwrap()
        .count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_is_due_by_size_by_age_and_when_the_cleaner_waits() {
    let site = Site::new();
    let broker = site
        .broker(&[
            "archiveSegmentBytes=4096",
            "archiveDelayMillis=36000000",
            "fileReservedTime=4",
        ])
        .await;
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 0..7).await;
    until_async("one full segment", async || {
        let topic = status_of_t(&broker).await;
        topic.segments == 1
            && topic.waiting_messages > 0
            && topic.messages + topic.waiting_messages == 7
    })
    .await;
    // Half of `fileReservedTime` makes a segment due, even before `archiveDelayMillis`.
    site.pass_hours(2);
    until_archived(&broker, 7).await;
    site.pass_hours(2);
    // The clock stands, so this one gets no older.
    send(&broker, 7..8).await;
    leave_log(&broker).await;
    let broker = broker.restart().await;
    assert_eq!(numbers(&broker, "T").await, Vec::from_iter(0..8));
    let checked = verify(&broker).await;
    assert_eq!(
        (checked.segments, checked.messages, checked.faults),
        (3, 8, vec![])
    );
    assert!(
        site.segments()
            .iter()
            .all(|name| name.starts_with("C1/b0/T/"))
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_made_again_has_nothing_of_the_deleted_one() {
    let site = Site::new();
    let broker = site.broker_with_archive(&[]).await;
    let old = site.segments();
    done(&broker, delete_topic("T")).await;
    done(&broker, set_topic("T", MONTH)).await;
    send(&broker, 10..12).await;
    leave_log(&broker).await;
    let broker = broker.restart().await;
    assert_eq!(numbers(&broker, "T").await, [10, 11]);
    until_async("the deletion", async || {
        old.iter().all(|name| site.objects.object(name).is_none())
    })
    .await;
    assert_eq!(orphans(&broker, false).await, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_records_and_filler_are_left_out_and_hold_nothing_up() {
    // A queue that is built again has filler in place of the damaged record.
    let (in_queue_offset, in_body) = (27, 200);
    for (byte, rebuilds) in [(in_queue_offset, false), (in_body, false), (in_body, true)] {
        let site = Site::new();
        let broker = site.broker(&[]).await;
        broker.create_topic("T", 1).await;
        send(&broker, 0..2).await;
        let damaged = newest(&broker, "T").await.start as usize + byte;
        send(&broker, 2..3).await;
        fill(&broker).await;
        let damage = |config: &std::path::Path| {
            let file = config.with_file_name("commitlog").join("0".repeat(20));
            let mut bytes = std::fs::read(&file).unwrap();
            bytes[damaged] ^= 1;
            std::fs::write(file, bytes).unwrap();
            if rebuilds {
                std::fs::remove_dir_all(config.with_file_name("consumequeue")).unwrap();
            }
        };
        let broker = broker.restart_after(damage).await;
        done(&broker, set_topic("T", MONTH)).await;
        leave_log(&broker).await;
        assert_eq!(numbers(&broker, "T").await, [0, 2], "byte {byte}");
        assert_eq!(status_of_t(&broker).await.lost_messages, 1);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_queue_entry_keeps_no_message_out_of_the_archive() {
    // An erased entry, a log offset far beyond the log, and a size that is one too small.
    let changes: [fn(&mut [u8]); 3] = [
        |entry| entry.fill(0),
        |entry| entry[2] = 1,
        |entry| entry[11] -= 1,
    ];
    for change in changes {
        let site = Site::new();
        let broker = site.broker(&[SHORT_FILES, "scrubBytesPerSecond=0"]).await;
        broker.create_topic("T", 1).await;
        send(&broker, 0..5).await;
        let broker = with_damaged_entry(broker, "T", change).await;
        done(&broker, set_topic("T", MONTH)).await;
        leave_log(&broker).await;
        assert_eq!(numbers(&broker, "T").await, [0, 1, 2, 3, 4]);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delays_timers_and_open_transactions_outlive_a_short_log_and_are_archived() {
    let site = Site::new();
    let broker = site.broker(&["messageDelayLevel=1h"]).await;
    done(&broker, set_topic("T", MONTH)).await;
    done(&broker, set_topic(transactions::TX, MONTH)).await;
    broker.send("T", &[("DELAY", "1")], "0").await;
    broker.send("T", &[("TIMER_DELAY_SEC", "7000")], "1").await;
    let half = transactions::half(&broker, &[]).await;
    leave_log(&broker).await;
    done(
        &broker,
        transactions::end(&half, transactions::GROUP, TRANSACTION_COMMIT),
    )
    .await;
    for _ in 0..2 {
        site.pass_hours(1);
        broker.broker.settle().await;
    }
    leave_log(&broker).await;
    assert_eq!(numbers(&broker, "T").await, [0, 1]);
    assert_eq!(broker.messages(transactions::TX, 0).await.len(), 1);
    broker.stop().await;
}
