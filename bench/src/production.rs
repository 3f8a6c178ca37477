//! Benchmarks of production conditions: a broker set (a master and its slaves) that fsyncs, clients that wait for each
//! send, the scrub (the background check of the commit log for corruption), and startup with a long log.
//!
//! `measure_alternately` runs each workload (`side` 0) and its baseline (`side` 1) in turn. A `Comparison` is a table
//! row: the workload's label, the baseline's label, and their results. One baseline is append-echo, a reference server
//! that only appends requests to a file. In the labels, "8×32" means 8 connections with 32 requests in flight each.

use std::path::Path;

use anyhow::Context;
use rustix::process::Signal;

use crate::measure::Report;
use crate::options::{ProductionOptions, ProductionPart};
use crate::ratios::{
    Comparison, extract_metric, measure_alternately, print_comparison, print_comparison_header,
};
use crate::replication::{BrokerSet, log_end};
use crate::suite::{Server, TempFolder, run_command_line};

const BROKERS_PER_SET: usize = 3;
// The workloads, as subcommands of `minimq-bench`.
const PIPELINED: &str = "send --connections 8 --in-flight 32";
const ONE_SEND_PER_CONNECTION: &str = "send --connections 256 --in-flight 1";
const SEQUENTIAL_SENDS: &str = "send --connections 1 --in-flight 1";
const WITH_CONSUMER: &str = "e2e --rate 20000 --queues 4 --connections 4";
const FILL: &str = "send --connections 8 --in-flight 4 --batch 32";

struct Bench<'o>(&'o ProductionOptions);

