//! Timed messages are delivered in the order of their times, unless they are recalled.

mod common;

use std::time::{Duration, SystemTime};

use anyhow::Context;
use minimq_client::{Filter, Message};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = common::client().await?;
    let topic = common::own("timer");
    let producer = client.producer("timer-producer").build().await?;
    let cancel = Message::new(&topic, "cancel the order").deliver_after(Duration::from_secs(1800));
    let receipt = producer.send(cancel).await?;
    // The handle is a text. Keep it with the order.
    let handle = receipt
        .recall_handle()
        .context("a timed message has a handle")?;
    let soon = SystemTime::now() + Duration::from_millis(700);
    producer
        .send(Message::new(&topic, "remind the customer").deliver_at(soon))
        .await?;

    let consumer = client
        .pull_consumer(common::own("timer-consumer"))
        .subscribe(&topic, Filter::all());
    let consumer = consumer.start().await?;
    let message = consumer
        .messages()
        .next()
        .await
        .context("the consumer ended")?;
    println!(
        "{:?} after {} ms",
        message.body(),
        message.stored_ms() - message.born_ms()
    );
    anyhow::ensure!(message.body() == "remind the customer" && SystemTime::now() >= soon);
    message.ack();

    // The customer has paid.
    producer.recall(handle).await?;
    consumer.stop().await?;
    client.shutdown().await;
    Ok(())
}
