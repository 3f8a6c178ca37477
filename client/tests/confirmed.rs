//! A send is `Ok` only if a broker has confirmed it. Otherwise its error says whether the message may be stored.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{
    Batching, Error, Message, MessageQueue, Producer, RefusalKind, Result, SendReceipt,
    UnconfirmedReason,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::refusal;

use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT, ends};

fn message() -> Message {
    Message::new("T", "body")
}

/// The receipt of a message that is stored without a slave.
#[track_caller]
fn without_slave<T: std::fmt::Debug>(sent: Result<T>) -> SendReceipt {
    let error = sent.unwrap_err();
    assert!(error.may_be_stored() && !error.never_sent() && error.is_retryable());
    assert!(error.to_string().contains("but may lose it"), "{error}");
    match error {
        Error::Unconfirmed {
            reason: UnconfirmedReason::NoSlave,
            receipt,
        } => *receipt,
        other => panic!("{other:?}"),
    }
}

/// A producer whose batches are sent when they have two messages.
async fn producer_of_pairs(fake: &Fake) -> Producer {
    let pairs = Batching {
        max_messages: 2,
        linger: WAIT.0,
        ..Batching::default()
    };
    let builder = fake.client().await.producer("P").timeout(WAIT.0);
    builder.batching(pairs).build().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_way_of_sending_succeeds_without_the_slave_that_the_master_requires() {
    let cluster = Cluster::start_with(&[("brokerRole", "SYNC_MASTER")]).await;
    cluster.topic("T", 1).await;
    let client = cluster.client().await;
    let builder = client.producer("P").batching(Batching::default());
    let producer = builder.timeout(WAIT.0).build().await.unwrap();
    let queue = MessageQueue::new("T", "broker-a", 0);
    let sent = [
        producer.send(message()).await,
        // Only a later send takes the fast path.
        producer.send(message()).await,
        producer.send_to(&queue, message()).await,
        producer.send_in_group("key", message()).await,
        producer.send_keyed("key", message()).await,
        producer.send_selected(message(), |_| 0).await,
        producer.send_batched(message()).await,
        producer.send_keyed_batched("key", message()).await,
        producer.send_batch(vec![message(), message()]).await,
    ];
    let offsets = sent.map(|sent| without_slave(sent).queue_offset);
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6, 7, 8], "each is stored once");
    without_slave(producer.request(message(), WAIT.0).await);
    let timed = message().deliver_after(Duration::from_secs(3600));
    let receipt = without_slave(producer.send(timed).await);
    assert!(receipt.recall_handle().is_some() && receipt.transaction_id.is_none());
}

#[tokio::test]
async fn each_message_of_an_unconfirmed_batch_gets_its_own_receipt() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::SEND_BATCH_MESSAGE, |_| {
        Reply::Code(response::SLAVE_NOT_AVAILABLE)
    });
    let producer = producer_of_pairs(&fake).await;
    let send = || producer.send_batched(message());
    let (first, second) = tokio::join!(biased; send(), send());
    let [first, second] = [first, second].map(without_slave);
    assert_eq!((first.queue_offset, second.queue_offset), (0, 1));
    assert_ne!(first.id, second.id);
}

#[tokio::test]
async fn a_waiting_message_does_not_follow_an_unconfirmed_one_with_its_key() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::SEND_BATCH_MESSAGE, |_| {
        Reply::Code(response::SLAVE_NOT_AVAILABLE)
    });
    let producer = producer_of_pairs(&fake).await;
    // With the route at hand, all three wait in the buffer before the first batch leaves.
    producer.warm_up(&["T"]).await.unwrap();
    let sends = (0..3).map(|_| producer.send_keyed_batched("key", message()));
    let mut sent = ends(join_all(sends)).await;
    let last = sent.pop().unwrap().unwrap_err();
    assert!(matches!(last, Error::EarlierFailed { .. }), "{last}");
    assert!(!last.may_be_stored());
    for one in sent {
        without_slave(one);
    }
}

#[tokio::test]
async fn a_group_stops_at_a_failed_message_until_it_is_repeated_or_given_up() {
    let fake = Fake::start("broker-a").await;
    let mut refusals_left = 2;
    fake.script(request::SEND_MESSAGE_V2, move |send| {
        if send.body.starts_with(b"refused") && refusals_left > 0 {
            refusals_left -= 1;
            return Reply::Refusal(response::MESSAGE_ILLEGAL, "refused");
        }
        Reply::Usual
    });
    let client = fake.client().await;
    let producer = client.producer("P").build().await.unwrap();
    let send = |group, body| producer.send_in_group_batched(group, Message::new("T", body));
    let is_stopped = |sent: Result<_>| matches!(sent, Err(Error::EarlierFailed { .. }));

    for _ in 0..2 {
        let error = send("group", "refused twice").await.unwrap_err();
        assert_eq!(error.code(), Some(response::MESSAGE_ILLEGAL));
        assert!(is_stopped(send("group", "next").await));
    }
    send("other", "goes on").await.unwrap();
    send("group", "refused twice").await.unwrap();
    send("group", "next").await.unwrap();

    // An empty body is refused before it is sent.
    assert!(!is_stopped(send("group", "").await));
    assert!(is_stopped(send("group", "last").await));
    producer.resume_key("T", "group");
    send("group", "last").await.unwrap();
}

#[tokio::test]
async fn a_failed_send_says_whether_any_attempt_may_have_stored_the_message() {
    for (first_refusal, may_be_stored, words) in [
        (RefusalKind::Unconfirmed, true, "the message may be stored"),
        (RefusalKind::DiskFull, false, "the message is not stored"),
    ] {
        let fake = Fake::start("broker-a").await;
        let mut first_refusal = Some(first_refusal);
        fake.script(request::SEND_MESSAGE_V2, move |_| {
            let kind = first_refusal.take().unwrap_or(RefusalKind::DiskFull);
            Reply::With(Box::new(move |mut answer| {
                answer.code = response::SERVICE_NOT_AVAILABLE;
                answer.with_ext(refusal::FIELD, kind.name())
            }))
        });
        let producer = producer_of_pairs(&fake).await;
        let error = producer.send(message()).await.unwrap_err();
        assert_eq!(fake.requests(request::SEND_MESSAGE_V2).len(), 3);
        assert_eq!(error.may_be_stored(), may_be_stored, "{error}");
        assert!(error.to_string().contains(words), "{error}");
    }
}
