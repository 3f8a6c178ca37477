//! Producers and consumers with the settings that most tests need.

use std::time::Duration;

use minimq_client::{
    Client, Delivery, Filter, Producer, PushConsumer, PushConsumerBuilder, StartFrom,
};

use super::Seen;

/// A producer with long time limits, so that it survives a broker's restart or a busy machine.
pub async fn producer(client: &Client, group: &str) -> Producer {
    client
        .producer(group)
        .timeout(Duration::from_secs(20))
        .build()
        .await
        .unwrap()
}

/// A consumer that starts with the first message of each queue.
pub fn reading(client: &Client, group: &str, topic: &str) -> PushConsumerBuilder {
    client
        .push_consumer(group)
        .subscribe(topic, Filter::all())
        .start_from(StartFrom::Beginning)
}

/// A handler that adds each message to `seen`.
pub fn writing(seen: &Seen) -> impl Fn(Delivery) -> std::future::Ready<()> + Send + Sync + 'static {
    let seen = seen.clone();
    move |message| {
        seen.add(&message);
        std::future::ready(())
    }
}

/// A consumer that records the messages that pass its filter.
pub async fn counting(
    client: &Client,
    group: &str,
    topic: &str,
    filter: Filter,
    seen: &Seen,
) -> PushConsumer {
    reading(client, group, topic)
        .subscribe(topic, filter)
        .run(writing(seen))
        .await
        .unwrap()
}
