//! The producer of the deduplication test `tests/interop/dedup.sh`. It sends each numbered message once with the client
//! crate, so any duplicate comes from the client's retries. A sample of the messages also goes to a control topic, for
//! comparison.
//!
//! The test script drives the program through stdin. Each line is a number `end`, and starts a batch: the messages
//! numbered from the previous `end` (at first 0) up to, but excluding, this one. The program prints `busy` when a
//! quarter of the batch is confirmed, and `done` when all of it is. It fails if any send fails.

use std::time::Duration;

use minimq_client::{Client, Message};
use minimq_protocol::code::response;
use tokio::task::JoinSet;

use crate::options::NumberedOptions;
use crate::output::print_line;

/// The codes of a cluster in trouble, including those of a message that is stored but not confirmed.
const RETRY_CODES: [i32; 9] = [
    response::SYSTEM_ERROR,
    response::SYSTEM_BUSY,
    response::FLUSH_DISK_TIMEOUT,
    response::SLAVE_NOT_AVAILABLE,
    response::FLUSH_SLAVE_TIMEOUT,
    response::SERVICE_NOT_AVAILABLE,
    response::NO_PERMISSION,
    response::TOPIC_NOT_EXIST,
    response::FLOW_CONTROL,
];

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
        .retry_codes(RETRY_CODES)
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
            producer.send(message).await?;
        }
        Ok(())
    };
    let (sent, control_sent) = tokio::join!(send(Some(message)), send(control));
    sent.and(control_sent)
}
