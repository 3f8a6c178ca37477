//! `minimq node`: runs one machine's roles of a production cluster in one process. All settings are derived from the
//! list of machines and one shared key file.

mod certificate;
mod copies;
mod files;
mod folder;
mod key;
mod options;
mod peer_checks;
mod peers;
mod readiness;
mod roles;
mod settings;
mod setup;
mod slow_start;
mod welcome;

use std::time::Instant;

use certificate::Certificate;
use folder::NodeFolder;
pub(crate) use folder::refuse_folder_of_node;
use key::ClusterKey;
use minimq_common::ready::announce;
use minimq_common::shutdown::Shutdown;
use minimq_common::{logging, program, ready};
pub(crate) use options::NodeCommand;
use options::{NodeAction, Options};
use peer_checks::PeerChecker;
use peers::NodeTopology;
use readiness::ReadinessMonitor;
use roles::Roles;
use settings::Settings;

pub(crate) fn run(command: &NodeCommand) -> Result<(), String> {
    if let Some(NodeAction::Key { file, rotate }) = &command.action {
        let done = match rotate {
            None => key::create(file),
            Some(step) => key::rotate(file, *step),
        };
        return done.map(announce).map_err(|error| error.to_string());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("node")
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start threads: {error}"))?;
    runtime.block_on(serve(&command.options))
}

async fn serve(options: &Options) -> Result<(), String> {
    let started = Instant::now();
    options.check()?;
    let key = options
        .key
        .as_deref()
        .map(ClusterKey::read_for_node)
        .transpose()
        .map_err(|error| error.to_string())?;
    let shutdown = Shutdown::new();
    shutdown
        .on_signals()
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    let topology = tokio::select! {
        topology = NodeTopology::find(options) => topology?,
        _ = shutdown.requested() => return Ok(()),
    };
    roles::check_ports(options, &topology)?;
    let slow_start_guard = slow_start::SlowStartGuard::watch(&options.data);
    let folder = NodeFolder::open(options, &topology)?;
    let settings = Settings {
        options,
        topology,
        folder,
        key,
    };

    let config = settings.load_broker_config()?;
    let _logging =
        logging::init(&config.get().logging, "minimq").map_err(|error| error.to_string())?;
    program::warn_and_raise_limits(&config);

    let mut certificate = Certificate::install(&settings).map_err(|error| error.to_string())?;
    let peer_checker = PeerChecker::new(&settings)?;
    let advertised = config.get().access_address();
    peer_checker
        .warn_of_address_conflict(advertised.as_deref())
        .await;
    let mut roles = Roles::start(&settings, config).await?;
    drop(slow_start_guard);
    welcome::announce_start(&settings);
    let mut readiness = ReadinessMonitor::new(&settings, started);
    let served = tokio::select! {
        served = keep_running(&mut roles, &mut readiness, &shutdown) => served,
        never = peer_checker.watch() => match never {},
        never = certificate.keep_valid() => match never {},
    };
    ready::announce("stopping");
    let stopped = roles.stop().await;
    served.and(stopped)
}

async fn keep_running(
    roles: &mut Roles<'_>,
    readiness: &mut ReadinessMonitor<'_>,
    shutdown: &Shutdown,
) -> Result<(), String> {
    loop {
        let restart = tokio::select! {
            _ = shutdown.requested() => return Ok(()),
            never = readiness.run(roles) => match never {},
            restart = roles.next_restart_request() => restart?,
        };
        roles.restart(restart).await?;
    }
}
