//! The command line of `minimq-bench`. The doc comments on the clap types are its `--help` text.

mod features;
mod nodes;
mod values;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use minimq_protocol::SerializeType;

pub use self::features::FeaturesOptions;
pub(crate) use self::features::{BodyKind, Content, Deployment, Feature, Interface, name_of};
pub use self::nodes::{LaunchOptions, NodesOptions, ReplicasOptions};
pub(crate) use self::nodes::{NodesPart, ReplicatedLoad, ReplicatedSystem};
use self::values::{default_folder, seconds};

/// Load for a broker, from one thread.
#[derive(Debug, Parser)]
#[command(
    name = "minimq-bench",
    version,
    about,
    after_help = "Example:\n  minimq-bench send --addr 127.0.0.1:10911 --connections 64 --in-flight 8 --size 1024 \
                  --pid $(pidof mqbroker)"
)]
pub struct Options {
    /// What to do.
    #[command(subcommand)]
    pub mode: Mode,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Mode {
    /// Serves as the yardstick: appends the bodies of all requests to a file and answers each with a small frame.
    AppendEcho(EchoOptions),
    /// Sends messages, as many as are answered or at a fixed rate.
    Send(SendOptions),
    /// Fills queues and then pulls them empty.
    Pull(PullOptions),
    /// Measures a broker and the reference server, and prints a table.
    Suite(SuiteOptions),
    /// Measures what many queues, many connections and gRPC add to the CPU time of a send.
    Costs(CostsOptions),
    /// Sends at a fixed rate and measures when the messages reach a consumer that waits for them.
    E2e(E2eOptions),
    /// Sends at a fixed rate while a consumer reads old messages.
    Cold(ColdOptions),
    /// Measures sends to a topic with dedup.window and to one beside it, in turn with plain sends.
    Dedup(DedupOptions),
    /// Sends numbered messages with the client crate, up to each number in the input, for tests/interop/dedup.sh.
    Numbered(NumberedOptions),
    /// Sends and consumes ordered messages with the client crate, for tests/interop/scaling.sh.
    Ordered(OrderedOptions),
    /// Measures a filter server with a broker.
    Filter(FilterOptions),
    /// Measures a master with and without a slave, and how fast a new slave catches up.
    Replication(ReplicationOptions),
    /// Measures the archive: sends, reading from a folder and from S3, and the broker's memory and startup time as the
    /// archive grows.
    Archive(ArchiveOptions),
    /// Times each feature through the crate, HTTP, RocketMQ's Java clients and mqadmin, and prints the worst rows
    /// first.
    Features(FeaturesOptions),
    /// Measures quotas: how exact they are, an account beside one that floods, and what they cost.
    Quotas(QuotasOptions),
    /// Measures a large cluster with and without a catalog: the start of a new set, a failover, and sends.
    Catalog(CatalogOptions),
    /// Compares the sends, drains and receives of two builds of the broker, in many short rounds.
    Builds(BuildsOptions),
    /// Measures three default nodes with TLS and users, also beside three NATS JetStream servers.
    Nodes(NodesOptions),
    /// Starts three replicas of one system, runs one load, and prints a line of JSON for each round.
    Replicas(ReplicasOptions),
    /// Starts three default nodes, prints a line of JSON with their addresses, and keeps them until the input ends.
    ServeNodes(LaunchOptions),
}

/// Options of `builds`.
#[derive(Debug, Args)]
pub struct BuildsOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub(crate) broker: PathBuf,
    /// The mqbroker that it is compared with.
    #[arg(long)]
    pub(crate) baseline: PathBuf,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// How often both are started. Each start brings ten rounds of each load.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) starts: u16,
    /// Messages of 1 KiB in each drain, and for each group that receives.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) messages: u64,
    /// Length of each measured run of sends.
    #[arg(long, default_value = "0.2", value_parser = seconds)]
    pub(crate) seconds: Duration,
}

/// Options of `append-echo`.
#[derive(Debug, Args)]
pub struct EchoOptions {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:10999")]
    pub listen: SocketAddr,
    /// The file to which bodies are appended. It is unlinked as soon as it is open.
    #[arg(long)]
    pub file: PathBuf,
    /// Waits for the disk before answering; once for all that was read in one go.
    #[arg(long)]
    pub fdatasync: bool,
    /// Body length of the 32 messages every pull is answered with.
    #[arg(long, default_value_t = 1024)]
    pub record: usize,
}

