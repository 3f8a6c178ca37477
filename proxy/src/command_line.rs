//! The program `mqproxy`. In local mode (`-pm local`) it starts a broker with an embedded proxy instead.

use std::error::Error;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use minimq_common::access_address::AccessAddress;
use minimq_common::config::Config;
use minimq_common::grpc::{PROXY_STARTED, ProxyMode, ProxyOptions, with_long_options};
use minimq_common::shutdown::Shutdown;
use minimq_common::tell;
use minimq_common::{listen, logging, program, ready};
use minimq_remoting::cannot_listen;

use crate::config::ProxyConfig;
use crate::json_file::JsonFile;
use crate::server::{Host, Proxy};
use crate::timings::Timings;

/// The mini-MQ proxy: serves the gRPC SDKs of RocketMQ 5.x, and classic clients, on one port.
#[derive(Debug, Parser)]
#[command(
    name = "mqproxy",
    version,
    after_help = "Example:\n  mqproxy -n 127.0.0.1:9876 --set grpcServerPort=8081\n\n\
                  Keys come from the files of -c and -pc, then the environment (MINIMQ_GRPCSERVERPORT=…), then these \
                  options."
)]
struct Arguments {
    #[command(flatten)]
    options: program::Options,

    #[command(flatten)]
    proxy: ProxyOptions,

    /// The address at which RocketMQ's classic clients reach this proxy; the key remotingAccessAddr
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<AccessAddress>,

    /// The broker's properties file, with -pm local; also -bc
    #[arg(
        long = "brokerConfigPath",
        value_name = "FILE",
        conflicts_with = "config_file"
    )]
    broker_file: Option<PathBuf>,

    /// Check the configuration, files and addresses without starting or writing anything
    #[arg(short = 't', long = "test", conflicts_with_all = ["print", "print_important"])]
    test: bool,
}

type Outcome = Result<(), Box<dyn Error>>;

/// Runs the program. Returns its exit status.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with_broker(arguments, &Host::default(), |_| {
        tell!("mqproxy: this program has no broker for -pm local: use `mqbroker --enable-proxy`");
        ExitCode::FAILURE
    })
}

/// Runs the program. In local mode, calls `run_broker` with the arguments for `mqbroker`.
pub fn run_with_broker(
    arguments: impl IntoIterator<Item = OsString>,
    host: &Host,
    run_broker: fn(Vec<OsString>) -> ExitCode,
) -> ExitCode {
    let mut raw_arguments = with_long_options(arguments);
    let mut broker_status = None;
    let proxy_status = program::run(raw_arguments.clone(), |arguments: Arguments| {
        let file = JsonFile::read(arguments.proxy.json_file.as_deref())?;
        if arguments.proxy.mode.or(file.mode) != Some(ProxyMode::Local) {
            return stringify_error(start(&arguments, file, host));
        }
        if arguments.advertise.is_some() {
            return Err("with -pm local, write --set remotingAccessAddr=HOST:PORT \
                        in the place of --advertise"
                .to_owned());
        }
        raw_arguments.push("--enable-proxy".into());
        broker_status = Some(run_broker(raw_arguments));
        Ok(())
    });
    broker_status.unwrap_or(proxy_status)
}

fn stringify_error(outcome: Outcome) -> Result<(), String> {
    outcome.map_err(|error| error.to_string())
}

fn start(arguments: &Arguments, file: JsonFile, host: &Host) -> Outcome {
    let Arguments { options, test, .. } = arguments;
    if arguments.broker_file.is_some() {
        return Err("-bc needs -pm local: in cluster mode no broker is started".into());
    }
    let started_at = Instant::now();
    let mut sources = options
        .sources_with("grpcServerPort")?
        .with_values(file.values);
    if let Some(list) = &options.namesrv_addr {
        sources.set_key("namesrvAddr", list);
    }
    if let Some(address) = &arguments.advertise {
        sources.set_key("remotingAccessAddr", address.as_str());
    }
    let config = ProxyConfig::load(&sources)?;
    let has_printed_config = options.prints(&config)?;
    if has_printed_config {
        return Ok(());
    }
    listen::explain(&config);
    if *test {
        return Ok(options.test(&config, || stringify_error(check(&config.get())))?);
    }
    let _logging = logging::init(&config.get().logging, "mqproxy")?;
    program::warn_and_raise_limits(&config);
    let max_blocking_threads = 8;
    Ok(program::block_on("proxy", max_blocking_threads, async {
        stringify_error(serve(&config, host, started_at).await)
    })?)
}

/// Implements `-t`: checks the settings, files and listen address, without starting or writing anything.
///
/// # Errors
/// The first problem that would make startup fail.
pub fn check(settings: &ProxyConfig) -> Outcome {
    settings.name_servers()?;
    settings
        .logging
        .folder
        .as_deref()
        .map_or(Ok(()), program::check_folder)?;
    settings.tls().check()?;
    settings.client_tls().check()?;
    let addr = settings.listen_addr();
    Ok(program::check_address(addr).map_err(|error| cannot_listen(&addr, &error))?)
}

async fn serve(config: &Config<ProxyConfig>, host: &Host, started_at: Instant) -> Outcome {
    let shutdown = Shutdown::new();
    shutdown.on_signals()?;
    let running = Proxy::start_embedded(config, Timings::default(), host)?;
    ready::announce(format_args!(
        "The proxy boot success, {} (ready in {} ms)",
        running.local_addr(),
        started_at.elapsed().as_millis()
    ));
    ready::announce(PROXY_STARTED);
    let reason = shutdown.requested().await;
    tracing::info!(reason, "stopping");
    running.drain_and_stop().await;
    Ok(())
}
