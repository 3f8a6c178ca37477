//! Consumers that receive and acknowledge single messages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use minimq_client::{
    Client, Delivery, Error, Filter, Message, OrderedOutcome, Outcome, ReceiverBuilder, StartFrom,
};
use minimq_protocol::body::FilterAttachment;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::daily::{dead_letters, with_bodies};
use crate::support::applications::{producer, reading};
use crate::support::{Seen, WAIT};

fn receiver(client: &Client) -> ReceiverBuilder {
    client
        .receiver("G")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning)
}

fn body_and_attempts(message: &Delivery) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(message.body()),
        message.attempts()
    )
}

async fn until_consumed(client: &Client) {
    WAIT.until_async("no lag", async || {
        let queues = client
            .admin()
            .received_queues("G")
            .await
            .unwrap_or_default();
        queues.iter().any(|one| one.cursor > 0)
            && queues.iter().all(|one| one.waiting + one.in_flight == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_acknowledged_extended_retried_and_rejected_one_by_one() {
    let (_cluster, client) = with_bodies(&["a", "b", "c", "d", "e"]).await;
    let receiver = receiver(&client)
        .invisible_for(Duration::from_secs(3600))
        .max_retries(1)
        .start()
        .await
        .unwrap();
    let mut stream = receiver.messages();
    let mut next = async || stream.next().await.unwrap().unwrap();
    let [a, b, c, d, e] = [
        next().await,
        next().await,
        next().await,
        next().await,
        next().await,
    ];
    assert!(
        receiver
            .receive(9, Duration::ZERO)
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(receiver.figures().await.lag, Some(5));
    assert!(
        a.extend(Duration::MAX)
            .await
            .unwrap_err()
            .to_string()
            .contains("12 hours")
    );
    receiver.ack_all(&[a, b]).await.unwrap();
    c.explain("no use");
    c.reject().await.unwrap();
    d.extend(Duration::from_millis(1)).await.unwrap();
    let again = next().await;
    assert_eq!(body_and_attempts(&again), "d1");
    assert!(matches!(d.ack().await, Err(Error::StaleReceipt { .. })));
    again.ack().await.unwrap();
    assert!(matches!(
        again.extend(Duration::ZERO).await,
        Err(Error::StaleReceipt { .. })
    ));
    e.retry_after(Duration::from_millis(10)).await.unwrap();
    next().await.retry().await.unwrap();
    let dead = dead_letters(&client, "G", 2).await;
    // Each dead letter has its number of attempts and its last error.
    assert_eq!((&dead["c"], dead["e"].0), (&(1, "no use".to_owned()), 2));
    until_consumed(&client).await;
    receiver.stop().await.unwrap();
    assert!(stream.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn more_members_than_queues_get_work_and_a_member_that_leaves_gives_its_message_up() {
    let (cluster, client) = with_bodies(&["a", "b", "c"]).await;
    let (seen, gate, mut members) = (Seen::default(), Arc::new(Semaphore::new(0)), Vec::new());
    for _ in 0..3 {
        let (own, seen, gate) = (cluster.client().await, seen.clone(), gate.clone());
        let member = reading(&own, "G", "T")
            .receiving(true)
            .concurrency(1)
            .drain(Duration::ZERO);
        let is_hung = members.is_empty();
        let member = member.run(move |message| {
            let gate = if is_hung {
                Arc::new(Semaphore::new(0))
            } else {
                gate.clone()
            };
            seen.add(&message);
            async move { drop(gate.acquire().await) }
        });
        members.push((member.await.unwrap(), own));
    }
    WAIT.until("a message for each", || seen.len() == 3);
    members[0].0.stop().await.unwrap();
    gate.add_permits(9);
    until_consumed(&client).await;
    assert_eq!(
        ["a", "b", "c"]
            .map(|body| seen.count(body))
            .iter()
            .sum::<usize>(),
        4
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_handler_that_fails_holds_up_only_one_message_group() {
    let (_cluster, client) = with_bodies(&[]).await;
    let producer = producer(&client, "groups").await;
    for body in ["a1", "a2", "b1", "b2"] {
        producer
            .send_in_group(&body[..1], Message::new("T", body))
            .await
            .unwrap();
    }
    let done = Arc::new(Mutex::new(Vec::new()));
    let log = done.clone();
    let consumer = reading(&client, "G", "T")
        .receiving(true)
        .suspend_for(Duration::from_millis(5));
    let consumer = consumer.run_ordered(move |message| {
        let mut log = log.lock();
        // More attempts than a group has by default.
        let fails = message.body() == "a1" && (log.len() < 2 || message.attempts() < 20);
        log.extend((!fails).then(|| message.body().clone()));
        std::future::ready(if fails {
            OrderedOutcome::Suspend
        } else {
            OrderedOutcome::Done
        })
    });
    let _consumer = consumer.await.unwrap();
    until_consumed(&client).await;
    assert_eq!(*done.lock(), ["b1", "b2", "a1", "a2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_has_pulled_receives_its_retries_from_both_brokers_and_after_a_restart() {
    let (mut cluster, client) = with_bodies(&["retried"]).await;
    let seen = Seen::default();
    let log = seen.clone();
    let pulling = reading(&client, "G", "T").run(move |message| {
        log.add(&message);
        async { Outcome::retry_after(Duration::from_secs(2)) }
    });
    let pulling = pulling.await.unwrap();
    WAIT.until("the first attempt", || {
        seen.len() > 0 && pulling.unfinished() == 0
    });
    pulling.stop().await.unwrap();
    cluster.start_second_broker().await;
    cluster.topic("T", 1).await;
    let receiver = receiver(&client).start().await.unwrap();
    let retried = receiver.receive(9, WAIT.0).await.unwrap();
    assert!(retried[0].attempts() > 0 && retried[0].topic() == "T");
    cluster.stop_broker().await;
    cluster.start_broker().await;
    retried[0].ack().await.unwrap();
    let queues = WAIT.until_async("both brokers", async || {
        Some(client.route("T").await.ok()?.readable.clone()).filter(|all| all.len() == 2)
    });
    let producer = producer(&client, "more").await;
    for queue in queues.await.iter() {
        WAIT.until_async("a send", async || {
            producer
                .send_to(queue, Message::new("T", "new"))
                .await
                .is_ok()
        })
        .await;
        let new = receiver.receive(9, WAIT.0).await.unwrap();
        assert_eq!((new.len(), new[0].queue()), (1, queue));
        new[0].ack().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployed_filter_judges_new_messages_but_not_those_that_come_again() {
    let (cluster, client) = with_bodies(&["1", "22", "1", "22"]).await;
    let _server = cluster.filter_server().await;
    let receiver = receiver(&client).start().await.unwrap();
    let mut stream = receiver.messages();
    let first = [
        stream.next().await.unwrap().unwrap(),
        stream.next().await.unwrap().unwrap(),
    ];
    // Keeps the bodies that have a second byte.
    let long = concat!(
        r#"(module (import "minimq" "body" (func $body (param i32 i32 i32) (result i32))) "#,
        r#"(memory (export "memory") 1)
        (func (export "minimq_filter_abi_1")) (func (export "filter") (result i32) "#,
        "(call $body (i32.const 1) (i32.const 0) (i32.const 1))))",
    );
    _ = client.admin().deploy_filter("long", long).await.unwrap();
    _ = client
        .admin()
        .attach_filter(&FilterAttachment::new("long", "G", "T"))
        .await
        .unwrap();
    for message in &first {
        message.retry_after(Duration::ZERO).await.unwrap();
    }
    let mut got = Vec::new();
    for _ in 0..3 {
        let message = stream.next().await.unwrap().unwrap();
        message.ack().await.unwrap();
        got.push(body_and_attempts(&message));
    }
    got.sort();
    // The first "1" and "22" come again, with one attempt. Of the two new messages, only "22" passes.
    assert_eq!(got, ["11", "220", "221"]);
    assert!(
        receiver
            .receive(9, Duration::from_millis(100))
            .await
            .unwrap()
            .is_empty()
    );
    until_consumed(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_binary_headers_receives_too() {
    let (_cluster, client) = with_bodies(&["a"]).await;
    let binary = Client::builder()
        .name_servers(client.name_servers().join(";"))
        .header_encoding(minimq_protocol::SerializeType::Rocketmq);
    let binary = binary.build().await.unwrap();
    let receiver = receiver(&binary).start().await.unwrap();
    receiver.receive(1, WAIT.0).await.unwrap()[0]
        .ack()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_received_is_refused_by_name() {
    let (_cluster, client) = with_bodies(&[]).await;
    for (builder, named) in [
        (
            receiver(&client).invisible_for(Duration::ZERO),
            "invisible time",
        ),
        (
            receiver(&client).start_from(StartFrom::Time(1)),
            "StartFrom::Time",
        ),
        (
            receiver(&client).subscribe("T", Filter::wasm("(module)")),
            "filter deploy",
        ),
        (client.receiver("G"), "subscription"),
    ] {
        assert!(
            builder
                .start()
                .await
                .unwrap_err()
                .to_string()
                .contains(named),
            "{named}"
        );
    }
    let broadcast = reading(&client, "G", "T")
        .receiving(true)
        .broadcast(true)
        .run(|_| async {});
    assert!(
        broadcast
            .await
            .unwrap_err()
            .to_string()
            .contains("broadcasting")
    );
    let absent = client
        .receiver("H")
        .subscribe("Absent", "*")
        .start()
        .await
        .unwrap();
    assert!(matches!(
        absent.receive(1, Duration::from_millis(50)).await,
        Err(Error::TopicNotFound { .. })
    ));
}
