//! Measures what a topic's `dedup.window` costs for sends to that topic, and for sends to the broker's other topics.

use std::net::SocketAddr;
use std::path::Path;

use crate::measure::Report;
use crate::options::DedupOptions;
use crate::output::print_line;
use crate::suite::{Server, TempFolder, median_and_range, report_cells, run_command_line};
use crate::topic::create_topic;

pub(crate) const DEDUP_TOPIC: &str = "BenchOnce";

/// The rows of the result table: the label, whether the broker has a topic with a window, and the topic to send to.
const ROWS: [(&str, bool, &str); 3] = [
    ("no topic has a window", false, "Bench"),
    ("another topic has a window", true, "Bench"),
    ("the topic has a window", true, DEDUP_TOPIC),
];

pub(crate) fn create_topic_with_window(broker: SocketAddr) -> anyhow::Result<()> {
    create_topic(broker, DEDUP_TOPIC, 1, "+dedup.window=120")
}

/// Starts a new broker. `--distinct` makes all bodies differ, so that no message is dropped as a duplicate.
fn measure(
    options: &DedupOptions,
    broker_binary: &Path,
    has_dedup_topic: bool,
    topic: &str,
) -> anyhow::Result<Report> {
    let broker = Server::broker(
        broker_binary,
        TempFolder(options.folder.join("broker")),
        &[],
    )?;
    if has_dedup_topic {
        create_topic_with_window(broker.addr)?;
    }
    let command_line = format!(
        "minimq-bench send --distinct --topic {topic} --addr {} --pid {} --warmup 0.5 --seconds {}",
        broker.addr,
        broker.pid(),
        options.seconds.as_secs_f64()
    );
    Ok(run_command_line(&command_line, None)?.0)
}

pub fn run(options: &DedupOptions) -> anyhow::Result<()> {
    let mut reports = ROWS.map(|_| Vec::new());
    for round in 0..usize::from(options.rounds) {
        // Start each round at another row, so that the order favours none.
        for row in (0..ROWS.len()).map(|step| (round + step) % ROWS.len()) {
            let (_, has_dedup_topic, topic) = ROWS[row];
            // The baseline broker may lack deduplication, so it runs only the row without a window.
            let baseline = options.baseline.as_ref().filter(|_| !has_dedup_topic);
            reports[row].push(measure(
                options,
                baseline.unwrap_or(&options.broker),
                has_dedup_topic,
                topic,
            )?);
        }
    }
    print_line(format_args!(
        "| send 1 KiB, 8×32 | % of the first | 1000 messages/s | CPU s a million | p50 µs | p99 µs | p99.9 µs |\n\
         |---|---|---|---|---|---|---|"
    ))?;
    for ((name, ..), row_reports) in ROWS.iter().zip(&reports) {
        let percentages = row_reports
            .iter()
            .zip(&reports[0])
            .map(|(report, first)| report.rate() / first.rate() * 100.0);
        print_line(format_args!(
            "| {name} | {} | {} |",
            median_and_range(percentages.collect(), 1),
            report_cells(row_reports)
        ))?;
    }
    Ok(())
}
