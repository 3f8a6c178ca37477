//! The program `mqfiltersrv`.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_common::shutdown::Shutdown;
use minimq_common::{listen, logging, names, program, ready};
use minimq_remoting::cannot_listen;

use crate::config::{FiltersrvConfig, check_broker};
use crate::repository::Repository;
use crate::server::FilterServer;

/// The filter server of a mini-MQ or RocketMQ 4.x broker: runs the WebAssembly filters that consumers upload.
#[derive(Debug, Parser)]
#[command(
    name = "mqfiltersrv",
    version,
    after_help = "Example:\n  mqfiltersrv --broker 127.0.0.1:10911 --listen 127.0.0.1:30911\n\n\
                  Keys come from the file, then the environment (MINIMQ_LISTENPORT=…), then these options."
)]
struct Arguments {
    #[command(flatten)]
    options: program::Options,

    /// The broker to filter for (key connectWhichBroker)
    #[arg(long, value_name = "HOST:PORT")]
    broker: Option<String>,

    /// Check the configuration, files and addresses without starting or writing anything
    #[arg(short = 't', long = "test", conflicts_with_all = ["print", "print_important"])]
    test: bool,
}

/// Runs the program. Returns its exit status.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    program::run(arguments, |arguments: Arguments| start(&arguments))
}

fn start(arguments: &Arguments) -> Result<(), String> {
    let started_at = Instant::now();
    let config = load_config(arguments)?;
    let has_printed_config = arguments.options.prints(&config)?;
    if has_printed_config {
        return Ok(());
    }
    listen::explain(&config);
    if arguments.test {
        return arguments.options.test(&config, || check_startup(&config));
    }
    let _logging = logging::init(&config.get().logging, "filtersrv").map_err(error_text)?;
    arguments.options.announce_file();
    program::warn_and_raise_limits(&config);
    let blocking_threads = config.get().threads() + 8;
    program::block_on("filtersrv", blocking_threads, serve(&config, started_at))
}

/// Implements `-t`: reports what would make startup fail, without starting or writing anything.
fn check_startup(config: &Config<FiltersrvConfig>) -> Result<(), String> {
    check_broker(config)?;
    let settings = &config.to_arc();
    settings
        .logging
        .folder
        .as_deref()
        .map_or(Ok(()), program::check_folder)?;
    let users = settings.user_settings().map_err(error_text)?;
    AccessControl::read_kinds(settings.acl(), settings.acl_enable, users, Clock::system())
        .map_err(error_text)?;
    if !settings.client_upload_filter_class_enable {
        Repository::new(settings).map_err(error_text)?;
    }
    settings
        .tls()
        .check()
        .and_then(|()| settings.client_tls().check())
        .map_err(error_text)?;
    let addr = settings.listen_addr();
    program::check_address(addr).map_err(|error| error_text(cannot_listen(&addr, &error)))
}

fn load_config(arguments: &Arguments) -> Result<Config<FiltersrvConfig>, String> {
    let mut sources = arguments.options.sources()?;
    // `namesrvAddr` is set only so that it appears in the printed configuration. The filter server does not need the
    // name servers: its broker registers it with them.
    let name_servers = arguments.options.namesrv_addr.clone();
    if let Some(list) = name_servers.or_else(names::from_environment) {
        sources.set_key("namesrvAddr", &list);
    }
    if let Some(broker) = &arguments.broker {
        sources.set_key("connectWhichBroker", broker);
    }
    Config::load_with(&sources, FiltersrvConfig::finish, Clock::system()).map_err(error_text)
}

async fn serve(config: &Config<FiltersrvConfig>, started_at: Instant) -> Result<(), String> {
    let shutdown = Shutdown::new();
    shutdown.on_signals().map_err(error_text)?;
    let running = FilterServer::start(config).map_err(error_text)?;
    tracing::info!(
        address = running.advertised(),
        "listening on {}",
        running.local_addr()
    );
    // The server is ready when it can serve pulls, so wait until it is registered with the broker.
    let registered = tokio::select! {
        () = running.registered() => true,
        _ = shutdown.requested() => false,
    };
    if registered {
        ready::announce(format_args!(
            "The Filter Server boot success, {} (ready in {} ms)",
            running.advertised(),
            started_at.elapsed().as_millis()
        ));
    }
    let reason = shutdown.requested().await;
    tracing::info!(reason, "stopping");
    let drain = Duration::from_millis(config.get().shutdown_drain_time.into());
    program::close_connections(drain, running.stop(drain)).await;
    Ok(())
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
