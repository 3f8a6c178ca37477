//! Benchmarks that compare a workload with a baseline on the same broker build: large against small pulls, signed TLS
//! against plain sends, and reads of a backlog from disk. `measure_alternately` runs the workload (`side` 0) and the
//! baseline (`side` 1) in turn. Each `Comparison` is a table row that shows their ratio.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;

use crate::measure::Report;
use crate::options::PairsOptions;
use crate::ratios::{
    Comparison, extract_metric, measure_alternately, print_comparison, print_comparison_header,
};
use crate::replication::{log_end, sorted_names};
use crate::suite::{Server, TempFolder, run_command_line};

/// Number of 1 KiB messages in the backlog.
const MESSAGES: u64 = 1_000_000;
/// The disk benchmarks need a memory limit below this value, so that the commit log does not fit into the page cache.
const MAX_MEMORY: u64 = 600 << 20;
pub(crate) const ACCOUNTS: &str =
    "accounts:\n  - accessKey: BenchAccount\n    secretKey: bench-secret\n    admin: true\n";

/// A broker under test.
struct Bench<'o> {
    options: &'o PairsOptions,
    broker: Server,
}

impl<'o> Bench<'o> {
    fn start(options: &'o PairsOptions, settings: &[&str]) -> anyhow::Result<Self> {
        let broker = Server::broker(
            &options.broker,
            TempFolder(options.folder.join("broker")),
            settings,
        )?;
        Ok(Self { options, broker })
    }

    /// Runs `load`, a subcommand of `minimq-bench` with its arguments. Returns its report, and the messages a second
    /// that its background consumer has read. Only the subcommand `cold` has such a consumer; otherwise the rate is
    /// zero.
    fn run_load(&self, load: &str) -> anyhow::Result<(Report, f64)> {
        let warmup = self.options.warmup.as_secs_f64();
        // A pull run ends when the queues are drained, so its duration is only a timeout.
        let seconds = match load.starts_with("pull") {
            true => 600.0,
            false => self.options.seconds.as_secs_f64(),
        };
        let (addr, pid) = (self.broker.addr, self.broker.pid());
        let line = format!(
            "minimq-bench {load} --addr {addr} --pid {pid} --warmup {warmup} --seconds {seconds}"
        );
        let (report, read) = run_command_line(&line, None)?;
        Ok((report, read as f64 / (warmup + seconds)))
    }

    fn thousands_per_second(&self, load: &str) -> anyhow::Result<f64> {
        Ok(self.run_load(load)?.0.rate() / 1e3)
    }
}

fn large_pulls(options: &PairsOptions) -> anyhow::Result<Vec<Comparison>> {
    // (label, messages per pull, messages per send)
    let rows = [
        ("pulls of 1,024, k/s", 1024, 1),
        ("pulls of 256, k/s", 256, 1),
        ("pulls of 256, of messages sent in batches, k/s", 256, 32),
    ];
    let measure_row = |(name, max, batch)| {
        let bench = Bench::start(options, &[])?;
        // Fill the topic once. The measured runs use `--prefill 0`, and so read the same messages again.
        bench.run_load(&format!("pull --prefill {MESSAGES} --batch {batch}"))?;
        let drain = |side| {
            bench.thousands_per_second(&format!("pull --prefill 0 --max {}", [max, 32][side]))
        };
        Ok((
            name,
            "pulls of 32",
            measure_alternately(options.rounds, drain)?,
        ))
    };
    rows.into_iter().map(measure_row).collect()
}

/// Reads the first `len` bytes of the files of a folder in order.
fn read_in_order(folder: &Path, mut len: u64) -> anyhow::Result<()> {
    let mut buffer = vec![0; 1 << 20];
    for name in sorted_names(folder)? {
        let mut file = File::open(folder.join(name))?.take(len);
        while file.read(&mut buffer)? > 0 {}
        len = file.limit();
    }
    Ok(())
}

