//! The standard benchmark suite. Runs each workload several times against a new broker and against the reference
//! server, then measures an idle broker, and prints a Markdown table.
//!
//! Also has the helpers with which the other benchmarks start server processes.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Parser;
use rustix::process::{Pid, Signal, kill_process};

use crate::measure::{Memory, Report};
use crate::options::{Mode, Options, SendOptions, SuiteOptions};
use crate::output::print_line;
use crate::{cold, e2e, pull, send};

struct Row {
    name: &'static str,
    command_line: &'static str,
    /// Whether the broker flushes synchronously, and the reference server calls fdatasync.
    sync_flush: bool,
    runs_on_reference: bool,
}

const fn row(name: &'static str, command_line: &'static str) -> Row {
    Row {
        name,
        command_line,
        sync_flush: false,
        runs_on_reference: true,
    }
}

const ROWS: [Row; 13] = [
    row("send 1 KiB, 8×32", "send --connections 8 --in-flight 32"),
    row("send 1 KiB, 64×8", "send --connections 64 --in-flight 8"),
    row(
        "send 1 KiB, 8×32, binary headers",
        "send --connections 8 --in-flight 32 --headers rocketmq",
    ),
    row(
        "send 128 B, 8×32",
        "send --connections 8 --in-flight 32 --size 128",
    ),
    row(
        "send 128 B, 64×8",
        "send --connections 64 --in-flight 8 --size 128",
    ),
    row("send 1 KiB, 1×1", "send --connections 1 --in-flight 1"),
    row(
        "batches of 32 × 1 KiB, 8×4",
        "send --connections 8 --in-flight 4 --batch 32",
    ),
    row("pull drain 1 KiB", "pull --connections 8 --queues 8"),
    Row {
        sync_flush: true,
        ..row(
            "synchronous flush 1 KiB, 64×8",
            "send --connections 64 --in-flight 8",
        )
    },
    row(
        "send 1 KiB, 8×32, 1,000 topics",
        "send --connections 8 --in-flight 32 --topics 1000 --queues 1",
    ),
    Row {
        runs_on_reference: false,
        ..row(
            "end to end, 2,000/s",
            "e2e --rate 2000 --queues 4 --connections 4",
        )
    },
    Row {
        runs_on_reference: false,
        ..row("send 1 KiB, 10,000/s", "cold --rate 10000 --alone")
    },
    Row {
        runs_on_reference: false,
        ..row(
            "send 1 KiB, 10,000/s, beside a consumer of old messages",
            "cold --rate 10000",
        )
    },
];

/// The key with which a broker takes sends on a disk that is nearly full.
pub(crate) const NO_DISK_LIMIT: &str = "diskSpaceWarningLevelRatio=100";

/// Repeats an attempt until it succeeds, for two minutes at most.
pub(crate) fn wait_for<T>(
    what: &str,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    const TIMEOUT: Duration = Duration::from_secs(120);
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(10)),
            outcome => return outcome.with_context(|| format!("waited {TIMEOUT:?} for {what}")),
        }
    }
}

/// A server process, stopped when dropped.
pub(crate) struct Server {
    process: Child,
    command: Command,
    pub(crate) addr: SocketAddr,
    pub(crate) startup_time: Duration,
    folder: TempFolder,
}

/// A folder that is removed when dropped.
pub(crate) struct TempFolder(pub(crate) PathBuf);

impl TempFolder {
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        let path = self.0.display();
        std::fs::create_dir_all(&self.0)
            .with_context(|| format!("cannot create {path}: choose another place with --folder"))
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        // If this fails, only a temporary folder is left.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Server {
    pub(crate) fn start(command: Command, folder: TempFolder) -> anyhow::Result<Self> {
        let (server, [_]) = Self::start_roles(command, folder)?;
        Ok(server)
    }

