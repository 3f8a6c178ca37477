//! `mqbroker -t`: checks the files, folders and addresses that a start needs. It writes nothing, and succeeds even while a
//! broker runs with the same configuration.

use std::path::{Path, PathBuf};

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::Config;
use minimq_common::program::{check_address, check_folder};
use minimq_protocol::body::{
    ConsumerFilterTable, ConsumerOffsetWrapper, DelayOffsetWrapper, SubscriptionGroupWrapper,
    TopicConfigWrapper,
};
use minimq_store::StoreError;

use crate::base::StartError;
use crate::config::BrokerConfig;
use crate::ha;
use crate::listeners::{Listeners, identity};
use crate::requests::access;

/// Runs the checks of a start without starting anything.
///
/// # Errors
/// The error that the start would report.
pub(crate) async fn check(config: &Config<BrokerConfig>) -> Result<(), StartError> {
    let keys = config.to_arc();
    let store = keys.store_config();
    let root = &store.store_path_root_dir;
    let mut folders = store.commit_log_paths();
    folders.extend(["", "config", "consumequeue", "index"].map(|name| root.join(name)));
    folders.extend(keys.logging.folder.clone());
    folders.extend(keys.users.folder.clone());
    for folder in &folders {
        check_folder(folder).map_err(StartError::Setting)?;
    }
    refuse_dledger(&keys)?;
    let mut logs = store.commit_log_paths();
    logs.extend(store.read_only_commit_log_store_paths.clone());
    // Consume queues without any commit log file mean that the log is lost, or its path is wrong.
    if has_file(&root.join("consumequeue")) && !logs.iter().any(|folder| has_file(folder)) {
        return Err(StoreError::missing_log(logs.first().unwrap_or(root)).into());
    }
    check_tables(&root.join("config"))?;
    // With access control on and no ACL file, the broker must be able to create that file.
    if let (true, false, Some(folder)) = (
        keys.broker.acl_enable,
        keys.acl_file.exists(),
        keys.acl_file.parent(),
    ) {
        check_folder(folder).map_err(StartError::Setting)?;
        tracing::warn!(
            "{} does not exist: the broker will create it without accounts, and accept only white-listed addresses",
            keys.acl_file.display()
        );
    }
    access::check_files(&keys)?;
    keys.server_tls().check()?;
    keys.client_tls().check()?;
    let listeners = Listeners::bind(&keys, 0)?;
    for addr in &listeners.addrs {
        check_address(*addr)
            .map_err(|error| StartError::Listen(minimq_remoting::cannot_listen(addr, &error)))?;
    }
    let ha_port = ha::port::ha_port_for(&keys, listeners.port);
    identity(&keys, listeners.port, ha_port).await.map(drop)
}

/// Refuses a store of RocketMQ's DLedger mode. DLedger keeps its log in its own folder and format, so the store would
/// look as if it had lost its log.
pub(crate) fn refuse_dledger(keys: &BrokerConfig) -> Result<(), StartError> {
    let root = &keys.store.store_path_root_dir;
    let named = keys
        .store
        .store_path_dledger_commit_log
        .iter()
        .flat_map(|list| list.split(','));
    let mut folders = entries(root)
        .filter(|path| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with("dledger-"))
        })
        .chain(named.map(|folder| PathBuf::from(folder.trim())));
    // Only mini-MQ writes the file `queues`. If it exists, the store is already in use without DLedger.
    match folders
        .find(|folder| has_file(folder))
        .filter(|_| !root.join("queues").exists())
    {
        Some(folder) => Err(StartError::Setting(format!(
            "{} belongs to DLedger (enableDLegerCommitLog), whose log mini-MQ cannot read. Nothing was changed. Set another \
             storePathRootDir, and copy messages with `mqadmin topic consume` and `mqadmin topic produce`",
            folder.display()
        ))),
        None => Ok(()),
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Whether there is a file anywhere below the folder.
fn has_file(folder: &Path) -> bool {
    entries(folder).any(|path| path.is_file() || has_file(&path))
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
