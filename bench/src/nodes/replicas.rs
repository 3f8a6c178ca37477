//! One round on one system, for the script that also measures Kafka and RabbitMQ.

use anyhow::Context;

use super::baselines::{Flush, JetStream, PlainMembers};
use super::cluster::Cluster;
use super::launch::{Launcher, Syncs};
use super::system::{Load, System};
use crate::options::{LaunchOptions, ReplicasOptions, ReplicatedSystem};
use crate::output::print_line;
use crate::ratios::wait_until_idle;

/// Starts the servers, and prints a line of JSON for each of the two loads.
pub fn run(options: &ReplicasOptions) -> anyhow::Result<()> {
    let system = start(options.system, &options.launch)?;
    let loads = [
        (Load::FullSpeed { in_flight: 256 }, options.seconds),
        (
            Load::EndToEnd { rate: options.rate },
            options.latency_seconds,
        ),
    ];
    loads.into_iter().try_for_each(|(load, seconds)| {
        wait_until_idle(&system.pids())?;
        system.run(load, options.warmup)?;
        system.run(load, seconds)?.print_and_check(true)
    })
}

/// Runs three nodes for the load generator of another program.
pub fn serve(options: &LaunchOptions) -> anyhow::Result<()> {
    let cluster = Cluster::start(&options.programs, Launcher::new(options, 0, Syncs::Native)?)?;
    print_line(format_args!("{}", cluster.access()?))?;
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    Ok(())
}

fn start(system: ReplicatedSystem, options: &LaunchOptions) -> anyhow::Result<Box<dyn System>> {
    let launcher = Launcher::new(options, 0, Syncs::Native)?;
    let programs = &options.programs;
    let nats = || {
        let program = options.nats.as_deref();
        program.context("NATS needs its program: name nats-server with --nats")
    };
    Ok(match system {
        ReplicatedSystem::Nodes => Box::new(Cluster::start(programs, launcher)?),
        ReplicatedSystem::MinimqSync => {
            Box::new(PlainMembers::start(programs, Flush::Sync, launcher)?)
        }
        ReplicatedSystem::MinimqAsync => {
            Box::new(PlainMembers::start(programs, Flush::Async, launcher)?)
        }
        ReplicatedSystem::NatsSync => Box::new(JetStream::start(nats()?, Flush::Sync, launcher)?),
        ReplicatedSystem::Nats => Box::new(JetStream::start(nats()?, Flush::Async, launcher)?),
    })
}