    /// Starts a process that runs `N` server roles, such as proxy and broker. Waits until each has printed its address,
    /// and also returns the addresses.
    pub(crate) fn start_roles<const N: usize>(
        mut command: Command,
        folder: TempFolder,
    ) -> anyhow::Result<(Self, [SocketAddr; N])> {
        let started = Instant::now();
        let mut process = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        let output = process.stdout.take().context("no output")?;
        let mut lines = BufReader::new(output).lines();
        let mut addrs = Vec::new();
        let addrs = loop {
            let line = lines
                .next()
                .with_context(|| format!("{command:?} has ended: run it to see why"))??;
            let mut words = line.split(|c: char| c.is_whitespace() || "[],;".contains(c));
            // A role's own address is the first one in its line.
            addrs.extend(words.find_map(|word| word.parse::<SocketAddr>().ok()));
            if let Some(all) = addrs.first_chunk::<N>() {
                break *all;
            }
        };
        // Keep draining the output, so that the server never blocks on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        let server = Self {
            process,
            command,
            addr: addrs[0],
            startup_time: started.elapsed(),
            folder,
        };
        Ok((server, addrs))
    }

    /// Starts a server whose address is known, and does not wait for it.
    pub(crate) fn spawn(
        mut command: Command,
        folder: TempFolder,
        addr: SocketAddr,
    ) -> anyhow::Result<Self> {
        let process = command
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self {
            process,
            command,
            addr,
            startup_time: Duration::ZERO,
            folder,
        })
    }

    /// Kills the process, and keeps its folder.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }

    /// Starts a killed server again, and does not wait for it.
    pub(crate) fn respawn(&mut self) -> anyhow::Result<()> {
        self.process = self.command.spawn()?;
        Ok(())
    }

    pub(crate) fn has_ended(&mut self) -> anyhow::Result<bool> {
        Ok(self.process.try_wait()?.is_some())
    }

    /// Ends the process, and passes its folder to the caller, so that dropping `self` does not remove it.
    fn stop(&mut self, signal: Signal) -> anyhow::Result<TempFolder> {
        kill_process(Pid::from_child(&self.process), signal)?;
        self.process.wait()?;
        Ok(TempFolder(std::mem::take(&mut self.folder.0)))
    }

    /// Kills the process, and starts the same command again on the same folder.
    pub(crate) fn kill_and_restart(mut self) -> anyhow::Result<Self> {
        let command = std::mem::replace(&mut self.command, Command::new(""));
        Self::start(command, self.stop(Signal::KILL)?)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn append_echo(folder: &Path, sync: bool) -> anyhow::Result<Self> {
        let folder = TempFolder(folder.join("append-echo"));
        folder.create()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["append-echo", "--listen", "127.0.0.1:0", "--file"]);
        command.arg(folder.0.join("bodies"));
        if sync {
            command.arg("--fdatasync");
        }
        Self::start(command, folder)
    }

    /// Starts the mqbroker at `program`, with `settings` added to the benchmark defaults.
    pub(crate) fn broker(
        program: &Path,
        folder: TempFolder,
        settings: &[&str],
    ) -> anyhow::Result<Self> {
        Self::start(Self::broker_command(program, &folder, settings)?, folder)
    }

    /// Also creates the store's folder.
    pub(crate) fn broker_command(
        program: &Path,
        folder: &TempFolder,
        settings: &[&str],
    ) -> anyhow::Result<Command> {
        folder.create()?;
        let mut command = Command::new(program);
        for pair in [
            "bindAddress=127.0.0.1",
            "brokerIP1=127.0.0.1",
            "listenPort=0",
            &format!("storePathRootDir={}", folder.0.display()),
        ] {
            command.args(["--set", pair]);
        }
        for pair in [NO_DISK_LIMIT].iter().chain(settings) {
            command.args(["--set", pair]);
        }
        Ok(command)
    }

    fn broker_under_test(options: &SuiteOptions, sync: bool) -> anyhow::Result<Self> {
        let flush = if sync { "SYNC_FLUSH" } else { "ASYNC_FLUSH" };
        let folder = TempFolder(options.folder.join("broker"));
        Self::broker(
            &options.broker,
            folder,
            &[&format!("flushDiskType={flush}")],
        )
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder.0
    }
}

