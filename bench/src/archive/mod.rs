//! What the archive costs producers, how fast consumers read it, and how the broker grows with it.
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
use crate::ratios::{Line, figures, in_turn, tell_header, tell_line};
use crate::suite::{Folder, Server, run_line};

use prepare::{KEPT, SMALL_FILES, create_kept_topic, fill, fill_archive, status, until};

const S3_DELAY: Duration = Duration::from_millis(30);
const WARMUP_S: f64 = 0.5;
const BODY_BYTES: f64 = 1024.0;

impl ArchiveOptions {
    fn plain_broker(&self, keys: &[&str]) -> anyhow::Result<Server> {
        Server::broker(&self.broker, Folder(self.folder.join("plain")), keys)
    }

    fn broker_with_folder(&self, name: &str, keys: &[&str]) -> anyhow::Result<Server> {
        let folder = self.folder.join(name);
        let location = format!("archiveLocation={}", folder.join("archive").display());
        let broker = Server::broker(&self.broker, Folder(folder), &[keys, &[&location]].concat())?;
        create_kept_topic(broker.addr)?;
        Ok(broker)
    }

    /// Runs a load. Returns its report, and the megabytes of old bodies that were read each second beside it.
    fn load(&self, addr: SocketAddr, load: &str) -> anyhow::Result<(Report, f64)> {
        let seconds = self.seconds.as_secs_f64();
        let line =
            format!("minimq-bench {load} --addr {addr} --warmup {WARMUP_S} --seconds {seconds}");
        let (report, read) = run_line(&line, None)?;
        Ok((
            report,
            read as f64 * BODY_BYTES / 1e6 / (WARMUP_S + seconds),
        ))
    }

    /// Thousands of sends a second.
    fn send_rate(&self, addr: SocketAddr, topic: &str) -> anyhow::Result<f64> {
        let (report, _) = self.load(addr, &format!("send --random --topic {topic}"))?;
        Ok(report.rate() / 1e3)
    }

    /// Megabytes of bodies a second. Fails unless all messages come.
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
        "minimq-bench pull --topic {KEPT} --prefill 0 --seconds 600 --connections {connections} --addr {addr}"
    );
    Ok(run_line(&line, None)?.0)
}

fn sends(options: &ArchiveOptions) -> anyhow::Result<Vec<Line>> {
    let rows: [(_, _, &[&str]); 3] = [
        ("sends beside an archived topic, k/s", "Bench", &[]),
        ("sends to an archived topic, k/s", KEPT, &[]),
        (
            "the same while uploads may not rest, k/s",
            KEPT,
            &["archiveDelayMillis=200"],
        ),
    ];
    let line = |(name, topic, keys)| {
        let pairs = in_turn(options.rounds, |which| {
            let broker = match which {
                0 => options.broker_with_folder("archiving", keys)?,
                _ => options.plain_broker(&[])?,
            };
            fill(broker.addr, KEPT, 1000)?;
            options.send_rate(broker.addr, topic)
        })?;
        Ok((name, "no archive", pairs))
    };
    rows.into_iter().map(line).collect()
}

fn folder(options: &ArchiveOptions) -> anyhow::Result<Vec<Line>> {
    let brokers = [
        options.broker_with_folder("archiving", &[SMALL_FILES])?,
        options.plain_broker(&[])?,
    ];
    fill(brokers[1].addr, KEPT, options.messages)?;
    fill_archive(brokers[0].addr, options.messages)?;
    let pairs = in_turn(options.rounds, |which| {
        options.drain_rate(brokers[which].addr, 8)
    })?;
    Ok(vec![(
        "drain from a folder, MB/s",
        "drain from the log",
        pairs,
    )])
}

