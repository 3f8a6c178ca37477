//! Compares two builds of the broker closely enough to show a few percent.
//!
//! The machine's speed drifts within seconds, so the builds alternate in many short rounds. Speed also varies between
//! processes of the same build, so both are started several times.

use std::path::Path;

use crate::measure::Report;
use crate::options::BuildsOptions;
use crate::ratios::{ROUNDS_PER_START, measure_alternately, print_median_ratios, wait_until_idle};
use crate::receive::receive_rate;
use crate::suite::{Server, TempFolder, run_command_line};

/// The prefilled topic from which the pull and receive (POP) benchmarks consume.
const BACKLOG_TOPIC: &str = "BenchBacklog";

fn start(options: &BuildsOptions, program: &Path, folder: &str) -> anyhow::Result<Server> {
    let folder = TempFolder(options.folder.join(folder));
    Server::broker(program, folder, &["brokerName=broker-a"])
}

/// Sends to `topic` for `seconds`, and returns the throughput in messages a second.
pub(crate) fn send_rate(broker: &Server, topic: &str, seconds: f64) -> anyhow::Result<f64> {
    let line = format!(
        "minimq-bench send --topic {topic} --addr {} --warmup 0.05 --seconds {seconds}",
        broker.addr
    );
    Ok(run_command_line(&line, None)?.0.rate())
}

/// Adds `prefill` messages to the backlog, and pulls all of it.
fn drain(broker: &Server, prefill: u64) -> anyhow::Result<Report> {
    let line = format!(
        "minimq-bench pull --topic {BACKLOG_TOPIC} --addr {} --prefill {prefill} --seconds 600",
        broker.addr
    );
    Ok(run_command_line(&line, None)?.0)
}

/// Measures sends, drains and receives, and prints a table.
pub fn run(options: &BuildsOptions) -> anyhow::Result<()> {
    let (mut sends, mut drains, mut receives) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.starts {
        let brokers = [
            start(options, &options.broker, "broker")?,
            start(options, &options.baseline, "baseline")?,
        ];
        let mut counts = Vec::new();
        for broker in &brokers {
            counts.push(drain(broker, options.messages)?.messages);
        }
        wait_until_idle(&brokers.each_ref().map(Server::pid))?;
        drains.extend(measure_alternately(ROUNDS_PER_START, |side| {
            Ok(drain(&brokers[side], 0)?.rate())
        })?);
        let mut groups = 0;
        receives.extend(measure_alternately(ROUNDS_PER_START, |side| {
            groups += 1;
            let group = format!("G{groups}");
            receive_rate(&brokers[side], (&group, BACKLOG_TOPIC), counts[side])
        })?);
        sends.extend(measure_alternately(ROUNDS_PER_START, |side| {
            send_rate(&brokers[side], "Bench", options.seconds.as_secs_f64())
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
