//! Automatic batches: when they are sent, which messages they contain, and what their senders get.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use minimq_client::hooks::{SendHook, Sending};
use minimq_client::{Batching, Client, Error, Message, Producer, SendReceipt};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{LARGE_BATCH_FIELD, SendMessageResponse};
use minimq_protocol::message::batch::records;
use minimq_protocol::message::properties::Properties;

use crate::support::fake::{Fake, Reply};
use crate::support::{Cluster, WAIT, timing_out};

/// Far longer than any of these tests takes.
const LONG: Duration = Duration::from_secs(60);
/// A batch that is never full and never due, so that only other events send it.
const NEVER: Batching = Batching {
    max_bytes: 1 << 20,
    max_messages: 1000,
    linger: LONG,
};

async fn start() -> (Fake, Client) {
    let fake = Fake::start("broker-a").await;
    let client = fake.client().await;
    (fake, client)
}

async fn producer(client: &Client, group: &str, batching: Batching) -> Producer {
    let builder = client.producer(group).batching(batching);
    builder.timeout(LONG).build().await.unwrap()
}

fn message(body: &str) -> Message {
    Message::new("topic", body.to_owned())
}

/// Starts all these sends in this order.
async fn send(
    producer: &Producer,
    messages: Vec<Message>,
) -> Vec<minimq_client::Result<SendReceipt>> {
    join_all(messages.into_iter().map(|one| producer.send_batched(one))).await
}

/// The topic (field `b` of the short header) and the bodies of each batch.
fn batches(fake: &Fake) -> Vec<(String, Vec<String>)> {
    let bodies = |batch: &Command| {
        let text = |body: &[u8]| String::from_utf8(body.to_vec()).unwrap();
        let bodies = records(&batch.body).map(|record| text(record.unwrap().body));
        (batch.ext.get("b").unwrap().to_owned(), bodies.collect())
    };
    let requests = fake.requests(request::SEND_BATCH_MESSAGE);
    requests.iter().map(bodies).collect()
}