fn s3(options: &ArchiveOptions, server: SocketAddr) -> anyhow::Result<Vec<Line>> {
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
        ensure!(
            std::env::var_os(name).is_some(),
            "--s3 needs the variable {name}"
        );
    }
    let start = |delay: Duration| {
        let name = format!("s3-{}", UNIX_EPOCH.elapsed()?.as_millis());
        let folder = Folder(options.folder.join(&name));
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
    let drains = in_turn(options.rounds, |which| {
        options.drain_rate(brokers[which].addr, 1)
    })?;
    let beside_sends = in_turn(options.rounds, |which| {
        let load = ["cold --prefill 0", "cold --prefill 0 --alone"][which];
        options.load(brokers[0].addr, load)
    })?;
    let latencies = figures(&beside_sends, |(sends, _)| sends.micros(99.0));
    let rounds = beside_sends.iter().zip(&drains);
    let paced = rounds
        .map(|([(_, paced), _], [alone, _])| [*paced, *alone])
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
            paced,
        ),
    ])
}

/// Small segments make the list as long as that of a far larger archive.
fn growth(options: &ArchiveOptions) -> anyhow::Result<Vec<Line>> {
    let start = |messages: u64| {
        let broker = options.broker_with_folder(
            &format!("archive-of-{messages}"),
            &[SMALL_FILES, "archiveSegmentBytes=2097152"],
        )?;
        fill_archive(broker.addr, messages)?;
        anyhow::Ok(broker)
    };
    let mut brokers = vec![start(options.messages)?, start(options.messages / 10)?];
    let pairs = in_turn(options.rounds, |which| {
        let broker = brokers.remove(which).kill_and_start()?;
        let measured = [
            status(broker.addr)?.segments as f64,
            Memory::of(broker.pid())?.rss_anon as f64,
            broker.ready.as_secs_f64() * 1e3,
        ];
        brokers.insert(which, broker);
        Ok(measured)
    })?;
    let names = [
        "segments",
        "memory after a start, KiB",
        "start after a kill, ms",
    ];
    let line = |(at, name): (usize, _)| {
        (
            name,
            "a tenth of the archive",
            figures(&pairs, |all| all[at]),
        )
    };
    Ok(names.into_iter().enumerate().map(line).collect())
}

fn tiered(options: &ArchiveOptions, rocketmq: SocketAddr) -> anyhow::Result<Vec<Line>> {
    const OTHER: &str = "RocketMQ's tiered store";
    fill(rocketmq, KEPT, options.messages)?;
    let ours = options.broker_with_folder("filled", &[SMALL_FILES])?;
    fill_archive(ours.addr, options.messages)?;
    until("the tiered store still lacks messages", || {
        Ok(drain(rocketmq, 8)?.messages >= options.messages)
    })?;
    let drains = in_turn(options.rounds, |which| {
        options.drain_rate([ours.addr, rocketmq][which], 8)
    })?;
    let sends = in_turn(options.rounds, |which| {
        let ours = options.broker_with_folder("archiving", &[])?;
        options.send_rate([ours.addr, rocketmq][which], KEPT)
    })?;
    Ok(vec![
        ("drain from a folder, MB/s", OTHER, drains),
        ("sends to an archived topic, k/s", OTHER, sends),
    ])
}

/// Runs the parts for which it has servers, and prints a table.
pub fn run(options: &ArchiveOptions) -> anyhow::Result<()> {
    tell_header()?;
    let parts = ArchivePart::value_variants().iter();
    for part in parts.filter(|part| options.only.is_none_or(|only| only == **part)) {
        let lines = match (part, options.s3, options.tiered) {
            (ArchivePart::Sends, ..) => sends(options)?,
            (ArchivePart::Folder, ..) => folder(options)?,
            (ArchivePart::Growth, ..) => growth(options)?,
            (ArchivePart::S3, Some(server), _) => s3(options, server)?,
            (ArchivePart::Tiered, _, Some(rocketmq)) => tiered(options, rocketmq)?,
            (ArchivePart::S3 | ArchivePart::Tiered, ..) => continue,
        };
        lines.into_iter().try_for_each(tell_line)?;
    }
    Ok(())
}
