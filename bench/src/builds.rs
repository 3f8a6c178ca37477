//! Compares two builds of the broker closely enough to show a few percent.
//!
//! The machine's speed drifts within seconds, so the builds alternate in many short rounds. One process can be luckier than another
//! of the same build, so both are also started several times.

use std::path::Path;

use crate::measure::Report;
use crate::options::BuildsOptions;
use crate::ratios::{ROUNDS_PER_START, in_turn, tell_estimates, wait_until_quiet};
use crate::receive::receive_rate;
use crate::suite::{Folder, Server, run_line};

/// The topic that is drained and received.
const BACKLOG: &str = "BenchBacklog";

fn start(options: &BuildsOptions, program: &Path, folder: &str) -> anyhow::Result<Server> {
    let folder = Folder(options.folder.join(folder));
    Server::broker(program, folder, &["brokerName=broker-a"])
}

/// Returns the messages a second.
pub(crate) fn send_rate(broker: &Server, topic: &str, seconds: f64) -> anyhow::Result<f64> {
    let line = format!(
        "minimq-bench send --topic {topic} --addr {} --warmup 0.05 --seconds {seconds}",
        broker.addr
    );
    Ok(run_line(&line, None)?.0.rate())
}

/// Adds `prefill` messages to the backlog, and pulls all of it.
fn drain(broker: &Server, prefill: u64) -> anyhow::Result<Report> {
    let line = format!(
        "minimq-bench pull --topic {BACKLOG} --addr {} --prefill {prefill} --seconds 600",
        broker.addr
    );
    Ok(run_line(&line, None)?.0)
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
        wait_until_quiet(&brokers.each_ref().map(Server::pid))?;
        drains.extend(in_turn(ROUNDS_PER_START, |which| {
            Ok(drain(&brokers[which], 0)?.rate())
        })?);
        let mut groups = 0;
        receives.extend(in_turn(ROUNDS_PER_START, |which| {
            groups += 1;
            let group = format!("G{groups}");
            receive_rate(&brokers[which], (&group, BACKLOG), counts[which])
        })?);
        sends.extend(in_turn(ROUNDS_PER_START, |which| {
            send_rate(&brokers[which], "Bench", options.seconds.as_secs_f64())
        })?);
    }
    tell_estimates(
        "the baseline",
        [
            ("send 1 KiB, 8×32", sends),
            ("drain 1 KiB", drains),
            ("receive 1 KiB", receives),
        ],
    )
}