fn sizes(fake: &Fake) -> Vec<usize> {
    batches(fake)
        .iter()
        .map(|(_, bodies)| bodies.len())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_full_with_exactly_its_bytes() {
    let (fake, client) = start().await;
    let body = |n: usize| message(&format!("{n:0100}"));
    let two = Batching {
        max_messages: 2,
        ..NEVER
    };
    send(
        &producer(&client, "measure", two).await,
        vec![body(1), body(2)],
    )
    .await;
    let record = fake.requests(request::SEND_BATCH_MESSAGE)[0].body.len() / 2;
    // The bytes that a batch may have beyond three records, and how many of four messages go before the shutdown.
    for (more, at_once) in [(0, 3), (1, 3), (record - 1, 3), (record, 4)] {
        let before = sizes(&fake).len();
        let batching = Batching {
            max_bytes: 3 * record + more,
            ..NEVER
        };
        let producer = producer(&client, &format!("more-{more}"), batching).await;
        let sending = send(&producer, (0..4).map(body).collect());
        let ending = async {
            WAIT.until_async("what is full goes", async || sizes(&fake).len() > before)
                .await;
            assert_eq!(sizes(&fake)[before..], [at_once], "{more} bytes more");
            producer.shutdown().await;
        };
        let (sent, ()) = tokio::join!(sending, ending);
        assert!(sent.iter().all(Result::is_ok));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_larger_than_a_batch_is_sent_alone_after_the_waiting_ones() {
    let (fake, client) = start().await;
    let batching = Batching {
        max_bytes: 1000,
        ..NEVER
    };
    let producer = producer(&client, "big", batching).await;
    let big = message(&"x".repeat(1000));
    let sent = send(&producer, vec![message("one"), message("two"), big]).await;
    assert!(sent.iter().all(Result::is_ok));
    assert_eq!(sizes(&fake), [2]);
    assert_eq!(fake.requests(request::SEND_MESSAGE_V2).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_sent_even_if_its_sender_stops_waiting() {
    let (fake, client) = start().await;
    let given_up = |producer: &Producer, body: &str| {
        assert!(
            producer
                .send_batched(message(body))
                .now_or_never()
                .is_none()
        );
    };
    let first = producer(&client, "ended", NEVER).await;
    given_up(&first, "one");
    let (sent, ()) = tokio::join!(first.send_batched(message("two")), first.shutdown());
    assert_eq!(sent.unwrap().queue_offset, 1);
    assert_eq!(sizes(&fake), [2]);
    // They are also sent if the producer is dropped.
    let second = producer(&client, "dropped", NEVER).await;
    given_up(&second, "three");
    given_up(&second, "four");
    drop(second);
    WAIT.until_async("they go", async || sizes(&fake) == [2, 2])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_of_a_refused_batch_gets_the_error() {
    let (fake, client) = start().await;
    let three = Batching {
        max_messages: 3,
        ..NEVER
    };
    let producer = producer(&client, "refused", three).await;
    fake.script(request::SEND_BATCH_MESSAGE, |_| {
        Reply::Refusal(response::MESSAGE_ILLEGAL, "no such thing")
    });
    let sent = send(&producer, vec![message("x"), message("y"), message("z")]).await;
    for error in sent.into_iter().map(Result::unwrap_err) {
        assert!(
            matches!(
                &error,
                Error::Refused { code: response::MESSAGE_ILLEGAL, remark, .. } if remark == "no such thing"
            ),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_message_does_not_fail_others() {
    let (fake, client) = start().await;
    let two = Batching {
        max_messages: 2,
        ..NEVER
    };
    let producer = producer(&client, "wrong", two).await;
    let long = message("x").property("p", "v".repeat(40_000));
    let mut messages = vec![
        message("good"),
        message(""),
        long,
        message("x").property("TAGS", "reserved"),
        Message::new("no topic", "x"),
        message("better"),
    ];
    let delayed = message("later").delay_level(1);
    messages.insert(1, delayed);
    let sent = send(&producer, messages).await;
    let good: Vec<_> = sent.iter().map(Result::is_ok).collect();
    assert_eq!(good, [true, true, false, false, false, false, true]);
    assert_eq!(
        batches(&fake),
        [(
            "topic".to_owned(),
            vec!["good".to_owned(), "better".to_owned()]
        )]
    );
    assert_eq!(
        fake.requests(request::SEND_MESSAGE_V2).len(),
        1,
        "the delayed one"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_other_topics_use_other_batches() {
    let (fake, client) = start().await;
    let three = Batching {
        max_messages: 3,
        ..NEVER
    };
    let producer = producer(&client, "apart", three).await;
    let messages = (0..9).map(|n| Message::new(["one", "two", "three"][n % 3], n.to_string()));
    let sent = send(&producer, messages.collect()).await;
    for (n, receipt) in sent.into_iter().enumerate() {
        let receipt = receipt.unwrap();
        let topic = ["one", "two", "three"][n % 3];
        assert_eq!(
            (&*receipt.queue.topic, receipt.queue_offset),
            (topic, n as i64 / 3)
        );
    }
    let mut all = batches(&fake);
    all.sort();
    let batch =
        |topic: &str, bodies: [&str; 3]| (topic.to_owned(), bodies.map(str::to_owned).to_vec());
    let wanted = [
        batch("one", ["0", "3", "6"]),
        batch("three", ["2", "5", "8"]),
        batch("two", ["1", "4", "7"]),
    ];
    assert_eq!(all, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_contains_the_ids_of_its_message() {
    let (fake, client) = start().await;
    let three = Batching {
        max_messages: 3,
        ..NEVER
    };
    let producer = producer(&client, "ids", three).await;
    fake.script(request::SEND_BATCH_MESSAGE, |_| {
        Reply::With(Box::new(|answer| {
            answer.with_header(&SendMessageResponse {
                msg_id: "A,BB,C",
                queue_id: 2,
                queue_offset: 7,
                ..SendMessageResponse::default()
            })
        }))
    });
    let sent = send(&producer, vec![message("x"), message("y"), message("z")]).await;
    let batch = &fake.requests(request::SEND_BATCH_MESSAGE)[0];
    let keys = records(&batch.body).map(|record| {
        let properties = std::str::from_utf8(record.unwrap().properties).unwrap();
        Properties::new(properties)
            .get("UNIQ_KEY")
            .unwrap()
            .to_owned()
    });
    for (((receipt, key), offset_id), offset) in
        sent.into_iter().zip(keys).zip(["A", "BB", "C"]).zip(7..)
    {
        let receipt = receipt.unwrap();
        assert_eq!((&*receipt.id, &*receipt.offset_id), (&*key, offset_id));
        assert_eq!((receipt.queue.queue_id, receipt.queue_offset), (2, offset));
    }
}

/// On one thread, so that all sends have started before the first batch makes room.
#[tokio::test]
async fn senders_wait_while_too_much_waits() {
    let (fake, client) = start().await;
    fake.script(request::SEND_BATCH_MESSAGE, |_| Reply::Wait);
    let two = Batching {
        max_messages: 2,
        ..NEVER
    };
    let builder = client.producer("crowded").batching(two).max_in_flight(1);
    let patience = Duration::from_secs(10);
    let producer = builder.timeout(patience).retries(0).build().await.unwrap();
    // Two are in flight, four wait in batches, one waits for room.
    let messages: Vec<_> = (0..7).map(|n| message(&n.to_string())).collect();
    let sent = timing_out(patience, || fake.waiting() == 1, send(&producer, messages)).await;
    assert_eq!(sizes(&fake), [2]);
    let errors = Vec::from_iter(sent.into_iter().map(Result::unwrap_err));
    assert!(
        errors[..2]
            .iter()
            .all(|error| matches!(error, Error::SendFailed { .. })),
        "{errors:?}"
    );
    let crowded = |error: &Error| matches!(error, Error::Timeout { .. });
    assert!(errors[2..6].iter().all(crowded), "{errors:?}");
    assert!(errors[6].to_string().contains("room"), "{errors:?}");
    // Each batch that is sent makes room for as many messages as it contains.
    fake.script(request::SEND_BATCH_MESSAGE, |_| Reply::Usual);
    for _ in 0..10 {
        let sent = send(&producer, vec![message("x"), message("y")]).await;
        assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_leave_in_the_order_in_which_they_were_completed() {
    let (fake, client) = start().await;
    // Each message completes a batch, and there is room for all. Messages that wait for room have no order.
    let one = Batching {
        max_bytes: 1,
        ..NEVER
    };
    let builder = client.producer("ordered").batching(one).max_in_flight(1);
    let producer = builder.timeout(LONG).build().await.unwrap();
    let bodies: Vec<_> = (0..400).map(|n| n.to_string()).collect();
    let sent = send(&producer, bodies.iter().map(|body| message(body)).collect()).await;
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    let arrived = fake.requests(request::SEND_MESSAGE_V2);
    let arrived = arrived.into_iter().map(|request| request.body);
    assert_eq!(arrived.collect::<Vec<_>>(), bodies);
}

struct Panics;

impl SendHook for Panics {
    fn before(&self, _sending: &Sending<'_>) -> Result<(), String> {
        panic!("a hook of the application is wrong");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn senders_get_the_result_of_a_batch_even_if_a_hook_panics() {
    let (_fake, client) = start().await;
    let two = Batching {
        max_messages: 2,
        ..NEVER
    };
    let builder = client.producer("panics").batching(two).hook(Panics);
    let producer = builder.build().await.unwrap();
    let sent = send(&producer, vec![message("x"), message("y")]).await;
    assert!(
        sent.iter()
            .all(|sent| matches!(sent, Err(Error::Forbidden { .. }))),
        "{sent:?}"
    );
}

struct PanicsElsewhere;

impl SendHook for PanicsElsewhere {
    fn properties(&self, _: &Message) -> Vec<(String, String)> {
        panic!("in properties");
    }

    fn after(&self, _: &Sending<'_>, _: &minimq_client::hooks::Sent<'_>) {
        panic!("in after");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_hook_that_only_observes_fails_no_send() {
    let (_fake, client) = start().await;
    let builder = client.producer("panics").batching(Batching::default());
    let producer = builder
        .timeout(LONG)
        .hook(PanicsElsewhere)
        .build()
        .await
        .unwrap();
    producer.send_batched(message("x")).await.unwrap();
    producer
        .send_keyed_batched("key", message("x"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_batch_is_sent_when_no_message_can_be_added() {
    let (fake, client) = start().await;
    let builder = client.producer("full").max_in_flight(1);
    let two = Batching {
        max_messages: 2,
        ..NEVER
    };
    let producer = builder.batching(two).build().await.unwrap();
    // There is room for four messages. Each has its own topic, so no batch is full; they are sent because a fifth
    // message waits for room. The sixth is sent when there is room again, and fills a batch together with the fifth.
    let [first @ .., fifth, sixth] =
        [0, 1, 2, 3, 4, 4].map(|n| Message::new(format!("topic-{n}"), "x"));
    let others = async {
        let sent = send(&producer, first.to_vec()).await;
        assert!(sent.iter().all(Result::is_ok), "{sent:?}");
        producer.send_batched(sixth).await
    };
    let (sixth, fifth) = tokio::join!(others, producer.send_batched(fifth));
    assert!(fifth.is_ok() && sixth.is_ok(), "{fifth:?} {sixth:?}");
    assert_eq!(fake.requests(request::SEND_MESSAGE_V2).len(), 4);
    assert_eq!(fake.requests(request::SEND_BATCH_MESSAGE).len(), 1);
}

/// Sends 1,024 numbered bodies of 1 KiB in one message group, and returns the sizes of the batches. On one thread, all
/// sends start before the first batch leaves.
async fn batches_of_a_backlog(fake: &Fake, client: &Client) -> Vec<usize> {
    let producer = client.producer("hot").timeout(LONG).build().await.unwrap();
    producer.warm_up(&["topic"]).await.unwrap();
    let bodies = Vec::from_iter((0..1024).map(|n| format!("{n:01024}")));
    let sends = bodies
        .iter()
        .map(|body| producer.send_in_group_batched("group", message(body)));
    let sent = tokio::task::coop::unconstrained(join_all(sends)).await;
    assert!(sent.iter().all(Result::is_ok));
    assert!(
        batches(fake)
            .into_iter()
            .flat_map(|(_, bodies)| bodies)
            .eq(bodies)
    );
    sizes(fake)
}

#[tokio::test]
async fn the_batches_of_a_message_group_grow_as_far_as_the_broker_allows() {
    // A message counts as about 1.2 KB, and a batch has 32 KiB by default and 512 KiB at most.
    for (allowed, expected) in [
        (Some("1000000"), 400..512),
        (Some("100000"), 75..98),
        (None, 24..32),
    ] {
        let (fake, client) = start().await;
        fake.script(request::DESCRIBE_FOR_SDK, move |_| match allowed {
            Some(bytes) => {
                Reply::With(Box::new(|answer| answer.with_ext(LARGE_BATCH_FIELD, bytes)))
            }
            None => Reply::Usual,
        });
        let sizes = batches_of_a_backlog(&fake, &client).await;
        let (_, all_but_last) = sizes.split_last().unwrap();
        assert!(
            all_but_last.iter().all(|size| expected.contains(size)),
            "{sizes:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batched_sends_of_a_message_group_keep_its_queue_its_order_and_their_own_results() {
    let cluster = Cluster::start().await;
    cluster.topic("topic", 8).await;
    let client = cluster.client().await;
    let producer = client.producer("hot").timeout(LONG).build().await.unwrap();
    let first = message("first").dedup_id("once");
    let first = producer.send_in_group("group", first).await.unwrap();
    let sends = (0..1000).map(|n| {
        let message = match n {
            300 => message("again").dedup_id("once"),
            600 => message(&"large".repeat(100_000)),
            _ => message(&format!("{n:01024}")),
        };
        producer.send_in_group_batched("group", message)
    });
    let mut receipts = Vec::from_iter(join_all(sends).await.into_iter().map(Result::unwrap));
    let repeat = receipts.remove(300);
    assert!(repeat.is_duplicate() && repeat.id == first.id, "{repeat:?}");
    for (receipt, offset) in receipts.iter().zip(1..) {
        assert_eq!(
            (&receipt.queue, receipt.queue_offset),
            (&first.queue, offset)
        );
    }
}