/// Compares pulling a backlog from disk with reading the same commit log files sequentially.
fn catching_up(options: &PairsOptions) -> anyhow::Result<Vec<Comparison>> {
    // (label, messages per send)
    let rows = [
        ("catching up from disk, k/s", 1),
        (
            "catching up from disk, with messages sent in batches, k/s",
            32,
        ),
    ];
    let measure_row = |(name, batch)| {
        let bench = Bench::start(options, &[])?;
        let pull_with_prefill = "pull --topic BenchCold --max 256 --prefill";
        let (filled, _) =
            bench.run_load(&format!("{pull_with_prefill} {MESSAGES} --batch {batch}"))?;
        let len = log_end(bench.broker.addr)?;
        let pairs = measure_alternately(options.rounds, |side| {
            if side == 0 {
                return bench.thousands_per_second(&format!("{pull_with_prefill} 0"));
            }
            let started = Instant::now();
            read_in_order(&bench.broker.folder().join("commitlog"), len)?;
            Ok(filled.messages as f64 / started.elapsed().as_secs_f64() / 1e3)
        })?;
        Ok((name, "reading the files in order", pairs))
    };
    rows.into_iter().map(measure_row).collect()
}

/// Measures how a producer and a consumer of old messages slow each other. The subcommand `cold` runs both, or with
/// `--alone` only the producer. Each sample is (p99 of sends in µs, thousands of messages read a second).
fn sends_during_cold_reads(options: &PairsOptions) -> anyhow::Result<Vec<Comparison>> {
    let bench = Bench::start(options, &[])?;
    bench.run_load(&format!("cold --alone --prefill {MESSAGES}"))?;
    let pairs = measure_alternately(options.rounds, |side| {
        let cold = "cold --max 256 --prefill 0";
        if side == 0 {
            let (sends, read) = bench.run_load(cold)?;
            return Ok((sends.latency_micros(99.0), read / 1e3));
        }
        let (sends, _) = bench.run_load(&format!("{cold} --alone"))?;
        let read = bench
            .thousands_per_second("pull --topic BenchCold --max 256 --prefill 0 --connections 1")?;
        Ok((sends.latency_micros(99.0), read))
    })?;
    let (p99, read) = (
        extract_metric(&pairs, |sample| sample.0),
        extract_metric(&pairs, |sample| sample.1),
    );
    Ok(vec![
        (
            "p99 of 10,000 sends a second beside a consumer of old messages, µs",
            "sends alone",
            p99,
        ),
        ("that consumer, k/s", "the consumer alone", read),
    ])
}

fn signed_over_tls(options: &PairsOptions) -> anyhow::Result<Vec<Comparison>> {
    let folder = TempFolder(options.folder.join("accounts"));
    folder.create()?;
    let file = folder.0.join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS)?;
    let file = format!("aclFile={}", file.display());
    let pairs = measure_alternately(options.rounds, |side| match side {
        0 => Bench::start(options, &["aclEnable=true", &file])?
            .thousands_per_second("send --tls --account BenchAccount bench-secret"),
        _ => Bench::start(options, &[])?.thousands_per_second("send"),
    })?;
    Ok(vec![(
        "signed sends over TLS, 8×32, k/s",
        "plain sends",
        pairs,
    )])
}

/// Runs the loads that find their messages in memory, or with `--disk` those that do not. Prints a table.
pub fn run(options: &PairsOptions) -> anyhow::Result<()> {
    type Group = fn(&PairsOptions) -> anyhow::Result<Vec<Comparison>>;
    ensure!(
        !options.disk || minimq_common::memory::available() < MAX_MEMORY,
        "the log must not fit into the memory: put `systemd-run --scope -p MemoryMax=512M` before the command"
    );
    let groups: [Group; 2] = match options.disk {
        true => [catching_up, sends_during_cold_reads],
        false => [large_pulls, signed_over_tls],
    };
    print_comparison_header()?;
    for group in groups {
        group(options)?.into_iter().try_for_each(print_comparison)?;
    }
    Ok(())
}
