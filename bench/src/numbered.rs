//! The producer of the deduplication test `tests/interop/dedup.sh`. It sends each numbered message once with the client
//! crate, so any duplicate comes from the client's retries. A sample of the messages also goes to a control topic, for
//! comparison.
//!
//! The test script drives the program through stdin. Each line is a number `end`, and starts a batch: the messages
//! numbered from the previous `end` (at first 0) up to, but excluding, this one. The program prints `busy` when a
//! quarter of the batch is confirmed, and `done` when all of it is. It fails if any send fails.

use std::time::Duration;

use anyhow::ensure;
use minimq_client::{Client, Message, SendStatus};
use tokio::task::JoinSet;

use crate::options::NumberedOptions;
use crate::output::print_line;

pub fn run(options: &NumberedOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    runtime.block_on(send_ranges_from_stdin(options))
}

async fn send_ranges_from_stdin(options: &NumberedOptions) -> anyhow::Result<()> {
    let client = Client::connect(&options.namesrv).await?;
    let producer = client
        .producer("Numbered")
        .timeout(Duration::from_secs(120))
        .attempt_timeout(Duration::from_secs(10))
        .retries(1000)
        .retry_if_unconfirmed(true)
        .build()
        .await?;
    let mut first = 0;
    for line in std::io::stdin().lines() {
        let end: u64 = line?.parse()?;
        let mut unsent = first..end;
        let mut sends = JoinSet::new();
        for confirmed in first..end {
            for number in unsent
                .by_ref()
                .take(usize::from(options.in_flight) - sends.len())
            {
                let message = |topic| Message::new(topic, format!("rust {number}"));
                let control = number
                    .is_multiple_of(options.control_every)
                    .then(|| message(&options.control_topic));
                sends.spawn(send_both(
                    producer.clone(),
                    message(&options.topic),
                    control,
                ));
            }
            if let Some(sent) = sends.join_next().await {
                sent??;
            }
            if confirmed == first + (end - first) / 4 {
                print_line(format_args!("busy"))?;
            }
        }
        print_line(format_args!("done"))?;
        first = end;
    }
    Ok(())
}

/// Sends a message and its control copy concurrently, so that both meet the same faults.
async fn send_both(
    producer: minimq_client::Producer,
    message: Message,
    control: Option<Message>,
) -> anyhow::Result<()> {
    let producer = &producer;
    let send = |message: Option<Message>| async move {
        if let Some(message) = message {
            let receipt = producer.send(message).await?;
            ensure!(
                receipt.status == SendStatus::Stored,
                "not confirmed: {receipt:?}"
            );
        }
        Ok(())
    };
    let (sent, control_sent) = tokio::join!(send(Some(message)), send(control));
    sent.and(control_sent)
}
