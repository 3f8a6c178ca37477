//! The options of the benchmarks that start three servers: `nodes` and `replicas`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::values::{default_folder, seconds};

/// Options of `replicas`.
#[derive(Debug, Args)]
pub struct ReplicasOptions {
    /// What to measure.
    pub(crate) system: ReplicatedSystem,
    /// What it has to do.
    pub(crate) load: ReplicatedLoad,
    #[command(flatten)]
    pub(crate) launch: LaunchOptions,
    /// Length of each measured part.
    #[arg(long, default_value = "30", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Rounds on the same servers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Sends before each measured part that are not counted.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub(crate) warmup: Duration,
    /// Messages a second in the load `latency`.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReplicatedLoad {
    /// Single sends, with 256 in flight.
    Sends,
    /// Batches of 200 KB. Only for nodes-rust.
    Batches,
    /// An acknowledging consumer on a backlog. Only for nodes-rust and NATS.
    Jobs,
    /// Sends at a fixed rate to a consumer that waits. Not for nodes-rust.
    Latency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReplicatedSystem {
    /// Default nodes: they sync, and have elections, TLS and users.
    Nodes,
    /// Default nodes with our Rust client in place of the load generator.
    NodesRust,
    /// Brokers with fixed roles and SYNC_FLUSH.
    MinimqSync,
    /// Brokers with fixed roles and ASYNC_FLUSH.
    MinimqAsync,
    /// NATS JetStream with `sync_interval: always`. Needs --nats.
    NatsSync,
    /// NATS JetStream with its default `sync_interval`. Needs --nats.
    Nats,
}

/// The programs of a benchmark with three servers, and where they run.
#[derive(Debug, Args)]
pub struct LaunchOptions {
    /// The folder with the programs minimq, mqbroker and mqadmin.
    #[arg(long)]
    pub(crate) programs: PathBuf,
    /// The program nats-server. Its servers have neither TLS nor users.
    #[arg(long)]
    pub(crate) nats: Option<PathBuf>,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// The first of the free ports on loopback: 180 for `nodes`, and 60 for the other modes.
    #[arg(long, default_value_t = 21000, value_parser = clap::value_parser!(u16).range(1..=65000))]
    pub(crate) port: u16,
}

/// Options of `nodes`.
#[derive(Debug, Args)]
pub struct NodesOptions {
    /// What to measure.
    #[arg(default_values = ["slow-rate", "slow-latency", "light-load", "full-load", "tail", "scrub", "idle"])]
    pub(crate) parts: Vec<NodesPart>,
    #[command(flatten)]
    pub(crate) launch: LaunchOptions,
    /// How often each figure is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Length of each measured part. `idle` takes 5 times as long, and the fixed rate of `large` 35 times.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Length of the log in `standby-growth`. The three nodes and the standby each have a copy.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) standby_gigabytes: u32,
    #[command(flatten)]
    pub(crate) large: LargeOptions,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Options of the part `large`")]
pub(crate) struct LargeOptions {
    /// Topics of 8 queues.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) topics: u32,
    /// Connections that send.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) connections: u16,
    /// Length of the log. Each of the three nodes has a copy. With 0, each queue gets one message.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(..=100_000))]
    pub(crate) gigabytes: u64,
    /// Messages a second at the fixed rate, and while nodes fail.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum NodesPart {
    /// The rate with 4,096 sends in flight, if each sync takes 2 ms longer. Needs strace.
    SlowRate,
    /// The latency from end to end at 2,000 messages a second, if each sync takes 2 ms longer. Needs strace.
    SlowLatency,
    /// CPU and latency at 2,000 messages a second with a consumer.
    LightLoad,
    /// Rate and CPU with 256 sends in flight, also of three plain brokers, and a drain.
    FullLoad,
    /// The slowest sends at half of the highest rate.
    Tail,
    /// Sends with and without the scrub.
    Scrub,
    /// CPU and memory without clients.
    Idle,
    /// Many topics and connections, and a long log: sends, a failover, a restart, and the replacement of a machine.
    Large,
    /// The lag of a standby that is 100 ms away, and sends with and without it.
    Standby,
    /// A planned promotion of that standby under load, with 1 GB of log.
    Promotion,
    /// The standby's memory and CPU while the log grows.
    StandbyGrowth,
}
