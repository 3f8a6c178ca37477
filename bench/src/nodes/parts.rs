//! The measurements on a cluster with one topic. Each function is a part of `minimq-bench nodes`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::baselines::{Flush, JetStream, PlainMembers};
use super::cluster::Cluster;
use super::launch::{Launcher, SERVERS, SYNC_DELAY, Syncs};
use super::system::{BODY_BYTES, Load, System, checked, run_in_turn};
use super::table::{CORES, CPU_PER_MILLION, DISK_WRITES, Metric, P50, P99, P99_9, RATE, Row};
use crate::measure::{Memory, Report, total_cpu_seconds};
use crate::options::{NodesOptions, SendOptions};
use crate::ratios::{measure_alternately, wait_until_idle};
use crate::send;
use crate::suite::{Server, wait_for};

const LIGHT_LOAD: Load = Load::EndToEnd { rate: 2000 };
const LIGHT_LOAD_NAME: &str = "2,000/s end to end";
/// For each connection. So many that a fixed rate does not wait for answers.
const IN_FLIGHT_AT_RATE: u32 = 512;
const SCRUB_RATE_KEY: &str = "scrubBytesPerSecond";
const SCRUBBED_BYTES: &str = "store.scrubbed_bytes";
/// The most that a node scrubs outside the measured part of a round, as while the other nodes resume their scrub.
const SCRUB_TIME_BETWEEN_ROUNDS: Duration = Duration::from_secs(15);
/// The kernel reports CPU time in steps of 10 ms. Over 10 s and three servers, one step is 0.03 % of a core.
const IDLE_TIME_FACTOR: u32 = 5;

pub(super) fn start_nodes(options: &NodesOptions) -> anyhow::Result<Cluster> {
    Cluster::start(
        &options.launch.programs,
        Launcher::new(&options.launch, 0, Syncs::Native)?,
    )
}

struct Contestants {
    nodes: Cluster,
    jetstream: Option<JetStream>,
}

impl Contestants {
    fn start(options: &NodesOptions) -> anyhow::Result<Self> {
        let start = |program| {
            JetStream::start(
                program,
                Flush::Sync,
                Launcher::new(&options.launch, 1, Syncs::Native)?,
            )
        };
        Ok(Self {
            jetstream: options.launch.nats.as_deref().map(start).transpose()?,
            nodes: start_nodes(options)?,
        })
    }

    fn systems(&self) -> Vec<&dyn System> {
        match &self.jetstream {
            Some(jetstream) => vec![&self.nodes, jetstream],
            None => vec![&self.nodes],
        }
    }
}

/// `results` has the rounds of each of [`Contestants::systems`].
fn print_beside_jetstream<T>(
    load: &str,
    metrics: &[Metric<T>],
    results: &[Vec<T>],
) -> anyhow::Result<()> {
    metrics.iter().try_for_each(|metric| {
        let row = metric.row(load, &results[0]);
        match results.get(1) {
            Some(rounds) => row.ratio_to("JetStream", metric.of(rounds)).print(),
            None => row.print(),
        }
    })
}

pub(super) fn slow_rate(options: &NodesOptions) -> anyhow::Result<()> {
    let load = Load::FullSpeed { in_flight: 4096 };
    compare_slow_syncs(options, load, "4,096 in flight", &[RATE], Row::ratio_to)
}

pub(super) fn slow_latency(options: &NodesOptions) -> anyhow::Result<()> {
    compare_slow_syncs(
        options,
        LIGHT_LOAD,
        LIGHT_LOAD_NAME,
        &[P50, P99],
        Row::difference_to,
    )
}

/// Runs a load with and without a delay of each sync: first on nodes, then on JetStream.
fn compare_slow_syncs(
    options: &NodesOptions,
    load: Load,
    load_name: &str,
    metrics: &[Metric],
    compare: fn(Row, &str, Vec<f64>) -> Row,
) -> anyhow::Result<()> {
    let delayed = || Launcher::new(&options.launch, 0, Syncs::Delayed);
    let traced = || Launcher::new(&options.launch, 1, Syncs::Traced);
    let measure = |system_name: &str, pair: [&dyn System; 2]| {
        let reports = run_in_turn(options, &pair, load)?;
        let name = format!(
            "{system_name}, {} ms more for each sync, {load_name}",
            SYNC_DELAY.as_millis()
        );
        metrics.iter().try_for_each(|metric| {
            let row = metric.row(&name, &reports[0]);
            compare(row, "without the delay", metric.of(&reports[1])).print()
        })
    };
    let start = |launcher| Cluster::start(&options.launch.programs, launcher);
    measure("nodes", [&start(delayed()?)?, &start(traced()?)?])?;
    if let Some(program) = &options.launch.nats {
        let start = |launcher| JetStream::start(program, Flush::Sync, launcher);
        measure("JetStream", [&start(delayed()?)?, &start(traced()?)?])?;
    }
    Ok(())
}

pub(super) fn light_load(options: &NodesOptions) -> anyhow::Result<()> {
    let contestants = Contestants::start(options)?;
    let reports = run_in_turn(options, &contestants.systems(), LIGHT_LOAD)?;
    print_beside_jetstream(LIGHT_LOAD_NAME, &[CORES, P50, P99, DISK_WRITES], &reports)
}

