//! The program `minimq`. By default it starts a whole cluster in one process. Its subcommands run a production node, a
//! demo, a readiness probe or `mqadmin`.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand, ValueEnum};
use minimq_common::access_address::AccessAddress;
use minimq_common::config::{Reading, Value, environment_name};
use minimq_common::logging::{self, LogConfig, LogFilter};
use minimq_common::shutdown::Shutdown;
use minimq_common::tell;
use minimq_common::{limits, ready};
use minimq_ops::setup::Setup;
use minimq_protocol::gateway::ACCESS_ADDRESS;

use crate::cluster::{CatalogMode, Cluster, ClusterBuilder};
use crate::data::Data;
use crate::key_values::parse_key_value;
use crate::node::{self, NodeCommand};
use crate::ports::Ports;
use crate::roles::console::{Console, start_console};
use crate::roles::{filter_servers, proxy};
use crate::security::Security;
use crate::{demo, probe};

/// The brokers' ports follow the name server's in steps of 10, so `--port` must leave room for them.
const MAX_PORT: i64 = u16::MAX as i64 - 10 * MAX_BROKERS;
const MAX_BROKERS: i64 = 20;

/// Options of `minimq`.
#[derive(Debug, Parser)]
#[command(
    name = "minimq",
    version,
    about = "A whole mini-MQ cluster in one process: name server and brokers, on loopback.",
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  minimq --port 20000\n  minimq --memory --port 0 --json\n  \
                  minimq node --peers mq1,mq2,mq3 --key cluster.key"
)]
struct Options {
    #[command(subcommand)]
    action: Option<Action>,
    /// Folder for the cluster's files.
    #[arg(
        long,
        value_name = "DIR",
        default_value = "minimq-data",
        conflicts_with = "memory"
    )]
    data: PathBuf,
    /// Use a temporary folder that is removed at the end.
    #[arg(long)]
    memory: bool,
    /// Address to listen on. There is no access control: anyone who can connect to this address can use the cluster.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    host: IpAddr,
    /// Port of the name server. The brokers use those 10, 20, … above it. 0: free ports. Default: 9876, and 10911,
    /// 10921, … for brokers.
    #[arg(long, value_name = "PORT", alias = "port-base", value_parser = clap::value_parser!(u16).range(..=MAX_PORT))]
    port: Option<u16>,
    /// When the cluster is ready, print its addresses as one line of JSON. Nothing else goes to standard output.
    #[arg(long)]
    json: bool,
    /// Properties file with broker keys.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Cluster file with topics, groups, filters and users. It is applied before the cluster is ready.
    #[arg(long, value_name = "FILE")]
    apply: Option<PathBuf>,
    /// Set a broker key. The option can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Number of filter servers for each broker. They use free ports.
    #[arg(
        long,
        value_name = "N",
        default_value_t = filter_servers::DEFAULT_COUNT,
        value_parser = clap::value_parser!(u8).range(0..=20)
    )]
    filter_servers: u8,
    /// Number of brokers.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=MAX_BROKERS))]
    brokers: u8,
    /// Number of copies of each message. With 2, each broker has a slave.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=MAX_BROKERS))]
    replicas: u8,
    /// Number of name servers. With 3, they elect the masters of brokers that have replicas, and replace a master that
    /// is lost. A data folder with a catalog then needs as many at each later start.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    name_servers: u8,
    /// Give an existing data folder a catalog, as a new one has: topics, groups, users, quotas and filters are then
    /// defined once for all brokers. The folder keeps its catalog at later starts.
    #[arg(long)]
    catalog: bool,
    /// Give a new data folder no catalog: each broker keeps its own settings, as in RocketMQ.
    #[arg(long, conflicts_with = "catalog")]
    no_catalog: bool,
    /// Do not start the console, which shows the cluster in a browser. Its port is 9877 (with --port: PORT + 1), or a
    /// free one if that is in use.
    #[arg(long)]
    no_console: bool,
    /// Address on which the console listens. Without access control, anyone who can connect to it can change the
    /// cluster.
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "127.0.0.1",
        conflicts_with = "no_console"
    )]
    console_host: IpAddr,
    /// Do not start the proxy, which serves the gRPC SDKs of RocketMQ 5.x. Its port is 8081 (with --port: PORT + 4), or
    /// a free one if that is in use.
    #[arg(long)]
    no_proxy: bool,
    /// The address at which RocketMQ's classic clients reach the proxy's port, such as a balancer or a mapped port.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "no_proxy")]
    advertise: Option<AccessAddress>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run this machine's share of a cluster for production: with failover, users and TLS.
    Node(Box<NodeCommand>),
    /// Demonstrate each feature on a cluster of its own, with free ports and a temporary folder. The exit status is 0
    /// if all steps succeed.
    Demo {
        /// `failover`: kill a master while an application sends, and count what is lost. Without it: all other
        /// features.
        #[arg(value_enum)]
        what: Option<Demo>,
    },
    /// Run a broker in this process, as `mqbroker` does.
    #[command(hide = true, disable_help_flag = true)]
    Broker {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
    /// Ask the servers of this machine whether they are ready. The exit status is 0 if at least one runs, and all that
    /// run are ready. They need `metricsExporterType=PROM`.
    Probe {
        /// Their ports for metrics.
        #[arg(default_values_t = [5557, 5558, 5559, 5560])]
        ports: Vec<u16>,
    },
    /// Run mqadmin, for example `minimq admin topic list`.
    #[command(disable_help_flag = true)]
    #[cfg(feature = "mqadmin")]
    Admin {
        /// A command of mqadmin with its options. Without one, all commands are listed.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

/// A demo that is not part of the default tour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Demo {
    Failover,
}

/// Runs `minimq` with the arguments of the process, and returns its exit status.
#[must_use]
pub fn run() -> ExitCode {
    if let Some(status) = run_by_program_name() {
        return status;
    }
    let options = match Options::try_parse() {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            // `--help` and `--version` also arrive as errors, but print to stdout and exit with 0.
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    // `Ok(false)` is a failure that needs no error message.
    let outcome = match options.action {
        #[cfg(feature = "mqadmin")]
        Some(Action::Admin { words }) => {
            let program = std::iter::once("mqadmin".to_owned());
            return minimq_mqadmin::run(program.chain(words));
        }
        Some(Action::Broker { words }) => {
            let program = std::iter::once("mqbroker".into());
            return broker(program.chain(words));
        }
        Some(Action::Node(command)) => node::run(&command).map(|()| true),
        Some(Action::Probe { ports }) => probe::all_ready(&ports),
        Some(Action::Demo { what }) => run_demo(what),
        None => start(&options).map(|()| true),
    };
    match outcome {
        Ok(succeeded) => ExitCode::from(u8::from(!succeeded)),
        Err(message) => {
            tell!("minimq: {message}");
            ExitCode::from(1)
        }
    }
}

/// Acts as another program, such as `mqbroker`, if this executable was invoked under that name. Releases ship only
/// `minimq` and links to it, because one executable takes a third of the space of six separate programs.
fn run_by_program_name() -> Option<ExitCode> {
    let program = PathBuf::from(std::env::args_os().next()?);
    Some(match program.file_name()?.to_str()? {
        #[cfg(feature = "mqadmin")]
        "mqadmin" => minimq_mqadmin::run(std::env::args()),
        "mqbroker" => broker(std::env::args_os()),
        #[cfg(feature = "filters")]
        "mqfiltersrv" => minimq_filtersrv::run(std::env::args_os()),
        "mqnamesrv" => minimq_namesrv::run(std::env::args_os()),
        #[cfg(feature = "proxy")]
        "mqproxy" => proxy(),
        _ => return None,
    })
}

/// Runs `mqbroker`, and returns its exit status. The first argument is the name of the program.
pub fn broker(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    minimq_broker::run_with_proxy(arguments, proxy::INSIDE_BROKER)
}

/// Runs `mqproxy` with the arguments of the process.
#[cfg(feature = "proxy")]
pub fn proxy() -> ExitCode {
    minimq_proxy::run_with_broker(std::env::args_os(), &proxy::host(None), broker)
}

fn cluster_builder(options: &Options) -> Result<ClusterBuilder, String> {
    let ports = match options.port {
        Some(0) => Ports::Free,
        Some(port) => Ports::From(port),
        None => Ports::Usual,
    };
    let broker_count = i64::from(options.brokers) * i64::from(options.replicas);
    if broker_count > MAX_BROKERS {
        return Err(format!(
            "--brokers {} with --replicas {} needs {broker_count} brokers, but at most {MAX_BROKERS} are possible",
            options.brokers, options.replicas
        ));
    }
    let data = if options.memory {
        Data::Temporary
    } else {
        node::refuse_folder_of_node(&options.data)?;
        Data::Folder(options.data.clone())
    };
    let mut builder = Cluster::builder()
        .with_environment()
        .data(data)
        .host(options.host)
        .ports(ports)
        .brokers(usize::from(options.brokers))
        .replicas(usize::from(options.replicas))
        .name_servers(usize::from(options.name_servers))
        .filter_servers(usize::from(options.filter_servers));
    builder = builder.catalog_mode(if options.catalog {
        CatalogMode::Required
    } else if options.no_catalog {
        CatalogMode::Forbidden
    } else {
        CatalogMode::InNewFolder
    });
    if options.no_proxy {
        builder = builder.without_proxy();
    }
    if let Some(file) = &options.config {
        builder = builder.config_file(file);
    }
    for pair in &options.set {
        let (key, value) = parse_key_value(pair)?;
        builder = builder.set(key, value);
    }
    if let Some(address) = &options.advertise {
        if options.brokers > 1 {
            return Err(
                "--advertise leads classic clients to one broker set: leave out --brokers"
                    .to_owned(),
            );
        }
        builder = builder.set(ACCESS_ADDRESS, address.as_str());
    }
    Ok(builder)
}

pub(crate) fn log_config(level: &str) -> Result<LogConfig, String> {
    Ok(LogConfig {
        level: LogFilter::parse(level, Reading::Start)?,
        ..LogConfig::default()
    })
}

/// Returns whether every step succeeded.
fn run_demo(what: Option<Demo>) -> Result<bool, String> {
    // Log no warnings, because the demo itself reports what goes wrong.
    let _logging =
        logging::init(&log_config("error")?, "minimq").map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    runtime.block_on(async {
        let shutdown = Shutdown::new();
        shutdown
            .on_signals()
            .map_err(|error| format!("cannot listen for signals: {error}"))?;
        // If the demo is interrupted, its cluster stops, and the folder is removed.
        tokio::select! {
            succeeded = demo::run(), if what.is_none() => succeeded,
            succeeded = demo::failover::run(), if what == Some(Demo::Failover) => succeeded,
            _ = shutdown.requested() => Err("interrupted".to_owned()),
        }
    })
}

fn start(options: &Options) -> Result<(), String> {
    let started = Instant::now();
    let builder = cluster_builder(options)?;
    let config = builder
        .first_broker_config()
        .map_err(|error| error.to_string())?;
    let security = Security::of(&config);
    let tls = security.tls;
    let is_tls_enforced = tls
        .iter()
        .any(|(key, value)| key == "tls.server.mode" && value == "enforcing");
    let _logging =
        logging::init(&config.get().logging, "minimq").map_err(|error| error.to_string())?;
    if let Err(error) = limits::raise_open_files() {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    let report = |line: &str| {
        if options.json {
            tell!("{line}");
        } else {
            ready::announce(line);
        }
    };
    runtime.block_on(async {
        let shutdown = Shutdown::new();
        shutdown.on_signals().map_err(|error| format!("cannot listen for signals: {error}"))?;
        if options.name_servers > 1 && options.replicas > 1 {
            report("the name servers elect the masters, which takes about 10 s");
        }
        let cluster = builder.start().await.map_err(|error| error.to_string())?;
        if let Some(file) = &options.apply {
            let setup = Setup { name_servers: cluster.name_server().to_owned(), tls: tls.clone(), account: security.account };
            match setup.apply_file(file).await {
                Ok(warnings) => warnings.iter().for_each(|warning| tell!("warning: {warning}")),
                Err(failure) => return cluster.stop_checked().await.and(Err(failure.describe())),
            }
        }
        if !options.host.is_loopback() {
            if !security.has_access_control {
                tell!(
                    "warning: there are no users, so whoever reaches one of the ports below at {} can use and \
                     administer the cluster",
                    options.host
                );
            }
            if options.host.is_unspecified() {
                explain_addresses(&cluster, config.get().access_address());
            }
        }
        let console_port = match options.port {
            Some(0) => 0,
            Some(base) => base.saturating_add(1),
            None => 9877,
        };
        let console = if options.no_console {
            None
        } else {
            start_console(
                cluster.name_server(),
                SocketAddr::new(options.console_host, console_port),
                tls,
                security.has_access_control,
            )
        };
        if is_tls_enforced {
            report(match config.get().tls_cert {
                Some(_) => "TLS is enforced: add --tls-ca FILE to the commands below",
                None => {
                    "TLS is enforced, with a generated certificate that nobody can check: set \
                     MINIMQ_TLS_CLIENT_AUTHSERVER=false, and add --tls to the commands below"
                }
            });
        }
        if options.json {
            ready::announce(addresses(&cluster, console.as_ref()));
        } else {
            ready::announce(ready_message(&cluster, console.as_ref(), started));
        }
        shutdown.requested().await;
        report("stopping");
        drop(console);
        cluster.stop_checked().await
    })
}

/// Prints which addresses clients get in their routes. The user must check them, because the cluster cannot see a port
/// mapping in front of it.
fn explain_addresses(cluster: &Cluster, advertised: Option<String>) {
    if let Some((_, port)) = cluster.proxy().and_then(|proxy| proxy.rsplit_once(':')) {
        match advertised {
            Some(address) => tell!(
                "Port {port} serves all clients. RocketMQ's classic clients that ask there will connect to {address}"
            ),
            None => tell!(
                "Port {port} serves mqadmin, the Rust client, the gRPC SDKs and HTTP. For RocketMQ's classic clients, \
                 name the address at which they reach it: --advertise HOST:PORT, or the variable {}",
                environment_name(ACCESS_ADDRESS)
            ),
        }
    }
    tell!(
        "Clients that ask at the name server's own port will connect to {}. The key brokerIP1 changes that address",
        cluster.brokers().join(", ")
    );
}

fn addresses(cluster: &Cluster, console: Option<&Console>) -> serde_json::Value {
    serde_json::json!({
        "nameServer": cluster.name_server(),
        "brokers": cluster.brokers(),
        "slaves": cluster.slaves(),
        "filterServers": cluster.filter_servers(),
        "proxy": cluster.proxy(),
        "metrics": cluster.metrics(),
        "console": console.map(Console::address),
        "data": cluster.data().to_string_lossy(),
    })
}

fn ready_message(cluster: &Cluster, console: Option<&Console>, started: Instant) -> String {
    let (name_servers, tool) = (cluster.name_server(), admin_command());
    // One name server suffices for the examples, and the whole list would need shell quoting.
    let name_server = name_servers.split(';').next().unwrap_or_default();
    let brokers = cluster.brokers();
    let slaves = match cluster.slaves() {
        [] => String::new(),
        addresses => format!("\n  slaves       {}", addresses.join(", ")),
    };
    let metrics = match cluster.metrics() {
        [] => String::new(),
        addresses => format!("\n  metrics      {}", addresses.join(", ")),
    };
    let proxy = cluster
        .proxy()
        .map(|proxy| format!("\n  proxy        {proxy}"))
        .unwrap_or_default();
    let console = console.map(|console| format!("\n  console      {}", console.address()));
    let console = console.unwrap_or_default();
    let build = if cfg!(debug_assertions) {
        "This build is not optimised. For real work, use: cargo run --release\n"
    } else {
        ""
    };
    format!(
        "mini-MQ is ready after {} ms\n  name server  {name_servers}\n  brokers      {}{slaves}\n  filters      \
         {}{proxy}{metrics}{console}\n  data         {}\n\
         Try in another terminal:\n  {tool} topic create Hello -n {name_server}\n  {tool} topic produce Hello world -n \
         {name_server}\n  {tool} topic consume Hello -n {name_server}\n\
         In your own program, tracing_subscriber::fmt().init() shows the client's log, for example why a handler \
         failed.\n{build}Stop it with Ctrl-C.",
        started.elapsed().as_millis(),
        brokers.join(", "),
        match cluster.filter_servers() {
            [] => "no filter server".to_owned(),
            addresses => addresses.join(", "),
        },
        cluster.data().display(),
    )
}

/// The command for mqadmin that the ready message suggests. It is this program's `admin` subcommand, because
/// `cargo run` does not build `mqadmin`, and a `mqadmin` on the `PATH` may be RocketMQ's.
fn admin_command() -> String {
    let Ok(executable) = std::env::current_exe() else {
        return "minimq admin".to_owned();
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates = std::env::split_paths(&path).map(|folder| folder.join("minimq"));
    let is_this_executable =
        |other: PathBuf| other.canonicalize().is_ok_and(|other| other == executable);
    let name = executable.display().to_string();
    // The bare name works only if the first `minimq` on the path is this executable.
    if candidates
        .into_iter()
        .find(|other| other.is_file())
        .is_some_and(is_this_executable)
    {
        "minimq admin".to_owned()
    } else if name.contains(char::is_whitespace) {
        format!("'{name}' admin")
    } else {
        format!("{name} admin")
    }
}
