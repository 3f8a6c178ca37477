//! An ordered producer and consumer on the client crate. The test `tests/interop/scaling.sh` runs them and checks their
//! output.
//!
//! The producer sends the bodies `rust-KEY NUMBER`, retries each until it is confirmed, and prints `sent BODY`. When
//! stdin ends, it stops and prints `done`. The consumer prints `got BODY` for each message of the topic, until the
//! program is killed.

use std::time::Duration;

use minimq_client::{Client, Filter, Message, OrderedOutcome, SendStatus};

use crate::options::OrderedOptions;
use crate::output::print_line;

const GROUP: &str = "rust";
const KEYS: u64 = 24;
const SEND_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Runs until the process is killed or an error occurs.
pub fn run(options: &OrderedOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(send_and_consume(options))
}

async fn send_and_consume(options: &OrderedOptions) -> anyhow::Result<()> {
    let client = Client::connect(&options.namesrv).await?;
    let _consumer = client
        .push_consumer(GROUP)
        .subscribe(&options.topic, Filter::all())
        .run_ordered(|message| async move {
            match print_line(format_args!(
                "got {}",
                String::from_utf8_lossy(message.body())
            )) {
                Ok(()) => OrderedOutcome::Done,
                Err(_) => OrderedOutcome::SuspendFor(RETRY_BACKOFF),
            }
        })
        .await?;
    let producer = client.producer(GROUP).strict_order(true).build().await?;
    let input = std::thread::spawn(|| std::io::stdin().lines().next());
    for count in (0..).take_while(|_| !input.is_finished()) {
        let key = format!("{GROUP}-{}", count % KEYS);
        let body = format!("{key} {}", count / KEYS);
        let send = || producer.send_in_group(&key, Message::new(&options.topic, body.clone()));
        while !send()
            .await
            .is_ok_and(|receipt| receipt.status == SendStatus::Stored)
        {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        print_line(format_args!("sent {body}"))?;
        tokio::time::sleep(SEND_INTERVAL).await;
    }
    print_line(format_args!("done"))?;
    std::future::pending().await
}
