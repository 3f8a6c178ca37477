//! `minimq node`: one machine's share of a safe cluster, in one process. All settings follow from the list of machines and one key.
//!
//! | module | what |
//! |---|---|
//! | `options` | the command line |
//! | `peers` | the list of machines, and this one's slot in it |
//! | `key`, `certificate` | the cluster's key, and the files that a node derives from it |
//! | `folder`, `files` | what the data folder remembers of its node, and how that is written |
//! | `settings` | the keys of the roles |
//! | `roles` | starts, restarts and stops the roles |
//! | `setup` | the catalog, the first user and `--apply` |
//! | `copies` | how many copies a set keeps while it grows or shrinks |
//! | `progress`, `slow_start` | whether it is ready |
//! | `greetings` | what is wrong between this node and the others |
//! | `welcome` | what it prints when it is ready |

mod certificate;
mod copies;
mod files;
mod folder;
mod greetings;
mod key;
mod options;
mod peers;
mod progress;
mod roles;
mod settings;
mod setup;
mod slow_start;
mod welcome;

use std::time::Instant;

use minimq_common::shutdown::Shutdown;
use minimq_common::{logging, program, ready};

use certificate::Certificate;
use folder::NodeFolder;
pub(crate) use folder::refuse_folder_of_node;
use greetings::Greetings;
use key::ClusterKey;
pub(crate) use options::NodeCommand;
use options::{NodeAction, Options};
use peers::Place;
use progress::Progress;
use roles::Roles;
use settings::Settings;

/// Runs a node until it gets a signal, or works on a key.
pub(crate) fn run(command: &NodeCommand) -> Result<(), String> {
    if let Some(NodeAction::Key { file, rotate }) = &command.action {
        let done = match rotate {
            None => key::create(file),
            Some(step) => key::rotate(file, *step),
        };
        return done
            .map(|report| println!("{report}"))
            .map_err(|error| error.to_string());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("node")
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start threads: {error}"))?;
    runtime.block_on(serve(&command.options))
}

async fn serve(options: &Options) -> Result<(), String> {
    let begun = Instant::now();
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
    let place = tokio::select! {
        place = Place::find(options) => place?,
        _ = shutdown.requested() => return Ok(()),
    };
    roles::check_ports(options, &place)?;
    let starting = slow_start::Starting::watch(&options.data);
    let folder = NodeFolder::open(options, &place)?;
    let settings = Settings {
        options,
        place,
        folder,
        key,
    };

    let config = settings.broker()?;
    let _logging =
        logging::init(&config.get().logging, "minimq").map_err(|error| error.to_string())?;
    program::warn_and_raise_limits(&config);

    let mut certificate = Certificate::install(&settings).map_err(|error| error.to_string())?;
    let greetings = Greetings::new(&settings)?;
    let mut roles = Roles::start(&settings, config).await?;
    drop(starting);
    welcome::announce_start(&settings);
    let mut progress = Progress::new(&settings, begun);
    let served = tokio::select! {
        served = keep_running(&mut roles, &mut progress, &shutdown) => served,
        never = greetings.watch() => match never {},
        never = certificate.keep_valid() => match never {},
    };
    ready::announce("stopping");
    let stopped = roles.stop().await;
    served.and(stopped)
}

/// Restarts the roles that ask for it, until a signal comes or the node cannot go on.
async fn keep_running(
    roles: &mut Roles<'_>,
    progress: &mut Progress<'_>,
    shutdown: &Shutdown,
) -> Result<(), String> {
    loop {
        let restart = tokio::select! {
            _ = shutdown.requested() => return Ok(()),
            never = progress.follow(roles) => match never {},
            restart = roles.wanted_restart() => restart?,
        };
        roles.restart(restart).await?;
    }
}
