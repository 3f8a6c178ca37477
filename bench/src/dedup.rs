//! What `dedup.window` costs the topic that has it, and the other topics of the broker.

use std::net::SocketAddr;
use std::path::Path;

use crate::measure::Report;
use crate::options::DedupOptions;
use crate::output::tell;
use crate::suite::{Folder, Server, cells, run_line, spread};
use crate::topic::create_topic;

/// The topic with a window.
pub(crate) const ONCE: &str = "BenchOnce";

/// Its name, whether the broker has a topic with a window, and the topic that is sent to.
const ROWS: [(&str, bool, &str); 3] = [
    ("no topic has a window", false, "Bench"),
    ("another topic has a window", true, "Bench"),
    ("the topic has a window", true, ONCE),
];

pub(crate) fn create_topic_with_window(broker: SocketAddr) -> anyhow::Result<()> {
    create_topic(broker, ONCE, 1, "+dedup.window=120")
}

fn measure(
    options: &DedupOptions,
    program: &Path,
    has_window: bool,
    topic: &str,
) -> anyhow::Result<Report> {
    let broker = Server::broker(program, Folder(options.folder.join("broker")), &[])?;
    if has_window {
        create_topic_with_window(broker.addr)?;
    }
    let line = format!(
        "minimq-bench send --distinct --topic {topic} --addr {} --pid {} --warmup 0.5 --seconds {}",
        broker.addr,
        broker.pid(),
        options.seconds.as_secs_f64()
    );
    Ok(run_line(&line, None)?.0)
}

/// Measures the rows in turn, each on a new broker, and prints a table.
pub fn run(options: &DedupOptions) -> anyhow::Result<()> {
    let mut reports = ROWS.map(|_| Vec::new());
    for round in 0..usize::from(options.rounds) {
        for row in (0..ROWS.len()).map(|turn| (round + turn) % ROWS.len()) {
            let (_, has_window, topic) = ROWS[row];
            let baseline = options.baseline.as_ref().filter(|_| !has_window);
            reports[row].push(measure(
                options,
                baseline.unwrap_or(&options.broker),
                has_window,
                topic,
            )?);
        }
    }
    tell(format_args!(
        "| send 1 KiB, 8×32 | % of the first | 1000 messages/s | CPU s a million | p50 µs | p99 µs | p99.9 µs |\n|---|---|---|---|---|---|---|"
    ))?;
    for ((name, ..), own) in ROWS.iter().zip(&reports) {
        let shares = own
            .iter()
            .zip(&reports[0])
            .map(|(own, first)| own.rate() / first.rate() * 100.0);
        tell(format_args!(
            "| {name} | {} | {} |",
            spread(shares.collect(), 1),
            cells(own)
        ))?;
    }
    Ok(())
}
