//! The program `mqnamesrv`.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::{Config, Origin};
use minimq_common::logging::{self, Logging};
use minimq_common::shutdown::Shutdown;
use minimq_common::{atomic_file, listen, program, ready};
use minimq_protocol::body::KvConfigTable;
use minimq_remoting::cannot_listen;

use crate::config::NamesrvConfig;
use crate::consensus::Ending;
use crate::handler::access_settings;
use crate::server::{Embedding, NameServer};

/// The name server of a mini-MQ or RocketMQ 4.x cluster: brokers register with it, clients ask it for routes.
#[derive(Debug, Parser)]
#[command(
    name = "mqnamesrv",
    version,
    after_help = "Example:\n  mqnamesrv --listen 127.0.0.1:9876 --set orderMessageEnable=true\n\n\
                  Keys come from the file, then the environment (MINIMQ_LISTENPORT=…), then these options."
)]
struct Arguments {
    #[command(flatten)]
    options: program::Options,

    /// Check the configuration, files and addresses without starting or writing anything
    #[arg(short = 't', long = "test", conflicts_with_all = ["print", "print_important"])]
    test: bool,
}

/// Runs the program. Returns its exit status.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    program::run(arguments, |arguments: Arguments| start(&arguments))
}

fn start(arguments: &Arguments) -> Result<(), String> {
    let options = &arguments.options;
    let config = load_config(options)?;
    let has_printed_config = options.prints(&config)?;
    if has_printed_config {
        return Ok(());
    }
    listen::explain(&config);
    if arguments.test {
        return options.test(&config, || check_startup(&config.get()));
    }
    let logging = logging::init(&config.get().logging, "namesrv").map_err(error_text)?;
    options.announce_file();
    program::warn_and_raise_limits(&config);
    // The 8 extra threads are for other blocking work, such as the Raft log's.
    let blocking_threads = config.get().max_slow_requests + 8;
    program::block_on(
        "namesrv",
        blocking_threads,
        serve(Arc::new(config), logging),
    )
}

/// Implements `--test`.
fn check_startup(settings: &NamesrvConfig) -> Result<(), String> {
    let folders = [
        settings.kv_config_path.parent(),
        settings.logging.folder.as_deref(),
    ]
    .into_iter()
    .flatten();
    let raft_folder = settings
        .enable_controller_in_namesrv
        .then_some(&*settings.controller_store_path);
    folders
        .chain(raft_folder)
        .try_for_each(program::check_folder)?;
    atomic_file::check(&settings.kv_config_path, KvConfigTable::from_json).map_err(error_text)?;
    if settings.acl_enable {
        AccessControl::read(access_settings(settings), Clock::system()).map_err(error_text)?;
    }
    settings
        .tls()
        .check()
        .and_then(|()| settings.client_tls().check())
        .map_err(error_text)?;
    let addr = settings.listen_addr();
    program::check_address(addr).map_err(|error| error_text(cannot_listen(&addr, &error)))
}

fn load_config(options: &program::Options) -> Result<Config<NamesrvConfig>, String> {
    let sources = options.sources()?;
    let config =
        Config::load_with(&sources, NamesrvConfig::finish, Clock::system()).map_err(error_text)?;
    // As in RocketMQ, changes at run time are saved to the `-c` file. They go to `configStorePath` instead if that key
    // is set, or if there is no `-c` file.
    if options.config_file.is_none() || config.origin("configStorePath") != Origin::Default {
        config.store_in(config.get().config_store_path.clone());
    }
    Ok(config)
}

async fn serve(config: Arc<Config<NamesrvConfig>>, logging: Logging) -> Result<(), String> {
    let shutdown = Shutdown::new();
    shutdown.on_signals().map_err(error_text)?;
    // Keep `logging` as long as the server runs, because a request may change the log level.
    let logging = Arc::new(logging);
    loop {
        let log_handle = logging.clone();
        let embedding = Embedding {
            on_update: Box::new(move |update, settings| {
                if update.changed("logLevel")
                    && let Err(error) = log_handle.set_level(&settings.logging.level)
                {
                    tracing::error!("{error}");
                }
            }),
            ..Embedding::default()
        };
        let running = NameServer::start_embedded(config.clone(), embedding).map_err(error_text)?;
        let addr = running.local_addr();
        tracing::info!("listening on {addr}");
        ready::announce(format_args!(
            "The Name Server boot success. serializeType=JSON, address {addr}"
        ));

        let ending = tokio::select! {
            reason = shutdown.requested() => {
                tracing::info!("stopping: {reason}");
                None
            }
            ending = running.ended() => Some(ending),
        };
        let drain_timeout = Duration::from_millis(config.get().shutdown_drain_time.into());
        program::close_connections(drain_timeout, running.stop(drain_timeout)).await;
        match ending {
            None => return Ok(()),
            Some(Ending::Failed(reason)) => return Err(reason),
            // The name server has replaced its Raft log, and restarts to rejoin.
            Some(Ending::Renewed(_)) => {}
        }
    }
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
