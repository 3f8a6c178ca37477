//! The loads of a cluster in production: members that sync their disks, clients that wait for each send, the scrub, and the start
//! with a long log. Each runs in turn with the load that it is compared with.

use std::path::Path;

use anyhow::Context;
use rustix::process::Signal;

use crate::measure::Report;
use crate::options::{ProductionOptions, ProductionPart};
use crate::ratios::{Line, figures, in_turn, tell_header, tell_line};
use crate::replication::{BrokerSet, log_end};
use crate::suite::{Folder, Server, run_line};

const MEMBERS: usize = 3;
/// 256 sends in flight.
const PIPELINED: &str = "send --connections 8 --in-flight 32";
const ONE_EACH: &str = "send --connections 256 --in-flight 1";
const LONE_SEND: &str = "send --connections 1 --in-flight 1";
const WITH_CONSUMER: &str = "e2e --rate 20000 --queues 4 --connections 4";
const FILL: &str = "send --connections 8 --in-flight 4 --batch 32";

struct Bench<'o>(&'o ProductionOptions);

impl Bench<'_> {
    fn load(&self, server: &Server, load: &str) -> anyhow::Result<Report> {
        self.load_after(server, load, 0.5)
    }

    fn load_after(&self, server: &Server, load: &str, warmup: f64) -> anyhow::Result<Report> {
        let (addr, seconds) = (server.addr, self.0.seconds.as_secs_f64());
        let line =
            format!("minimq-bench {load} --addr {addr} --warmup {warmup} --seconds {seconds}");
        Ok(run_line(&line, None)?.0)
    }

    fn lone_broker(&self) -> anyhow::Result<Server> {
        Server::broker(&self.0.broker, Folder(self.0.folder.join("broker")), &[])
    }

    /// Runs a load on a new set, with and without syncs in turn.
    fn on_sets(&self, load: &str) -> anyhow::Result<Vec<[Report; 2]>> {
        in_turn(self.0.rounds, |which| {
            let flush = ["flushDiskType=SYNC_FLUSH", "flushDiskType=ASYNC_FLUSH"][which];
            let set = BrokerSet {
                program: &self.0.broker,
                folder: &self.0.folder,
                port: self.0.port,
                settings: &[flush],
            };
            let master = set.master("SYNC_MASTER")?;
            let _slaves = set.slaves_in_sync(&master, MEMBERS - 1)?;
            self.load(&master, load)
        })
    }

    /// The rate of the slowest of three bare servers that write to one disk at the same time, as the members of a set do.
    fn bare_servers(&self, syncs: bool) -> anyhow::Result<f64> {
        let rate = |number: usize| {
            let server = Server::yardstick(&self.0.folder.join(number.to_string()), syncs)?;
            anyhow::Ok(self.load(&server, PIPELINED)?.rate())
        };
        std::thread::scope(|scope| {
            let threads =
                Vec::from_iter((0..MEMBERS).map(|number| scope.spawn(move || rate(number))));
            threads.into_iter().try_fold(f64::MAX, |slowest, thread| {
                Ok(slowest.min(thread.join().expect("a load does not panic")?))
            })
        })
    }

    fn syncs(&self) -> anyhow::Result<Vec<Line>> {
        let rates = self.on_sets(PIPELINED)?;
        let bound = in_turn(self.0.rounds, |which| {
            Ok(self.bare_servers(which == 0)? / 1e3)
        })?;
        let latencies = self.on_sets(WITH_CONSUMER)?;
        let lone_sends = self.on_sets(LONE_SEND)?;
        let one_sync = in_turn(self.0.rounds, |which| {
            self.load(&Server::yardstick(&self.0.folder, which == 0)?, LONE_SEND)
        })?;
        let without = "without syncs";
        Ok(vec![
            (
                "three members with syncs, 8×32, k/s",
                without,
                figures(&rates, thousands),
            ),
            (
                "three append-echo with syncs, 8×32 each, k/s",
                without,
                bound,
            ),
            (
                "three members with syncs, 20,000/s: p50 end to end, µs",
                without,
                figures(&latencies, median),
            ),
            (
                "three members with syncs, 1×1: p50, µs",
                without,
                figures(&lone_sends, median),
            ),
            (
                "append-echo with syncs, 1×1: p50, µs",
                without,
                figures(&one_sync, median),
            ),
        ])
    }

    fn lone(&self) -> anyhow::Result<Vec<Line>> {
        let beside_bare = |load| {
            in_turn(self.0.rounds, |which| match which {
                0 => self.load(&self.lone_broker()?, load),
                _ => self.load(&Server::yardstick(&self.0.folder, false)?, load),
            })
        };
        let bare = "append-echo";
        Ok(vec![
            (
                "a lone broker, 256×1, k/s",
                bare,
                figures(&beside_bare(ONE_EACH)?, thousands),
            ),
            (
                "a lone broker, 8×32: p99.9, µs",
                bare,
                figures(&beside_bare(PIPELINED)?, |report| report.micros(99.9)),
            ),
            (
                "a lone broker, 1×1: p50, µs",
                bare,
                figures(&beside_bare(LONE_SEND)?, median),
            ),
        ])
    }

    /// A broker whose log has at least this many bytes.
    fn filled_broker(&self, bytes: u64) -> anyhow::Result<Server> {
        let broker = self.lone_broker()?;
        while log_end(broker.addr)? < bytes {
            run_line(
                &format!(
                    "minimq-bench {FILL} --addr {} --warmup 0 --seconds 0.5",
                    broker.addr
                ),
                None,
            )?;
        }
        Ok(broker)
    }

    fn scrub(&self) -> anyhow::Result<Vec<Line>> {
        // The scrub begins three seconds after a start, and needs minutes for this log.
        let (mut broker, warmup) = (self.filled_broker(1 << 30)?, 3.5);
        let p99 = in_turn(self.0.rounds, |which| {
            let settings: &[&str] = if which == 0 {
                &[]
            } else {
                &["scrubBytesPerSecond=0"]
            };
            broker.restart_broker(Signal::TERM, &self.0.broker, settings)?;
            Ok(self
                .load_after(&broker, "send --rate 10000", warmup)?
                .micros(99.0))
        })?;
        Ok(vec![(
            "10,000 sends a second beside the scrub: p99, µs",
            "without the scrub",
            p99,
        )])
    }

    fn start(&self, baseline: &Path) -> anyhow::Result<Vec<Line>> {
        let mut broker = self.filled_broker(self.0.gigabytes * 1_000_000_000)?;
        let times = in_turn(self.0.rounds, |which| {
            let program = [&*self.0.broker, baseline][which];
            broker.restart_broker(Signal::TERM, program, &[])?;
            let mut start_after = |signal| {
                self.load(&broker, PIPELINED)?;
                broker.restart_broker(signal, program, &[])?;
                anyhow::Ok(broker.ready.as_secs_f64() * 1e3)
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
                figures(&times, |times| times.after_stop),
            ),
            (
                "a start after a kill, ms",
                "the baseline",
                figures(&times, |times| times.after_kill),
            ),
        ])
    }
}

/// In milliseconds.
struct StartTimes {
    after_stop: f64,
    after_kill: f64,
}

fn thousands(report: &Report) -> f64 {
    report.rate() / 1e3
}

fn median(report: &Report) -> f64 {
    report.micros(50.0)
}

/// Measures the chosen parts, and prints a table.
pub fn run(options: &ProductionOptions) -> anyhow::Result<()> {
    let bench = Bench(options);
    tell_header()?;
    for part in &options.parts {
        let lines = match part {
            ProductionPart::Syncs => bench.syncs(),
            ProductionPart::Lone => bench.lone(),
            ProductionPart::Scrub => bench.scrub(),
            ProductionPart::Start => bench.start(
                options
                    .baseline
                    .as_ref()
                    .context("start needs --baseline")?,
            ),
        };
        lines?.into_iter().try_for_each(tell_line)?;
    }
    Ok(())
}
