//! Benchmarks the archive: the cost for producers, the read throughput from a folder and from S3, and the broker's
//! memory and startup time as the archive grows.
//!
//! Bodies are random, so compression saves nothing.

mod prepare;
mod relay;

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::ensure;
use clap::ValueEnum;

use crate::measure::{Memory, Report};
use crate::options::{ArchiveOptions, ArchivePart};
use crate::ratios::{
    Comparison, extract_metric, measure_alternately, print_comparison, print_comparison_header,
};
use crate::suite::{Server, TempFolder, run_command_line};

use prepare::{
    ARCHIVED_TOPIC, SMALL_FILES, archive_status, create_archived_topic, fill, fill_archive,
    wait_until,
};

const S3_DELAY: Duration = Duration::from_millis(30);
const WARMUP_S: f64 = 0.5;
const BODY_BYTES: f64 = 1024.0;

impl ArchiveOptions {
    fn broker_without_archive(&self, settings: &[&str]) -> anyhow::Result<Server> {
        Server::broker(
            &self.broker,
            TempFolder(self.folder.join("plain")),
            settings,
        )
    }

    fn broker_with_folder_archive(&self, name: &str, settings: &[&str]) -> anyhow::Result<Server> {
        let folder = self.folder.join(name);
        let location = format!("archiveLocation={}", folder.join("archive").display());
        let broker = Server::broker(
            &self.broker,
            TempFolder(folder),
            &[settings, &[&location]].concat(),
        )?;
        create_archived_topic(broker.addr)?;
        Ok(broker)
    }

    /// Runs `load`, a subcommand of `minimq-bench` with its arguments. Also returns the read throughput in MB/s, which
    /// only `cold` has.
    fn run_load(&self, addr: SocketAddr, load: &str) -> anyhow::Result<(Report, f64)> {
        let seconds = self.seconds.as_secs_f64();
        let line =
            format!("minimq-bench {load} --addr {addr} --warmup {WARMUP_S} --seconds {seconds}");
        let (report, messages_read) = run_command_line(&line, None)?;
        Ok((
            report,
            messages_read as f64 * BODY_BYTES / 1e6 / (WARMUP_S + seconds),
        ))
    }

    /// In thousands of messages a second.
    fn send_rate(&self, addr: SocketAddr, topic: &str) -> anyhow::Result<f64> {
        let (report, _) = self.run_load(addr, &format!("send --random --topic {topic}"))?;
        Ok(report.rate() / 1e3)
    }

    /// Pulls the whole archived topic, and returns the throughput of bodies in MB/s. Fails if a message is missing.
    fn drain_rate(&self, addr: SocketAddr, connections: u16) -> anyhow::Result<f64> {
        let report = drain(addr, connections)?;
        ensure!(
            report.messages >= self.messages,
            "{addr} has served {} of {} messages",
            report.messages,
            self.messages
        );
        Ok(report.rate() * BODY_BYTES / 1e6)
    }
}

fn drain(addr: SocketAddr, connections: u16) -> anyhow::Result<Report> {
    let line = format!(
        "minimq-bench pull --topic {ARCHIVED_TOPIC} --prefill 0 --seconds 600 --connections {connections} --addr {addr}"
    );
    Ok(run_command_line(&line, None)?.0)
}

fn measure_sends(options: &ArchiveOptions) -> anyhow::Result<Vec<Comparison>> {
    let rows: [(_, _, &[&str]); 3] = [
        ("sends beside an archived topic, k/s", "Bench", &[]),
        ("sends to an archived topic, k/s", ARCHIVED_TOPIC, &[]),
        (
            "the same while uploads may not rest, k/s",
            ARCHIVED_TOPIC,
            &["archiveDelayMillis=200"],
        ),
    ];
    let measure_row = |(name, topic, settings)| {
        let pairs = measure_alternately(options.rounds, |side| {
            let broker = match side {
                0 => options.broker_with_folder_archive("archiving", settings)?,
                _ => options.broker_without_archive(&[])?,
            };
            fill(broker.addr, ARCHIVED_TOPIC, 1000)?;
            options.send_rate(broker.addr, topic)
        })?;
        Ok((name, "no archive", pairs))
    };
    rows.into_iter().map(measure_row).collect()
}

fn measure_folder_reads(options: &ArchiveOptions) -> anyhow::Result<Vec<Comparison>> {
    let brokers = [
        options.broker_with_folder_archive("archiving", &[SMALL_FILES])?,
        options.broker_without_archive(&[])?,
    ];
    fill(brokers[1].addr, ARCHIVED_TOPIC, options.messages)?;
    fill_archive(brokers[0].addr, options.messages)?;
    let pairs = measure_alternately(options.rounds, |side| {
        options.drain_rate(brokers[side].addr, 8)
    })?;
    Ok(vec![(
        "drain from a folder, MB/s",
        "drain from the log",
        pairs,
    )])
}

