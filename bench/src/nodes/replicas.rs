//! One load on one system, for the script that also measures Kafka and RabbitMQ.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};

use super::baselines::{Flush, JetStream, PlainMembers};
use super::cluster::Cluster;
use super::deployed::Deployed;
use super::jobs::{self, JobLog};
use super::launch::{Launcher, Syncs};
use super::system::{Load, System};
use crate::bodies::Bodies;
use crate::interfaces::{Driver, Limit, RustClient, Task};
use crate::measure::Report;
use crate::options::{
    BodyKind, Deployment, Feature, LaunchOptions, ReplicasOptions, ReplicatedLoad, ReplicatedSystem,
};
use crate::output::print_line;
use crate::ratios::wait_until_idle;

const IN_FLIGHT: u32 = 256;
/// 200 KB, as in the batches of Kafka's producer.
const BATCH_SIZE: u64 = 195;
/// Kafka's producer has five requests in flight to each of three brokers, with a batch for each partition there.
const BATCHES_IN_FLIGHT: usize = 32;
const TOPIC: &str = "Bench";

/// Starts the servers, and prints a line of JSON for each round.
pub fn run(options: &ReplicasOptions) -> anyhow::Result<()> {
    let launch = &options.launch;
    let launcher = || Launcher::new(launch, 0, Syncs::Native);
    let brokers = |flush| PlainMembers::start(&launch.programs, flush, launcher()?);
    let reports = match options.system {
        ReplicatedSystem::NodesRust => with_rust_client(options),
        ReplicatedSystem::Nodes => {
            with_generator(&Cluster::start(&launch.programs, launcher()?)?, options)
        }
        ReplicatedSystem::MinimqSync => with_generator(&brokers(Flush::Sync)?, options),
        ReplicatedSystem::MinimqAsync => with_generator(&brokers(Flush::Async)?, options),
        ReplicatedSystem::NatsSync => on_jetstream(Flush::Sync, launcher()?, options),
        ReplicatedSystem::Nats => on_jetstream(Flush::Async, launcher()?, options),
    };
    reports?
        .into_iter()
        .try_for_each(|report| report.print_and_check(true))
}

/// Runs three nodes for the load generator of another program.
pub fn serve(options: &LaunchOptions) -> anyhow::Result<()> {
    let cluster = Deployed::start(Deployment::Nodes, options)?;
    print_line(format_args!("{}", cluster.access.to_json()))?;
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    Ok(())
}

fn warm_rounds(
    options: &ReplicasOptions,
    pids: &[u32],
    mut run: impl FnMut(Duration) -> anyhow::Result<Report>,
) -> anyhow::Result<Vec<Report>> {
    let round = |_| {
        wait_until_idle(pids)?;
        run(options.warmup)?;
        run(options.seconds)
    };
    (0..options.rounds).map(round).collect()
}

fn with_generator(system: &dyn System, options: &ReplicasOptions) -> anyhow::Result<Vec<Report>> {
    let load = match options.load {
        ReplicatedLoad::Sends => Load::FullSpeed {
            in_flight: IN_FLIGHT,
        },
        ReplicatedLoad::Latency => Load::EndToEnd { rate: options.rate },
        ReplicatedLoad::Batches | ReplicatedLoad::Jobs => {
            bail!("this system does not have that load: take nodes-rust")
        }
    };
    warm_rounds(options, &system.pids(), |time| system.run(load, time))
}

fn on_jetstream(
    flush: Flush,
    launcher: Launcher,
    options: &ReplicasOptions,
) -> anyhow::Result<Vec<Report>> {
    let program = options.launch.nats.as_deref();
    let program = program.context("NATS needs its program: name nats-server with --nats")?;
    let mut nats = JetStream::start(program, flush, launcher)?;
    match options.load {
        ReplicatedLoad::Jobs => jobs::measure(&mut nats, options.rounds, options.seconds),
        _ => with_generator(&nats, options),
    }
}

fn with_rust_client(options: &ReplicasOptions) -> anyhow::Result<Vec<Report>> {
    let cluster = Deployed::start(Deployment::Nodes, &options.launch)?;
    let pids = &cluster.access.pids;
    let mut application = Application {
        client: RustClient::connect(&cluster.access)?,
        bodies: Bodies::new(BodyKind::USUAL)?,
        server_pids: pids.clone(),
    };
    application.client.create_topic(TOPIC)?;
    match options.load {
        ReplicatedLoad::Sends => {
            warm_rounds(options, pids, |time| application.send(Limit::time(time)))
        }
        ReplicatedLoad::Batches => warm_rounds(options, pids, |time| {
            application.send_batches(Limit::time(time))
        }),
        ReplicatedLoad::Jobs => jobs::measure(&mut application, options.rounds, options.seconds),
        ReplicatedLoad::Latency => bail!("the Rust client does not have that load: take nodes"),
    }
}

/// Our Rust client on one topic.
struct Application {
    client: RustClient,
    bodies: Bodies,
    server_pids: Vec<u32>,
}

impl Application {
    fn send(&mut self, limit: Limit) -> anyhow::Result<Report> {
        let task = self.task(Feature::Send, "senders", limit);
        self.client.send(&Arc::new(task))
    }

    fn send_batches(&self, limit: Limit) -> anyhow::Result<Report> {
        let task = Task {
            senders: BATCHES_IN_FLIGHT,
            ..self.task(Feature::Send, "senders", limit)
        };
        self.client.send_batches(&Arc::new(task), BATCH_SIZE)
    }

    fn task(&self, feature: Feature, group: &str, limit: Limit) -> Task {
        Task {
            feature,
            topic: TOPIC.to_owned(),
            group: group.to_owned(),
            bodies: self.bodies.clone(),
            limit,
            senders: IN_FLIGHT as usize,
            server_pids: self.server_pids.clone(),
            progress: Default::default(),
        }
    }
}

impl JobLog for Application {
    fn append(&mut self, count: u64) -> anyhow::Result<u64> {
        Ok(self.send_batches(Limit::messages(count))?.messages)
    }

    fn work(&mut self, group: &str, backlog: u64, time: Duration) -> anyhow::Result<Report> {
        wait_until_idle(&self.server_pids)?;
        let task = self.task(
            Feature::Receive,
            group,
            Limit {
                messages: backlog,
                time,
            },
        );
        self.client.consume(&Arc::new(task))
    }
}
