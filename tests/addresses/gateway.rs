//! Our client through one mapped port.

use std::time::Duration;

use minimq_client::{
    Client, Delivery, Filter, Message, OrderedOutcome, StartFrom, TransactionState,
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{Container, EVEN_LENGTH, ok};
use crate::mqadmin::support::WAIT;

const BODIES: [&str; 4] = ["a", "bb", "ccc", "dddd"];

async fn take(delivered: &mut UnboundedReceiver<Delivery>, count: usize) -> Vec<String> {
    let mut bodies = Vec::new();
    for _ in 0..count {
        let message = tokio::time::timeout(WAIT.0, delivered.recv()).await;
        bodies.push(String::from_utf8_lossy(message.unwrap().unwrap().body()).into_owned());
    }
    bodies
}

/// Uses every kind of producer and consumer. Needs the empty topics `Steps`, `Payments` and `Questions`, and quick
/// transaction checks.
pub(crate) async fn use_everything(client: &Client) {
    let producer = client
        .producer("p")
        .transaction_checker(|_| async { TransactionState::Commit });
    let producer = producer.build().await.unwrap();
    for body in BODIES {
        let receipt = producer
            .send_keyed("k", Message::new("Steps", body))
            .await
            .unwrap();
        for id in [receipt.offset_id.to_string(), receipt.id.to_string()] {
            let found = WAIT
                .until_async("the message", async || {
                    client.admin().message("Steps", &id).await.ok()
                })
                .await;
            assert_eq!(found.body(), body);
        }
    }
    for (body, state) in [
        ("undone", TransactionState::Rollback),
        ("done", TransactionState::Commit),
        ("checked", TransactionState::Unknown),
    ] {
        let sent =
            producer.send_in_transaction(Message::new("Payments", body), |_| async move { state });
        sent.await.unwrap();
    }

    let push = |group: &str, topic: &str, filter: Filter| {
        client
            .push_consumer(group)
            .subscribe(topic, filter)
            .start_from(StartFrom::Beginning)
    };
    for (builder, expected) in [
        (
            push("filtered", "Steps", Filter::wasm(EVEN_LENGTH)),
            ["bb", "dddd"],
        ),
        (
            push("payments", "Payments", Filter::all()),
            ["checked", "done"],
        ),
    ] {
        let (deliver, mut delivered) = unbounded_channel();
        let consumer = builder.run(move |message| {
            let _ = deliver.send(message);
            async {}
        });
        let _consumer = consumer.await.unwrap();
        let mut bodies = take(&mut delivered, 2).await;
        bodies.sort();
        assert_eq!(bodies, expected);
    }

    let (deliver, mut delivered) = unbounded_channel();
    let ordered = push("ordered", "Steps", Filter::all()).run_ordered(move |message| {
        let _ = deliver.send(message);
        async { OrderedOutcome::Done }
    });
    let _ordered = ordered.await.unwrap();
    assert_eq!(take(&mut delivered, 4).await, BODIES);

    let polled = client
        .pull_consumer("polled")
        .subscribe("Steps", "*")
        .start_from(StartFrom::Beginning);
    let polled = polled.start().await.unwrap();
    assert_eq!(polled.poll(WAIT.0).await.unwrap()[0].body(), "a");
    polled.commit().await.unwrap();

    let receiver = client
        .receiver("received")
        .subscribe("Steps", "*")
        .start_from(StartFrom::Beginning);
    let receiver = receiver.start().await.unwrap();
    let taken = receiver.receive(4, WAIT.0).await.unwrap();
    assert!(!taken.is_empty());
    receiver.ack_all(&taken).await.unwrap();

    let replier = producer.clone();
    let answering = push("answers", "Questions", Filter::all()).run(move |question| {
        let replier = replier.clone();
        async move { replier.reply(&question, "well").await.map(drop) }
    });
    let _answering = answering.await.unwrap();
    let reply = producer.request(Message::new("Questions", "how?"), Duration::from_secs(30));
    assert_eq!(reply.await.unwrap().body(), "well");
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_works_with_two_sets_behind_one_port() {
    let builder = crate::cluster_builder()
        .brokers(2)
        .set("transactionTimeOut", "100")
        .set("transactionCheckInterval", "200");
    let container = Container::start(builder).await;
    let address = &container.port.address;
    for topic in ["Steps", "Payments", "Questions"] {
        ok(address, &format!("topic create {topic} --queues 1"));
    }
    let client = Client::connect(address).await.unwrap();
    use_everything(&client).await;
    assert_eq!(client.name_servers(), [address.as_str()]);
    client.shutdown().await;
}
