//! The program `mqbroker`. It either performs a one-off action, or runs the broker (optionally with a gRPC proxy) until
//! a signal stops it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use minimq_common::config::Config;
use minimq_common::grpc::{PROXY_STARTED, ProxyMode, ProxyOptions, with_long_options};
use minimq_common::monitoring::Monitored;
use minimq_common::ready::announce;
use minimq_common::shutdown::Shutdown;
use minimq_common::{listen, logging, names, program, ready};
use minimq_store::RecoveryProgress;
use tokio::time::Instant;

use crate::archive_restore::restore_archive;
use crate::base::{Environment, name_servers_of};
use crate::config::{BrokerConfig, Program, help};
use crate::ha::Role;
use crate::key_sources::{BrokerSources, StoreAccess};
use crate::local_brokers::LocalBrokers;
use crate::opening::repair_journal;
use crate::services::Broker;
use crate::start_check;

/// The mini-MQ broker: stores messages and hands them to consumers.
#[derive(Debug, Parser)]
#[command(
    name = "mqbroker",
    version,
    after_help = "Example:\n  mqbroker -n 127.0.0.1:9876 --set brokerName=broker-a --set storePathRootDir=/tmp/store"
)]
struct Arguments {
    #[command(flatten)]
    options: program::Options,

    /// Print every configuration key with its default and its meaning, and exit
    #[arg(long = "help-keys")]
    help_keys: bool,

    /// Check the configuration, files, folders and addresses without starting or writing anything
    #[arg(short = 't', long = "test", conflicts_with_all = ["print", "print_important"])]
    test: bool,

    /// Repair a damaged journal as far as possible, list what is lost, and exit
    #[arg(long, conflicts_with_all = ["test", "print", "print_important"])]
    repair_journal: bool,

    /// Give an empty or restored store all messages in the archive, take the archive from its former owner, and exit
    #[arg(long, conflicts_with_all = ["test", "print", "print_important", "repair_journal"])]
    restore_archive: bool,

    /// Also serve the gRPC SDKs of RocketMQ 5.x, on grpcServerPort
    #[arg(long)]
    enable_proxy: bool,

    #[command(flatten)]
    proxy: ProxyOptions,

    /// What `mqproxy -pm local` calls the file of -c
    #[arg(
        long = "brokerConfigPath",
        hide = true,
        requires = "enable_proxy",
        conflicts_with = "config_file"
    )]
    broker_file: Option<PathBuf>,
}

/// A proxy inside the broker's process: its metrics and health, and a future that stops it.
pub type InnerProxy = (Arc<dyn Monitored>, Pin<Box<dyn Future<Output = ()> + Send>>);

/// `Check` and `Start` take the broker's configuration and the path of the proxy's JSON file (`--proxyConfigPath`).
type Check = fn(&Config<BrokerConfig>, Option<&Path>) -> Result<(), String>;
type Start = fn(&Config<BrokerConfig>, Option<&Path>, &LocalBrokers) -> Result<InnerProxy, String>;

/// How to start a proxy. The program passes it in, so that this crate does not depend on gRPC.
#[derive(Clone, Copy)]
pub struct StartProxy {
    /// Returns the broker's configuration file, if the proxy's JSON file names one.
    pub broker_file: fn(Option<&Path>) -> Result<Option<PathBuf>, String>,
    /// Validates the proxy's configuration, for `--test`.
    pub check: Check,
    /// Starts the proxy and binds its port.
    pub start: Start,
}

/// Runs `mqbroker` with the arguments of the process, and returns its exit status.
pub fn run() -> ExitCode {
    run_with(std::env::args_os())
}

/// Like [`run`], with other arguments. The first is the name of the program.
pub fn run_with(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with_proxy(arguments, None)
}

/// Like [`run_with`], in a program that has a proxy.
pub fn run_with_proxy(
    arguments: impl IntoIterator<Item = OsString>,
    proxy: Option<StartProxy>,
) -> ExitCode {
    let mut words: Vec<OsString> = arguments.into_iter().collect();
    // Rewrite the short options of RocketMQ's proxy, such as `-pc`, as long options.
    if words.iter().any(|word| word == "--enable-proxy") {
        words = with_long_options(words);
    }
    program::run(words, |mut arguments: Arguments| {
        apply_proxy_options(&mut arguments, proxy)?;
        execute(&arguments, proxy)
    })
}

