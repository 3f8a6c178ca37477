//! Benchmarks replication: how slaves affect a master's sends, and how fast a new slave catches up, compared with a
//! plain copy of the commit log files.

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Parser;
use minimq_protocol::Command;
use minimq_protocol::body::HaRuntimeInfo;
use minimq_protocol::code::request;

use crate::measure::Report;
use crate::options::{Mode, Options, ReplicationOptions, SendOptions};
use crate::output::print_line;
use crate::peer::call_once;
use crate::send;
use crate::suite::{Server, TempFolder, median_and_range, report_cells};

/// Name, `brokerRole`, and the number of slaves.
const SETUPS: [(&str, &str, usize); 4] = [
    ("ASYNC_MASTER alone", "ASYNC_MASTER", 0),
    ("ASYNC_MASTER, one slave", "ASYNC_MASTER", 1),
    ("SYNC_MASTER, one slave", "SYNC_MASTER", 1),
    ("SYNC_MASTER, two slaves", "SYNC_MASTER", 2),
];
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// Starts a master and its slaves, with fixed roles and no elections.
pub(crate) struct BrokerSet<'a> {
    pub(crate) program: &'a Path,
    pub(crate) folder: &'a Path,
    /// The master's listen port. Replication uses the next port.
    pub(crate) port: u16,
    pub(crate) settings: &'a [&'a str],
}

impl<'a> BrokerSet<'a> {
    fn of(options: &'a ReplicationOptions) -> Self {
        Self {
            program: &options.broker,
            folder: &options.folder,
            port: options.port,
            settings: &[],
        }
    }

    fn start_member(&self, name: &str, member_settings: &[&str]) -> anyhow::Result<Server> {
        let folder = TempFolder(self.folder.join(name));
        Server::broker(
            self.program,
            folder,
            &[self.settings, member_settings].concat(),
        )
    }

    pub(crate) fn start_master(&self, role: &str) -> anyhow::Result<Server> {
        let port = format!("listenPort={}", self.port);
        self.start_member("master", &[&port, &format!("brokerRole={role}")])
    }

    pub(crate) fn start_slaves_and_sync(
        &self,
        master: &Server,
        count: usize,
    ) -> anyhow::Result<Vec<Server>> {
        let address = format!("haMasterAddress=127.0.0.1:{}", self.port + 1);
        let slave = |id| {
            let settings = ["brokerRole=SLAVE", &format!("brokerId={id}"), &address];
            self.start_member(&format!("slave-{id}"), &settings)
        };
        let slaves = (1..=count).map(slave).collect::<anyhow::Result<_>>()?;
        wait_for_slaves(master.addr, count)?;
        Ok(slaves)
    }
}

fn status(master: SocketAddr) -> anyhow::Result<HaRuntimeInfo> {
    let answer = call_once(master, &Command::request(request::GET_BROKER_HA_STATUS))?;
    Ok(HaRuntimeInfo::from_json(&answer.body)?)
}

pub(crate) fn log_end(master: SocketAddr) -> anyhow::Result<u64> {
    Ok(status(master)?.master_commit_log_max_offset.try_into()?)
}

