//! Transactions with one message: a commit delivers it, and does so once.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::header::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use minimq_protocol::name::TRANS_CHECK_MAX_TIME_TOPIC;
use minimq_testkit::wait::until_async;

use super::{assert_new, assert_repeat, set_attributes, start, with_field};
use crate::requests::support::{Harness, TIMEOUT, new_client, send_request};
use crate::requests::timers::{DAY, Time};
use crate::requests::transactions::{GROUP, Half, end, max};

/// An empty `dedup_id` is none.
pub(super) fn half(key: &str, dedup_id: &str) -> Command {
    let properties = [
        ("TRAN_MSG", "true"),
        ("PGROUP", GROUP),
        ("UNIQ_KEY", key),
        ("DEDUP_ID", dedup_id),
    ];
    send_request("T", &properties, key)
}

/// Ends a transaction on a connection of its own.
pub(super) async fn finish(broker: &Harness, sent: &Command, how: i32) {
    let request = with_field(end(&Half::of(sent), GROUP, how), "msgId", "");
    let (client, _) = new_client();
    let ended = client.call(&broker.addr, request, TIMEOUT).await.unwrap();
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_rollback_neither_swallows_nor_blocks_the_next_transaction() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    for [failed, retried] in [
        [half("A", ""), half("A", "")],
        [half("B", "order"), half("C", "order")],
    ] {
        let first = assert_new(&broker, &failed).await;
        let second = assert_new(&broker, &retried).await;
        finish(&broker, &first, TRANSACTION_ROLLBACK).await;
        finish(&broker, &second, TRANSACTION_COMMIT).await;
        assert_repeat(&broker, &failed, &second).await;
    }
    assert_eq!(time.at(0, &broker).await, ["A", "C"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_commit_counts_for_all_attempts_through_restarts_and_beyond_the_window() {
    let time = Time::new();
    let mut broker = start(&time, &[]).await;
    let unanswered = assert_new(&broker, &half("A", "")).await;
    broker = broker.restart().await;
    let answered = assert_new(&broker, &half("A", "")).await;
    finish(&broker, &answered, TRANSACTION_COMMIT).await;
    broker = broker.restart().await;
    assert_repeat(&broker, &half("A", ""), &answered).await;
    time.at(700_000, &broker).await;
    finish(&broker, &unanswered, TRANSACTION_COMMIT).await;
    assert_eq!(time.at(700_000, &broker).await, ["A"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_open_transactions_with_one_id_deliver_once() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    let mut open = Vec::new();
    // The first commit finds only some of so many.
    for number in 0..20 {
        open.push(assert_new(&broker, &half(&number.to_string(), "order")).await);
    }
    for sent in &open {
        broker.broker.settle().await;
        finish(&broker, sent, TRANSACTION_COMMIT).await;
    }
    assert_eq!(time.at(0, &broker).await, ["0"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_was_given_up_frees_its_id() {
    let time = Time::new();
    let broker = start(
        &time,
        &[
            "transactionCheckInterval=100",
            "transactionCheckMax=1",
            "transactionWaitForProducerMillis=0",
        ],
    )
    .await;
    set_attributes(&broker, "T", "+dedup.window=604800").await;
    assert_new(&broker, &half("A", "order")).await;
    time.manual.set_ms(time.start + 5 * DAY);
    until_async("the broker to give up", async || {
        time.manual.advance(Duration::from_millis(1));
        max(&broker, TRANS_CHECK_MAX_TIME_TOPIC) > 0
    })
    .await;
    let second = assert_new(&broker, &half("B", "order")).await;
    finish(&broker, &second, TRANSACTION_COMMIT).await;
    assert_eq!(time.at(6 * DAY, &broker).await, ["B"]);
    broker.stop().await;
}
