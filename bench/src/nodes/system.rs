//! The loads that run alike on every system under comparison. Messages have 1 KiB.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;

use crate::measure::Report;
use crate::options::{CommonOptions, E2eOptions, Headers, NodesOptions, PullOptions, SendOptions};
use crate::ratios::wait_until_idle;
use crate::suite::Server;
use crate::{e2e, pull, send};

pub(super) const WARMUP: Duration = Duration::from_millis(500);
pub(super) const QUEUES: u16 = 8;
pub(super) const BODY_BYTES: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Load {
    /// Sends as fast as they are confirmed. `in_flight` counts all connections together.
    FullSpeed { in_flight: u32 },
    /// Sends at a fixed rate to a consumer that waits.
    EndToEnd { rate: u32 },
    /// Reads what earlier loads have sent.
    Drain,
}

impl Load {
    pub(super) fn run_on_broker(self, mut common: CommonOptions) -> anyhow::Result<Report> {
        match self {
            Self::FullSpeed { in_flight } => {
                let per_connection = in_flight / u32::from(common.connections);
                send::run(&SendOptions::plain(&common, per_connection))
            }
            Self::EndToEnd { rate } => {
                (common.queues, common.connections) = (4, 4);
                e2e::run(&E2eOptions { common, rate })
            }
            Self::Drain => pull::run(&PullOptions {
                common,
                max: 32,
                prefill: 0,
                batch: 1,
            }),
        }
    }
}

/// Three running servers that replicate each message.
pub(super) trait System {
    fn servers(&self) -> &[Server];

    fn run(&self, load: Load, seconds: Duration) -> anyhow::Result<Report>;

    fn pids(&self) -> Vec<u32> {
        self.servers().iter().map(Server::pid).collect()
    }
}

/// The options of a load on a master without TLS and users.
pub(super) fn plain_options(
    master: SocketAddr,
    pids: Vec<u32>,
    seconds: Duration,
) -> CommonOptions {
    CommonOptions {
        addr: master,
        topic: "Bench".into(),
        connections: 8,
        queues: QUEUES,
        size: BODY_BYTES,
        delay_ms: None,
        deliver_ms: None,
        headers: Headers::Json,
        seconds,
        warmup: WARMUP,
        tls_ca: None,
        account: Vec::new(),
        pids,
        json: false,
    }
}

/// Fails if a report does not describe its load, because requests failed or none was answered.
pub(super) fn checked(report: Report) -> anyhow::Result<Report> {
    let report = report.without_failures()?;
    ensure!(
        report.messages > 0,
        "no message was answered in the measured time: raise --seconds"
    );
    Ok(report)
}

/// Runs a load on each system in each round, and reverses the order between rounds. Returns the reports by system.
pub(super) fn run_in_turn(
    options: &NodesOptions,
    systems: &[&dyn System],
    load: Load,
) -> anyhow::Result<Vec<Vec<Report>>> {
    let pids = Vec::from_iter(systems.iter().flat_map(|system| system.pids()));
    let mut reports = Vec::from_iter(systems.iter().map(|_| Vec::new()));
    let mut order = Vec::from_iter(0..systems.len());
    for _ in 0..options.rounds {
        for &index in &order {
            wait_until_idle(&pids)?;
            reports[index].push(checked(systems[index].run(load, options.seconds)?)?);
        }
        order.reverse();
    }
    Ok(reports)
}
