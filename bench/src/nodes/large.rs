//! The measurements on a cluster with many topics, many connections and a long log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use minimq_common::limits::raise_open_files;
use minimq_protocol::body::TopicConfig;

use super::cluster::Cluster;
use super::launch::{Launcher, SERVERS, Syncs};
use super::system::{BODY_BYTES, QUEUES, System, WARMUP, checked};
use super::table::{CORES, CPU_PER_MILLION, Metric, P50, P99, RATE, REFUSED, Row, SLOWEST};
use crate::endpoint::Endpoint;
use crate::frames::RequestFactory;
use crate::measure::{Memory, Meter, Report, total_cpu_seconds};
use crate::options::{NodesOptions, SendOptions};
use crate::peer::BlockingClient;
use crate::ratios::wait_until_idle;
use crate::send::{Phases, Senders, closed_loop, open_loop};
use crate::suite::wait_for;
use crate::topic::bulk_creation;

const GIGABYTE: u64 = 1_000_000_000;
/// A message in the log, with its header and properties, roughly.
const RECORD_BYTES: u64 = BODY_BYTES as u64 + 200;
/// A queue's folder and its first pages.
const DISK_BYTES_PER_QUEUE: u64 = 16 << 10;
/// For each node and round: room for the messages of the measurements.
const DISK_BYTES_PER_ROUND: u64 = 700_000_000;
/// The files that a node opens beside its connections.
const SPARE_DESCRIPTORS: u64 = 1000;
/// The generator holds an encoded batch for each queue, so it fills only this many topics at a time.
const TOPICS_PER_FILL: usize = 250;
const MAX_FILL_BATCH: u64 = 32;
const CREATIONS_PER_ROUND: u32 = 30;
/// Of all connections together. Each connection has at least one send in flight.
const MIN_IN_FLIGHT: u32 = 4096;
/// By default a round at the fixed rate thus lasts 70 s, and includes a checkpoint of all queues.
const FIXED_RATE_TIME_FACTOR: u32 = 35;

/// Fails at once if the run would later lack descriptors or room on the disk.
pub(super) fn check_resources(options: &NodesOptions) -> anyhow::Result<()> {
    let large = &options.large;
    let needed = u64::from(large.connections) + SPARE_DESCRIPTORS;
    let limit = raise_open_files()?.now.unwrap_or(u64::MAX);
    ensure!(
        needed <= limit,
        "`large` needs {needed} open files, and the limit is {limit}: raise `ulimit -Hn`, or lower --connections"
    );

    let queues = u64::from(large.topics) * u64::from(QUEUES);
    let per_node = large.gigabytes * GIGABYTE
        + queues * DISK_BYTES_PER_QUEUE
        + u64::from(options.rounds) * DISK_BYTES_PER_ROUND;
    let needed = (per_node * u64::from(SERVERS)).div_ceil(GIGABYTE);
    let folder = options.launch.folder.display();
    std::fs::create_dir_all(&options.launch.folder)
        .with_context(|| format!("cannot create {folder}"))?;
    let disk = rustix::fs::statvfs(&options.launch.folder)?;
    let free = disk.f_bavail * disk.f_frsize / GIGABYTE;
    ensure!(
        needed <= free,
        "`large` needs {needed} GB for its three nodes, and {folder} has {free} GB free: lower --gigabytes, or choose \
         another --folder"
    );
    Ok(())
}

pub(super) fn run(options: &NodesOptions) -> anyhow::Result<()> {
    let mut bench = Bench {
        options,
        cluster: Cluster::start(
            &options.launch.programs,
            Launcher::new(&options.launch, 0, Syncs::Native)?,
        )?,
        topics: Vec::from_iter((0..options.large.topics).map(|number| format!("Bench{number}"))),
    };
    bench.create_topics()?;
    bench.fill_log()?;
    let mut common = bench.cluster.load_options(options.seconds)?;
    common.connections = options.large.connections;
    let in_flight = MIN_IN_FLIGHT.div_ceil(common.connections.into());
    let mut senders = Senders::for_topics(&SendOptions::plain(&common, in_flight), &bench.topics)?;
    bench.measure_full_speed(&mut senders)?;
    bench.measure_fixed_rate(&mut senders)?;
    bench.measure_failovers(&mut senders)?;
    bench.measure_replacements(&mut senders)
}

struct Bench<'o> {
    options: &'o NodesOptions,
    cluster: Cluster,
    topics: Vec<String>,
}

/// The mean cost of creating one topic.
struct CreationCost {
    seconds: f64,
    cpu_seconds: f64,
}

/// The time in which the cluster recovered from a failure, and the sends meanwhile.
struct Recovery {
    seconds: f64,
    /// An error if the load has lost its connections.
    sends: anyhow::Result<Report>,
}