/// Validates the proxy's options. Without `-c`, takes the broker's configuration file from them.
fn apply_proxy_options(arguments: &mut Arguments, proxy: Option<StartProxy>) -> Result<(), String> {
    let ProxyOptions { json_file, mode } = &arguments.proxy;
    if !arguments.enable_proxy && (json_file.is_some() || mode.is_some()) {
        return Err("--proxyConfigPath and --proxyMode need --enable-proxy".to_owned());
    }
    if *mode == Some(ProxyMode::Cluster) {
        return Err("-pm cluster is a proxy without a broker: start `mqproxy`".to_owned());
    }
    if let Some(proxy) = proxy
        && arguments.options.config_file.is_none()
    {
        let file_from_json = (proxy.broker_file)(json_file.as_deref())?;
        arguments.options.config_file = arguments.broker_file.take().or(file_from_json);
    }
    Ok(())
}

fn load_config(
    options: &program::Options,
    access: StoreAccess,
) -> Result<Config<BrokerConfig>, String> {
    let mut user_sources = options.sources()?;
    if let Some(addresses) = &options.namesrv_addr {
        user_sources.set_key("namesrvAddr", addresses);
    }
    let sources = BrokerSources {
        program: Program::Broker,
        presets: Vec::new(),
        user: user_sources,
        fixed: Vec::new(),
        objection: &|_, _| None,
    };
    let config = sources.load(access).map_err(|error| error.to_string())?;
    config.get().check()?;
    Ok(config)
}

fn execute(arguments: &Arguments, proxy: Option<StartProxy>) -> Result<(), String> {
    if arguments.help_keys {
        return ready::print_result(help::list().trim_end());
    }
    let started = Instant::now();
    let config = load_config(&arguments.options, StoreAccess::Read)?;
    if arguments.options.print || arguments.options.print_important {
        // Some defaults depend on the broker's role. The store may have saved a different role, but printing does not
        // open the store, so use the configured one.
        let role = config.get().store.broker_role;
        Role::derive_defaults(&config, role);
    }
    if arguments.options.prints(&config)? {
        return Ok(());
    }
    let proxy = enabled_proxy(arguments, &config, proxy)?;
    if arguments.test {
        return test_start(arguments, &config, proxy);
    }
    let _logging =
        logging::init(&config.to_arc().logging, "mqbroker").map_err(|error| error.to_string())?;
    program::warn_and_raise_limits(&config);
    if arguments.repair_journal {
        return repair(config.to_arc());
    }
    if arguments.restore_archive {
        return restore(config);
    }
    // Load again, so that a new store gets its file of altered keys. A store of RocketMQ's DLedger mode is unsupported,
    // and must not be modified.
    let config = match start_check::refuse_dledger(&config.get()).is_ok() {
        true => load_config(&arguments.options, StoreAccess::Write)?,
        false => config,
    };
    listen::explain(&config);
    // All connections share one runtime, because a runtime for each core is no faster, with one connection or with
    // many.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("broker")
        .build()
        .map_err(|error| format!("cannot start threads: {error}"))?;
    runtime.block_on(serve_until_stopped(arguments, config, proxy, started))
}

/// Returns `None` without `--enable-proxy`.
fn enabled_proxy(
    arguments: &Arguments,
    config: &Config<BrokerConfig>,
    proxy: Option<StartProxy>,
) -> Result<Option<StartProxy>, String> {
    if !arguments.enable_proxy {
        return Ok(None);
    }
    if proxy.is_none() {
        return Err("--enable-proxy needs a build with the feature `proxy`".to_owned());
    }
    if config.get().broker.namesrv_addr.is_none() && names::from_environment().is_none() {
        return Err("--enable-proxy needs name servers: add -n HOST:PORT".to_owned());
    }
    Ok(proxy)
}

/// The option `--test`.
fn test_start(
    arguments: &Arguments,
    config: &Config<BrokerConfig>,
    proxy: Option<StartProxy>,
) -> Result<(), String> {
    listen::explain(config);
    let check = async {
        if let Some(proxy) = proxy {
            (proxy.check)(config, arguments.proxy.json_file.as_deref())?;
        }
        start_check::check(config)
            .await
            .map_err(|error| error.to_string())
    };
    let blocking_threads = 1;
    arguments.options.test(config, || {
        program::block_on("broker", blocking_threads, check)
    })
}