fn run_row(
    row: &Row,
    options: &SuiteOptions,
    (addr, pid): (SocketAddr, u32),
    store: Option<&Path>,
) -> anyhow::Result<Report> {
    let seconds = options.seconds.as_secs_f64();
    let warmup = options.warmup.as_secs_f64();
    let is_pull = row.command_line.starts_with("pull");
    let line = format!(
        "minimq-bench {} --addr {addr} --pid {pid} --warmup {warmup} --seconds {}",
        row.command_line,
        // A pull run ends when the queues are drained, so its duration is only a timeout.
        if is_pull { 60.0 } else { seconds }
    );
    // The reference server answers every pull with messages, so it needs no prefill and runs for a fixed time.
    let line = match (is_pull, options.is_reference_server(addr)) {
        (true, true) => line.replace("--seconds 60", &format!("--prefill 0 --seconds {seconds}")),
        _ => line,
    };
    Ok(run_command_line(&line, store)?.0)
}

/// The options of `minimq-bench send` with the arguments in `line`.
pub(crate) fn parse_send_options(addr: SocketAddr, line: &str) -> anyhow::Result<SendOptions> {
    let line = format!("minimq-bench send {line} --addr {addr}");
    match Options::try_parse_from(line.split_whitespace())
        .with_context(|| line.clone())?
        .mode
    {
        Mode::Send(load) => Ok(load),
        _ => bail!("{line}: no send"),
    }
}

/// Runs a `minimq-bench` command line in this process, and fails if a request fails. Returns the report and the number
/// of old messages read.
///
/// That number, and `store`, matter only for the subcommand `cold`: it evicts the files in `store` from the page cache,
/// and reads old messages while it sends.
pub(crate) fn run_command_line(line: &str, store: Option<&Path>) -> anyhow::Result<(Report, u64)> {
    let parsed = Options::try_parse_from(line.split(' ')).with_context(|| line.to_owned())?;
    let (report, old_messages_read) = match parsed.mode {
        Mode::Send(load) => send::run(&load).map(|report| (report, 0)),
        Mode::Pull(load) => pull::run(&load).map(|report| (report, 0)),
        Mode::E2e(load) => e2e::run(&load).map(|report| (report, 0)),
        Mode::Cold(mut load) => {
            load.store = store.map(Path::to_owned).or(load.store);
            cold::run(&load).map(|done| (done.report, done.messages_read))
        }
        _ => bail!("{line}: no load"),
    }
    .with_context(|| line.to_owned())?;
    let report = report.without_failures().with_context(|| line.to_owned())?;
    Ok((report, old_messages_read))
}

pub(crate) fn median_and_range(mut numbers: Vec<f64>, digits: usize) -> String {
    numbers.sort_by(f64::total_cmp);
    let at = |i: usize| numbers.get(i).copied().unwrap_or(0.0);
    let (low, high) = (at(0), at(numbers.len().saturating_sub(1)));
    let middle = at(numbers.len() / 2);
    format!("{middle:.digits$} ({low:.digits$}–{high:.digits$})")
}

/// Formats the table cells for throughput, server CPU time, and p50, p99 and p99.9 latency.
pub(crate) fn report_cells(reports: &[Report]) -> String {
    let all = |of: &dyn Fn(&Report) -> f64| reports.iter().map(of).collect::<Vec<f64>>();
    let server = |r: &Report| r.server.map_or(0.0, |s| s.cpu_per_million);
    format!(
        "{} | {} | {} | {} | {}",
        median_and_range(all(&|r| r.rate() / 1e3), 0),
        median_and_range(all(&server), 2),
        median_and_range(all(&|r| r.latency_micros(50.0)), 0),
        median_and_range(all(&|r| r.latency_micros(99.0)), 0),
        median_and_range(all(&|r| r.latency_micros(99.9)), 0)
    )
}

