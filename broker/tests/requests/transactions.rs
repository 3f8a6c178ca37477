//! Transactions: their ends, checks of undecided ones, restarts.

use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CheckTransactionStateRequest, EndTransactionRequest, QueryMessageRequest,
    ResumeCheckHalfMessageRequest, SendMessageResponse, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK,
    TRANSACTION_UNKNOWN,
};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::sys_flag::message as message_flag;
use minimq_protocol::report::remains::{Remains, RemainsKind, RemainsQuery};
use minimq_protocol::{Command, name};
use minimq_testkit::wait::until_async;

use super::support::Harness;

pub(crate) const TX: &str = "TX";
pub(crate) const GROUP: &str = "TXG";

/// A half message as its producer knows it.
pub(crate) struct Half {
    pub(crate) queue_offset: i64,
    pub(crate) physical: i64,
}

pub(crate) async fn half(broker: &Harness, more: &[(&str, &str)]) -> Half {
    let mut properties = vec![
        ("TRAN_MSG", "true"),
        ("PGROUP", GROUP),
        ("UNIQ_KEY", "U1"),
        ("KEYS", "k1"),
    ];
    properties.extend_from_slice(more);
    Half::of(&broker.send(TX, &properties, "half body").await)
}

impl Half {
    /// Reads it from the answer to its send.
    pub(crate) fn of(answer: &Command) -> Self {
        let header: SendMessageResponse<'_> = answer.header().unwrap();
        let id: OffsetId = header.msg_id.parse().unwrap();
        Self {
            queue_offset: header.queue_offset,
            physical: id.physical_offset,
        }
    }
}

pub(crate) fn end(half: &Half, group: &str, how: i32) -> Command {
    let header = EndTransactionRequest {
        producer_group: group,
        tran_state_table_offset: half.queue_offset,
        commit_log_offset: half.physical,
        commit_or_rollback: how,
        from_transaction_check: false,
        msg_id: "U1",
        transaction_id: Some("U1"),
        bname: None,
    };
    Command::request_with(request::END_TRANSACTION, &header)
}

pub(crate) async fn start(settings: &[&str]) -> Harness {
    let broker = Harness::start(settings).await;
    broker.create_topic(TX, 1).await;
    broker
}

/// The end offset of queue 0.
pub(crate) fn max(broker: &Harness, topic: &str) -> i64 {
    broker.broker.store.reader().max_offset(topic, 0).get()
}

