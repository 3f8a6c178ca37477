//! The result of a transaction is what has happened to its message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use minimq_client::hooks::{SendHook, TransactionEnd};
use minimq_client::{
    Client, Error, ErrorKind, Message, Producer, ProducerBuilder, RefusalKind, TransactionState,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::refusal;

use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT};

fn message() -> Message {
    Message::new("T", "paid")
}

/// Its checker never finds a payment.
fn payments(client: &Client) -> ProducerBuilder {
    let builder = client.producer("payments").timeout(WAIT.0);
    builder.transaction_checker(|_| async { TransactionState::Rollback })
}

async fn start() -> (Cluster, Producer) {
    let cluster = Cluster::start().await;
    cluster.topic("T", 1).await;
    let producer = payments(&cluster.client().await).build().await.unwrap();
    (cluster, producer)
}

fn refusal_of_kind(code: i32, kind: RefusalKind) -> Reply {
    Reply::With(Box::new(move |mut answer| {
        answer.code = code;
        answer.with_ext(refusal::FIELD, kind.name())
    }))
}

async fn roll_back_as_operator(cluster: &Cluster) {
    let (client, broker) = (cluster.client().await, cluster.broker_addr());
    let admin = client.admin();
    let list = async || {
        admin
            .open_transactions_at(&broker, "T", None, None, 1)
            .await
            .unwrap()
            .pop()
    };
    let open = WAIT.until_async("the transaction is listed", list).await;
    let ended = admin.end_transaction(&broker, &open, TransactionState::Rollback);
    ended.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_fails_if_the_message_was_rolled_back() {
    let (cluster, producer) = start().await;
    let local = async |_| {
        roll_back_as_operator(&cluster).await;
        TransactionState::Commit
    };
    let error = producer
        .send_in_transaction(message(), local)
        .await
        .unwrap_err();
    assert!(matches!(error, Error::AlreadyRolledBack { .. }), "{error}");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(!error.is_retryable() && !error.may_be_stored());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_fails_if_the_message_is_delivered() {
    let (_cluster, producer) = start().await;
    let begin = async || {
        producer
            .begin(message().dedup_id("order-17"))
            .await
            .unwrap()
    };
    let (first, second) = (begin().await, begin().await);
    first.commit().await.unwrap();
    let error = second.rollback().await.unwrap_err();
    assert!(matches!(error, Error::AlreadyCommitted), "{error}");
    assert!(!error.is_retryable() && error.may_be_stored());
}

#[tokio::test]
async fn a_commit_that_no_slave_has_copied_fails() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::END_TRANSACTION, |_| {
        refusal_of_kind(response::SLAVE_NOT_AVAILABLE, RefusalKind::NoSlave)
    });
    let producer = payments(&fake.client().await).build().await.unwrap();
    let sent = producer.send_in_transaction(message(), async |_| TransactionState::Commit);
    let error = sent.await.unwrap_err();
    assert!(
        matches!(error, Error::TransactionLeftOpen { .. }),
        "{error}"
    );
    assert!(!error.is_retryable() && error.may_be_stored());
}

#[tokio::test]
async fn a_commit_outlasts_a_change_of_master() {
    let fake = Fake::start("broker-a").await;
    let mut is_first = true;
    fake.script(request::END_TRANSACTION, move |_| {
        match std::mem::take(&mut is_first) {
            true => refusal_of_kind(response::SLAVE_NOT_AVAILABLE, RefusalKind::NotMaster),
            false => Reply::Usual,
        }
    });
    let producer = payments(&fake.client().await).build().await.unwrap();
    let transaction = producer.begin(message()).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(fake.requests(request::END_TRANSACTION).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_gets_unknown_while_the_local_part_runs() {
    struct Checks(Arc<AtomicBool>);
    impl SendHook for Checks {
        fn transaction_ended(&self, end: &TransactionEnd<'_>) {
            let is_undecided_check = end.checked && end.state == TransactionState::Unknown;
            self.0.fetch_or(is_undecided_check, Relaxed);
        }
    }
    let quick_checks = [
        ("transactionTimeOut", "100"),
        ("transactionCheckInterval", "100"),
    ];
    let cluster = Cluster::start_with(&quick_checks).await;
    cluster.topic("T", 1).await;
    let was_checked = Arc::new(AtomicBool::new(false));
    let builder = payments(&cluster.client().await).hook(Checks(was_checked.clone()));
    let producer = builder.build().await.unwrap();
    producer.warm_up(&["T"]).await.unwrap();
    let local = async |_| {
        WAIT.until_async("a check", async || was_checked.load(Relaxed))
            .await;
        TransactionState::Commit
    };
    let (_, state) = producer
        .send_in_transaction(message(), local)
        .await
        .unwrap();
    assert_eq!(state, TransactionState::Commit);
}