pub fn run(options: &SuiteOptions) -> anyhow::Result<()> {
    print_line(format_args!(
        "| load | server | 1000 messages/s | CPU s a million | p50 µs | p99 µs | p99.9 µs |"
    ))?;
    print_line(format_args!("|---|---|---|---|---|---|---|"))?;
    for row in ROWS {
        if !options
            .only
            .as_ref()
            .is_none_or(|only| row.name.contains(only.as_str()))
        {
            continue;
        }
        let mut by_server: Vec<(String, Vec<Report>)> = Vec::new();
        let mut add = |name: &str, report: Report| match by_server
            .iter_mut()
            .find(|(known, _)| known == name)
        {
            Some((_, reports)) => reports.push(report),
            None => by_server.push((name.to_owned(), vec![report])),
        };
        for _ in 0..options.rounds {
            if row.runs_on_reference {
                let server = Server::append_echo(&options.folder, row.sync_flush)?;
                let options = SuiteOptions {
                    yardstick: Some(server.addr),
                    ..options.clone()
                };
                let report = run_row(&row, &options, (server.addr, server.pid()), None)?;
                add("append-echo", report);
            }
            let server = Server::broker_under_test(options, row.sync_flush)?;
            add(
                "mini-MQ",
                run_row(
                    &row,
                    options,
                    (server.addr, server.pid()),
                    Some(server.folder()),
                )?,
            );
            drop(server);
            // An external broker (`--also`) runs only the rows that match its flush mode.
            if let Some(also) = options
                .also
                .as_ref()
                .filter(|also| also.sync == row.sync_flush)
            {
                add(
                    &also.name,
                    run_row(&row, options, (also.addr, also.pid), None)?,
                );
            }
        }
        for (server, reports) in &by_server {
            print_line(format_args!(
                "| {} | {server} | {} |",
                row.name,
                report_cells(reports)
            ))?;
        }
    }
    if options.only.is_none() {
        print_line(format_args!("\n{}", measure_idle_broker(options)?))?;
    }
    Ok(())
}

/// Time to start, and memory without load and with many connections.
fn measure_idle_broker(options: &SuiteOptions) -> anyhow::Result<String> {
    let mut text = String::new();
    let mut ready = Vec::new();
    for _ in 0..options.rounds {
        let server = Server::broker_under_test(options, false)?;
        ready.push(server.startup_time.as_secs_f64() * 1e3);
    }
    writeln!(
        text,
        "ready on an empty store: {} ms",
        median_and_range(ready, 0)
    )?;
    let server = Server::broker_under_test(options, false)?;
    let pid = server.process.id();
    // Give the broker time to finish preallocating.
    std::thread::sleep(Duration::from_secs(2));
    let mib = |memory: Memory| memory.rss_anon as f64 / 1024.0;
    writeln!(text, "idle: RssAnon {:.1} MiB", mib(Memory::of(pid)?))?;
    let mut connections = Vec::new();
    for _ in 0..options.idle_connections {
        match TcpStream::connect(server.addr) {
            Ok(connection) => connections.push(connection),
            Err(error) => {
                writeln!(text, "no more connections: {error}")?;
                break;
            }
        }
    }
    std::thread::sleep(Duration::from_secs(2));
    let count = connections.len();
    writeln!(
        text,
        "{count} idle connections: RssAnon {:.1} MiB",
        mib(Memory::of(pid)?)
    )?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_of_the_table_can_be_parsed() {
        for row in ROWS {
            let line = format!("minimq-bench {} --warmup 0.5 --seconds 2", row.command_line);
            assert!(Options::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }

    #[test]
    fn a_spread_shows_the_middle_and_the_range() {
        assert_eq!(median_and_range(vec![3.0, 1.0, 2.0], 0), "2 (1–3)");
        assert_eq!(median_and_range(vec![], 1), "0.0 (0.0–0.0)");
    }
}