impl Bench<'_> {
    /// Creates all topics in bulk, and measures the creation of single ones before and after.
    fn create_topics(&self) -> anyhow::Result<()> {
        let measure = |prefix: &str| -> anyhow::Result<Vec<_>> {
            (0..self.options.rounds)
                .map(|round| self.creation_cost(&format!("{prefix}{round}")))
                .collect()
        };
        let before = measure("Early")?;
        let configs = Vec::from_iter(self.topics.iter().map(|name| {
            let mut config = TopicConfig::new(name);
            (config.read_queue_nums, config.write_queue_nums) = (QUEUES.into(), QUEUES.into());
            config
        }));
        let (master, count) = (self.cluster.master()?, configs.len());
        let seconds = timed(|| {
            bulk_creation(&configs).try_for_each(|request| master.call(request).map(drop))
        })?;
        Row::new(format!("creating {count} topics in bulk: s"), vec![seconds]).print()?;
        let after = measure("Late")?;
        let metrics: [Metric<CreationCost>; 2] = [
            Metric::new("ms", |cost| cost.seconds * 1e3),
            Metric::new("CPU of all three, ms", |cost| cost.cpu_seconds * 1e3),
        ];
        let name = format!("creating one topic beside {count}");
        metrics.iter().try_for_each(|metric| {
            metric
                .row(&name, &after)
                .ratio_to("a new cluster", metric.of(&before))
                .print()
        })
    }

    fn creation_cost(&self, prefix: &str) -> anyhow::Result<CreationCost> {
        let common = self.cluster.load_options(self.options.seconds)?;
        let (master, requests) = (Endpoint::of(&common), RequestFactory::of(&common));
        let mut client = BlockingClient::connect_with_tls(master.addr, &self.cluster.ca())?;
        wait_until_idle(&common.pids)?;
        let cpu_before = total_cpu_seconds(&common.pids)?;
        let seconds = timed(|| {
            for number in 0..CREATIONS_PER_ROUND {
                let request = requests.create_topic(&format!("{prefix}-{number}"));
                client.call_expecting_success(&master.signed(request))?;
            }
            Ok(())
        })?;
        // Slaves and name servers do some of their work after the answer.
        wait_until_idle(&common.pids)?;
        let count = f64::from(CREATIONS_PER_ROUND);
        Ok(CreationCost {
            seconds: seconds / count,
            cpu_seconds: (total_cpu_seconds(&common.pids)? - cpu_before) / count,
        })
    }

    fn fill_log(&self) -> anyhow::Result<()> {
        let queues_of = |topics: &[String]| topics.len() as u64 * u64::from(QUEUES);
        let messages = self.options.large.gigabytes * GIGABYTE / RECORD_BYTES;
        let per_queue = messages.div_ceil(queues_of(&self.topics)).max(1);
        let started = Instant::now();
        for topics in self.topics.chunks(TOPICS_PER_FILL) {
            let load = SendOptions {
                batch: per_queue.min(MAX_FILL_BATCH) as u32,
                ..SendOptions::plain(&self.cluster.load_options(self.options.seconds)?, 8)
            };
            let (mut senders, mut meter) = (Senders::for_topics(&load, topics)?, Meter::new(None)?);
            closed_loop(&mut senders, &mut meter, |_, meter| {
                Ok(meter.messages < per_queue * queues_of(topics))
            })?;
            senders.await_answers(&mut meter)?;
            checked(meter.report("filling the log")?)?;
        }
        let gigabytes = self.cluster.counters("commitLogMaxOffset")?[0] as f64 / GIGABYTE as f64;
        let name = format!(
            "writing {gigabytes:.1} GB to {} queues: s",
            queues_of(&self.topics)
        );
        Row::new(name, vec![started.elapsed().as_secs_f64()]).print()
    }

    /// Sends in each round for `duration`, at `rate` or else at full speed.
    fn send_rounds(
        &self,
        senders: &mut Senders,
        rate: Option<u32>,
        duration: Duration,
    ) -> anyhow::Result<Vec<Report>> {
        wait_until_idle(&self.cluster.pids())?;
        let round = |_| {
            let mut meter = Meter::new(self.cluster.pids())?;
            let mut phases = Phases::with_durations(WARMUP, duration);
            let should_continue = |now, meter: &mut Meter| phases.should_continue(now, meter);
            match rate {
                Some(rate) => open_loop(senders, rate, &mut meter, should_continue)?,
                None => closed_loop(senders, &mut meter, should_continue)?,
            }
            senders.await_answers(&mut meter)?;
            meter.report("send")
        };
        (0..self.options.rounds).map(round).collect()
    }

    fn measure_full_speed(&self, senders: &mut Senders) -> anyhow::Result<()> {
        let reports = self.send_rounds(senders, None, self.options.seconds)?;
        let name = format!("{} connections at full speed", senders.len());
        print_sends(&name, &[RATE, CPU_PER_MILLION, P99, SLOWEST], &reports)
    }

    fn measure_fixed_rate(&self, senders: &mut Senders) -> anyhow::Result<()> {
        let (rate, duration) = (
            self.options.large.rate,
            self.options.seconds * FIXED_RATE_TIME_FACTOR,
        );
        let mut name = format!("{rate} sends a second for {:.0} s", duration.as_secs_f64());
        if duration
            < Duration::from_millis(self.cluster.setting("flushConsumeQueueThoroughInterval")?)
        {
            name += ", which may miss the checkpoint of the queues";
        }
        let reports = self.send_rounds(senders, Some(rate), duration)?;
        print_sends(&name, &[P50, P99, SLOWEST, CORES], &reports)?;
        let memory = Memory::of(self.cluster.nodes[self.cluster.master_index()?].pid())?;
        Row::new(
            "the master: RssAnon, MiB",
            vec![memory.rss_anon as f64 / 1024.0],
        )
        .print()
    }

    /// Kills the master under load. The pause lasts until one client, which polls the route, has a send confirmed. Then
    /// the load connects to the new master, and the killed node starts again.
    fn measure_failovers(&mut self, senders: &mut Senders) -> anyhow::Result<()> {
        let (options, cluster) = (self.options, &mut self.cluster);
        let send = RequestFactory::of(&cluster.load_options(options.seconds)?).send(
            &self.topics[0],
            0,
            1,
        )?;
        let (mut pauses, mut reconnections, mut restarts) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..options.rounds {
            cluster.wait_until_ready()?;
            let master = cluster.master_index()?;
            let failover = under_load(options, senders, || {
                cluster.nodes[master].kill()?;
                wait_for("a new master", || cluster.master()?.call(send.clone())).map(drop)
            })?;
            // The load has failed with its master, so it has no report.
            pauses.push(failover.seconds);
            reconnections.push(timed(|| senders.reconnect(cluster.master()?))?);
            restarts.push(under_load(options, senders, || cluster.restart(master))?);
        }
        Row::new("failover: pause of sends, s", pauses).print()?;
        Row::new(
            "failover: opening all connections again, one by one, s",
            reconnections,
        )
        .print()?;
        print_recoveries("restart of the killed master", restarts)
    }

    /// Kills a slave, and starts it under load on an empty folder.
    fn measure_replacements(&mut self, senders: &mut Senders) -> anyhow::Result<()> {
        let (options, cluster) = (self.options, &mut self.cluster);
        let mut replacements = Vec::new();
        for _ in 0..options.rounds {
            cluster.wait_until_ready()?;
            let slave = (cluster.master_index()? + 1) % cluster.nodes.len();
            cluster.nodes[slave].kill()?;
            // The load pauses for the deletion, because a lost machine's files would not burden the other disks.
            std::fs::remove_dir_all(cluster.nodes[slave].folder())?;
            rustix::fs::syncfs(std::fs::File::open(&options.launch.folder)?)?;
            // The master may have closed the idle connections meanwhile.
            senders.reconnect(cluster.master()?)?;
            replacements.push(under_load(options, senders, || cluster.restart(slave))?);
        }
        print_recoveries("replacement of a machine", replacements)
    }
}

