//! Transactions that are cut in the middle, and producers that never answer: nothing is lost in silence, nothing is
//! asked about for ever.

use minimq_protocol::code::request;
use minimq_protocol::header::{
    CheckTransactionStateRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK,
};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name;
use minimq_testkit::wait::until_async;

use super::support::Harness;
use super::transactions::{GROUP, Half, QUICK, TX, arrived, end, half, max, start};

const NO_ROUNDS: [&str; 2] = [
    "transactionCheckInterval=600000",
    "mappedFileSizeConsumeQueue=20000",
];
const ROUNDS: [&str; 3] = [
    "transactionCheckInterval=300",
    "transactionTimeOut=0",
    "mappedFileSizeConsumeQueue=20000",
];

/// Waits for the first message of a topic, and returns its log offset.
async fn first_log_offset(broker: &Harness, topic: &str) -> i64 {
    until_async("the message", async || max(broker, topic) > 0).await;
    let queue = broker.broker.store.queues().get(topic, 0).unwrap();
    queue.entry(0).unwrap().unwrap().physical_offset
}

/// Whether the check rounds have passed all half messages and op messages.
fn is_done(broker: &Harness) -> bool {
    let offsets = &broker.broker.offsets;
    [name::TRANS_HALF_TOPIC, name::TRANS_OP_HALF_TOPIC]
        .iter()
        .all(|topic| {
            let end = max(broker, topic);
            end == 0 || offsets.get(name::TRANS_CONSUMER_GROUP, topic, 0) == Some(end)
        })
}

fn questions(broker: &Harness) -> usize {
    broker
        .received
        .of_code(request::CHECK_TRANSACTION_STATE)
        .len()
}

/// Answers every question as its producer would, until nothing is left to ask about.
async fn answer_all(broker: &Harness, how: i32) {
    broker.register_producer(GROUP, "producer-1").await;
    let mut answered = 0;
    until_async("all to be decided", async || {
        let all = broker.received.of_code(request::CHECK_TRANSACTION_STATE);
        for question in all.iter().skip(answered) {
            let header: CheckTransactionStateRequest<'_> = question.header().unwrap();
            let copy = Half {
                queue_offset: header.tran_state_table_offset,
                physical: header.commit_log_offset,
            };
            let answer = broker.call(end(&copy, GROUP, how)).await;
            assert_eq!(answer.code, 0, "{}", answer.remark());
        }
        answered = all.len();
        answered > 0 && is_done(broker)
    })
    .await;
    assert_eq!(
        questions(broker),
        answered,
        "what is decided is not asked about"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_crashed_before_its_op_message_is_delivered_once() {
    let broker = start(&NO_ROUNDS).await;
    let sent = half(&broker, &[]).await;
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    let cut = first_log_offset(&broker, name::TRANS_OP_HALF_TOPIC).await;
    let broker = broker.cut_at(cut, &ROUNDS).await;
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");
    assert_eq!(max(&broker, name::TRANS_OP_HALF_TOPIC), 0);
    broker.register_producer(GROUP, "producer-1").await;
    until_async("a round", async || is_done(&broker)).await;
    assert_eq!((questions(&broker), max(&broker, TX)), (0, 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_crashed_before_its_message_is_checked_again_and_delivered() {
    let broker = start(&NO_ROUNDS).await;
    let sent = half(&broker, &[]).await;
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_COMMIT))
            .await
            .code,
        0
    );
    let cut = first_log_offset(&broker, TX).await;
    let broker = broker.cut_at(cut, &ROUNDS).await;
    assert_eq!(
        (max(&broker, TX), max(&broker, name::TRANS_HALF_TOPIC)),
        (0, 1)
    );
    answer_all(&broker, TRANSACTION_COMMIT).await;
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_that_crashed_before_its_op_message_stays_invisible() {
    let broker = start(&NO_ROUNDS).await;
    let sent = half(&broker, &[]).await;
    assert_eq!(
        broker
            .call(end(&sent, GROUP, TRANSACTION_ROLLBACK))
            .await
            .code,
        0
    );
    let cut = first_log_offset(&broker, name::TRANS_OP_HALF_TOPIC).await;
    let broker = broker.cut_at(cut, &ROUNDS).await;
    assert_eq!(max(&broker, name::TRANS_OP_HALF_TOPIC), 0);
    answer_all(&broker, TRANSACTION_ROLLBACK).await;
    assert_eq!(max(&broker, TX), 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_whose_producer_never_answers_is_discarded_after_the_last_check() {
    let broker = start(&QUICK).await;
    broker.register_producer(GROUP, "producer-1").await;
    // A delay level takes no effect before a commit, not even in a copy.
    half(&broker, &[("DELAY", "1")]).await;
    let aside = arrived(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC, 0).await;
    let properties = aside.properties();
    assert_eq!(aside.body(), b"half body");
    assert_eq!(properties.get(property::REAL_TOPIC), Some(TX));
    assert_eq!(properties.get(property::DELAY), Some("1"));
    until_async("the round's end", async || is_done(&broker)).await;
    assert_eq!(questions(&broker), 2, "transactionCheckMax");
    assert_eq!(
        (max(&broker, name::SCHEDULE_TOPIC), max(&broker, TX)),
        (0, 0)
    );
    // Neither does a restart bring it up again.
    let broker = broker.restart().await;
    assert!(is_done(&broker));
    assert_eq!(max(&broker, name::TRANS_CHECK_MAX_TIME_TOPIC), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_progress_beyond_the_end_of_the_log_hides_no_later_half_message() {
    let broker = start(&ROUNDS).await;
    for topic in [name::TRANS_HALF_TOPIC, name::TRANS_OP_HALF_TOPIC] {
        let offsets = &broker.broker.offsets;
        offsets.commit(name::TRANS_CONSUMER_GROUP, topic, 0, 1000);
    }
    half(&broker, &[]).await;
    answer_all(&broker, TRANSACTION_COMMIT).await;
    assert_eq!(arrived(&broker, TX, 0).await.body(), b"half body");
    broker.stop().await;
}