/// Waits until `slaves` slaves are in sync and have the master's whole log.
fn wait_for_slaves(master: SocketAddr, slaves: usize) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let status = status(master)?;
        let connected = status.ha_connection_info.iter();
        if connected
            .filter(|slave| slave.diff == 0 && slave.in_sync)
            .count()
            == slaves
        {
            return Ok(());
        }
        if started.elapsed() > CATCH_UP_TIMEOUT {
            bail!("the slave does not have all after {CATCH_UP_TIMEOUT:?}: {status:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn send_options(
    options: &ReplicationOptions,
    addr: SocketAddr,
    extra_arguments: &str,
) -> anyhow::Result<SendOptions> {
    let line = format!(
        "minimq-bench send --connections 8 --in-flight 32 --addr {addr} --warmup {} --seconds {}{extra_arguments}",
        options.warmup.as_secs_f64(),
        options.seconds.as_secs_f64()
    );
    match Options::try_parse_from(line.split(' '))
        .with_context(|| line.clone())?
        .mode
    {
        Mode::Send(load) => Ok(load),
        _ => bail!("{line}: no send"),
    }
}

fn send_to(options: &ReplicationOptions, addr: SocketAddr, pid: u32) -> anyhow::Result<Report> {
    send::run(&send_options(options, addr, &format!(" --pid {pid}"))?)?.without_failures()
}

/// Returns two rates in bytes a second: that of a new slave catching up, and that of a plain copy of the master's log
/// files.
fn measure_catch_up(options: &ReplicationOptions) -> anyhow::Result<(f64, f64)> {
    let set = BrokerSet::of(options);
    let master = set.start_master("ASYNC_MASTER")?;
    send::fill(
        &send_options(options, master.addr, " --batch 32")?,
        options.messages,
    )?;
    let started = Instant::now();
    let slaves = set.start_slaves_and_sync(&master, 1)?;
    let (catch_up_time, end) = (started.elapsed(), log_end(master.addr)?);
    // Flush the slave's writes before timing the plain copy. Do not delete its files yet: the copy would reuse their
    // page cache, and on a virtual machine recently freed memory is several times faster than the fresh memory that the
    // slave had to use.
    rustix::fs::syncfs(File::open(slaves[0].folder())?)?;
    let to = TempFolder(options.folder.join("copy"));
    to.create()?;
    let started = Instant::now();
    copy_files(&master.folder().join("commitlog"), &to.0, end)?;
    let rate = |time: Duration| end as f64 / time.as_secs_f64();
    Ok((rate(catch_up_time), rate(started.elapsed())))
}

/// For commit log files this is offset order.
pub(crate) fn sorted_names(folder: &Path) -> std::io::Result<Vec<std::ffi::OsString>> {
    let names = std::fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<std::io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Copies the first `left` bytes of the files of a folder.
fn copy_files(from: &Path, to: &Path, mut left: u64) -> anyhow::Result<()> {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    for name in sorted_names(from)? {
        let mut source = File::open(from.join(&name))?.take(left);
        let mut copy = File::create(to.join(&name))?;
        loop {
            let len = source.read(&mut buffer)?;
            if len == 0 {
                break;
            }
            copy.write_all(buffer.get(..len).unwrap_or_default())?;
            left -= len as u64;
        }
    }
    match left {
        0 => Ok(()),
        _ => bail!("{} holds {left} bytes less than the log", from.display()),
    }
}

/// Runs everything, and prints a table.
pub fn run(options: &ReplicationOptions) -> anyhow::Result<()> {
    let names = SETUPS.map(|(name, ..)| name).into_iter();
    let names = names.chain(options.also.iter().map(|external| &*external.name));
    let mut rows: Vec<(&str, Vec<Report>)> = names.map(|name| (name, Vec::new())).collect();
    let mut catch_up_rates = Vec::new();
    for _ in 0..options.rounds {
        let mut reports = Vec::new();
        for (_, role, slaves) in SETUPS {
            let set = BrokerSet::of(options);
            let master = set.start_master(role)?;
            let _slaves = set.start_slaves_and_sync(&master, slaves)?;
            reports.push(send_to(options, master.addr, master.pid())?);
        }
        for external in &options.also {
            reports.push(send_to(options, external.addr, external.pid)?);
        }
        for ((_, row), report) in rows.iter_mut().zip(reports) {
            row.push(report);
        }
        catch_up_rates.push(measure_catch_up(options)?);
    }
    print_line(format_args!(
        "| send 1 KiB, 8×32 | % of the first | 1000 messages/s | CPU s a million | p50 µs | p99 µs | p99.9 µs |"
    ))?;
    print_line(format_args!("|---|---|---|---|---|---|---|"))?;
    let first_row_rates: Vec<f64> = rows.first().map_or(Vec::new(), |(_, first_row_rates)| {
        first_row_rates.iter().map(Report::rate).collect()
    });
    for (name, reports) in &rows {
        let percentages = reports.iter().zip(&first_row_rates);
        let percentages = percentages.map(|(report, first)| report.rate() / first * 100.0);
        let percentages = median_and_range(percentages.collect(), 0);
        print_line(format_args!(
            "| {name} | {percentages} | {} |",
            report_cells(reports)
        ))?;
    }
    let per_round = |what: &dyn Fn(&(f64, f64)) -> f64| catch_up_rates.iter().map(what).collect();
    print_line(format_args!(
        "\na new slave copies {} MB/s, {} % of a copy of the files ({} MB/s)",
        median_and_range(per_round(&|(slave, _)| slave / 1e6), 0),
        median_and_range(per_round(&|(slave, copy)| slave / copy * 100.0), 0),
        median_and_range(per_round(&|(_, copy)| copy / 1e6), 0)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_first_bytes_of_all_files() {
        let folder = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| folder.path().join(name));
        for path in [&from, &to] {
            std::fs::create_dir(path).unwrap();
        }
        for (name, text) in [("0", "abcd"), ("4", "ef\0\0")] {
            std::fs::write(from.join(name), text).unwrap();
        }
        copy_files(&from, &to, 6).unwrap();
        let copy = |name| std::fs::read_to_string(to.join(name)).unwrap();
        assert_eq!([copy("0"), copy("4")], ["abcd", "ef"]);
        assert!(copy_files(&from, &to, 9).is_err());
    }
}
