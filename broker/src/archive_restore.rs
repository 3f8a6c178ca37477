//! Implements `mqbroker --restore-archive`, which makes a broker's archived messages readable again after its store was
//! lost or restored from an old backup. It builds a broker without sockets and background tasks, so that no new message
//! can take an offset that the archive has already used.

use std::sync::Arc;

use minimq_archive::Storage;
use minimq_common::config::Config;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_store::padding::begin_log_above;
use minimq_store::{Store, StoreConfig, StoreRole};
use tokio::runtime::Handle;

use crate::archiver::{Inventory, open_storage};
use crate::assembly::{Parts, RemoteOverrides, assemble};
use crate::base::{Environment, Refusal, StartError, client_of};
use crate::config::{BrokerConfig, BrokerRole};
use crate::ha::RoleFiles;
use crate::listeners::identity;
use crate::opening::Opener;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;

/// Registers all archived messages in a stopped broker's store. `report` gets progress and results, line by line. Must
/// run on a blocking thread of a runtime.
pub fn restore_archive(
    config: Config<BrokerConfig>,
    environment: &Environment,
    report: &mut dyn FnMut(String),
) -> Result<(), StartError> {
    let settings = config.to_arc();
    if settings.is_slave() && !settings.store.enable_controller_mode {
        return Err(StartError::Setting(
            "a slave copies its master: run --restore-archive with the master's options".to_owned(),
        ));
    }
    let storage = open_storage(&settings, environment)?.ok_or_else(|| {
        StartError::Setting(
            "--restore-archive needs archiveLocation: give the options with which the broker starts".to_owned(),
        )
    })?;
    report(format!("Listing {storage}"));
    let inventory = Handle::current()
        .block_on(Inventory::load(&storage))
        .map_err(to_start_error)?;
    report(format!(
        "Opening {}",
        settings.store.store_path_root_dir.display()
    ));
    begin_empty_log(&settings, environment, inventory.log_end())?;
    let broker = standalone_master(config, environment, storage)?;
    // `maintain_journal`, normally run by a background task, makes the journal writable.
    let restored = broker
        .replication
        .maintain_journal()
        .and_then(|()| broker.catalog.drop_fence_if_restored())
        .and_then(|()| Handle::current().block_on(broker.archiver.restore(inventory, report)))
        // Messages from a backup may have been stored under a longer retention time, which they should keep. Record
        // that retention time now, because the next start can no longer tell that the store comes from a backup.
        .and_then(|()| broker.log.write_expiry_edits())
        // Record a fork, because running consumers may have read messages that this store lacks. This cannot wait for
        // the next start either.
        .and_then(|()| {
            broker.positions.record_fork();
            broker.replication.maintain_journal()
        });
    // Export the tables and close the store even after a failure.
    broker.log.export_all();
    let closed = broker.store.close();
    restored.map_err(to_start_error)?;
    closed?;
    report(
        "The archive is restored. Start this broker, and then its slaves with empty stores."
            .to_owned(),
    );
    Ok(())
}

fn to_start_error(refusal: Refusal) -> StartError {
    StartError::Setting(refusal.remark.into_owned())
}

/// If the commit log is empty, makes it start above `archive_end`. New records must get higher log offsets than
/// archived ones, so the restore would otherwise have to pad the log.
fn begin_empty_log(
    settings: &BrokerConfig,
    environment: &Environment,
    archive_end: i64,
) -> Result<(), StartError> {
    // `begin_log_above` expects the store of a slave.
    let config = StoreConfig {
        role: StoreRole::Slave,
        ..settings.store_config()
    };
    let store = Store::open_on(
        &config,
        environment.disk.clone(),
        environment.store_clock(),
        &mut |_| {},
    )?;
    // An empty log has a negative minimum offset.
    if store.log().min_offset().get() < 0 {
        begin_log_above(&store, archive_end, environment.clock.now_ms())?;
    }
    Ok(store.close()?)
}

/// Builds a master that needs neither slaves nor an election.
fn standalone_master(
    config: Config<BrokerConfig>,
    environment: &Environment,
    storage: Storage,
) -> Result<Arc<Broker>, StartError> {
    let role_files = RoleFiles::open(&config.to_arc())
        .map_err(|error| StartError::Setting(error.to_string()))?;
    config.override_with(|settings| {
        settings.store.enable_controller_mode = false;
        settings.store.broker_role = BrokerRole::AsyncMaster;
        settings.store.min_in_sync_replicas = 1;
    });
    let settings = config.to_arc();
    let client = client_of(&settings)?;
    let mut opener = Opener {
        config: &settings,
        store_config: settings.store_config(),
        environment,
        peers: &RemotePeers(client.clone()),
        progress: &mut |_| {},
    };
    // This broker listens on no ports.
    let identity = Handle::current().block_on(identity(&settings, 0, 0))?;
    let parts = Parts {
        identity,
        clock: environment.clock.clone(),
        timings: environment.timings,
        started_ms: environment.clock.now_ms(),
        delay_levels: DelayLevels::parse(&settings.store.message_delay_level)
            .map_err(|error| StartError::Setting(format!("messageDelayLevel: {error}")))?,
        opened: opener.open()?,
        access: None,
        archive_storage: Some(storage),
        config,
        role_files,
        client,
    };
    Ok(assemble(parts, RemoteOverrides::default()))
}
