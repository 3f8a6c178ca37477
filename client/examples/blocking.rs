//! Sends and consumes without tokio.

mod common;

use minimq_client::{Filter, Message, blocking};

fn main() -> anyhow::Result<()> {
    let name_servers = std::env::var("NAMESRV_ADDR");
    let client = blocking::Client::connect(name_servers.as_deref().unwrap_or("127.0.0.1:9876"))?;
    let topic = common::own("blocking");
    let producer = client.producer("blocking-producer", |settings| settings)?;
    for n in 0..5 {
        producer.send(Message::new(&topic, format!("order {n}")))?;
    }
    let consumer = client.consumer(common::own("blocking-consumer"), |settings| {
        settings.subscribe(&topic, Filter::all())
    })?;
    for message in consumer.iter().take(5) {
        let message = message?;
        println!("{}", String::from_utf8_lossy(message.body()));
        message.ack();
    }
    // Dropping the consumer commits and leaves the group.
    Ok(())
}