async fn serve_until_stopped(
    arguments: &Arguments,
    config: Config<BrokerConfig>,
    proxy: Option<StartProxy>,
    started: Instant,
) -> Result<(), String> {
    let shutdown = Shutdown::new();
    shutdown
        .on_signals()
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    let local = LocalBrokers::default();
    let (proxy_monitor, shutdown) = match proxy {
        Some(proxy) => {
            let json_file = arguments.proxy.json_file.as_deref();
            let (proxy_monitor, stop) = (proxy.start)(&config, json_file, &local)?;
            (Some(proxy_monitor), shutdown_after_proxy(shutdown, stop))
        }
        None => (None, shutdown),
    };
    let previous_port = 0;
    let mut port = serve(
        config,
        started,
        previous_port,
        &local,
        (&shutdown, &proxy_monitor),
    )
    .await?;
    // `serve` also returns when the broker asks for a restart, for example to truncate a slave's log.
    while !shutdown.is_requested() {
        let config = load_config(&arguments.options, StoreAccess::Read)?;
        port = serve(
            config,
            Instant::now(),
            port,
            &local,
            (&shutdown, &proxy_monitor),
        )
        .await?;
    }
    Ok(())
}

/// Returns the broker's shutdown signal. It fires only after the proxy has stopped, because the proxy's last calls need
/// the broker.
fn shutdown_after_proxy(
    signalled: Shutdown,
    stop_proxy: impl Future<Output = ()> + Send + 'static,
) -> Shutdown {
    let shutdown = Shutdown::new();
    let broker_shutdown = shutdown.clone();
    tokio::spawn(async move {
        let reason = signalled.requested().await;
        tracing::info!(reason, "stopping the proxy");
        stop_proxy.await;
        shutdown.request(reason);
    });
    broker_shutdown
}

fn repair(config: Arc<BrokerConfig>) -> Result<(), String> {
    let blocking_threads = 1;
    program::block_on("broker", blocking_threads, async {
        let repaired = tokio::task::spawn_blocking(move || repair_journal(&config)).await;
        let lines = repaired.map_err(|error| error.to_string())?;
        ready::print_result(lines.map_err(|error| error.to_string())?.join("\n"))
    })
}

fn restore(config: Config<BrokerConfig>) -> Result<(), String> {
    // Several threads are needed: the restore occupies one blocking thread while it waits for work on others.
    let blocking_threads = 4;
    program::block_on("broker", blocking_threads, async {
        let restoring =
            move || restore_archive(config, &Environment::default(), &mut |line| announce(line));
        let restored = tokio::task::spawn_blocking(restoring).await;
        restored
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())
    })
}

/// Runs a broker until it has to stop or to restart, and returns its port. With `listenPort=0` it binds `previous_port`
/// (0 at the first start), so that a restarted broker keeps its address.
async fn serve(
    config: Config<BrokerConfig>,
    started: Instant,
    previous_port: u16,
    local: &LocalBrokers,
    (shutdown, proxy): (&Shutdown, &Option<Arc<dyn Monitored>>),
) -> Result<u16, String> {
    let environment = Environment {
        preferred_port: previous_port,
        ..Environment::default()
    };
    let running = Broker::start_in(config, environment, log_progress())
        .await
        .map_err(|error| error.to_string())?;
    local.add(&running);
    let broker = &running.broker;
    broker.proxy.get_or_init(|| proxy.clone());
    let name_servers = name_servers_of(&broker.config.get());
    let name_server_text = match name_servers.as_slice() {
        [] => String::new(),
        servers => format!(" and name server is {}", servers.join(";")),
    };
    ready::announce(format_args!(
        "The broker[{}, {}] boot success. serializeType=JSON{name_server_text} (ready in {} ms)",
        broker.identity.name,
        broker.identity.address,
        started.elapsed().as_millis()
    ));
    if proxy.is_some() {
        ready::announce(PROXY_STARTED);
    }
    let reason = tokio::select! {
        reason = shutdown.requested() => reason,
        () = broker.start_again.cancelled() => "restarting",
    };
    tracing::info!(reason, "stopping");
    let port = running.local_addr().port();
    let stopped = running.stop().await;
    stopped.map_err(|error| format!("the store did not close cleanly: {error}"))?;
    Ok(port)
}