/// Options of `catalog`.
#[derive(Debug, Args)]
pub struct CatalogOptions {
    /// The folder with the programs mqnamesrv, mqbroker and mqadmin.
    #[arg(long)]
    pub(crate) programs: PathBuf,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// Number of broker sets.
    #[arg(long, default_value_t = 20)]
    pub(crate) sets: u16,
    /// Number of topics. Every set has all of them.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) topics: u32,
    /// How many masters are killed without a catalog, and again with one.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) failovers: u16,
    /// How often a new set is started, with and without a catalog. Each such pair brings ten rounds of sends.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// Length of each measured run of sends.
    #[arg(long, default_value = "0.2", value_parser = seconds)]
    pub(crate) seconds: Duration,
}

/// Options of `dedup`.
#[derive(Debug, Args)]
pub struct DedupOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub(crate) broker: PathBuf,
    /// Another mqbroker for the first row, such as that of a release without deduplication.
    #[arg(long)]
    pub(crate) baseline: Option<PathBuf>,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// How often each row is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// Length of each measured part.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub(crate) seconds: Duration,
}

/// Options of `numbered`.
#[derive(Debug, Args)]
pub struct NumberedOptions {
    /// The name servers.
    pub(crate) namesrv: String,
    /// The topic that gets every message.
    pub(crate) topic: String,
    /// The topic that gets some of them too.
    pub(crate) control_topic: String,
    /// The control topic gets every Nth message.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) control_every: u64,
    /// Messages that wait for their answers at one time.
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) in_flight: u16,
}

/// Options of `ordered`.
#[derive(Debug, Args)]
pub struct OrderedOptions {
    /// The name servers.
    pub(crate) namesrv: String,
    /// The topic.
    pub(crate) topic: String,
}

/// Options of `archive`.
#[derive(Debug, Args)]
pub struct ArchiveOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub(crate) broker: PathBuf,
    /// Where stores and archives are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// How often each pair is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Length of each measured part, except drains.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Archived messages of 1 KiB. They should not fit into the broker's cache.
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub(crate) messages: u64,
    /// An S3 server without TLS, with a bucket `bench`. Needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The objects
    /// stay there.
    #[arg(long, required_if_eq("only", "s3"))]
    pub(crate) s3: Option<SocketAddr>,
    /// A RocketMQ 5 broker with an empty tiered store and tieredStorageLevel=FORCE.
    #[arg(long, required_if_eq("only", "tiered"))]
    pub(crate) tiered: Option<SocketAddr>,
    /// Measures only this part.
    #[arg(long)]
    pub(crate) only: Option<ArchivePart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchivePart {
    Sends,
    Folder,
    S3,
    Growth,
    Tiered,
}

/// How headers are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Headers {
    /// JSON.
    Json,
    /// RocketMQ's binary header.
    Rocketmq,
}

impl From<Headers> for SerializeType {
    fn from(headers: Headers) -> Self {
        match headers {
            Headers::Json => Self::Json,
            Headers::Rocketmq => Self::Rocketmq,
        }
    }
}

/// Options of every load.
#[derive(Debug, Clone, Args)]
pub struct CommonOptions {
    /// The broker, or append-echo.
    #[arg(long, default_value = "127.0.0.1:10911")]
    pub addr: SocketAddr,
    /// Topic. If there are several, a number is appended to this name.
    #[arg(long, default_value = "Bench")]
    pub topic: String,
    /// Connections.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: u16,
    /// Queues of each topic.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub queues: u16,
    /// Body length of a message in bytes.
    #[arg(long, default_value_t = 1024)]
    pub size: usize,
    /// Sends timed messages with this delay. `e2e` then measures how late they are.
    #[arg(long)]
    pub delay_ms: Option<u32>,
    /// Sends timed messages for this time, ms since 1970.
    #[arg(long, conflicts_with = "delay_ms")]
    pub deliver_ms: Option<i64>,
    /// How headers are written.
    #[arg(long, value_enum, default_value = "json")]
    pub headers: Headers,
    /// Length of the measured part.
    #[arg(long, default_value = "5", value_parser = seconds)]
    pub seconds: Duration,
    /// Load before it that is not counted.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub warmup: Duration,
    /// Connects with TLS, and trusts the CAs in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Signs the requests. The account must be allowed to create topics.
    #[arg(long, num_args = 2, value_names = ["ACCESS_KEY", "SECRET_KEY"])]
    pub account: Vec<String>,
    /// Processes whose processor time and memory are added up and shown, separated by commas.
    #[arg(long = "pid", value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Prints JSON.
    #[arg(long)]
    pub json: bool,
}

