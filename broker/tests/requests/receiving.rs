//! Receiving and acknowledging single messages, on a clock that the test moves.

mod dead_letters;
mod poison;
mod priorities;
mod proxies;
mod pulled_retries;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest, ConsumeProgress, ReceivedQueues};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ANNOUNCES_TRIALS, BEGIN_TRIAL, MoveQueueOffsetRequest, POLLING_FULL, POLLING_TIMEOUT,
    PopMessageResponse, QUEUE_ENDS_FIELD, ReceiptHandle, STALE,
};
use minimq_protocol::message::MessageView;
use minimq_testkit::wait::until_async;

use super::journal::{commit, delete_topic, done, send_back, set_group};
use super::replication::end;
use super::support::{Harness, consumer, new_client, records, send_request};
use super::timers::{DAY, RETENTION, Time, clean, fill};

/// Asks for up to 32 messages from the beginning, hides them for 1 s and does not wait, unless `fields` say otherwise.
pub(super) fn pop(group: &str, topic: &str, fields: &[(&str, &str)]) -> Command {
    let usual = [
        ("queueId", "-1"),
        ("maxMsgNums", "32"),
        ("invisibleTime", "1000"),
        ("pollTime", "0"),
        ("initMode", "0"),
    ];
    let usual = usual
        .iter()
        .filter(|(name, _)| fields.iter().all(|(given, _)| given != name));
    let request = Command::request(request::POP_MESSAGE)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic);
    usual.chain(fields).fold(request, |request, (name, value)| {
        request.with_ext(name, value)
    })
}

pub(super) fn ack(group: &str, offset: i64, handle: &str) -> Command {
    let request = Command::request(request::ACK_MESSAGE)
        .with_ext("consumerGroup", group)
        .with_ext("topic", "T");
    request
        .with_ext("queueId", "0")
        .with_ext("offset", &offset.to_string())
        .with_ext("extraInfo", handle)
}

/// Changes the invisible time of a message in queue 0 of T.
pub(super) fn change(group: &str, offset: i64, handle: &str, ms: i64) -> Command {
    let mut request = ack(group, offset, handle).with_ext("invisibleTime", &ms.to_string());
    request.code = request::CHANGE_MESSAGE_INVISIBLETIME;
    request
}

/// Acknowledges several messages of one delivery.
pub(super) fn batch(
    (group, topic): (&str, &str),
    (pop_time, revive_qid): (i64, i32),
    offsets: &[i64],
) -> Command {
    let mut item = BatchAck {
        group: group.into(),
        topic: topic.into(),
        pop_time,
        revive_qid,
        ..BatchAck::default()
    };
    item.set_offsets(offsets);
    let body = BatchAckRequest {
        acks: vec![item],
        broker_name: "broker-a".into(),
    };
    Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_wire())
}

/// A delivery to group G.
struct Got {
    message: MessageView,
    handle: String,
}

impl Got {
    fn ack(&self) -> Command {
        self.about(ack("G", self.message.queue_offset(), &self.handle))
    }

    fn change(&self, ms: i64) -> Command {
        self.about(change("G", self.message.queue_offset(), &self.handle, ms))
    }

    fn reject(&self) -> Command {
        self.change(0).with_ext("outcome", "reject")
    }

    /// Points a request at the topic and the queue of this message.
    fn about(&self, mut request: Command) -> Command {
        request.ext.set("topic", self.message.topic());
        request
            .ext
            .set("queueId", &self.message.queue_id().to_string());
        request
    }
}

fn got(answer: &Command) -> Vec<Got> {
    assert!(
        [0, POLLING_TIMEOUT].contains(&answer.code),
        "{}: {}",
        answer.code,
        answer.remark()
    );
    let PopMessageResponse {
        pop_time,
        invisible_time,
        revive_qid,
        ..
    } = answer.header().unwrap();
    let one = |message: MessageView| {
        let (queue_id, offset) = (message.queue_id(), message.queue_offset());
        let handle = ReceiptHandle {
            pop_time,
            invisible_time,
            revive_qid,
            broker_name: "broker-a",
            queue_id,
            offset,
        };
        Got {
            handle: handle.to_string(),
            message,
        }
    };
    let mut all = Vec::from_iter(records(answer).into_iter().map(one));
    all.sort_by_key(|one| one.message.queue_offset());
    all
}

