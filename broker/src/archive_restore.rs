//! `mqbroker --restore-archive`. It builds a broker without sockets and tasks, so that no producer or timer takes an offset that the
//! archive has used.

use std::sync::Arc;

use minimq_archive::Storage;
use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::{Store, StoreConfig, StoreRole, internal};
use tokio::runtime::Handle;

use crate::archiver::{Inventory, open_place};
use crate::assembly::{Others, Parts, assemble};
use crate::base::{Environment, Refusal, StartError, client_of};
use crate::config::{BrokerConfig, BrokerRole};
use crate::ha::RoleFiles;
use crate::listeners::identity;
use crate::opening::Opener;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;

/// Gives a stopped broker's store all messages of its archive. `report` gets progress and results, line by line. Must run on a blocking
/// thread of a runtime.
pub fn restore_archive(
    config: Config<BrokerConfig>,
    environment: &Environment,
    report: &mut dyn FnMut(String),
) -> Result<(), StartError> {
    let keys = config.to_arc();
    if keys.is_slave() && !keys.store.enable_controller_mode {
        return Err(StartError::Setting(
            "a slave copies its master: run --restore-archive with the master's options".to_owned(),
        ));
    }
    let place = open_place(&keys, environment)?.ok_or_else(|| {
        StartError::Setting("--restore-archive needs archiveLocation: give the options with which the broker starts".to_owned())
    })?;
    report(format!("Listing {place}"));
    let inventory = Handle::current()
        .block_on(Inventory::take(&place))
        .map_err(refused)?;
    report(format!(
        "Opening {}",
        keys.store.store_path_root_dir.display()
    ));
    begin_empty_log(&keys, environment, inventory.log_end())?;
    let broker = lone_master(config, environment, place)?;
    let restored = broker
        .replication
        .tend_journal()
        .and_then(|()| Handle::current().block_on(broker.archiver.restore(inventory, report)))
        // The next start cannot tell that the store comes from a backup, whose messages may have a longer time.
        .and_then(|()| broker.log.record_expiry_terms());
    broker.log.export_all();
    let closed = broker.store.close();
    restored.map_err(refused)?;
    closed?;
    report(
        "The archive is restored. Start this broker, and then its slaves with empty stores."
            .to_owned(),
    );
    Ok(())
}

fn refused(refusal: Refusal) -> StartError {
    StartError::Setting(refusal.remark.into_owned())
}

/// An empty log can begin anywhere, and so needs no padding.
fn begin_empty_log(
    keys: &BrokerConfig,
    environment: &Environment,
    above: i64,
) -> Result<(), StartError> {
    let config = StoreConfig {
        role: StoreRole::Slave,
        ..keys.store_config()
    };
    let store = Store::open_on(
        &config,
        environment.disk.clone(),
        environment.store_clock(),
        &mut |_| {},
    )?;
    if store.log().min_offset().get() < 0 {
        internal::begin_log_above(&store, above, environment.clock.now_ms())?;
    }
    Ok(store.close()?)
}

/// A master that needs neither slaves nor an election.
fn lone_master(
    config: Config<BrokerConfig>,
    environment: &Environment,
    place: Storage,
) -> Result<Arc<Broker>, StartError> {
    let role_files = RoleFiles::open(&config.to_arc())
        .map_err(|error| StartError::Setting(error.to_string()))?;
    config.override_with(|keys| {
        keys.store.enable_controller_mode = false;
        keys.store.broker_role = BrokerRole::AsyncMaster;
        keys.store.min_in_sync_replicas = 1;
    });
    let keys = config.to_arc();
    let client = client_of(&keys)?;
    let mut opener = Opener {
        keys: &keys,
        store_config: keys.store_config(),
        environment,
        peers: &RemotePeers(client.clone()),
        progress: &mut |_| {},
    };
    let parts = Parts {
        identity: Handle::current().block_on(identity(&keys, 0, 0))?,
        clock: environment.clock.clone(),
        timings: environment.timings,
        started_ms: environment.clock.now_ms(),
        delay_levels: DelayLevels::parse(&keys.store.message_delay_level)
            .map_err(|error| StartError::Setting(format!("messageDelayLevel: {error}")))?,
        opened: opener.open()?,
        access: None,
        archive_place: Some(place),
        config,
        role_files,
        client,
    };
    Ok(assemble(parts, Others::default()))
}
