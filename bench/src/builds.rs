//! Compares the throughput of two builds of the broker, precisely enough to detect a difference of a few percent.
//!
//! The machine's speed drifts within seconds, so the builds alternate in many short rounds. Speed also varies between
//! processes of the same build, so both are started several times.

use std::path::Path;

use crate::measure::Report;
use crate::options::BuildsOptions;
use crate::ratios::{ROUNDS_PER_START, measure_alternately, print_median_ratios, wait_until_idle};
use crate::receive::receive_rate;
use crate::suite::{Server, TempFolder, run_command_line};

const BACKLOG_TOPIC: &str = "BenchBacklog";

fn start_broker(options: &BuildsOptions, program: &Path, folder: &str) -> anyhow::Result<Server> {
    let folder = TempFolder(options.folder.join(folder));
    Server::broker(program, folder, &["brokerName=broker-a"])
}

/// In messages a second.
pub(crate) fn send_rate(broker: &Server, topic: &str, seconds: f64) -> anyhow::Result<f64> {
    let command_line = format!(
        "minimq-bench send --topic {topic} --addr {} --warmup 0.05 --seconds {seconds}",
        broker.addr
    );
    Ok(run_command_line(&command_line, None)?.0.rate())
}

/// Adds `prefill` messages to the backlog topic, and then pulls the whole topic.
fn drain(broker: &Server, prefill: u64) -> anyhow::Result<Report> {
    let command_line = format!(
        "minimq-bench pull --topic {BACKLOG_TOPIC} --addr {} --prefill {prefill} --seconds 600",
        broker.addr
    );
    Ok(run_command_line(&command_line, None)?.0)
}

pub fn run(options: &BuildsOptions) -> anyhow::Result<()> {
    let (mut sends, mut drains, mut receives) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.starts {
        let brokers = [
            start_broker(options, &options.broker, "broker")?,
            start_broker(options, &options.baseline, "baseline")?,
        ];
        let mut backlog_sizes = Vec::new();
        for broker in &brokers {
            backlog_sizes.push(drain(broker, options.messages)?.messages);
        }
        wait_until_idle(&brokers.each_ref().map(Server::pid))?;
        drains.extend(measure_alternately(ROUNDS_PER_START, |broker_index| {
            Ok(drain(&brokers[broker_index], 0)?.rate())
        })?);
        let mut group_number = 0;
        receives.extend(measure_alternately(ROUNDS_PER_START, |broker_index| {
            // Each round uses a new consumer group, which has the whole backlog to consume.
            group_number += 1;
            let group = format!("G{group_number}");
            receive_rate(
                &brokers[broker_index],
                (&group, BACKLOG_TOPIC),
                backlog_sizes[broker_index],
            )
        })?);
        sends.extend(measure_alternately(ROUNDS_PER_START, |broker_index| {
            send_rate(
                &brokers[broker_index],
                "Bench",
                options.seconds.as_secs_f64(),
            )
        })?);
    }
    print_median_ratios(
        "the baseline",
        [
            ("send 1 KiB, 8×32", sends),
            ("drain 1 KiB", drains),
            ("receive 1 KiB", receives),
        ],
    )
}