fn timed(action: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let started = Instant::now();
    action()?;
    Ok(started.elapsed().as_secs_f64())
}

/// Sends at the fixed rate, and after a warm-up measures `recover` and the sends during it.
fn under_load(
    options: &NodesOptions,
    senders: &mut Senders,
    recover: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Recovery> {
    let has_ended = AtomicBool::new(false);
    let send = || {
        let mut meter = Meter::new(None)?;
        let mut warmup_end = Some(Instant::now() + options.seconds);
        open_loop(senders, options.large.rate, &mut meter, |now, meter| {
            if warmup_end.take_if(|end| now >= *end).is_some() {
                meter.restart()?;
            }
            Ok(!has_ended.load(Ordering::Relaxed))
        })?;
        senders.await_answers(&mut meter)?;
        meter.report("send")
    };
    std::thread::scope(|scope| {
        let sending = scope.spawn(send);
        sleep(options.seconds);
        let seconds = timed(recover);
        has_ended.store(true, Ordering::Relaxed);
        Ok(Recovery {
            seconds: seconds?,
            sends: sending.join().expect("a load does not panic"),
        })
    })
}

fn print_recoveries(name: &str, rounds: Vec<Recovery>) -> anyhow::Result<()> {
    Metric::<Recovery>::new("ready after, s", |round| round.seconds)
        .row(name, &rounds)
        .print()?;
    let sends: anyhow::Result<Vec<_>> = rounds.into_iter().map(|round| round.sends).collect();
    print_sends(name, &[P99, SLOWEST], &sends?)
}

/// Refusals get a row instead of ending the run, because they are a result, and the cluster took minutes to fill.
fn print_sends(name: &str, metrics: &[Metric], rounds: &[Report]) -> anyhow::Result<()> {
    metrics
        .iter()
        .try_for_each(|metric| metric.row(name, rounds).print())?;
    if let Some(refusal) = rounds.iter().find_map(|round| round.first_failure.as_ref()) {
        REFUSED.row(name, rounds).print()?;
        eprintln!("the first refusal: {refusal}");
    }
    Ok(())
}
