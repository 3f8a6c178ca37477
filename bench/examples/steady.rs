//! `steady NAME_SERVERS TOPIC` sends and consumes with the client's defaults, and prints a journal for
//! `bench/failover`. It also prints each body that is acknowledged or consumed. The variables `STEADY_USER`,
//! `STEADY_PASSWORD` and `STEADY_CA` are for a cluster of nodes.

use std::time::{Duration, UNIX_EPOCH};

use minimq_client::{Client, Credentials, Message, Outcome};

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
    let mut builder = Client::builder().name_servers(name_servers);
    if let [Ok(user), Ok(password), Ok(authorities)] =
        ["STEADY_USER", "STEADY_PASSWORD", "STEADY_CA"].map(std::env::var)
    {
        builder = builder
            .credentials(Credentials::new(user, &password))
            .tls_ca(authorities);
    }
    let client = builder.build().await?;
    let consumer = client.push_consumer("steady").subscribe(topic, "*");
    let _consumer = consumer
        .run(|message| async move {
            note("consuming");
            println!("got {}", String::from_utf8_lossy(message.body()));
            Outcome::Done
        })
        .await?;
    let producer = client.producer("steady").build().await?;
    for number in 0_u64.. {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let message = Message::new(topic, format!("ours{number}")).property("price", "20");
        match producer.send(message).await {
            Ok(_) => {
                note("sending");
                println!("acked ours{number}");
            }
            _ => note("failed"),
        }
    }
    Ok(())
}
