//! The application asks for messages itself: poll, commit, seek, pause, and a loop that a signal ends.

mod common;

use std::time::Duration;

use minimq_client::{Delivery, Message};
use tokio::sync::Notify;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = common::client().await?;
    let topic = common::own("polled");
    let producer = client.producer("polled-producer").build().await?;
    let queue = producer.send(Message::new(&topic, "0")).await?.queue;
    for n in 1..10 {
        producer
            .send_to(&queue, Message::new(&topic, format!("{n}")))
            .await?;
    }
    let consumer = client
        .pull_consumer(common::own("polled-consumer"))
        .assign([queue.clone()]);
    let consumer = consumer.auto_commit(false).max_polled(4).start().await?;

    let first = consumer.poll(Duration::from_secs(20)).await?;
    println!("polled {}", first.len());
    anyhow::ensure!(
        first
            .first()
            .is_some_and(|message| message.queue_offset() == 0),
        "it begins at the beginning"
    );
    consumer.commit().await?;
    let committed = consumer.committed(&queue).await?;
    println!("committed {committed:?}");
    anyhow::ensure!(committed == Some(first.len() as i64));

    consumer.seek(&queue, 8).await?;
    consumer.pause(std::slice::from_ref(&queue))?;
    consumer.resume(std::slice::from_ref(&queue))?;

    // A service would wait for SIGTERM. This example gives itself the signal after the last message.
    let stop_signal = Notify::new();
    let mut offsets = Vec::new();
    loop {
        // Only the poll races with the signal, so whatever it returns is processed to the end.
        let polled = tokio::select! {
            () = stop_signal.notified() => break,
            polled = consumer.poll(Duration::from_secs(20)) => polled?,
        };
        anyhow::ensure!(!polled.is_empty(), "only {offsets:?} came");
        offsets.extend(polled.iter().map(Delivery::queue_offset));
        consumer.commit().await?;
        if offsets.contains(&9) {
            stop_signal.notify_one();
        }
    }
    anyhow::ensure!(offsets == [8, 9], "it goes on at 8");
    // Unlike `shutdown`, this never marks the last poll as consumed: what was not committed comes again.
    consumer.stop().await?;
    client.shutdown().await;
    Ok(())
}
