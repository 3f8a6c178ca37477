//! `mqbroker -t`: checks the files, folders and addresses that the broker needs at startup. It writes nothing, and
//! succeeds even while a broker runs with the same configuration.

use std::path::{Path, PathBuf};

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::Config;
use minimq_common::listen::check_registries;
use minimq_common::program::{check_address, check_folder};
use minimq_protocol::body::{
    ConsumerFilterTable, ConsumerOffsetWrapper, DelayOffsetWrapper, SubscriptionGroupWrapper,
    TopicConfigWrapper,
};
use minimq_store::StoreError;

use crate::base::{StartError, name_servers_of};
use crate::config::{BrokerConfig, own_account};
use crate::ha;
use crate::listeners::{Listeners, identity};
use crate::requests::access;

/// Runs the checks of a start without starting anything.
///
/// # Errors
/// The error that the start would report.
pub(crate) async fn check(config: &Config<BrokerConfig>) -> Result<(), StartError> {
    check_name_servers(config)?;
    refuse_to_expose_protected_store(config)?;
    let settings = config.to_arc();
    let store = settings.store_config();
    let root = &store.store_path_root_dir;
    let mut folders = store.commit_log_paths();
    folders.extend(["", "config", "consumequeue", "index"].map(|name| root.join(name)));
    folders.extend(settings.logging.folder.clone());
    folders.extend(settings.users.folder.clone());
    for folder in &folders {
        check_folder(folder).map_err(StartError::Setting)?;
    }
    refuse_dledger(&settings)?;
    let mut log_folders = store.commit_log_paths();
    log_folders.extend(store.read_only_commit_log_store_paths.clone());
    // Consume queues without any commit log file mean that the log is lost, or its path is wrong.
    if has_file(&root.join("consumequeue")) && !log_folders.iter().any(|folder| has_file(folder)) {
        return Err(StoreError::missing_log(log_folders.first().unwrap_or(root)).into());
    }
    check_tables(&root.join("config"))?;
    // With access control on and no ACL file, the broker must be able to create that file.
    if let (true, false, Some(folder)) = (
        settings.broker.acl_enable,
        settings.acl_file.exists(),
        settings.acl_file.parent(),
    ) {
        check_folder(folder).map_err(StartError::Setting)?;
        tracing::warn!(
            "{} does not exist: the broker will create it without accounts, and accept only white-listed addresses",
            settings.acl_file.display()
        );
    }
    access::check_files(&settings)?;
    settings.server_tls().check()?;
    settings.client_tls().check()?;
    // With a fixed port, `bind` only chooses the addresses, so a running broker is no obstacle.
    let any_free_port = 0;
    let listeners = Listeners::bind(&settings, any_free_port)?;
    for addr in &listeners.addrs {
        check_address(*addr)
            .map_err(|error| StartError::Listen(minimq_remoting::cannot_listen(addr, &error)))?;
    }
    let ha_port = ha::port::ha_port_for(&settings, listeners.port);
    identity(&settings, listeners.port, ha_port).await.map(drop)
}

pub(crate) fn check_name_servers(config: &Config<BrokerConfig>) -> Result<(), StartError> {
    check_registries(config, "namesrvAddr", &name_servers_of(&config.get()))
        .map_err(StartError::Setting)
}

/// A key that was forgotten at a restart, after a restore or at a slave must not open protected messages to other
/// machines.
pub(crate) fn refuse_to_expose_protected_store(
    config: &Config<BrokerConfig>,
) -> Result<(), StartError> {
    let settings = config.get();
    let has_decided = settings.broker.acl_enable || config.is_given("authenticationEnabled");
    if has_decided || settings.bind_address.is_loopback() {
        return Ok(());
    }
    let file = settings.users_file();
    if file.exists() {
        return Err(StartError::Setting(format!(
            "this store has users in {}, but the broker would let anyone on the network in: set \
             authenticationEnabled=true, or false to do without them",
            file.display()
        )));
    }
    let may_copy = settings.is_slave() || settings.store.enable_controller_mode;
    if may_copy && own_account(&settings).is_some() && !config.is_given("aclEnable") {
        return Err(StartError::Setting(
            "this broker would copy its master with an account, and let anyone on the network read the copy: give it \
             its master's access control, or set aclEnable=false"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Refuses a store of RocketMQ's DLedger mode. DLedger keeps its log in its own folder and format, so the store would
/// look as if it had lost its log.
pub(crate) fn refuse_dledger(settings: &BrokerConfig) -> Result<(), StartError> {
    let root = &settings.store.store_path_root_dir;
    let configured_folders = settings
        .store
        .store_path_dledger_commit_log
        .iter()
        .flat_map(|list| list.split(','));
    let mut dledger_folders = list_folder(root)
        .filter(|path| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with("dledger-"))
        })
        .chain(configured_folders.map(|folder| PathBuf::from(folder.trim())));
    // Accept a store on which mini-MQ has run before. The file `queues` proves such a run, because RocketMQ never
    // writes it.
    match dledger_folders
        .find(|folder| has_file(folder))
        .filter(|_| !root.join("queues").exists())
    {
        Some(folder) => Err(StartError::Setting(format!(
            "{} belongs to DLedger (enableDLegerCommitLog), whose log mini-MQ cannot read. Nothing was changed. Set \
             another storePathRootDir, and copy messages with `mqadmin topic consume` and `mqadmin topic produce`",
            folder.display()
        ))),
        None => Ok(()),
    }
}

fn list_folder(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

fn has_file(folder: &Path) -> bool {
    list_folder(folder).any(|path| path.is_file() || has_file(&path))
}

/// Checks that each table in `config/`, or its backup, can be read.
fn check_tables(folder: &Path) -> Result<(), AtomicFileError> {
    let path = |name| folder.join(name);
    atomic_file::check(&path("topics.json"), TopicConfigWrapper::from_json)?;
    atomic_file::check(
        &path("subscriptionGroup.json"),
        SubscriptionGroupWrapper::from_json,
    )?;
    atomic_file::check(
        &path("consumerOffset.json"),
        ConsumerOffsetWrapper::from_json,
    )?;
    atomic_file::check(&path("delayOffset.json"), DelayOffsetWrapper::from_json)?;
    atomic_file::check(&path("consumerFilter.json"), ConsumerFilterTable::from_json)
}
