//! The systems with which nodes are compared. They have neither TLS nor users.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::jobs::JobLog;
use super::launch::{Launcher, SERVERS, port_above, probe_http, wait_until_ready};
use super::system::{Load, System, WARMUP, plain_options};
use crate::jetstream_set::{Stream, create_stream};
use crate::measure::Report;
use crate::peer::connect_blocking;
use crate::ratios::wait_until_idle;
use crate::replication::BrokerSet;
use crate::suite::Server;

// Distances from a NATS server's port for clients.
const ROUTE_PORT: u16 = 1;
const MONITOR_PORT: u16 = 2;

/// Whether a server syncs a message before it answers.
#[derive(Clone, Copy)]
pub(super) enum Flush {
    Sync,
    Async,
}

/// Three `mqbroker` processes with fixed roles.
pub(super) struct PlainMembers {
    /// The master comes first.
    brokers: Vec<Server>,
    _launcher: Launcher,
}

impl PlainMembers {
    pub(super) fn start(programs: &Path, flush: Flush, launcher: Launcher) -> anyhow::Result<Self> {
        let set = BrokerSet {
            program: &programs.join("mqbroker"),
            folder: launcher.folder(),
            // A master also listens below its port, so it gets one from the middle of the range.
            port: launcher.addrs()[1].port(),
            settings: match flush {
                Flush::Sync => &["flushDiskType=SYNC_FLUSH"],
                Flush::Async => &["flushDiskType=ASYNC_FLUSH"],
            },
        };
        let master = set.start_master("SYNC_MASTER")?;
        let mut brokers = set.start_slaves_and_sync(&master, usize::from(SERVERS) - 1)?;
        brokers.insert(0, master);
        Ok(Self {
            brokers,
            _launcher: launcher,
        })
    }
}

impl System for PlainMembers {
    fn servers(&self) -> &[Server] {
        &self.brokers
    }

    fn run(&self, load: Load, seconds: Duration) -> anyhow::Result<Report> {
        load.run_on_broker(plain_options(self.brokers[0].addr, self.pids(), seconds))
    }
}

/// Three NATS servers with one replicated stream.
pub(super) struct JetStream {
    servers: Vec<Server>,
    leader: SocketAddr,
    _launcher: Launcher,
}

impl JetStream {
    pub(super) fn start(program: &Path, flush: Flush, launcher: Launcher) -> anyhow::Result<Self> {
        let addrs = launcher.addrs();
        let routes = addrs.map(|addr| format!("nats://{}", port_above(addr, ROUTE_PORT)));
        let sync_interval = match flush {
            Flush::Sync => "always",
            Flush::Async => "2m",
        };
        let mut servers = Vec::new();
        for addr in addrs {
            let store = launcher.data_folder(addr);
            let config = json!({
                "server_name": addr.port().to_string(),
                "listen": addr,
                "http": port_above(addr, MONITOR_PORT),
                "jetstream": { "store_dir": store.to_string_lossy(), "sync_interval": sync_interval },
                "cluster": { "name": "bench", "listen": port_above(addr, ROUTE_PORT), "routes": routes },
            });
            let file = store.with_extension("conf");
            std::fs::write(&file, format!("{config:#}"))?;
            let mut command = launcher.command(program);
            command.arg("-c").arg(file);
            servers.push(launcher.spawn(command, addr)?);
        }
        wait_until_ready(&mut servers, |addr| {
            probe_http(
                connect_blocking(port_above(addr, MONITOR_PORT))?,
                "/healthz",
            )
        })?;
        let leader = create_stream(&addrs)?;
        Ok(Self {
            servers,
            leader,
            _launcher: launcher,
        })
    }

    fn stream(&self, seconds: Duration) -> Stream {
        Stream {
            leader: self.leader,
            pids: self.pids(),
            warmup: WARMUP,
            seconds,
        }
    }
}

impl JobLog for JetStream {
    fn append(&mut self, count: u64) -> anyhow::Result<u64> {
        self.stream(Duration::ZERO).append(count).map(|()| count)
    }

    fn work(&mut self, group: &str, backlog: u64, time: Duration) -> anyhow::Result<Report> {
        wait_until_idle(&self.pids())?;
        self.stream(time).work(group, backlog)
    }
}

impl System for JetStream {
    fn servers(&self) -> &[Server] {
        &self.servers
    }

    fn run(&self, load: Load, seconds: Duration) -> anyhow::Result<Report> {
        let stream = self.stream(seconds);
        match load {
            Load::FullSpeed { in_flight } => stream.send(in_flight),
            Load::EndToEnd { rate } => stream.end_to_end(rate),
            Load::Drain => stream.drain(),
        }
    }
}