/// Options of `send`.
#[derive(Debug, Args)]
pub struct SendOptions {
    /// Options of every load.
    #[command(flatten)]
    pub common: CommonOptions,
    /// Requests under way on each connection.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: u32,
    /// Messages of a request; more than one are sent as a batch.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub batch: u32,
    /// Topics.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub topics: u32,
    /// Requests per second. Latencies count from the time at which a request should have been sent. Without this
    /// option, the next request follows each answer.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Option<u32>,
    /// Numbers the bodies, which need 8 bytes for that, so that a topic with dedup.window stores every message.
    #[arg(long, conflicts_with_all = ["batch", "account"])]
    pub distinct: bool,
    /// Sends random bodies, which do not compress.
    #[arg(long, conflicts_with_all = ["batch", "account", "distinct"])]
    pub random: bool,
}

impl SendOptions {
    /// Options for unbatched sends to one topic, without a rate limit.
    pub(crate) fn plain(common: &CommonOptions, in_flight: u32) -> Self {
        Self {
            common: common.clone(),
            in_flight,
            batch: 1,
            topics: 1,
            rate: None,
            distinct: false,
            random: false,
        }
    }
}

/// Options of `pull`.
#[derive(Debug, Args)]
pub struct PullOptions {
    /// Options of every load. `seconds` is the longest time the drain may take.
    #[command(flatten)]
    pub common: CommonOptions,
    /// Messages of a pull at most.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    pub max: u16,
    /// Messages sent before; 0 to pull what is there.
    #[arg(long, default_value_t = 500_000)]
    pub prefill: u64,
    /// The batch size of the messages that are sent before.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub batch: u32,
}

/// Options of `e2e`.
#[derive(Debug, Args)]
pub struct E2eOptions {
    /// Options of every load. `connections` are those for sending. Each queue has its own connection for pulls.
    #[command(flatten)]
    pub common: CommonOptions,
    /// Messages a second.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: u32,
}

/// Options of `cold`.
#[derive(Debug, Args)]
pub struct ColdOptions {
    /// Options of every load.
    #[command(flatten)]
    pub common: CommonOptions,
    /// Messages sent a second.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: u32,
    /// Old messages, sent before; more than the broker keeps in memory.
    #[arg(long, default_value_t = 200_000)]
    pub prefill: u64,
    /// Folder of the broker's store: the kernel is made to forget what it keeps of its files, before and after each
    /// pass.
    #[arg(long)]
    pub store: Option<PathBuf>,
    /// Messages of a pull at most.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    pub max: u16,
    /// Without the consumer, to compare with.
    #[arg(long)]
    pub alone: bool,
}

/// Options of `costs`.
#[derive(Debug, Args)]
pub struct CostsOptions {
    /// The program mqbroker. The program mqnamesrv must lie beside it.
    #[arg(long)]
    pub(crate) broker: PathBuf,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub(crate) folder: PathBuf,
    /// How often each pair is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Length of each measured part of classic sends.
    #[arg(long, default_value = "3", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Messages in each measured part of sends through gRPC.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub(crate) messages: u64,
}

/// Options of `quotas`.
#[derive(Debug, Args)]
pub struct QuotasOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub broker: PathBuf,
    /// An mqbroker of a release without quotas, to compare with.
    #[arg(long)]
    pub before: Option<PathBuf>,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub folder: PathBuf,
    /// The quota in messages per second. A flood has ten times as many.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    pub quota: u32,
    /// How often each comparison is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Length of each measured part of a comparison.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub seconds: Duration,
}

/// Options of `suite`.
#[derive(Debug, Clone, Args)]
pub struct SuiteOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub broker: PathBuf,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub folder: PathBuf,
    /// How often each load is run against each server.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Length of each measured part.
    #[arg(long, default_value = "3", value_parser = seconds)]
    pub seconds: Duration,
    /// Load before it that is not counted.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub warmup: Duration,
    /// Only loads with this in their name.
    #[arg(long)]
    pub only: Option<String>,
    /// Number of connections for which the memory is measured.
    #[arg(long, default_value_t = 5000)]
    pub idle_connections: u32,
    /// Another running broker, as `name,address,pid`. Append `,sync` if it flushes synchronously.
    #[arg(long, value_parser = other_server)]
    pub also: Option<ExternalServer>,
    /// Where the yardstick listens, while it is measured.
    #[arg(skip)]
    pub yardstick: Option<SocketAddr>,
}