fn log_progress() -> impl FnMut(RecoveryProgress) + Send + 'static {
    let mut last_logged = Instant::now();
    move |progress| {
        if last_logged.elapsed().as_secs() >= 1 {
            last_logged = Instant::now();
            tracing::info!("recovering the store: {progress:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(words: &[&str]) -> Arguments {
        Arguments::try_parse_from(["mqbroker"].iter().chain(words)).unwrap()
    }

    fn with_file(text: &str, more: &[&str]) -> Result<Config<BrokerConfig>, String> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("broker.conf");
        std::fs::write(&file, text).unwrap();
        let file = file.display().to_string();
        let mut words = vec!["-c", &file];
        words.extend(more);
        load_config(&arguments(&words).options, StoreAccess::None)
    }

    #[test]
    fn the_command_line_overrides_the_file_and_a_warning_gives_the_line_of_an_unknown_key() {
        let text = "# mine\nbrokerName=b1\nnamesrvAddr=127.0.0.1:1\nbrokerNme=b2\n";
        let config = with_file(text, &["-n", "127.0.0.1:2", "--set", "brokerId=0"]).unwrap();
        let keys = config.to_arc();
        assert_eq!(keys.broker.broker_name, "b1");
        assert_eq!(keys.broker.namesrv_addr.as_deref(), Some("127.0.0.1:2"));
        let warnings: Vec<String> = config.warnings().iter().map(ToString::to_string).collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(
            warnings[0].contains("broker.conf:4") && warnings[0].contains("brokerNme"),
            "{warnings:?}"
        );
    }

    #[test]
    fn the_error_for_a_wrong_setting_names_key_value_and_line() {
        for (text, parts) in [
            (
                "\nlistenPort=many\n",
                &["broker.conf", "2", "listenPort", "many"][..],
            ),
            ("namesrvAddr=nowhere\n", &["namesrvAddr", "nowhere"]),
            ("bindAddress=here\n", &["bindAddress", "here"]),
            (
                "brokerRole=SLAVE\n",
                &["brokerRole=SLAVE", "brokerId=0", "above 0"],
            ),
            (
                "brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress=there\n",
                &["haMasterAddress=there", "host:port"],
            ),
            ("brokerId=3\n", &["brokerId=3"]),
            (
                "enableControllerMode=true\nnamesrvAddr=h:1\nhaMasterAddress=h:2\n",
                &["haMasterAddress", "enableControllerMode", "remove it"],
            ),
            ("enableControllerMode=true\n", &["namesrvAddr"]),
            ("deleteWhen=25\n", &["deleteWhen", "25"]),
            ("messageDelayLevel=1s 5x\n", &["messageDelayLevel", "5x"]),
            (
                "mappedFileSizeCommitLog=100\n",
                &["mappedFileSizeCommitLog", "100", "512"],
            ),
        ] {
            let Err(error) = with_file(text, &[]) else {
                panic!("{text}");
            };
            for part in parts {
                assert!(error.contains(part), "{text}: {error}");
            }
        }
    }

    #[test]
    fn the_shipped_file_is_valid_with_and_without_its_commented_keys() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../conf/broker.conf");
        let text = std::fs::read_to_string(path).unwrap();
        let uncommented: String = text
            .lines()
            .map(|line| match line.strip_prefix("# ") {
                Some(key) if key.split_once('=').is_some_and(|(k, _)| !k.contains(' ')) => key,
                _ => line,
            })
            .map(|line| format!("{line}\n"))
            .collect();
        assert_ne!(uncommented, text);
        for text in [&text, &uncommented] {
            let config = with_file(text, &[]).unwrap();
            let warnings: Vec<String> = config.warnings().iter().map(ToString::to_string).collect();
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }

    #[test]
    fn a_check_of_the_configuration_starts_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let store = folder.path().join("store");
        let set = format!("storePathRootDir={}", store.display());
        for option in ["-t", "-p", "-m"] {
            execute(&arguments(&[option, "--set", &set]), None).unwrap();
        }
        assert!(!store.exists());
        assert!(execute(&arguments(&["-t", "--set", "listenPort=x"]), None).is_err());
    }
}
