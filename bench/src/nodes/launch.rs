//! Starts the processes of a cluster on loopback, with delayed syncs if asked, and waits until they are ready.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::options::LaunchOptions;
use crate::suite::{Server, TempFolder};

pub(super) const SERVERS: u16 = 3;
pub(super) const SYNC_DELAY: Duration = Duration::from_millis(2);
const PORTS_PER_SERVER: u16 = 20;
const PORTS_PER_CLUSTER: u16 = SERVERS * PORTS_PER_SERVER;
const SYNC_CALLS: &str = "msync,fsync,fdatasync";
/// Despite `--seccomp-bpf`, strace stops a new thread at every system call until the thread makes a traced one. So
/// these calls are traced too: each thread of Rust or Go makes one of them when it starts.
const THREAD_START_CALLS: &str = "set_robust_list,sigaltstack";
/// Long enough for a new node to copy a large log.
const READY_TIMEOUT: Duration = Duration::from_secs(1800);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syncs {
    Native,
    /// Under strace, but without a delay. As the baseline of `Delayed`, this cancels the cost of the tracer.
    Traced,
    Delayed,
}

pub(super) struct Launcher {
    first_port: u16,
    folder: TempFolder,
    syncs: Syncs,
}

impl Launcher {
    /// Clusters that run at the same time need different numbers.
    pub(super) fn new(options: &LaunchOptions, number: u16, syncs: Syncs) -> anyhow::Result<Self> {
        let first_port = options.port + number * PORTS_PER_CLUSTER;
        for port in first_port..first_port + PORTS_PER_CLUSTER {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| {
                format!("cannot listen on port {port}: choose others with --port")
            })?;
        }
        // The process id keeps a run from opening the stores that an interrupted one has left.
        let name = format!("cluster-{}-{number}", std::process::id());
        let folder = TempFolder(options.folder.join(name));
        folder.create()?;
        Ok(Self {
            first_port,
            folder,
            syncs,
        })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder.0
    }

    /// The first of the ports of each server.
    pub(super) fn addrs(&self) -> [SocketAddr; SERVERS as usize] {
        std::array::from_fn(|index| {
            (
                Ipv4Addr::LOCALHOST,
                self.first_port + index as u16 * PORTS_PER_SERVER,
            )
                .into()
        })
    }

    pub(super) fn data_folder(&self, addr: SocketAddr) -> PathBuf {
        self.folder().join(addr.port().to_string())
    }

    pub(super) fn command(&self, program: &Path) -> Command {
        if self.syncs == Syncs::Native {
            return Command::new(program);
        }
        // With `-D`, our child is the server itself. So its CPU time excludes the tracer, which ends when it is killed.
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null"]);
        command.arg(format!("--trace={SYNC_CALLS},{THREAD_START_CALLS}"));
        if self.syncs == Syncs::Delayed {
            let micros = SYNC_DELAY.as_micros();
            command.arg(format!("--inject={SYNC_CALLS}:delay_enter={micros}us"));
        }
        command.arg(program);
        command
    }

    pub(super) fn spawn(&self, mut command: Command, addr: SocketAddr) -> anyhow::Result<Server> {
        let folder = TempFolder(self.data_folder(addr));
        command
            .stdout(Stdio::null())
            .stderr(File::create(log_file(&folder.0))?);
        Server::spawn(command, folder, addr)
    }
}

fn log_file(data_folder: &Path) -> PathBuf {
    data_folder.with_extension("log")
}

pub(super) fn port_above(addr: SocketAddr, offset: u16) -> SocketAddr {
    SocketAddr::new(addr.ip(), addr.port() + offset)
}

/// Waits until `probe` succeeds for the addresses of all servers. Fails with the log of a server that has ended.
pub(super) fn wait_until_ready(
    servers: &mut [Server],
    probe: impl Fn(SocketAddr) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    while let Err(error) = servers.iter().try_for_each(|server| probe(server.addr)) {
        for server in &mut *servers {
            if server.has_ended()? {
                let log = std::fs::read_to_string(log_file(server.folder()))?;
                bail!("the server at {} has ended:\n{log}", server.addr);
            }
        }
        ensure!(
            started.elapsed() < READY_TIMEOUT,
            "a server is not ready after {READY_TIMEOUT:?}: {error:#}"
        );
        std::thread::sleep(READY_POLL_INTERVAL);
    }
    Ok(())
}

/// Fails unless a GET of `path` is answered with 200.
pub(super) fn probe_http(mut stream: impl Read + Write, path: &str) -> anyhow::Result<()> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status)?;
    ensure!(status.contains(" 200 "), "{path}: {}", status.trim());
    Ok(())
}
