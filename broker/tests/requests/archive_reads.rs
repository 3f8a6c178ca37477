//! Every reader reaches into the archive, and none takes an outage for the end of its messages.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_archive::{Condition, Simulated, Storage};
use minimq_common::monitoring::Monitored;
use minimq_protocol::body::ArchiveStatus;
use minimq_protocol::code::request::*;
use minimq_protocol::code::response;
use minimq_protocol::header::{POLLING_TIMEOUT, PopMessageResponse, PullMessageResponse};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::{Command, MessageView};
use minimq_testkit::wait::until_async;

use super::journal::{commit, done, send_back, set_group};
use super::receiving::{batch, pop};
use super::replication::{FILES, end};
use super::rights;
use super::support::{Harness, pull_request, records};
use super::timers::{Time, clean, fill};

const KEYS: [&str; 9] = [
    FILES,
    "archiveSegmentBytes=8192",
    "archiveDelayMillis=0",
    "fileReservedTime=0",
    "deadLetterReserveTime=720",
    "deleteCommitLogFilesInterval=0",
    "deleteConsumeQueueFilesInterval=0",
    "flushIntervalCommitLog=20",
    "enablePropertyFilter=true",
];
const ALL: (&str, &str) = ("TAG", "*");
const DEAD: &str = "%DLQ%G";

/// A broker whose topic T has the messages 0 to 39 only in the archive, and 40 to 49 in the log. They were stored a
/// second apart.
struct Scene {
    broker: Harness,
    time: Time,
    objects: Simulated,
    log_offsets: Vec<i64>,
}

impl Scene {
    async fn start(settings: &[&str]) -> Self {
        let mut time = Time::new();
        let objects = Simulated::default();
        time.environment.archive = Some(Storage::simulated(&objects));
        let broker = time
            .broker(&[&KEYS[..], &["archiveLocation=simulated"], settings].concat())
            .await;
        done(&broker, long_topic("T")).await;
        done(&broker, set_group("G")).await;
        let mut scene = Self {
            broker,
            time,
            objects,
            log_offsets: Vec::new(),
        };
        scene.send(0..40).await;
        leave_log(&scene.broker).await;
        scene.send(40..50).await;
        scene
    }

    /// Log files are dated by the machine's clock, so the broker's must be ahead of it.
    fn stored_ms(&self, number: i64) -> i64 {
        self.time.start + 3_600_000 + number * 1000
    }

    async fn send(&mut self, numbers: Range<i64>) {
        for number in numbers {
            self.time.manual.set_ms(self.stored_ms(number));
            let properties = [
                ("TAGS", &*format!("tag{}", number % 10)),
                ("KEYS", &format!("all key{}", number % 10)),
                ("UNIQ_KEY", &format!("id{number}")),
                ("n", &number.to_string()),
            ];
            let answer = self
                .broker
                .send("T", &properties, &format!("{number:<900}"))
                .await;
            self.log_offsets.push(log_offset(&answer));
        }
        self.broker.broker.settle().await;
    }

    fn pass(&self, seconds: u64) {
        self.time.manual.advance(Duration::from_secs(seconds));
    }

    /// Restarts the broker, so that its caches are empty.
    async fn restart_with(self, condition: Condition) -> Self {
        self.objects.set(condition);
        Self {
            broker: self.broker.restart().await,
            ..self
        }
    }

    async fn end_outage(&self) {
        self.objects.set(Condition::Working);
        for offset in 0..40 {
            until_async("the archive", async || {
                self.broker.pull("T", offset, ALL).await.code == 0
            })
            .await;
        }
    }

    async fn drain(&self, topic: &str, mut offset: i64, filter: (&str, &str)) -> Vec<i64> {
        self.broker.broker.settle().await;
        let mut all = Vec::new();
        loop {
            let answer = self.broker.pull(topic, offset, filter).await;
            match answer.code {
                response::PULL_NOT_FOUND => return all,
                response::SUCCESS | response::PULL_RETRY_IMMEDIATELY => {
                    all.extend(numbers(&answer))
                }
                _ => panic!("at {offset}: {answer:?}"),
            }
            offset = answer
                .header::<PullMessageResponse>()
                .unwrap()
                .next_begin_offset;
        }
    }