impl SuiteOptions {
    /// Whether `addr` is the reference server, which answers every pull with messages and so cannot be drained.
    pub fn is_reference_server(&self, addr: SocketAddr) -> bool {
        self.yardstick == Some(addr)
    }
}

/// Options of `filter`.
#[derive(Debug, Clone, Args)]
pub struct FilterOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub broker: PathBuf,
    /// The program mqfiltersrv.
    #[arg(long)]
    pub filter_server: PathBuf,
    /// Where the store is made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub folder: PathBuf,
    /// Topic.
    #[arg(long, default_value = "Bench")]
    pub topic: String,
    /// Messages to filter.
    #[arg(long, default_value_t = 400_000)]
    pub messages: u64,
    /// Number of queues. Each has its own connection for pulls.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub queues: u16,
    /// Body length of a message in bytes.
    #[arg(long, default_value_t = 1024)]
    pub size: usize,
    /// Filters loaded at once.
    #[arg(long, default_value_t = 1000)]
    pub filters: u32,
    /// Length of the parts that measure latencies.
    #[arg(long, default_value = "3", value_parser = seconds)]
    pub seconds: Duration,
}

/// Options of `replication`.
#[derive(Debug, Clone, Args)]
pub struct ReplicationOptions {
    /// The program mqbroker.
    #[arg(long)]
    pub broker: PathBuf,
    /// Where stores are made and removed again.
    #[arg(long, default_value_os_t = default_folder())]
    pub folder: PathBuf,
    /// Port of the master. The master also listens on this port plus 1, and minus 2.
    #[arg(long, default_value_t = 20911, value_parser = clap::value_parser!(u16).range(3..65535))]
    pub port: u16,
    /// How often all is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Length of each measured part.
    #[arg(long, default_value = "3", value_parser = seconds)]
    pub seconds: Duration,
    /// Load before it that is not counted.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub warmup: Duration,
    /// Messages of 1 KiB that a new slave has to copy.
    #[arg(long, default_value_t = 1_000_000)]
    pub messages: u64,
    /// Another master that runs already, `name,address,pid`; may be given several times.
    #[arg(long, value_parser = other_server)]
    pub also: Vec<ExternalServer>,
}

/// A server to compare with, which the user has already started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalServer {
    pub name: String,
    pub addr: SocketAddr,
    pub pid: u32,
    /// Whether the server flushes synchronously.
    pub sync: bool,
}

fn other_server(text: &str) -> Result<ExternalServer, String> {
    let wrong = || format!("\"{text}\" is not name,address,pid");
    let mut parts = text.split(',');
    let mut next = || parts.next().ok_or_else(wrong);
    Ok(ExternalServer {
        name: next()?.to_owned(),
        addr: next()?.parse().map_err(|_| wrong())?,
        pid: next()?.parse().map_err(|_| wrong())?,
        sync: parts.next() == Some("sync"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Mode, clap::Error> {
        Options::try_parse_from(line.split(' ')).map(|options| options.mode)
    }

    #[test]
    fn a_send_has_defaults_and_accepts_options() {
        let Mode::Send(send) = parsed("minimq-bench send").unwrap() else {
            panic!("not a send");
        };
        assert_eq!((send.common.connections, send.in_flight), (8, 32));
        assert_eq!((send.common.size, send.batch, send.rate), (1024, 1, None));
        assert_eq!(send.common.headers, Headers::Json);
        let line = "minimq-bench send --connections 64 --in-flight 8 --headers rocketmq --rate 2000 --seconds 0.2";
        let Mode::Send(send) = parsed(line).unwrap() else {
            panic!("not a send");
        };
        assert_eq!((send.common.connections, send.in_flight), (64, 8));
        assert_eq!(send.common.headers, Headers::Rocketmq);
        assert_eq!(send.rate, Some(2000));
        assert_eq!(send.common.seconds, Duration::from_millis(200));
    }

    #[test]
    fn wrong_numbers_are_refused() {
        for line in [
            "minimq-bench send --connections 0",
            "minimq-bench send --in-flight 0",
            "minimq-bench send --seconds -1",
            "minimq-bench send --seconds abc",
            "minimq-bench e2e --rate 0",
            "minimq-bench append-echo",
            "minimq-bench features --programs . --bodies json:10",
            "minimq-bench production --broker mqbroker",
            "minimq-bench production lone start --broker mqbroker",
            "minimq-bench",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
        Options::command_is_sound();
    }

    impl Options {
        fn command_is_sound() {
            <Self as clap::CommandFactory>::command().debug_assert();
        }
    }
}
