//! An ordered producer and consumer on the client crate. The test `tests/interop/scaling.sh` runs them and checks their
//! output.
//!
//! The producer cycles through `KEY_COUNT` ordering keys, and sends bodies such as `rust-3 17`: the key, and a sequence
//! number within that key. It retries each message until the broker has stored it, and prints `sent BODY`. When stdin
//! yields a line or ends, the producer stops and prints `done`. The consumer prints `got BODY` for each message of the
//! topic, until the program is killed.

use std::time::Duration;

use minimq_client::{Client, Filter, Message, OrderedOutcome};

use crate::options::OrderedOptions;
use crate::output::print_line;

const GROUP: &str = "rust";
const KEY_COUNT: u64 = 24;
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
    let producer = client.producer(GROUP).build().await?;
    let stdin_reader = std::thread::spawn(|| std::io::stdin().lines().next());
    for count in (0..).take_while(|_| !stdin_reader.is_finished()) {
        let key = format!("{GROUP}-{}", count % KEY_COUNT);
        let body = format!("{key} {}", count / KEY_COUNT);
        // The key is the message group (not the consumer group): its messages are delivered in order.
        let send = || producer.send_in_group(&key, Message::new(&options.topic, body.clone()));
        while send().await.is_err() {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        print_line(format_args!("sent {body}"))?;
        tokio::time::sleep(SEND_INTERVAL).await;
    }
    print_line(format_args!("done"))?;
    // Keep the consumer running.
    std::future::pending().await
}
