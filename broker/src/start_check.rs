//! `mqbroker -t`: checks the files, folders and addresses that a start needs. It writes nothing, and succeeds even while a
//! broker runs with the same configuration.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::Path;

use minimq_common::atomic_file::{self, AtomicFileError};
use minimq_common::config::Config;
use minimq_protocol::body::{
    ConsumerFilterTable, ConsumerOffsetWrapper, DelayOffsetWrapper, SubscriptionGroupWrapper,
    TopicConfigWrapper,
};
use rustix::fs::{Access, access};

use crate::access;
use crate::config::BrokerConfig;
use crate::ha;
use crate::start::{Listeners, StartError, identity};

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
    for folder in &folders {
        check_folder(folder)?;
    }
    check_tables(&root.join("config"))?;
    if let (true, false, Some(folder)) = (
        keys.broker.acl_enable,
        keys.acl_file.exists(),
        keys.acl_file.parent(),
    ) {
        check_folder(folder)?;
        tracing::warn!(
            "{} does not exist: the broker will create it without accounts, and accept only white-listed addresses",
            keys.acl_file.display()
        );
    }
    access::check_files(&keys)?;
    crate::server::tls(config).check()?;
    let listeners = Listeners::bind(&keys, 0)?;
    for addr in &listeners.addrs {
        // Binding a UDP port shows whether this machine has the address. It does not take the TCP port from a broker that starts
        // at this moment.
        match UdpSocket::bind(addr) {
            Err(error) if error.kind() != ErrorKind::AddrInUse => {
                return Err(StartError::Listen(minimq_remoting::cannot_listen(
                    addr, &error,
                )));
            }
            _ => {}
        }
    }
    let ha_port = ha::port::port_beside(&keys, listeners.port);
    identity(&keys, listeners.port, ha_port).await.map(drop)
}

/// Checks that the folder and its files can be written, or that a missing folder can be created.
fn check_folder(folder: &Path) -> Result<(), StartError> {
    let existing = folder.ancestors().find(|path| path.exists());
    let existing = existing.unwrap_or(Path::new("."));
    let cannot = |path: &Path, error: std::io::Error| {
        StartError::Setting(format!("cannot write {}: {error}", path.display()))
    };
    if !existing.is_dir() {
        return Err(cannot(existing, ErrorKind::NotADirectory.into()));
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| cannot(existing, error.into()))?;
    if existing != folder {
        return Ok(());
    }
    for entry in std::fs::read_dir(existing).map_err(|error| cannot(existing, error))? {
        let path = entry.map_err(|error| cannot(existing, error))?.path();
        if path.is_file() {
            access(&path, Access::WRITE_OK).map_err(|error| cannot(&path, error.into()))?;
        }
    }
    Ok(())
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