    /// Receives until group G has got so many messages. Returns them sorted.
    async fn receive(&self, count: usize) -> Vec<i64> {
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(self.found(pop("G", "T", &[("pollTime", "15000")])).await);
        }
        all.sort_unstable();
        all
    }

    async fn found(&self, request: Command) -> Vec<i64> {
        let answer = self.broker.call(request).await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        numbers(&answer)
    }

    async fn offset(&self, request: Command) -> i64 {
        let answer = self.broker.call(request).await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        answer.ext.get("offset").unwrap().parse().unwrap()
    }

    async fn assert_fails(&self, request: Command) {
        let answer = self.broker.call(request.clone()).await;
        assert!(
            answer.code == response::SYSTEM_ERROR && answer.remark().contains("the archive"),
            "{request:?}: {answer:?}"
        );
    }

    /// One request of each kind that needs message 25.
    fn cold_requests(&self) -> [Command; 7] {
        [
            pull_request("G", "T", 25, ALL),
            pop("G", "T", &[("pollTime", "15000")]),
            search(self.stored_ms(25)),
            reset(self.stored_ms(25)),
            by_key("T", "key5", 32),
            view(self.log_offsets[25]),
            send_back(self.log_offsets[25]),
        ]
    }
}

/// Returns when the log has none of its present messages.
async fn leave_log(broker: &Harness) {
    let written = end(broker);
    fill(broker).await;
    clean(broker, written).await;
}

fn log_offset(sent: &Command) -> i64 {
    sent.ext
        .get("msgId")
        .unwrap()
        .parse::<OffsetId>()
        .unwrap()
        .physical_offset
}

fn numbers(answer: &Command) -> Vec<i64> {
    let number = |message: &MessageView| {
        String::from_utf8_lossy(message.body())
            .trim()
            .parse()
            .unwrap()
    };
    records(answer).iter().map(number).collect()
}

fn long_topic(topic: &str) -> Command {
    super::limits::create(topic).with_ext("attributes", "+reserve.time=720")
}

fn about_queue(code: i32) -> Command {
    Command::request(code)
        .with_ext("topic", "T")
        .with_ext("queueId", "0")
}

fn position(group: &str) -> Command {
    about_queue(QUERY_CONSUMER_OFFSET).with_ext("consumerGroup", group)
}

fn search(time_ms: i64) -> Command {
    about_queue(SEARCH_OFFSET_BY_TIMESTAMP).with_ext("timestamp", &time_ms.to_string())
}

fn reset(time_ms: i64) -> Command {
    about_queue(INVOKE_BROKER_TO_RESET_OFFSET)
        .with_ext("group", "G")
        .with_ext("timestamp", &time_ms.to_string())
        .with_ext("isForce", "true")
}

fn view(at: i64) -> Command {
    Command::request(VIEW_MESSAGE_BY_ID).with_ext("offset", &at.to_string())
}

fn by_key(topic: &str, key: &str, max: i32) -> Command {
    Command::request(QUERY_MESSAGE)
        .with_ext("topic", topic)
        .with_ext("key", key)
        .with_ext("maxNum", &max.to_string())
        .with_ext("beginTimestamp", "0")
        .with_ext("endTimestamp", &i64::MAX.to_string())
}

