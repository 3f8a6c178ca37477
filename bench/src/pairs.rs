//! Loads whose goal is a ratio. Each runs in turn with the load that it is compared with, on the same broker.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;

use crate::measure::Report;
use crate::options::PairsOptions;
use crate::ratios::{Line, figures, in_turn, tell_header, tell_line};
use crate::replication::{log_end, sorted_names};
use crate::suite::{Folder, Server, run_line};

/// Old messages of 1 KiB.
const MESSAGES: u64 = 1_000_000;
/// The loads that read from the disk need a limit of memory below this, so that the log does not fit.
const MOST_MEMORY: u64 = 600 << 20;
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
            Folder(options.folder.join("broker")),
            settings,
        )?;
        Ok(Self { options, broker })
    }

    /// Runs a load. Returns its report, and how many old messages a second were read beside it.
    fn load(&self, load: &str) -> anyhow::Result<(Report, f64)> {
        let warmup = self.options.warmup.as_secs_f64();
        // Reading all messages ends by itself.
        let seconds = match load.starts_with("pull") {
            true => 600.0,
            false => self.options.seconds.as_secs_f64(),
        };
        let (addr, pid) = (self.broker.addr, self.broker.pid());
        let line = format!(
            "minimq-bench {load} --addr {addr} --pid {pid} --warmup {warmup} --seconds {seconds}"
        );
        let (report, read) = run_line(&line, None)?;
        Ok((report, read as f64 / (warmup + seconds)))
    }

    fn thousands(&self, load: &str) -> anyhow::Result<f64> {
        Ok(self.load(load)?.0.rate() / 1e3)
    }
}

fn large_pulls(options: &PairsOptions) -> anyhow::Result<Vec<Line>> {
    let lines = [
        ("pulls of 1,024, k/s", 1024, 1),
        ("pulls of 256, k/s", 256, 1),
        ("pulls of 256, of messages sent in batches, k/s", 256, 32),
    ];
    let line = |(name, max, batch)| {
        let bench = Bench::start(options, &[])?;
        bench.load(&format!("pull --prefill {MESSAGES} --batch {batch}"))?;
        let drain =
            |which| bench.thousands(&format!("pull --prefill 0 --max {}", [max, 32][which]));
        Ok((name, "pulls of 32", in_turn(options.rounds, drain)?))
    };
    lines.into_iter().map(line).collect()
}

/// Reads the first `len` bytes of the files of a folder in order.
fn read_in_order(folder: &Path, mut len: u64) -> anyhow::Result<()> {
    let mut piece = vec![0; 1 << 20];
    for name in sorted_names(folder)? {
        let mut file = File::open(folder.join(name))?.take(len);
        while file.read(&mut piece)? > 0 {}
        len = file.limit();
    }
    Ok(())
}

fn catching_up(options: &PairsOptions) -> anyhow::Result<Vec<Line>> {
    let lines = [
        ("catching up from disk, k/s", 1),
        (
            "catching up from disk, with messages sent in batches, k/s",
            32,
        ),
    ];
    let line = |(name, batch)| {
        let bench = Bench::start(options, &[])?;
        let pull = "pull --topic BenchCold --max 256 --prefill";
        let (filled, _) = bench.load(&format!("{pull} {MESSAGES} --batch {batch}"))?;
        let len = log_end(bench.broker.addr)?;
        let pairs = in_turn(options.rounds, |which| {
            if which == 0 {
                return bench.thousands(&format!("{pull} 0"));
            }
            let begun = Instant::now();
            read_in_order(&bench.broker.folder().join("commitlog"), len)?;
            Ok(filled.messages as f64 / begun.elapsed().as_secs_f64() / 1e3)
        })?;
        Ok((name, "reading the files in order", pairs))
    };
    lines.into_iter().map(line).collect()
}

fn beside_old_reads(options: &PairsOptions) -> anyhow::Result<Vec<Line>> {
    let bench = Bench::start(options, &[])?;
    bench.load(&format!("cold --alone --prefill {MESSAGES}"))?;
    let pairs = in_turn(options.rounds, |which| {
        let cold = "cold --max 256 --prefill 0";
        if which == 0 {
            let (sends, read) = bench.load(cold)?;
            return Ok((sends.micros(99.0), read / 1e3));
        }
        let (sends, _) = bench.load(&format!("{cold} --alone"))?;
        let read =
            bench.thousands("pull --topic BenchCold --max 256 --prefill 0 --connections 1")?;
        Ok((sends.micros(99.0), read))
    })?;
    let (p99, read) = (figures(&pairs, |one| one.0), figures(&pairs, |one| one.1));
    Ok(vec![
        (
            "p99 of 10,000 sends a second beside a consumer of old messages, µs",
            "sends alone",
            p99,
        ),
        ("that consumer, k/s", "the consumer alone", read),
    ])
}

fn signed_over_tls(options: &PairsOptions) -> anyhow::Result<Vec<Line>> {
    let folder = Folder(options.folder.join("accounts"));
    folder.create()?;
    let file = folder.0.join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS)?;
    let file = format!("aclFile={}", file.display());
    let pairs = in_turn(options.rounds, |which| match which {
        0 => Bench::start(options, &["aclEnable=true", &file])?
            .thousands("send --tls --account BenchAccount bench-secret"),
        _ => Bench::start(options, &[])?.thousands("send"),
    })?;
    Ok(vec![(
        "signed sends over TLS, 8×32, k/s",
        "plain sends",
        pairs,
    )])
}

/// Runs the loads that find their messages in memory, or with `--disk` those that do not. Prints a table.
pub fn run(options: &PairsOptions) -> anyhow::Result<()> {
    type Group = fn(&PairsOptions) -> anyhow::Result<Vec<Line>>;
    ensure!(
        !options.disk || minimq_common::memory::available() < MOST_MEMORY,
        "the log must not fit into the memory: put `systemd-run --scope -p MemoryMax=512M` before the command"
    );
    let groups: [Group; 2] = match options.disk {
        true => [catching_up, beside_old_reads],
        false => [large_pulls, signed_over_tls],
    };
    tell_header()?;
    for group in groups {
        group(options)?.into_iter().try_for_each(tell_line)?;
    }
    Ok(())
}