/// Waits for the message at this offset of queue 0.
pub(crate) async fn arrived(broker: &Harness, topic: &str, offset: i64) -> MessageView {
    until_async("the message", async || max(broker, topic) > offset).await;
    broker
        .messages(topic, offset)
        .await
        .into_iter()
        .next()
        .expect("a message")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ending_a_transaction_needs_group_queue_offset_and_log_offset_of_the_half_message() {
    let broker = start(&[]).await;
    let sent = half(&broker, &[]).await;
    let shifted = |queue, physical| Half {
        queue_offset: sent.queue_offset + queue,
        physical: sent.physical + physical,
    };
    for (wrong, group, remark) in [
        (shifted(0, 0), "OTHER", "The producer group wrong"),
        (
            shifted(1, 0),
            GROUP,
            "The transaction state table offset wrong",
        ),
        (
            shifted(0, 1),
            GROUP,
            "Find prepared transaction message failed",
        ),
        (
            shifted(0, 1 << 40),
            GROUP,
            "Find prepared transaction message failed",
        ),
        (
            shifted(0, -1 - sent.physical),
            GROUP,
            "Find prepared transaction message failed",
        ),
    ] {
        for how in [TRANSACTION_COMMIT, TRANSACTION_ROLLBACK] {
            let answer = broker.call(end(&wrong, group, how)).await;
            assert_eq!(answer.code, response::SYSTEM_ERROR);
            assert!(answer.remark().starts_with(remark), "{}", answer.remark());
        }
    }
    // Nothing is answered to "unknown": the answer that comes next is that of the next request.
    let connection = broker.client.connection(&broker.addr).unwrap();
    let unknown = connection
        .start_call(
            end(&sent, GROUP, TRANSACTION_UNKNOWN),
            super::support::TIMEOUT,
        )
        .unwrap();
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    assert_eq!(connection.calls(), 1, "only the undecided one waits");
    drop(unknown);

    let plain = broker.send(TX, &[("PGROUP", GROUP)], "no half").await;
    let header: SendMessageResponse<'_> = plain.header().unwrap();
    let id: OffsetId = header.msg_id.parse().unwrap();
    let ordinary = Half {
        queue_offset: header.queue_offset,
        physical: id.physical_offset,
    };
    let answer = broker.call(end(&ordinary, GROUP, TRANSACTION_COMMIT)).await;
    assert_eq!(
        answer.code,
        response::SYSTEM_ERROR,
        "an ordinary message is no half message"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_message_is_invisible_until_it_is_committed_and_keeps_its_fields() {
    let broker = start(&[]).await;
    let (sent, rolled_back) = (half(&broker, &[("a", "b")]).await, half(&broker, &[]).await);
    assert_eq!(
        broker
            .call(end(&rolled_back, GROUP, TRANSACTION_ROLLBACK))
            .await
            .code,
        0
    );
    let before = broker.pull(TX, 0, ("TAG", "*")).await;
    assert_eq!(
        (before.code, max(&broker, TX)),
        (response::PULL_NOT_FOUND, 0)
    );

    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    let message = arrived(&broker, TX, 0).await;
    assert_eq!(
        (
            message.queue_offset(),
            message.sys_flag() & message_flag::TRANSACTION_MASK,
            message.flag()
        ),
        (0, message_flag::TRANSACTION_COMMIT, 7)
    );
    assert_eq!(message.prepared_transaction_offset(), sent.physical);
    assert_eq!(message.body(), b"half body");
    assert!(message.born_timestamp() <= message.store_timestamp());
    let properties = message.properties();
    assert_eq!(properties.get("a"), Some("b"));
    assert_eq!(message.keys(), Some("k1"));
    assert_eq!(message.unique_key(), Some("U1"));
    assert_eq!(max(&broker, TX), 1, "the one rolled back never comes");

    let query = QueryMessageRequest {
        topic: TX,
        key: "U1",
        max_num: 1,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
        unique_key_query: Some(true),
    };
    until_async("the index", async || {
        let query = Command::request_with(request::QUERY_MESSAGE, &query);
        broker.call(query).await.code == 0
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_level_takes_effect_at_the_commit() {
    let broker = start(&["messageDelayLevel=1s 2s"]).await;
    let sent = half(&broker, &[("DELAY", "99")]).await;
    assert_eq!(max(&broker, name::SCHEDULE_TOPIC), 0);
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    until_async("its delay queue", async || {
        broker
            .broker
            .store
            .reader()
            .max_offset(name::SCHEDULE_TOPIC, 1)
            .get()
            == 1
    })
    .await;
    let message = arrived(&broker, TX, 0).await;
    assert_eq!(message.body(), b"half body");
    broker.stop().await;
}

pub(crate) const QUICK: [&str; 3] = [
    "transactionCheckInterval=100",
    "transactionTimeOut=0",
    "transactionCheckMax=2",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undecided_message_is_checked_and_the_answer_ends_its_newest_copy() {
    let broker = start(&["transactionCheckInterval=1000", "transactionTimeOut=0"]).await;
    broker.register_producer(GROUP, "producer-1").await;
    half(&broker, &[]).await;
    until_async("a question", async || {
        !broker
            .received
            .of_code(request::CHECK_TRANSACTION_STATE)
            .is_empty()
    })
    .await;
    let question = broker
        .received
        .of_code(request::CHECK_TRANSACTION_STATE)
        .remove(0);
    let header: CheckTransactionStateRequest<'_> = question.header().unwrap();
    assert_eq!(
        (header.msg_id, header.transaction_id),
        (Some("U1"), Some("U1"))
    );
    let asked = MessageView::parse(question.body.clone()).unwrap();
    assert_eq!((asked.topic(), asked.queue_id()), (TX, 0));
    assert_eq!(asked.physical_offset(), header.commit_log_offset);
    assert_eq!(
        asked.properties().get(property::TRANSACTION_CHECK_TIMES),
        Some("1")
    );
    let copy = Half {
        queue_offset: header.tran_state_table_offset,
        physical: header.commit_log_offset,
    };
    let answer = broker.call(end(&copy, GROUP, TRANSACTION_COMMIT)).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");

    // It is done with: once the round has passed the copy, nobody is asked any more.
    let offsets = &broker.broker.offsets;
    until_async("the round to pass it", async || {
        let done = offsets.get(name::TRANS_CONSUMER_GROUP, name::TRANS_HALF_TOPIC, 0);
        done == Some(max(&broker, name::TRANS_HALF_TOPIC))
    })
    .await;
    let asked = broker
        .received
        .of_code(request::CHECK_TRANSACTION_STATE)
        .len();
    let halves = max(&broker, name::TRANS_HALF_TOPIC);
    let op_end = max(&broker, name::TRANS_OP_HALF_TOPIC);
    until_async("the op queue to be passed", async || {
        offsets.get(name::TRANS_CONSUMER_GROUP, name::TRANS_OP_HALF_TOPIC, 0) == Some(op_end)
    })
    .await;
    assert_eq!(max(&broker, name::TRANS_HALF_TOPIC), halves);
    assert_eq!(
        broker
            .received
            .of_code(request::CHECK_TRANSACTION_STATE)
            .len(),
        asked
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undecided_message_is_discarded_and_can_be_resumed() {
    let broker = start(&QUICK).await;
    broker.register_producer(GROUP, "producer-1").await;
    half(&broker, &[]).await;
    let aside = arrived(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC, 0).await;
    assert_eq!(aside.body(), b"half body");
    assert_eq!(
        aside.properties().get(property::TRANSACTION_CHECK_TIMES),
        Some("2")
    );

    let resume = |id: &str| {
        let header = ResumeCheckHalfMessageRequest { msg_id: Some(id) };
        Command::request_with(request::RESUME_CHECK_HALF_MESSAGE, &header)
    };
    let id = aside.message_id().to_string();
    assert_eq!(broker.call(resume(&id)).await.code, 0);
    let again = arrived(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC, 1).await;
    assert_eq!(again.body(), b"half body");
    for wrong in ["", "xyz", &"7".repeat(32), &"F".repeat(56)] {
        assert_eq!(
            broker.call(resume(wrong)).await.code,
            response::SYSTEM_ERROR,
            "{wrong}"
        );
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_immunity_time_of_a_message_applies_and_ending_its_first_copy_ends_it() {
    let broker = start(&QUICK).await;
    let sent = half(
        &broker,
        &[("CHECK_IMMUNITY_TIME_IN_SECONDS", "2000000000000")],
    )
    .await;
    until_async("a copy", async || max(&broker, name::TRANS_HALF_TOPIC) >= 3).await;
    assert_eq!(
        max(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC),
        0,
        "waiting uses no check"
    );
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    let offsets = &broker.broker.offsets;
    until_async("the round to pass its copy", async || {
        offsets.get(name::TRANS_CONSUMER_GROUP, name::TRANS_HALF_TOPIC, 0)
            == Some(max(&broker, name::TRANS_HALF_TOPIC))
    })
    .await;
    assert!(
        broker
            .received
            .of_code(request::CHECK_TRANSACTION_STATE)
            .is_empty()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_messages_survive_a_restart_and_the_deletion_of_another_topic() {
    let broker = start(&[]).await;
    let sent = half(&broker, &[]).await;
    broker.create_topic("OTHER", 1).await;
    let header = minimq_protocol::header::DeleteTopicRequest { topic: "OTHER" };
    let delete = Command::request_with(request::DELETE_TOPIC_IN_BROKER, &header);
    assert_eq!(broker.call(delete).await.code, 0);
    let clean = Command::request(request::CLEAN_UNUSED_TOPIC);
    assert_eq!(broker.call(clean).await.code, 0);
    let broker = broker.restart().await;
    assert_eq!(max(&broker, name::TRANS_HALF_TOPIC), 1);
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_end_succeeds_and_the_opposite_one_is_refused_also_after_a_crash() {
    let mut broker = start(&[]).await;
    let (committed, rolled_back) = (half(&broker, &[]).await, half(&broker, &[]).await);
    for _ in 0..2 {
        for (sent, how, code, remark) in [
            (&committed, TRANSACTION_COMMIT, 0, ""),
            (&rolled_back, TRANSACTION_ROLLBACK, 0, ""),
            (
                &committed,
                TRANSACTION_ROLLBACK,
                response::ILLEGAL_OPERATION,
                "was committed",
            ),
            (
                &rolled_back,
                TRANSACTION_COMMIT,
                response::ILLEGAL_OPERATION,
                "was rolled back",
            ),
        ] {
            let answer = broker.call(end(sent, GROUP, how)).await;
            assert_eq!(answer.code, code, "{}", answer.remark());
            assert!(answer.remark().contains(remark), "{}", answer.remark());
        }
        broker.broker.settle().await;
        assert_eq!(max(&broker, TX), 1);
        broker = broker.cut_at(i64::MAX, &[]).await;
    }
    let broker = broker.restart_as(&["messageIndexEnable=false"]).await;
    let unknown = broker
        .call(end(&rolled_back, GROUP, TRANSACTION_COMMIT))
        .await;
    assert!(
        unknown.code != 0 && unknown.remark().contains("messageIndexEnable"),
        "{}",
        unknown.remark()
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_lost_half_message_does_not_hit_the_one_in_its_place() {
    let broker = start(&[]).await;
    broker.broker.settle().await;
    let lost = half(&broker, &[]).await;
    let broker = broker.cut_at(lost.physical, &[]).await;
    let properties = [("TRAN_MSG", "true"), ("PGROUP", GROUP), ("UNIQ_KEY", "U2")];
    let other = Half::of(&broker.send(TX, &properties, "other").await);
    assert_eq!(
        (other.queue_offset, other.physical),
        (lost.queue_offset, lost.physical)
    );
    for how in [TRANSACTION_COMMIT, TRANSACTION_ROLLBACK] {
        let answer = broker.call(end(&lost, GROUP, how)).await;
        assert!(
            answer.code != 0 && answer.remark().contains("another message"),
            "{}",
            answer.remark()
        );
    }
    let mut commit = end(&other, GROUP, TRANSACTION_COMMIT);
    commit.ext.set("msgId", "U2");
    assert_eq!(broker.call(commit).await.code, 0);
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"other");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_that_reach_nobody_count_only_from_a_certain_age() {
    let broker = start(&QUICK).await;
    half(&broker, &[]).await;
    // Each round requeues the half message, so more rounds than `transactionCheckMax` have passed then.
    arrived(&broker, name::TRANS_HALF_TOPIC, 5).await;
    assert_eq!(max(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC), 0);
    let figure = "unaskedTransactions.TX@TXG";
    assert_eq!(broker.figures().await[figure], "1");

    let broker = broker
        .restart_as(&["transactionWaitForProducerMillis=100"])
        .await;
    arrived(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC, 0).await;
    until_async("the end of the report", async || {
        !broker.figures().await.contains_key(figure)
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_limit_an_undecided_transaction_stays_and_is_reported() {
    let time = super::timers::Time::new();
    let settings = [
        "transactionCheckInterval=100",
        "transactionTimeOut=0",
        "transactionWaitForProducerMillis=0",
    ];
    let broker = time.broker(&settings).await;
    broker.create_topic(TX, 1).await;
    broker.register_producer(GROUP, "producer-1").await;
    let sent = half(&broker, &[]).await;
    let reported = async |broker: &Harness, figure: &str| {
        until_async(figure, async || {
            time.manual.advance(std::time::Duration::from_millis(1));
            assert_eq!(max(broker, name::TRANS_CHECK_MAX_TIME_TOPIC), 0);
            broker.figures().await.contains_key(figure)
        })
        .await;
    };
    reported(&broker, "undecidedTransactions.TX@TXG").await;

    // The producer is gone for longer than any message is kept.
    let broker = broker.restart().await;
    time.manual.set_ms(time.start + 730 * super::timers::DAY);
    reported(&broker, "unaskedTransactions.TX@TXG").await;
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_of_the_clock_discards_no_open_transaction() {
    let time = super::timers::Time::new();
    let broker = time.broker(&QUICK).await;
    broker.create_topic(TX, 1).await;
    half(&broker, &[]).await;
    time.manual.step_ms(730 * super::timers::DAY);
    until_async("several rounds of checks", async || {
        time.manual.advance(std::time::Duration::from_millis(200));
        assert_eq!(max(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC), 0);
        max(&broker, name::TRANS_HALF_TOPIC) > 5
    })
    .await;
    broker.stop().await;
}

async fn open_transactions(broker: &Harness) -> i64 {
    let request =
        Command::request(request::COUNT_REMAINS).with_body(RemainsQuery::default().to_wire());
    let remains = Remains::from_json(&broker.call(request).await.body).unwrap();
    remains
        .items
        .iter()
        .filter(|item| item.kind == RemainsKind::Transactions)
        .map(|item| item.count)
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checked_transaction_remains_until_it_has_ended() {
    let broker = start(&["transactionCheckInterval=100", "transactionTimeOut=0"]).await;
    let sent = half(&broker, &[]).await;
    until_async("two checks", async || {
        max(&broker, name::TRANS_HALF_TOPIC) > 2
    })
    .await;
    assert_eq!(open_transactions(&broker).await, 1);
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    assert_eq!(open_transactions(&broker).await, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_answer_to_a_half_message_names_its_transaction() {
    let broker = start(&[]).await;
    let properties = [("TRAN_MSG", "true"), ("PGROUP", GROUP), ("UNIQ_KEY", "U1")];
    let answer = broker.send(TX, &properties, "half").await;
    assert_eq!(answer.ext.get("transactionId"), Some("U1"));
    broker.stop().await;
}