pub(super) fn full_load(options: &NodesOptions) -> anyhow::Result<()> {
    let members = PlainMembers::start(
        &options.launch.programs,
        Flush::Sync,
        Launcher::new(&options.launch, 2, Syncs::Native)?,
    )?;
    let contestants = Contestants::start(options)?;
    let mut systems = contestants.systems();
    systems.insert(0, &members);
    let mut sends = run_in_turn(options, &systems, Load::FullSpeed { in_flight: 256 })?;
    let plain_sends = sends.remove(0);
    let (name, metrics) = ("256 in flight", [CPU_PER_MILLION, RATE]);
    for metric in &metrics {
        metric
            .row(name, &sends[0])
            .ratio_to("three plain members", metric.of(&plain_sends))
            .print()?;
    }
    if contestants.jetstream.is_some() {
        print_beside_jetstream(name, &metrics, &sends)?;
    }
    let drains = run_in_turn(options, &contestants.systems(), Load::Drain)?;
    print_beside_jetstream("drain", &metrics, &drains)
}

pub(super) fn send_at_rate(
    cluster: &Cluster,
    rate: u32,
    seconds: Duration,
) -> anyhow::Result<Report> {
    wait_until_idle(&cluster.pids())?;
    checked(send::run(&SendOptions {
        rate: Some(rate),
        ..SendOptions::plain(&cluster.load_options(seconds)?, IN_FLIGHT_AT_RATE)
    })?)
}

/// Each round finds the highest rate, and then sends at half of it.
pub(super) fn tail(options: &NodesOptions) -> anyhow::Result<()> {
    let cluster = start_nodes(options)?;
    let (mut highest, mut half) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        let report = checked(cluster.run(Load::FullSpeed { in_flight: 4096 }, options.seconds)?)?;
        half.push(send_at_rate(
            &cluster,
            (report.rate() / 2.0).ceil() as u32,
            options.seconds,
        )?);
        highest.push(report);
    }
    let name = "half of the highest rate";
    P99_9
        .row(name, &half)
        .ratio_to("p50", P50.of(&half))
        .print()?;
    RATE.row(name, &half)
        .ratio_to("4,096 in flight", RATE.of(&highest))
        .print()
}

pub(super) fn scrub(options: &NodesOptions) -> anyhow::Result<()> {
    let mut cluster = start_nodes(options)?;
    let default_rate = cluster.setting(SCRUB_RATE_KEY)?;
    // A pass begins soon after a start, and covers the log of that moment. This log lasts for all rounds.
    let pass_time = (options.seconds + SCRUB_TIME_BETWEEN_ROUNDS) * options.rounds;
    let fill = SendOptions::plain(&cluster.load_options(options.seconds)?, IN_FLIGHT_AT_RATE);
    send::fill(
        &fill,
        default_rate * pass_time.as_secs() / BODY_BYTES as u64,
    )?;
    wait_until_idle(&cluster.pids())?;
    cluster.nodes.iter_mut().try_for_each(Server::kill)?;
    cluster.nodes.iter_mut().try_for_each(Server::respawn)?;
    cluster.wait_until_ready()?;

    let send = || send_at_rate(&cluster, 10_000, options.seconds);
    let pairs = measure_alternately(options.rounds, |side| {
        if side == 1 {
            cluster.set(SCRUB_RATE_KEY, 0)?;
            return send();
        }
        cluster.set(SCRUB_RATE_KEY, default_rate)?;
        wait_for_scrub_progress(&cluster)?;
        let report = send()?;
        // Progress before and after the load shows that the pass has run throughout.
        wait_for_scrub_progress(&cluster)?;
        Ok(report)
    })?;
    let (beside, without): (Vec<Report>, Vec<Report>) = pairs
        .into_iter()
        .map(|[beside, without]| (beside, without))
        .unzip();
    P99.row("10,000 sends a second beside the scrub", &beside)
        .ratio_to("without the scrub", P99.of(&without))
        .print()
}

fn wait_for_scrub_progress(cluster: &Cluster) -> anyhow::Result<()> {
    let before = cluster.counters(SCRUBBED_BYTES)?;
    wait_for("the scrub to advance on each node", || {
        let now = cluster.counters(SCRUBBED_BYTES)?;
        ensure!(now.iter().zip(&before).all(|(now, before)| now > before));
        Ok(())
    })
}

/// What an idle server uses, as the mean of the three.
struct IdleUsage {
    cores: f64,
    anonymous_kib: f64,
}

/// Idle systems hardly disturb each other, so each round watches them at the same time.
pub(super) fn idle(options: &NodesOptions) -> anyhow::Result<()> {
    let contestants = Contestants::start(options)?;
    let pids = Vec::from_iter(contestants.systems().iter().map(|system| system.pids()));
    let mut usages = Vec::from_iter(pids.iter().map(|_| Vec::new()));
    // Let the work of the start end.
    sleep(options.seconds);
    for _ in 0..options.rounds {
        let started = Instant::now();
        let cpu_before = Vec::from_iter(pids.iter().map(|pids| total_cpu_seconds(pids)));
        sleep(options.seconds * IDLE_TIME_FACTOR);
        for ((pids, cpu_before), rounds) in pids.iter().zip(cpu_before).zip(&mut usages) {
            let cpu = total_cpu_seconds(pids)? - cpu_before?;
            rounds.push(IdleUsage {
                cores: cpu / started.elapsed().as_secs_f64() / f64::from(SERVERS),
                anonymous_kib: Memory::total(pids)?.rss_anon as f64 / f64::from(SERVERS),
            });
        }
    }
    let metrics: [Metric<IdleUsage>; 2] = [
        Metric::new("% of a core", |usage| usage.cores * 100.0),
        Metric::new("RssAnon, MiB", |usage| usage.anonymous_kib / 1024.0),
    ];
    print_beside_jetstream("an idle node", &metrics, &usages)
}