/// Each body, followed by its number of failed deliveries.
fn texts(all: &[Got]) -> Vec<String> {
    let text = |one: &Got| {
        format!(
            "{}{}",
            String::from_utf8_lossy(one.message.body()),
            one.message.reconsume_times()
        )
    };
    all.iter().map(text).collect()
}

struct Scene {
    broker: Harness,
    time: Time,
}

impl Scene {
    /// Each message has its first letter as tag and message group.
    async fn with(settings: &[&str], bodies: &[&str]) -> Self {
        let time = Time::new();
        let broker = time
            .broker(&[&["brokerName=broker-a"], settings].concat())
            .await;
        broker.create_topic("T", 1).await;
        let scene = Self { broker, time };
        for body in bodies {
            scene.send(body).await;
        }
        scene
    }

    async fn send(&self, body: &str) {
        self.broker
            .send(
                "T",
                &[
                    ("TAGS", &body[..1]),
                    ("__SHARDINGKEY", &body[..1]),
                    ("UNIQ_KEY", body),
                ],
                body,
            )
            .await;
        self.broker.broker.settle().await;
    }

    /// What G gets so many ms after the start.
    async fn at(&self, ms: i64, fields: &[(&str, &str)]) -> Vec<Got> {
        self.time.manual.set_ms(self.time.start + ms);
        got(&self.broker.call(pop("G", "T", fields)).await)
    }

    /// Asserts that a request succeeds, and that its handle is not stale.
    async fn done(&self, request: Command) {
        let answer = self.broker.call(request).await;
        assert_eq!(
            (answer.code, answer.ext.get(STALE)),
            (0, None),
            "{}",
            answer.remark()
        );
    }

    /// Creates or changes G with these JSON fields.
    async fn group(&self, fields: &str) {
        let body = format!(r#"{{"groupName":"G",{fields}}}"#);
        self.done(Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body))
            .await;
    }

    fn offset(&self) -> Option<i64> {
        self.broker.broker.offsets.get("G", "T", 0)
    }

    async fn dead_letters(&self) -> Vec<MessageView> {
        self.broker.broker.settle().await;
        self.broker.messages("%DLQ%G", 0).await
    }

    /// What G gets from a topic now.
    async fn of(&self, topic: &str, fields: &[(&str, &str)]) -> Vec<Got> {
        got(&self.broker.call(pop("G", topic, fields)).await)
    }

    /// Moves the clock until the retry topic has had so many messages.
    async fn retries_arrive(&self, count: i64) {
        until_async("the retries", async || {
            let broker = &self.broker.broker;
            self.time.manual.set_ms(broker.clock.now_ms() + 1000);
            broker.settle().await;
            broker.store.reader().max_offset(RETRY, 0).get() == count
        })
        .await;
    }

    async fn replay(&self, offsets: &str) {
        let request = Command::request(request::HANDLE_DEAD_LETTERS).with_ext("group", "G");
        self.done(
            request
                .with_ext("offsets", offsets)
                .with_ext("replay", "true"),
        )
        .await;
    }

    async fn lag(&self) -> i64 {
        let request = Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", "G");
        let progress = ConsumeProgress::from_json(&self.broker.call(request).await.body).unwrap();
        let queues = progress.offset_table.values();
        queues
            .map(|queue| queue.broker_offset - queue.consumer_offset)
            .sum()
    }
}

