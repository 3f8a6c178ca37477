//! Benchmarks consuming a topic from its beginning the way an application does: with the client crate and its default
//! settings.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use minimq_client::{Client, Filter, StartFrom};

use crate::measure::{Meter, Report};
use crate::options::ConsumeOptions;

/// The run ends with an error if no message arrives for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Consumes all stored messages in a new consumer group. Timing starts when the first message arrives.
pub fn run(options: &ConsumeOptions) -> anyhow::Result<Report> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let client = Client::connect(options.namesrv.clone()).await?;
        let queues = client
            .admin()
            .topic_stats(&options.topic)
            .await?
            .offset_table;
        let queue_lengths = queues
            .values()
            .map(|queue| queue.max_offset - queue.min_offset);
        let stored = queue_lengths.sum::<i64>().unsigned_abs();
        let group = format!("Bench{}", SystemTime::UNIX_EPOCH.elapsed()?.as_micros());
        let consumer = client
            .pull_consumer(group)
            .subscribe(&options.topic, Filter::all())
            .start_from(StartFrom::Beginning)
            .start()
            .await?;
        let mut meter = Meter::new(options.pid)?;
        while meter.messages < stored {
            let (before, received) = (meter.messages, consumer.poll(IDLE_TIMEOUT).await?.len());
            ensure!(
                received > 0,
                "only {before} of {stored} messages have arrived; refused pulls: {:?}",
                consumer.failing()
            );
            if before == 0 {
                meter.restart()?;
            }
            meter.messages += received as u64;
        }
        let report = meter.report("consume");
        consumer.shutdown().await;
        report
    })
}