impl Bench<'_> {
    fn run_load(&self, server: &Server, load: &str) -> anyhow::Result<Report> {
        self.run_load_with_warmup(server, load, 0.5)
    }

    fn run_load_with_warmup(
        &self,
        server: &Server,
        load: &str,
        warmup: f64,
    ) -> anyhow::Result<Report> {
        let (addr, seconds) = (server.addr, self.0.seconds.as_secs_f64());
        let line =
            format!("minimq-bench {load} --addr {addr} --warmup {warmup} --seconds {seconds}");
        Ok(run_command_line(&line, None)?.0)
    }

    fn standalone_broker(&self) -> anyhow::Result<Server> {
        Server::broker(
            &self.0.broker,
            TempFolder(self.0.folder.join("broker")),
            &[],
        )
    }

    /// Runs a workload on new broker sets. Each round gives a report with fsync and a report without.
    fn run_on_broker_sets(&self, load: &str) -> anyhow::Result<Vec<[Report; 2]>> {
        measure_alternately(self.0.rounds, |side| {
            let flush = ["flushDiskType=SYNC_FLUSH", "flushDiskType=ASYNC_FLUSH"][side];
            let set = BrokerSet {
                program: &self.0.broker,
                folder: &self.0.folder,
                port: self.0.port,
                settings: &[flush],
            };
            let master = set.start_master("SYNC_MASTER")?;
            let _slaves = set.start_slaves_and_sync(&master, BROKERS_PER_SET - 1)?;
            self.run_load(&master, load)
        })
    }

    /// The rate of the slowest of three reference servers that write to one disk at the same time, as the brokers of
    /// the set do.
    fn slowest_reference_rate(&self, with_fsync: bool) -> anyhow::Result<f64> {
        let rate = |number: usize| {
            let server = Server::append_echo(&self.0.folder.join(number.to_string()), with_fsync)?;
            anyhow::Ok(self.run_load(&server, PIPELINED)?.rate())
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                (0..BROKERS_PER_SET).map(|number| scope.spawn(move || rate(number))),
            );
            threads.into_iter().try_fold(f64::MAX, |slowest, thread| {
                Ok(slowest.min(thread.join().expect("a load does not panic")?))
            })
        })
    }

    /// Measures what fsync costs a broker set, and for comparison what it costs append-echo on the same disk.
    fn measure_fsync(&self) -> anyhow::Result<Vec<Comparison>> {
        let rates = self.run_on_broker_sets(PIPELINED)?;
        let reference_rates = measure_alternately(self.0.rounds, |side| {
            Ok(self.slowest_reference_rate(side == 0)? / 1e3)
        })?;
        let latencies = self.run_on_broker_sets(WITH_CONSUMER)?;
        let sequential_sends = self.run_on_broker_sets(SEQUENTIAL_SENDS)?;
        let reference_sequential_sends = measure_alternately(self.0.rounds, |side| {
            self.run_load(
                &Server::append_echo(&self.0.folder, side == 0)?,
                SEQUENTIAL_SENDS,
            )
        })?;
        let baseline_label = "without syncs";
        Ok(vec![
            (
                "three members with syncs, 8×32, k/s",
                baseline_label,
                extract_metric(&rates, thousands_per_second),
            ),
            (
                "three append-echo with syncs, 8×32 each, k/s",
                baseline_label,
                reference_rates,
            ),
            (
                "three members with syncs, 20,000/s: p50 end to end, µs",
                baseline_label,
                extract_metric(&latencies, median_latency_micros),
            ),
            (
                "three members with syncs, 1×1: p50, µs",
                baseline_label,
                extract_metric(&sequential_sends, median_latency_micros),
            ),
            (
                "append-echo with syncs, 1×1: p50, µs",
                baseline_label,
                extract_metric(&reference_sequential_sends, median_latency_micros),
            ),
        ])
    }

    fn measure_standalone(&self) -> anyhow::Result<Vec<Comparison>> {
        let compare_with_reference = |load| {
            measure_alternately(self.0.rounds, |side| match side {
                0 => self.run_load(&self.standalone_broker()?, load),
                _ => self.run_load(&Server::append_echo(&self.0.folder, false)?, load),
            })
        };
        let baseline_label = "append-echo";
        Ok(vec![
            (
                "a lone broker, 256×1, k/s",
                baseline_label,
                extract_metric(
                    &compare_with_reference(ONE_SEND_PER_CONNECTION)?,
                    thousands_per_second,
                ),
            ),
            (
                "a lone broker, 8×32: p99.9, µs",
                baseline_label,
                extract_metric(&compare_with_reference(PIPELINED)?, |report| {
                    report.latency_micros(99.9)
                }),
            ),
            (
                "a lone broker, 1×1: p50, µs",
                baseline_label,
                extract_metric(
                    &compare_with_reference(SEQUENTIAL_SENDS)?,
                    median_latency_micros,
                ),
            ),
        ])
    }

    /// A broker whose log has at least this many bytes.
    fn filled_broker(&self, bytes: u64) -> anyhow::Result<Server> {
        let broker = self.standalone_broker()?;
        while log_end(broker.addr)? < bytes {
            run_command_line(
                &format!(
                    "minimq-bench {FILL} --addr {} --warmup 0 --seconds 0.5",
                    broker.addr
                ),
                None,
            )?;
        }
        Ok(broker)
    }

    fn measure_scrub(&self) -> anyhow::Result<Vec<Comparison>> {
        // The scrub begins three seconds after a start, hence the long warm-up. It needs minutes for this log, so it
        // runs throughout the measurement.
        let (mut broker, warmup) = (self.filled_broker(1 << 30)?, 3.5);
        let p99 = measure_alternately(self.0.rounds, |side| {
            let settings: &[&str] = if side == 0 {
                &[]
            } else {
                &["scrubBytesPerSecond=0"]
            };
            broker.restart_broker(Signal::TERM, &self.0.broker, settings)?;
            Ok(self
                .run_load_with_warmup(&broker, "send --rate 10000", warmup)?
                .latency_micros(99.0))
        })?;
        Ok(vec![(
            "10,000 sends a second beside the scrub: p99, µs",
            "without the scrub",
            p99,
        )])
    }

    fn measure_startup(&self, baseline: &Path) -> anyhow::Result<Vec<Comparison>> {
        let mut broker = self.filled_broker(self.0.gigabytes * 1_000_000_000)?;
        let times = measure_alternately(self.0.rounds, |side| {
            let program = [&*self.0.broker, baseline][side];
            // Switch to this side's build first, so that each measured start follows a stop of the same build.
            broker.restart_broker(Signal::TERM, program, &[])?;
            let mut start_after = |signal| {
                self.run_load(&broker, PIPELINED)?;
                broker.restart_broker(signal, program, &[])?;
                anyhow::Ok(broker.startup_time.as_secs_f64() * 1e3)
            };
            Ok(StartTimes {
                after_stop: start_after(Signal::TERM)?,
                after_kill: start_after(Signal::KILL)?,
            })
        })?;
        Ok(vec![
            (
                "a start after a clean stop, ms",
                "the baseline",
                extract_metric(&times, |times| times.after_stop),
            ),
            (
                "a start after a kill, ms",
                "the baseline",
                extract_metric(&times, |times| times.after_kill),
            ),
        ])
    }
}

/// A broker's startup times in milliseconds.
struct StartTimes {
    after_stop: f64,
    after_kill: f64,
}

fn thousands_per_second(report: &Report) -> f64 {
    report.rate() / 1e3
}

fn median_latency_micros(report: &Report) -> f64 {
    report.latency_micros(50.0)
}

/// Measures the chosen parts, and prints a table.
pub fn run(options: &ProductionOptions) -> anyhow::Result<()> {
    let bench = Bench(options);
    print_comparison_header()?;
    for part in &options.parts {
        let lines = match part {
            ProductionPart::Syncs => bench.measure_fsync(),
            ProductionPart::Lone => bench.measure_standalone(),
            ProductionPart::Scrub => bench.measure_scrub(),
            ProductionPart::Start => bench.measure_startup(
                options
                    .baseline
                    .as_ref()
                    .context("start needs --baseline")?,
            ),
        };
        lines?.into_iter().try_for_each(print_comparison)?;
    }
    Ok(())
}