const RETRY: &str = "%RETRY%G";
const NONE: [&str; 0] = [];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_acknowledged_comes_again_at_its_time_also_after_a_crash() {
    let scene = Scene::with(&[], &["a", "b", "c", "d"]).await;
    let first = scene.at(0, &[("maxMsgNums", "3")]).await;
    assert_eq!(texts(&first), ["a0", "b0", "c0"]);
    for _ in 0..2 {
        scene.done(first[1].ack()).await;
    }
    scene.done(first[2].change(5000)).await;
    let asked = |code| Command::request(code).with_ext("consumerGroup", "G");
    let queues = ReceivedQueues::from_json(
        &scene
            .broker
            .call(asked(request::GET_RECEIVED_QUEUES))
            .await
            .body,
    )
    .unwrap()
    .queues;
    assert_eq!(
        (
            queues[0].waiting,
            queues[0].in_flight,
            queues[0].oldest_offset
        ),
        (1, 2, 0)
    );
    assert_eq!(
        queues[0].oldest_timestamp,
        first[0].message.store_timestamp()
    );
    let progress = ConsumeProgress::from_json(
        &scene
            .broker
            .call(asked(request::GET_CONSUME_STATS))
            .await
            .body,
    )
    .unwrap();
    let progress = progress.offset_table.into_values().next().unwrap();
    assert_eq!(
        (
            progress.broker_offset - progress.consumer_offset,
            progress.pull_offset - progress.consumer_offset
        ),
        (3, 2)
    );
    assert_eq!(scene.offset(), Some(0));

    let Scene { broker, time } = scene;
    let scene = Scene {
        broker: time
            .broker_in(broker.copy_of_store(), &["brokerName=broker-a"])
            .await,
        time,
    };
    broker.stop().await;
    let last = scene.at(1000, &[]).await;
    assert_eq!(texts(&last), ["d0"]);
    scene.done(last[0].ack()).await;
    let again = scene.at(1001, &[]).await;
    assert_eq!(texts(&again), ["a1"]);
    scene.done(again[0].ack()).await;
    assert_eq!(
        (texts(&scene.at(5000, &[]).await), scene.offset()),
        (vec![], Some(2))
    );
    // This acknowledgement comes after the invisible time, with the handle from before the change. It still counts,
    // because the message has not been delivered again.
    scene.time.manual.set_ms(scene.time.start + 9000);
    scene.done(first[2].ack()).await;
    assert_eq!(
        (texts(&scene.at(99_000, &[]).await), scene.offset()),
        (vec![], Some(4))
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_foreign_and_damaged_handles_get_a_clear_answer_and_change_nothing() {
    let scene = Scene::with(&[], &["a", "b"]).await;
    let (first, second) = (scene.at(0, &[]).await, scene.at(1001, &[]).await);
    scene.broker.call(pop("Other", "T", &[])).await;
    scene.done(second[1].ack()).await;
    let handle = &second[0].handle;
    for (request, code, named) in [
        (first[0].ack(), response::SUCCESS, "handed out again"),
        (first[0].change(0), response::NO_MESSAGE, "handed out again"),
        (second[1].change(0), response::NO_MESSAGE, "is acknowledged"),
        (
            ack("Other", 0, handle),
            response::MESSAGE_ILLEGAL,
            "not one of group Other",
        ),
        (
            ack("G", 0, &handle.replace("broker-a", "broker-b")),
            response::MESSAGE_ILLEGAL,
            "not one of broker-a",
        ),
        (
            ack("G", 1, handle),
            response::MESSAGE_ILLEGAL,
            "another message",
        ),
        (
            ack("G", 0, &handle[..10]),
            response::MESSAGE_ILLEGAL,
            "damaged",
        ),
        (
            // A handle ends with its offset, so this one is for offset 7.
            ack("G", 7, &format!("{}7", handle.strip_suffix('0').unwrap())),
            response::NO_MESSAGE,
            "not in flight",
        ),
        (
            second[0].change(1 << 40),
            response::INVALID_PARAMETER,
            "invisibleTime",
        ),
        (
            pop("G", "T", &[("maxMsgNums", "33")]),
            response::INVALID_PARAMETER,
            "maxMsgNums",
        ),
        (
            pop("G", "T", &[("fetchAhead", "257")]),
            response::INVALID_PARAMETER,
            "fetchAhead",
        ),
        (
            pop("G", "T", &[("queueId", "1")]),
            response::INVALID_PARAMETER,
            "1 queues",
        ),
        (
            pop("G", "T", &[("expType", "SQL92"), ("exp", "a >")]),
            response::SUBSCRIPTION_PARSE_FAILED,
            "parse",
        ),
    ] {
        let answer = scene.broker.call(request).await;
        assert!(
            answer.code == code && answer.remark().contains(named),
            "{named}: {} {}",
            answer.code,
            answer.remark()
        );
    }
    assert_eq!(texts(&scene.at(2002, &[]).await), ["a2"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handle_from_a_clock_that_was_ahead_ends_no_message_of_a_recreated_topic() {
    for (step_ms, pause_ms) in [(500, 0), (500, 700), (5_000, 6_000)] {
        let scene = Scene::with(&[], &["old"]).await;
        let old = scene.at(0, &[]).await;
        scene.done(delete_topic("T")).await;
        scene.time.manual.step_ms(-step_ms);
        scene.broker.create_topic("T", 1).await;
        scene.send("new").await;
        let new = got(&scene.broker.call(pop("G", "T", &[])).await);
        assert_eq!(texts(&new), ["new0"]);
        scene.time.manual.step_ms(pause_ms);
        let answer = scene.broker.call(old[0].ack()).await;
        assert_eq!(answer.code, response::NO_MESSAGE, "{step_ms}");
        assert_eq!(texts(&scene.at(10_000, &[]).await), ["new1"]);
        scene.broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_handle_tells_the_due_time_and_holds_when_the_clock_goes_back() {
    let scene = Scene::with(&[], &["a"]).await;
    let delivered = scene.at(0, &[]).await;
    let first = ReceiptHandle::parse(&delivered[0].handle).unwrap();
    scene.time.manual.step_ms(600);
    let answer = scene.broker.call(delivered[0].change(2_000)).await;
    let header: PopMessageResponse<'_> = answer.header().unwrap();
    assert_eq!(
        header.pop_time + header.invisible_time,
        first.pop_time + 2_600
    );

    let renewed = ReceiptHandle {
        pop_time: header.pop_time,
        invisible_time: header.invisible_time,
        ..first
    };
    scene.time.manual.step_ms(-500);
    scene.done(ack("G", 0, &renewed.to_string())).await;
    assert_eq!(texts(&scene.at(10_000, &[]).await), NONE);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_ends_exactly_its_messages_and_an_idle_group_writes_nothing() {
    let scene = Scene::with(&[], &["a", "b", "c"]).await;
    let all = scene.at(0, &[]).await;
    let handle = ReceiptHandle::parse(&all[0].handle).unwrap();
    scene
        .done(batch(
            ("G", "T"),
            (handle.pop_time, handle.revive_qid),
            &[0, 2],
        ))
        .await;
    let before = end(&scene.broker);
    assert_eq!(texts(&scene.at(0, &[("pollTime", "600")]).await), NONE);
    assert_eq!(end(&scene.broker), before);
    assert_eq!(texts(&scene.at(1001, &[]).await), ["b1"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_follow_the_policy_and_the_last_attempt_makes_a_dead_letter() {
    let scene = Scene::with(&[], &["a", "b"]).await;
    scene.group(concat!(
        r#""retryMaxTimes":2,"#,
        r#""groupRetryPolicy":{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":2000,"multiplier":3}}"#,
    )).await;
    let fail = |one: &Got| {
        one.change(-1)
            .with_ext("outcome", "retry")
            .with_ext(minimq_protocol::header::LAST_ERROR, "no stock")
    };
    let first = scene.at(0, &[]).await;
    scene.done(fail(&first[0])).await;
    scene
        .done(first[1].change(0).with_ext("suspend", "true"))
        .await;
    for (ms, wanted) in [(1, "b0"), (1002, "b1")] {
        assert_eq!(texts(&scene.at(ms, &[]).await), [wanted]);
    }
    // The last attempt after two silent ones is a trial, and so has an answer of its own.
    let second = scene.at(2003, &[]).await;
    assert_eq!(texts(&second), ["a1"]);
    assert_eq!(texts(&scene.at(2003, &[]).await), ["b2"]);
    // The second retry waits three times as long as the first: 6 s.
    scene.done(fail(&second[0])).await;
    assert_eq!(texts(&scene.at(8003, &[]).await), NONE);
    let third = scene.at(8004, &[]).await;
    assert_eq!(texts(&third), ["a2"]);
    scene.done(fail(&third[0])).await;
    let letters = scene.dead_letters().await;
    for (letter, (id, why)) in letters
        .iter()
        .zip([("b", "in 3 attempts"), ("a", "no stock")])
    {
        let property = |name| letter.properties().get(name).unwrap();
        assert_eq!(
            (
                letter.reconsume_times(),
                property("DLQ_ORIGIN_MESSAGE_ID"),
                property("RETRY_TOPIC")
            ),
            (3, id, "T")
        );
        assert!(property("LAST_ERROR").contains(why));
    }
    assert_eq!(
        (
            letters.len(),
            texts(&scene.at(1 << 30, &[]).await),
            scene.offset()
        ),
        (2, vec![], Some(2))
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_ends_the_receipt_also_after_a_restart() {
    let mut scene = Scene::with(&[], &["a"]).await;
    let first = scene.at(0, &[]).await.remove(0);
    let retry = |ms| first.change(ms).with_ext("outcome", "retry");
    scene.done(retry(5000)).await;
    for _ in 0..2 {
        for late in [first.change(1), retry(1), first.reject()] {
            assert_eq!(scene.broker.call(late).await.code, response::NO_MESSAGE);
        }
        assert!(scene.broker.call(first.ack()).await.ext.contains(STALE));
        scene.broker = scene.broker.restart().await;
    }
    assert_eq!(texts(&scene.at(5000, &[]).await), NONE);
    assert_eq!(texts(&scene.at(5001, &[]).await), ["a1"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_skipped_message_keeps_its_attempts_and_a_reader_of_its_letter_starts_afresh() {
    let scene = Scene::with(&[], &["a"]).await;
    for round in 0..3 {
        scene.at(round * 1001, &[]).await;
    }
    let skip = MoveQueueOffsetRequest {
        group: "G",
        topic: "T",
        queue_id: 0,
        from: 0,
        to: 1,
        dead_letter: true,
    };
    scene
        .done(Command::request_with(request::MOVE_QUEUE_OFFSET, &skip))
        .await;
    let letter = scene.dead_letters().await.remove(0);
    assert_eq!(letter.reconsume_times(), 3);

    for wanted in ["a0", "a1"] {
        let request = pop("Repair", "%DLQ%G", &[("maxReconsumeTimes", "1")]);
        assert_eq!(texts(&got(&scene.broker.call(request).await)), [wanted]);
        scene.time.manual.step_ms(1001);
    }
    // A group that pulls gets its retry too.
    let mut failure = send_back(letter.physical_offset()).with_ext("maxReconsumeTimes", "1");
    failure.ext.set("group", "Puller");
    scene.done(failure).await;
    assert!(!scene.broker.broker.topics.contains("%DLQ%Puller"));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_order_a_failing_message_holds_up_only_its_message_group() {
    let mut scene = Scene::with(&[], &["a1-", "a2-", "b1-", "a3-", "b2-"]).await;
    scene
        .group(r#""consumeMessageOrderly":true,"retryMaxTimes":1"#)
        .await;
    let lost = scene.at(0, &[("attemptId", "x")]).await;
    assert_eq!(texts(&lost), ["a1-0", "b1-0"]);
    assert_eq!(texts(&scene.at(1, &[]).await), NONE);
    let first = scene.at(1, &[("attemptId", "x")]).await;
    assert_eq!(texts(&first), texts(&lost));
    scene.done(first[1].ack()).await;
    scene.broker = scene.broker.restart().await;
    let next = scene.at(2, &[]).await;
    assert_eq!(texts(&next), ["b2-0"]);
    scene.done(next[0].ack()).await;
    assert_eq!(texts(&scene.at(1002, &[]).await), ["a1-1"]);
    assert_eq!(texts(&scene.at(2003, &[]).await), ["a2-0"]);
    assert_eq!(scene.dead_letters().await[0].body(), b"a1-");
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_gets_a_match_from_any_queue_and_behind_many_others() {
    let scene = Scene::with(&[], &[]).await;
    scene.broker.create_topic("T", 4).await;
    let waits = pop(
        "G",
        "T",
        &[("pollTime", "60000"), ("exp", "m"), ("expType", "TAG")],
    );
    let (answer, ()) = tokio::join!(scene.broker.call(waits), async {
        // On a busy machine, 900 round trips can outlast the time limit of the waiting request.
        for _ in 0..18 {
            join_all((0..50).map(|_| scene.broker.send("T", &[("TAGS", "other")], "x"))).await;
        }
        scene
            .broker
            .send(
                "T",
                &[("TAGS", "m"), ("POP_CK", "of a forwarded message")],
                "match",
            )
            .await;
    });
    let found = got(&answer);
    assert_eq!(
        (texts(&found), found[0].message.properties().get("POP_CK")),
        (vec!["match0".into()], None)
    );
    assert_eq!(answer.ext.get("msgOffsetInfo"), Some("0 0 900"));
    let late = scene
        .broker
        .call(pop(
            "Late",
            "T",
            &[
                ("expType", "SQL92"),
                ("exp", "TAGS = 'm'"),
                ("pollTime", "60000"),
            ],
        ))
        .await;
    assert_eq!(texts(&got(&late)), ["match0"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_renewed_while_their_consumer_lives() {
    let scene = Scene::with(&[], &["a"]).await;
    let (consumer, _) = new_client();
    let call = async |request| {
        consumer
            .call(
                &scene.broker.addr,
                request,
                std::time::Duration::from_secs(20),
            )
            .await
            .unwrap()
    };
    assert_eq!(
        texts(&got(&call(pop("G", "T", &[("autoRenew", "true")])).await)),
        ["a0"]
    );
    for ms in [1001, 25_000, 50_000] {
        assert_eq!(texts(&scene.at(ms, &[]).await), NONE);
    }
    consumer.close_all();
    // Its last renewal would end at 70,000.
    let mut ms = 50_000;
    let again = until_async("the message", async || {
        ms += 100;
        scene.at(ms, &[("pollTime", "50")]).await.pop()
    });
    assert_eq!(texts(&[again.await]), ["a1"]);
    assert!(ms < 70_000);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_its_limit_a_group_gets_only_what_comes_again() {
    let scene = Scene::with(&["maxInFlightPerGroup=2"], &["a", "b", "c"]).await;
    assert_eq!(texts(&scene.at(0, &[]).await), ["a0", "b0"]);
    let refused = scene
        .broker
        .call(pop("G", "T", &[("pollTime", "60000")]))
        .await;
    assert!(
        refused.code == POLLING_FULL && refused.remark().contains("maxInFlightPerGroup"),
        "{}",
        refused.remark()
    );
    let again = scene.at(1001, &[]).await;
    assert_eq!(texts(&again), ["a1", "b1"]);
    scene.done(again[0].ack()).await;
    assert_eq!(texts(&scene.at(1001, &[]).await), ["c0"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_changes_between_pulling_and_receiving_and_is_reset() {
    let mut scene = Scene::with(&[], &["a", "b", "c", "d"]).await;
    done(&scene.broker, commit("G", "T", 1)).await;
    let first = scene.at(0, &[]).await;
    assert_eq!(texts(&first), ["b0", "c0", "d0"]);
    scene.done(first[1].ack()).await;
    assert_eq!(scene.offset(), Some(1));
    // A member pulls again. What was in flight must not take the offset back, also not from a snapshot.
    done(&scene.broker, commit("G", "T", 3)).await;
    assert_eq!(
        scene.broker.call(first[0].ack()).await.code,
        response::NO_MESSAGE
    );
    scene.broker = scene.broker.restart().await;
    assert_eq!(texts(&scene.at(1, &[]).await), ["d0"]);
    let reset = Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with_ext("topic", "T")
        .with_ext("group", "G");
    scene
        .done(reset.with_ext("timestamp", "0").with_ext("isForce", "true"))
        .await;
    assert_eq!(texts(&scene.at(2, &[]).await), ["a0", "b0", "c0", "d0"]);
    scene.done(delete_topic("T")).await;
    scene.send("new").await;
    assert_eq!(texts(&scene.at(9000, &[("initMode", "1")]).await), ["new0"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_in_flight_that_retention_deletes_no_longer_holds_the_offset() {
    let scene = Scene::with(&RETENTION, &["a"]).await;
    assert_eq!(texts(&scene.at(0, &[]).await), ["a0"]);
    let (written, later) = (end(&scene.broker), 4 * DAY);
    fill(&scene.broker).await;
    scene.time.manual.set_ms(scene.time.start + later);
    clean(&scene.broker, written).await;
    scene.send("b").await;
    assert_eq!(
        (texts(&scene.at(later, &[]).await), scene.offset()),
        (vec!["b0".into()], Some(1))
    );
    scene.broker.stop().await;
}

/// RocketMQ joins group and topic to the name of a retry topic, which may be too long, or be that of another pair.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_and_similar_names_keep_their_own_retries() {
    let scene = Scene::with(&[], &[]).await;
    let (group, topic) = ("g".repeat(120), "t".repeat(127));
    let pairs = [("a_b", "c"), ("a", "b_c"), (&*group, &*topic)];
    for (_, topic) in pairs {
        scene.broker.create_topic(topic, 1).await;
        scene.broker.send(topic, &[], topic).await;
    }
    scene.broker.broker.settle().await;
    for attempt in 0..2 {
        scene.time.manual.set_ms(scene.time.start + attempt * 2000);
        for (group, topic) in pairs {
            let answer = scene.broker.call(pop(group, topic, &[])).await;
            assert_eq!(texts(&got(&answer)), [format!("{topic}{attempt}")]);
        }
    }
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_first_request_begins_where_the_queues_ended_at_the_start() {
    let scene = Scene::with(&["accessMessageInMemoryMaxRatio=0"], &["a", "b", "c"]).await;
    let first = async |group, ends| {
        let fields = [("initMode", "1"), (QUEUE_ENDS_FIELD, ends)];
        scene.broker.call(pop(group, "T", &fields)).await
    };
    assert_eq!(texts(&got(&first("G", "1").await)), ["b0", "c0"]);
    assert_eq!(first("Ahead", "9").await.code, POLLING_TIMEOUT);
    scene.send("d").await;
    assert_eq!(texts(&got(&first("Ahead", "0").await)), ["d0"]);
    let refusal = first("Wrong", "1;2").await;
    assert_eq!(refusal.code, response::INVALID_PARAMETER);
    assert!(refusal.remark().contains(QUEUE_ENDS_FIELD));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_beyond_the_end_of_a_queue_skips_nothing() {
    let scene = Scene::with(&[], &["a", "b", "c"]).await;
    scene.done(commit("G", "T", i64::MAX)).await;
    assert_eq!(texts(&scene.at(0, &[]).await), ["a0", "b0", "c0"]);

    // The queue begins again under the messages in flight, as in a store whose queues were cleaned by an earlier
    // release.
    let store = &scene.broker.broker.store;
    store
        .delete_topic_below("T", store.log().max_offset())
        .unwrap();
    scene.send("d").await;
    let new = scene.at(0, &[]).await;
    assert_eq!(texts(&new), ["d0"]);
    scene.done(new[0].ack()).await;
    assert_eq!(
        (texts(&scene.at(9000, &[]).await), scene.lag().await),
        (vec![], 0)
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_the_broker_counts_what_all_groups_have_in_flight() {
    let mut scene = Scene::with(&["maxInFlight=4"], &["a", "b", "c"]).await;
    let receive = async |scene: &Scene, group| scene.broker.call(pop(group, "T", &[])).await;
    let first = scene.at(0, &[]).await;
    assert_eq!(texts(&got(&receive(&scene, "H").await)), ["a0"]);
    scene.broker = scene.broker.restart().await;
    let refused = receive(&scene, "H").await;
    assert_eq!(refused.code, POLLING_FULL);
    assert!(refused.remark().ends_with("raise maxInFlight"));
    let figures = Command::request(request::GET_RECEIVED_QUEUES).with_ext("consumerGroup", "H");
    let figures = ReceivedQueues::from_json(&scene.broker.call(figures).await.body).unwrap();
    assert!(figures.queues[0].at_limit);

    scene.done(first[0].ack()).await;
    assert_eq!(texts(&got(&receive(&scene, "H").await)), ["b0"]);
    let delete = Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_ext("groupName", "H");
    scene.done(delete.with_ext("removeOffset", "true")).await;
    assert_eq!(texts(&got(&receive(&scene, "I").await)), ["a0", "b0"]);
    scene.done(delete_topic("T")).await;
    for body in ["d", "e", "f", "g", "h"] {
        scene.send(body).await;
    }
    assert_eq!(scene.at(0, &[]).await.len(), 4);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_queues_of_a_backlog_are_served_in_turn_whatever_is_refused_between() {
    let broker = Harness::start(&["brokerName=broker-a", "maxInFlightPerGroup=1"]).await;
    broker.create_topic("T", 4).await;
    for number in 0..16 {
        let send = send_request("T", &[], "x").with_ext("queueId", &(number % 4).to_string());
        done(&broker, send).await;
    }
    broker.broker.settle().await;
    // Renewing keeps the group's worker alive between the requests.
    let one = pop(
        "G",
        "T",
        &[
            ("maxMsgNums", "1"),
            ("invisibleTime", "600000"),
            ("autoRenew", "true"),
        ],
    );
    for number in 0..16 {
        let delivery = got(&broker.call(one.clone()).await).remove(0);
        assert_eq!(delivery.message.queue_offset(), number / 4);
        assert_eq!(broker.call(one.clone()).await.code, POLLING_FULL);
        done(&broker, delivery.ack()).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_fetches_ahead_gets_more_than_32_messages_at_once() {
    let scene = Scene::with(&[], &["a"; 50]).await;
    assert_eq!(scene.at(0, &[("fetchAhead", "40")]).await.len(), 40);
    scene.broker.stop().await;
}