fn dead_letter(at: i64) -> Command {
    let mut request = send_back(at);
    request.ext.set("delayLevel", "-1");
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_does_not_read_the_archive_while_the_cleaner_works() {
    let scene = Scene::start(&[]).await;
    let status = async || {
        let request = Command::request(GET_ARCHIVE_STATUS).with_ext("topic", "T");
        let answer = scene.broker.call(request).await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        ArchiveStatus::from_json(&answer.body)
            .unwrap()
            .topics
            .remove(0)
    };
    fill(&scene.broker).await;
    until_async("the upload", async || status().await.messages == 50).await;

    // The cleaner deletes the log's files first, and moves the starts of the queues afterwards.
    let log = scene.broker.broker.store.log();
    while log.min_offset().get() <= scene.log_offsets[49] {
        log.delete_oldest_file().unwrap().unwrap();
    }
    scene.objects.set(Condition::Failing);
    assert_eq!(status().await.local_first_ms, None);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_filters_and_receives_cross_the_seam_without_a_gap_or_a_double() {
    let scene = Scene::start(&[]).await;
    assert_eq!(
        scene
            .broker
            .broker
            .store
            .queues()
            .get("T", 0)
            .unwrap()
            .min_offset(),
        40
    );
    assert_eq!(scene.offset(about_queue(GET_MIN_OFFSET)).await, 0);
    assert_eq!(scene.receive(50).await, Vec::from_iter(0..50));
    let scene = scene.restart_with(Condition::Working).await;
    for first in 0..50 {
        assert_eq!(
            scene.drain("T", first, ALL).await,
            Vec::from_iter(first..50)
        );
    }
    assert_eq!(
        scene.drain("T", 0, ("TAG", "tag9")).await,
        [9, 19, 29, 39, 49]
    );
    assert_eq!(
        scene.drain("T", 0, ("SQL92", "n BETWEEN 38 AND 41")).await,
        [38, 39, 40, 41]
    );
    assert_eq!(
        scene
            .found(pull_request("G", "T", 0, ALL).with_ext("maxMsgBytes", "10"))
            .await,
        [0]
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_skipped_between_the_deletion_of_a_log_file_and_of_its_queue_entries() {
    let mut scene = Scene::start(&[]).await;
    let written = end(&scene.broker);
    fill(&scene.broker).await;
    scene.send(50..52).await;
    let store = scene.broker.broker.store.clone();
    let seam = store.reader().tiered_queue("T", 0);
    until_async("the upload", async || {
        store.log_store().flush().unwrap();
        seam.archived() == Some(0..52)
    })
    .await;
    while store.log().min_offset().get() < written {
        store.log().delete_oldest_file().unwrap().unwrap();
    }
    assert_eq!(scene.drain("T", 38, ALL).await, Vec::from_iter(38..52));
    assert_eq!(scene.offset(search(scene.stored_ms(44))).await, 44);
    assert_eq!(scene.receive(52).await, Vec::from_iter(0..52));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_order_keeps_it_across_the_seam() {
    let scene = Scene::start(&["brokerName=broker-a"]).await;
    let mut got = Vec::new();
    while got.len() < 50 {
        let answer = scene
            .broker
            .call(pop("G", "T", &[("order", "true"), ("pollTime", "15000")]))
            .await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        let header: PopMessageResponse = answer.header().unwrap();
        let offsets = numbers(&answer);
        done(
            &scene.broker,
            batch(("G", "T"), (header.pop_time, header.revive_qid), &offsets),
        )
        .await;
        got.extend(offsets);
    }
    assert_eq!(got, Vec::from_iter(0..50));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn times_lead_to_the_same_offsets_as_in_the_log() {
    let scene = Scene::start(&[]).await;
    // The second time, the log has no message of the topic.
    for _ in 0..2 {
        for number in -1..=50 {
            for (later_ms, nearest, lower) in [
                (0, number, number),
                (500, number, number + 1),
                (501, number + 1, number + 1),
            ] {
                let search = || search(scene.stored_ms(number) + later_ms);
                assert_eq!(scene.offset(search()).await, nearest.clamp(0, 49));
                assert_eq!(
                    scene
                        .offset(search().with_ext("boundaryType", "LOWER"))
                        .await,
                    lower.clamp(0, 50)
                );
                assert_eq!(
                    scene
                        .offset(search().with_ext("boundaryType", "UPPER"))
                        .await,
                    number.clamp(0, 49)
                );
            }
        }
        leave_log(&scene.broker).await;
    }
    let earliest = scene
        .broker
        .call(about_queue(GET_EARLIEST_MSG_STORETIME))
        .await;
    assert_eq!(
        earliest.ext.get("timestamp"),
        Some(&*scene.stored_ms(0).to_string())
    );
    scene.receive(50).await;
    done(&scene.broker, reset(scene.stored_ms(17))).await;
    assert_eq!(scene.receive(33).await, Vec::from_iter(17..50));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_ids_find_archived_messages_until_they_are_purged() {
    let scene = Scene::start(&[]).await;
    assert_eq!(
        scene.found(by_key("T", "key3", 32)).await,
        [3, 13, 23, 33, 43]
    );
    assert_eq!(
        scene.found(by_key("T", "all", 12)).await,
        Vec::from_iter(38..50)
    );
    assert_eq!(scene.found(by_key("T", "id12", 1)).await, [12]);
    assert_eq!(scene.found(view(scene.log_offsets[12])).await, [12]);
    for at in [-1, i64::MIN, i64::MAX, scene.log_offsets[12] + 1] {
        assert_eq!(
            scene.broker.call(view(at)).await.remark(),
            format!("can not find message by the offset, {at}")
        );
    }

    done(
        &scene.broker,
        about_queue(PURGE_TOPIC).with_ext("before", &scene.stored_ms(13).to_string()),
    )
    .await;
    assert_eq!(scene.offset(about_queue(GET_MIN_OFFSET)).await, 13);
    assert_eq!(scene.offset(search(0)).await, 13);
    assert_eq!(
        scene.broker.pull("T", 12, ALL).await.code,
        response::PULL_OFFSET_MOVED
    );
    assert_eq!(scene.drain("T", 13, ALL).await, Vec::from_iter(13..50));
    assert_eq!(scene.found(by_key("T", "key2", 32)).await, [22, 32, 42]);
    assert_ne!(scene.broker.call(view(scene.log_offsets[12])).await.code, 0);
    assert_ne!(
        scene
            .broker
            .call(send_back(scene.log_offsets[12]))
            .await
            .code,
        0
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_moves_no_offset_and_ends_no_message_in_flight() {
    let scene = Scene::start(&[]).await;
    scene.receive(1).await;
    let scene = scene.restart_with(Condition::Failing).await;
    scene.pass(2);
    for request in scene.cold_requests() {
        scene.assert_fails(request).await;
    }
    assert_eq!(scene.offset(position("G")).await, 0);
    assert_eq!(scene.offset(about_queue(GET_MIN_OFFSET)).await, 0);
    assert_eq!(scene.drain("T", 40, ALL).await, Vec::from_iter(40..50));
    assert_eq!(scene.offset(search(scene.stored_ms(45))).await, 45);
    assert_eq!(scene.offset(search(scene.stored_ms(-1))).await, 0);
    assert_eq!(scene.found(by_key("T", "id45", 32)).await, [45]);
    assert!(Monitored::trouble(&*scene.broker.broker).is_some());
    scene.end_outage().await;
    assert_eq!(scene.receive(50).await, Vec::from_iter(0..50));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_archive_holds_up_only_its_own_readers() {
    let scene = Scene::start(&["adminConcurrency=1", "brokerName=broker-a"]).await;
    let first = scene
        .broker
        .call(pop("G", "T", &[("maxMsgNums", "1"), ("pollTime", "15000")]))
        .await;
    let first: PopMessageResponse = first.header().unwrap();
    let scene = scene.restart_with(Condition::Stalled).await;
    let requests = (0..5).flat_map(|_| scene.cold_requests());
    let waiting = join_all(requests.map(|request| scene.assert_fails(request)));
    let others = async {
        done(
            &scene.broker,
            batch(("G", "T"), (first.pop_time, first.revive_qid), &[0]),
        )
        .await;
        done(&scene.broker, set_group("Other")).await;
        scene.broker.send("Other", &[], "0").await;
        assert_eq!(scene.found(pull_request("G", "T", 49, ALL)).await, [49]);
    };
    let mut waiting = Box::pin(waiting);
    tokio::select! {
        biased;
        () = scene.assert_fails(view(scene.log_offsets[30])) => panic!("other requests have waited for the archive"),
        _ = &mut waiting => panic!("readers have not waited for the archive"),
        () = others => {}
    }
    // A receive must end with its poll time, because a proxy counts a later answer as the broker's failure.
    assert_eq!(
        scene.broker.call(pop("Other", "T", &[])).await.code,
        POLLING_TIMEOUT
    );
    waiting.await;
    done(
        &scene.broker,
        about_queue(GET_CONSUME_STATS).with_ext("consumerGroup", "G"),
    )
    .await;
    scene.end_outage().await;
    assert_eq!(scene.receive(49).await, Vec::from_iter(1..50));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_pulls_are_limited_and_get_their_messages_when_the_archive_answers() {
    let scene = Scene::start(&["maxHeldPulls=1"])
        .await
        .restart_with(Condition::Stalled)
        .await;
    let pull = async || {
        let answer = scene.broker.pull("T", 5, ALL).await;
        scene.objects.set(Condition::Working);
        answer.code
    };
    let mut codes = join_all([pull(), pull()]).await;
    codes.sort_unstable();
    assert_eq!(codes, [response::SUCCESS, response::SYSTEM_BUSY]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_does_not_replay_the_archive_even_in_an_outage() {
    let mut scene = Scene::start(&[]).await;
    for (group, condition) in [("New", Condition::Working), ("Newer", Condition::Failing)] {
        scene = scene.restart_with(condition).await;
        assert_eq!(
            scene.broker.call(position(group)).await.code,
            response::QUERY_NOT_FOUND
        );
        assert_eq!(
            scene
                .broker
                .call(pop(group, "T", &[("initMode", "1")]))
                .await
                .code,
            POLLING_TIMEOUT
        );
        assert_eq!(scene.offset(position(group)).await, 50);
    }
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archived_messages_are_retried_and_archived_dead_letters_are_replayed() {
    let scene = Scene::start(&[]).await;
    let broker = &scene.broker;
    done(
        broker,
        send_back(scene.log_offsets[3]).with_ext("originTopic", "T"),
    )
    .await;
    done(
        broker,
        send_back(scene.log_offsets[14]).with_ext("originTopic", "Wrong"),
    )
    .await;
    for number in [25, 26, 27] {
        done(broker, dead_letter(scene.log_offsets[number])).await;
    }
    scene.pass(2);
    assert_eq!(scene.drain("%RETRY%G", 0, ALL).await, [3, 14]);
    let letters = |code| Command::request(code).with_ext("group", "G");
    let handle = |offsets, replay| {
        letters(HANDLE_DEAD_LETTERS)
            .with_ext("offsets", offsets)
            .with_ext("replay", replay)
    };
    done(broker, handle("0..1", "false")).await;
    leave_log(broker).await;

    let scene = scene.restart_with(Condition::Failing).await;
    let broker = &scene.broker;
    scene.assert_fails(letters(GET_DEAD_LETTERS)).await;
    // New letters need no archive, not even to tell that one is repeated.
    let local = log_offset(&broker.send("T", &[("UNIQ_KEY", "id50")], "50").await);
    for _ in 0..2 {
        done(broker, dead_letter(local)).await;
        broker.broker.settle().await;
    }
    scene.end_outage().await;
    until_async("the open letters", async || {
        broker.call(letters(GET_DEAD_LETTERS)).await.body == "1..4"
    })
    .await;
    assert_eq!(scene.drain(DEAD, 0, ALL).await, [25, 26, 27, 50]);
    done(broker, handle("0..3", "true")).await;
    scene.pass(2);
    assert_eq!(scene.drain("%RETRY%G", 2, ALL).await, [26, 27]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archived_message_that_is_never_acknowledged_becomes_a_dead_letter() {
    let scene = Scene::start(&[]).await;
    done(&scene.broker, commit("G", "T", 38)).await;
    // The first delivery, and the three retries that `set_group` allows.
    for _ in 0..4 {
        assert_eq!(scene.receive(12).await, Vec::from_iter(38..50));
        scene.pass(2);
    }
    let scene = scene.restart_with(Condition::Working).await;
    // The restarted broker does not know that each has failed alone.
    assert_eq!(scene.receive(12).await, Vec::from_iter(38..50));
    scene.pass(2);
    until_async("the end of all attempts", async || {
        assert_eq!(
            scene.broker.call(pop("G", "T", &[])).await.code,
            POLLING_TIMEOUT
        );
        scene.offset(position("G")).await == 50
    })
    .await;
    let mut dead = scene.drain(DEAD, 0, ALL).await;
    dead.sort_unstable();
    assert_eq!(dead, Vec::from_iter(38..50));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_hold_in_the_archive_and_a_forgotten_location_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let location = format!("archiveLocation={}", folder.path().display());
    let (broker, ann, bob) = rights::start(&[&KEYS[..], &[&location]].concat()).await;
    let topic = rights::BOBS;
    done(&broker, long_topic(topic)).await;
    let at = log_offset(&broker.send(topic, &[("KEYS", "key")], "0").await);
    leave_log(&broker).await;
    let requests = [
        view(at),
        send_back(at),
        by_key(topic, "key", 1),
        pull_request("G", topic, 0, ALL),
    ];
    for request in &requests {
        bob.ok(request.clone()).await;
        ann.is_refused(request.clone(), "AclException").await;
    }
    let broker = broker
        .restart_as(&["archiveLocation=", "deadLetterReserveTime=0"])
        .await;
    let bob = rights::User::of(&broker, "account-bob");
    for request in requests {
        bob.is_refused(request, "no archiveLocation").await;
    }
    broker.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sparse_topic_is_read_for_the_archive_with_exact_lengths() {
    let broker = Harness::start(&[]).await;
    let mut places = Vec::new();
    // Two messages are always near each other in the log.
    for number in 0..40 {
        broker.send("T", &[], "sparse").await;
        let place = super::journal::newest(&broker, "T").await;
        places.push((
            minimq_store::PhysicalOffset(place.start),
            (place.end - place.start) as usize,
        ));
        broker
            .send("Other", &[], &"x".repeat([100, 70_000][number % 2]))
            .await;
    }
    // After a start, no record is in the broker's memory.
    let broker = broker.restart().await;
    let read_bytes = || -> usize {
        let figures = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        figures.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let before = read_bytes();
    let records = broker
        .broker
        .store
        .reader()
        .sparse_records(&places)
        .unwrap();
    let read = read_bytes() - before;
    let wanted: usize = records
        .into_iter()
        .map(|record| record.unwrap().len())
        .sum();
    assert!(
        (wanted..3 * wanted).contains(&read),
        "{read} bytes for {wanted}"
    );
    broker.stop().await;
}
