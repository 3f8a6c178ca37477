//! Name servers and brokers in the test's process, which can be stopped one by one.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use minimq_common::temporary::TemporaryFolder;
use minimq_namesrv::Running;
use minimq_testkit::{Keys, ports};

use crate::local::{LocalBroker, name_server};

/// An in-process test cluster. All its files are in one temporary folder.
pub struct LocalCluster {
    brokers: BTreeMap<String, LocalBroker>,
    name_servers: Vec<Running>,
    folder: TemporaryFolder,
}

impl LocalCluster {
    /// Starts the given number of name servers, and no broker.
    pub fn start(name_servers: usize) -> Self {
        let folder = TemporaryFolder::new().unwrap();
        let start = |_| start_name_server(folder.path(), ports::free(1));
        Self {
            brokers: BTreeMap::new(),
            name_servers: (0..name_servers).map(start).collect(),
            folder,
        }
    }

    /// The cluster's temporary folder, which has a subfolder for each server.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The addresses of the name servers.
    pub fn name_servers(&self) -> Vec<String> {
        self.name_servers
            .iter()
            .map(|server| server.local_addr().to_string())
            .collect()
    }

    /// Stops the name server with this index.
    pub async fn stop_name_server(&self, index: usize) {
        self.name_servers[index].stop(Duration::ZERO).await;
    }

    /// Restarts a stopped name server on its old port. It starts without broker registrations.
    pub fn start_name_server(&mut self, index: usize) {
        let port = self.name_servers[index].local_addr().port();
        self.name_servers[index] = start_name_server(self.folder(), port);
    }

    /// Settings for a broker of this cluster. `name` is its `brokerName` and its folder's name, and `host` its
    /// advertised address.
    pub fn broker_keys(&self, name: &str, host: &str) -> Keys {
        Keys::broker(&self.folder().join(name))
            .set("brokerName", name)
            .set("brokerIP1", host)
            .set("brokerIP2", host)
            .set("listenPort", ports::for_broker())
            .set("namesrvAddr", self.name_servers().join(";"))
    }

    /// Starts a broker under `name`, replacing any earlier broker of that name.
    pub async fn start_broker(&mut self, name: &str, keys: Keys) -> &LocalBroker {
        self.brokers
            .insert(name.to_owned(), LocalBroker::start(keys).await);
        &self.brokers[name]
    }

    /// Stops a broker, if it runs.
    pub async fn stop_broker(&mut self, name: &str) {
        if let Some(mut broker) = self.brokers.remove(name) {
            broker.stop().await;
        }
    }

    /// The running brokers.
    pub fn brokers(&self) -> impl Iterator<Item = &LocalBroker> {
        self.brokers.values()
    }
}

fn start_name_server(folder: &Path, port: u16) -> Running {
    name_server(&Keys::name_server(&folder.join(format!("names-{port}"))).set("listenPort", port))
}
