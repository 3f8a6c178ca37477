//! What a consumer logs and counts when it gives a message up, and how it retries one that its broker does not take
//! back.

use std::time::Duration;

use minimq_client::{Delivery, Message, Outcome, PushConsumer};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::SendMessageRequestV2;
use minimq_testkit::alone;

use crate::daily::{dead_letters, with_bodies};
use crate::support::WAIT;
use crate::support::applications::{producer, reading};
use crate::support::fake::{Fake, Reply};

async fn fail(_: Delivery) -> Result<(), &'static str> {
    Err("no database")
}

async fn until_counted(consumer: &PushConsumer) {
    WAIT.until_async(consumer.group(), async || {
        consumer.figures().await.dead_letters > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_consumer_logs_and_counts_a_dead_letter_once() {
    // The logger is global, so the test needs a process of its own.
    if alone::passed_in_child() {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let logger = tracing_subscriber::fmt().with_env_filter("minimq_client=warn");
    logger
        .with_ansi(false)
        .with_writer(log.reopen().unwrap())
        .init();
    let (cluster, client) = with_bodies(&[]).await;
    let sender = producer(&client, "sender").await;
    let id = sender.send(Message::new("T", "x")).await.unwrap().id;
    // In receive mode, only the broker knows the group's limit.
    let limited = SubscriptionGroupConfig {
        retry_max_times: 1,
        ..SubscriptionGroupConfig::new("receiving")
    };
    let (admin, broker) = (client.admin(), cluster.broker_addr());
    admin.create_group(&broker, &limited).await.unwrap();

    let group = |name| reading(&client, name, "T");
    let retrying_once = |name| group(name).max_retries(1).suspend_for(Duration::ZERO);
    let delay = async |_| Outcome::retry_after(Duration::ZERO);
    let reject = async |_| Outcome::Reject;
    let panic = async |message: Delivery| assert!(message.body().is_empty());
    // Each consumer, with the number of attempts after which it gives the message up.
    let consumers = [
        (retrying_once("failing").run(fail).await, 2),
        (retrying_once("panicking").run(panic).await, 2),
        (retrying_once("delaying").run(delay).await, 2),
        (retrying_once("ordered").run_ordered(fail).await, 2),
        (group("rejecting").run(reject).await, 1),
        (group("receiving").receiving(true).run(fail).await, 2),
        (group("refusing").receiving(true).run(reject).await, 1),
    ];
    for (consumer, attempts) in consumers {
        let consumer = consumer.unwrap();
        let group = consumer.group();
        dead_letters(&client, group, 1).await;
        until_counted(&consumer).await;
        let figures = consumer.figures().await;
        assert_eq!(
            (figures.dead_letters, figures.failed),
            (1, attempts),
            "{group}"
        );
        let log = std::fs::read_to_string(log.path()).unwrap();
        let parts = ["dead letter", &id, &format!("\"{group}\"")];
        let lines = log
            .lines()
            .filter(|line| parts.iter().all(|part| line.contains(part)));
        assert_eq!(lines.count(), 1, "{group}: {log}");
        assert!(
            !log.contains("delivered again") && !log.contains("paused"),
            "{log}"
        );
    }
}

/// A consumer whose broker does not take its failed message back, and the header of the copy that it sends instead.
async fn copy_after(
    outcome: Outcome,
    max_retries: i32,
) -> (PushConsumer, minimq_protocol::Command) {
    let fake = Fake::start("broker-a").await;
    fake.script(request::CONSUMER_SEND_MSG_BACK, |_| {
        Reply::Refusal(response::SYSTEM_ERROR, "stopping")
    });
    let builder = reading(&fake.client().await, "G", "T").max_retries(max_retries);
    let consumer = builder.run(move |_| async move { outcome }).await.unwrap();
    fake.deliver("T", &["x"]).await;
    let copy = fake
        .first("a copy", request::SEND_MESSAGE_V2, |_| true)
        .await;
    WAIT.until_async("it is settled", async || {
        consumer.figures().await.in_flight == 0
    })
    .await;
    (consumer, copy)
}

#[tokio::test]
async fn the_copy_of_a_failed_message_has_the_delay_level_that_the_handler_chose() {
    for (outcome, level) in [(Outcome::Retry, 3), (Outcome::RetryAtLevel(7), 7)] {
        let (_, copy) = copy_after(outcome, 16).await;
        let SendMessageRequestV2(header) = copy.header().unwrap();
        let properties = header.properties.unwrap();
        assert!(
            properties.contains(&format!("DELAY\u{1}{level}")),
            "{properties:?}"
        );
    }
}

#[tokio::test]
async fn the_copy_of_a_failed_message_is_a_dead_letter_only_after_the_last_retry() {
    for (max_retries, is_dead_letter) in [(0, true), (1, false)] {
        let (consumer, copy) = copy_after(Outcome::Retry, max_retries).await;
        let SendMessageRequestV2(header) = copy.header().unwrap();
        assert_eq!(
            header.reconsume_times >= header.max_reconsume_times,
            is_dead_letter
        );
        assert_eq!(
            consumer.figures().await.dead_letters,
            u64::from(is_dead_letter)
        );
    }
}
