//! `steady NAME_SERVERS TOPIC` sends and consumes with the client's defaults, and prints a journal for `bench/failover`.

use std::time::{Duration, UNIX_EPOCH};

use minimq_client::{Client, Message, Outcome, SendStatus};

fn note(what: &str) {
    println!(
        "{what} 0 {}",
        UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
    );
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, name_servers, topic] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: steady NAME_SERVERS TOPIC".into());
    };
    let client = Client::connect(name_servers).await?;
    let consumer = client.push_consumer("steady").subscribe(topic, "*");
    let _consumer = consumer
        .run(|_| async {
            note("consuming");
            Outcome::Done
        })
        .await?;
    let producer = client.producer("steady").build().await?;
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        match producer.send(Message::new(topic, "ours")).await {
            Ok(receipt) if receipt.status == SendStatus::Stored => note("sending"),
            _ => note("failed"),
        }
    }
}