/// Measures one consumer that reads from S3: with and without added latency, and with and without concurrent sends.
fn measure_s3_reads(
    options: &ArchiveOptions,
    server: SocketAddr,
) -> anyhow::Result<Vec<Comparison>> {
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
        ensure!(
            std::env::var_os(name).is_some(),
            "--s3 needs the variable {name}"
        );
    }
    let start = |delay: Duration| {
        let name = format!("s3-{}", UNIX_EPOCH.elapsed()?.as_millis());
        let folder = TempFolder(options.folder.join(&name));
        let location = format!("archiveLocation=s3://bench/{name}");
        let mut command =
            Server::broker_command(&options.broker, &folder, &[SMALL_FILES, &location])?;
        command
            .env(
                "AWS_ENDPOINT",
                format!("http://{}", relay::start(server, delay)?),
            )
            .env("AWS_ALLOW_HTTP", "true");
        let broker = Server::start(command, folder)?;
        fill_archive(broker.addr, options.messages)?;
        anyhow::Ok(broker)
    };
    let brokers = [start(S3_DELAY)?, start(Duration::ZERO)?];
    let drains = measure_alternately(options.rounds, |side| {
        options.drain_rate(brokers[side].addr, 1)
    })?;
    let cold_runs = measure_alternately(options.rounds, |side| {
        let load = ["cold --prefill 0", "cold --prefill 0 --alone"][side];
        options.run_load(brokers[0].addr, load)
    })?;
    let latencies = extract_metric(&cold_runs, |(sends, _)| sends.latency_micros(99.0));
    // Pair the consumer's rate during sends with its rate alone, both on the broker with the delayed S3.
    let rounds = cold_runs.iter().zip(&drains);
    let read_rates = rounds
        .map(|([(_, during_sends), _], [alone, _])| [*during_sends, *alone])
        .collect();
    Ok(vec![
        (
            "one consumer from S3 with 30 ms a request, MB/s",
            "no delay",
            drains,
        ),
        (
            "p99 of 10,000 sends a second beside it, µs",
            "sends alone",
            latencies,
        ),
        (
            "that consumer beside the sends, MB/s",
            "the consumer alone",
            read_rates,
        ),
    ])
}

/// Compares memory and startup time for two archive sizes. Small segments make the segment list as long as that of a
/// far larger archive.
fn measure_growth(options: &ArchiveOptions) -> anyhow::Result<Vec<Comparison>> {
    let start = |messages: u64| {
        let broker = options.broker_with_folder_archive(
            &format!("archive-of-{messages}"),
            &[SMALL_FILES, "archiveSegmentBytes=2097152"],
        )?;
        fill_archive(broker.addr, messages)?;
        anyhow::Ok(broker)
    };
    let mut brokers = vec![start(options.messages)?, start(options.messages / 10)?];
    let pairs = measure_alternately(options.rounds, |side| {
        let broker = brokers.remove(side).kill_and_restart()?;
        let measured = [
            archive_status(broker.addr)?.segments as f64,
            Memory::of(broker.pid())?.rss_anon as f64,
            broker.startup_time.as_secs_f64() * 1e3,
        ];
        brokers.insert(side, broker);
        Ok(measured)
    })?;
    let names = [
        "segments",
        "memory after a start, KiB",
        "start after a kill, ms",
    ];
    let row_of_metric = |(at, name): (usize, _)| {
        (
            name,
            "a tenth of the archive",
            extract_metric(&pairs, |all| all[at]),
        )
    };
    Ok(names.into_iter().enumerate().map(row_of_metric).collect())
}

fn compare_with_tiered_store(
    options: &ArchiveOptions,
    rocketmq: SocketAddr,
) -> anyhow::Result<Vec<Comparison>> {
    const BASELINE_LABEL: &str = "RocketMQ's tiered store";
    fill(rocketmq, ARCHIVED_TOPIC, options.messages)?;
    let ours = options.broker_with_folder_archive("filled", &[SMALL_FILES])?;
    fill_archive(ours.addr, options.messages)?;
    wait_until("the tiered store still lacks messages", || {
        Ok(drain(rocketmq, 8)?.messages >= options.messages)
    })?;
    let drains = measure_alternately(options.rounds, |side| {
        options.drain_rate([ours.addr, rocketmq][side], 8)
    })?;
    let sends = measure_alternately(options.rounds, |side| {
        let ours = options.broker_with_folder_archive("archiving", &[])?;
        options.send_rate([ours.addr, rocketmq][side], ARCHIVED_TOPIC)
    })?;
    Ok(vec![
        ("drain from a folder, MB/s", BASELINE_LABEL, drains),
        ("sends to an archived topic, k/s", BASELINE_LABEL, sends),
    ])
}

/// Skips the benchmarks whose external server (S3 or RocketMQ) was not given.
pub fn run(options: &ArchiveOptions) -> anyhow::Result<()> {
    print_comparison_header()?;
    let parts = ArchivePart::value_variants().iter();
    for part in parts.filter(|part| options.only.is_none_or(|only| only == **part)) {
        let lines = match (part, options.s3, options.tiered) {
            (ArchivePart::Sends, ..) => measure_sends(options)?,
            (ArchivePart::Folder, ..) => measure_folder_reads(options)?,
            (ArchivePart::Growth, ..) => measure_growth(options)?,
            (ArchivePart::S3, Some(server), _) => measure_s3_reads(options, server)?,
            (ArchivePart::Tiered, _, Some(rocketmq)) => {
                compare_with_tiered_store(options, rocketmq)?
            }
            (ArchivePart::S3 | ArchivePart::Tiered, ..) => continue,
        };
        lines.into_iter().try_for_each(print_comparison)?;
    }
    Ok(())
}
