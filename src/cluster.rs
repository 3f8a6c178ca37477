//! A whole cluster that runs in this process, on its own threads, for development and tests.

mod broker_keys;
mod catalog;
mod control;
mod roles;
mod slot;

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

pub(crate) use catalog::CatalogMode;
use control::RoleCommand;
pub use control::{Role, RoleError};
use minimq_common::config::{Invalid, Sources};
use tokio::sync::{mpsc, oneshot};

use crate::data::{Data, DataFolder, LOG_FILE_SIZE};
use crate::defaults::broker_name;
use crate::error::ClusterError;
use crate::key_values::Settings;
use crate::ports::Ports;
use crate::roles::{filter_servers, name_servers};
use crate::security::{self, Security};

/// The settings of a cluster. [`Cluster::builder`] creates them.
#[derive(Debug, Clone)]
pub struct ClusterBuilder {
    data: Data,
    host: IpAddr,
    ports: Ports,
    /// The number of broker sets.
    brokers: usize,
    /// The number of brokers in each set.
    replicas: usize,
    name_servers: usize,
    filter_servers: usize,
    has_proxy: bool,
    catalog: CatalogMode,
    /// Where the user's broker keys come from: a file, the environment, and calls of `set`.
    config_sources: Sources,
    /// The brokers' TLS and metrics keys, which `start` copies for every role.
    shared_settings: Settings,
    /// Derived by `start` from the brokers' keys and the data folder.
    name_server_setup: name_servers::Setup,
}

impl ClusterBuilder {
    /// Keeps the files here instead of in a temporary folder.
    #[must_use]
    pub fn data(mut self, data: Data) -> Self {
        self.data = data;
        self
    }

    /// Listens on this address instead of 127.0.0.1. With 0.0.0.0, the routes give clients this machine's network
    /// address, unless the broker key `brokerIP1` names another.
    #[must_use]
    pub fn host(mut self, host: IpAddr) -> Self {
        self.host = host;
        self
    }

    /// Listens on these ports instead of free ones.
    #[must_use]
    pub fn ports(mut self, ports: Ports) -> Self {
        self.ports = ports;
        self
    }

    /// Starts this many master brokers instead of one.
    #[must_use]
    pub fn brokers(mut self, brokers: usize) -> Self {
        self.brokers = brokers.max(1);
        self
    }

    /// Keeps this many copies of each broker's messages instead of one: the master's, and one for each slave. A send is
    /// answered when a slave has the message too, unless the broker key `brokerRole` is `ASYNC_MASTER`.
    #[must_use]
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.replicas = replicas.max(1);
        self
    }

    /// Starts this many name servers instead of one. If there are several, and the brokers have
    /// [replicas](Self::replicas), the name servers elect the masters and replace a lost master. Use three, so that a
    /// name server may be lost too.
    #[must_use]
    pub fn name_servers(mut self, name_servers: usize) -> Self {
        self.name_servers = name_servers.max(1);
        self
    }

    /// Gives the cluster a catalog, as `mqadmin cluster init` does: topics, groups, users, quotas and filters are then
    /// defined once for all brokers. A [data folder](Self::data) keeps its catalog, even if a later start does not ask
    /// for one.
    ///
    /// With access control, you must configure an account for the brokers, and the name servers check access too.
    #[must_use]
    pub fn catalog(self) -> Self {
        self.catalog_mode(CatalogMode::Required)
    }

    pub(crate) fn catalog_mode(mut self, mode: CatalogMode) -> Self {
        self.catalog = mode;
        self
    }

    fn elects_masters(&self) -> bool {
        self.name_servers > 1 && self.replicas > 1
    }

    /// Starts this many filter servers for each broker and slave instead of one, on free ports. Without the feature
    /// `filters` the default is none, and [`Self::start`] fails if you ask for one.
    #[must_use]
    pub fn filter_servers(mut self, filter_servers: usize) -> Self {
        self.filter_servers = filter_servers;
        self
    }

    /// Starts no proxy for the gRPC SDKs of RocketMQ 5.x.
    #[must_use]
    pub fn without_proxy(mut self) -> Self {
        self.has_proxy = false;
        self
    }

    /// Reads broker keys from this file.
    #[must_use]
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.config_sources = self.config_sources.with_file(Some(path.into()));
        self
    }

    /// Also reads broker keys from `MINIMQ_*` environment variables. Off by default, because an embedded cluster shares
    /// the environment with its host application.
    pub(crate) fn with_environment(mut self) -> Self {
        self.config_sources = self.config_sources.with_environment();
        self
    }

    /// Sets a broker key.
    #[must_use]
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.config_sources.set_key(key, value);
        self
    }

    /// Starts the cluster, and returns when it is ready for clients.
    ///
    /// # Errors
    /// If a setting is invalid, the data folder cannot be used, or a role does not start.
    pub async fn start(mut self) -> Result<Cluster, ClusterError> {
        let first_broker = self.first_broker_config()?;
        let mut security = Security::of(&first_broker);
        let folder = DataFolder::open(&self.data, &broker_name(0))?;
        self.prepare_catalog(&folder, &mut security)?;
        if !self.host.is_loopback() {
            self.name_server_setup.users = security
                .protect_name_servers(&first_broker.get())
                .map_err(|reason| {
                    ClusterError::NameServer(Invalid::new("--host", reason).into())
                })?;
        }
        if let Some(warning) = security.warning() {
            tracing::warn!("{warning}");
        }
        // The roles share all metrics keys except the port.
        self.shared_settings = security::explicit_settings(&first_broker, |key| {
            key.starts_with("metrics") && key != "metricsPromExporterPort"
        });
        self.shared_settings.extend(security.tls);
        self.name_server_setup.settings = self
            .settings_with(&security.name_server_settings)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let (started_tx, started_rx) = oneshot::channel();
        let (commands, commands_rx) = mpsc::unbounded_channel();
        let path = folder.path().to_owned();
        let thread = std::thread::Builder::new()
            .name("minimq".to_owned())
            .spawn(move || run(&self, &path, started_tx, commands_rx))
            .map_err(ClusterError::Threads)?;
        let addresses = started_rx.await.unwrap_or(Err(ClusterError::Ended));
        // Build the `Cluster` before checking for an error, so that after a failed start its `Drop` joins the thread
        // before the folder is removed.
        let mut cluster = Cluster {
            addresses: Addresses::default(),
            folder,
            commands: Some(commands),
            thread: Some(thread),
        };
        cluster.addresses = addresses?;
        Ok(cluster)
    }

    pub(crate) fn security(&self) -> Result<Security, ClusterError> {
        Ok(Security::of(&self.first_broker_config()?))
    }

    fn settings_with<'s>(
        &'s self,
        role_settings: &'s Settings,
    ) -> impl Iterator<Item = (&'s str, &'s str)> {
        self.shared_settings
            .iter()
            .chain(role_settings)
            .map(|(key, value)| (&**key, &**value))
    }

    fn commit_log_file_size(&self) -> u64 {
        match self.data {
            Data::Temporary => 16 << 20,
            Data::Folder(_) => LOG_FILE_SIZE,
        }
    }
}

#[derive(Debug, Default)]
struct Addresses {
    name_server: String,
    brokers: Vec<String>,
    slaves: Vec<String>,
    filter_servers: Vec<String>,
    proxy: Option<String>,
    metrics: Vec<String>,
}

/// The body of the cluster's thread. Sends the result of the start to `started_tx`, and returns the result of the stop.
fn run(
    builder: &ClusterBuilder,
    folder: &Path,
    started_tx: oneshot::Sender<Result<Addresses, ClusterError>>,
    commands: mpsc::UnboundedReceiver<RoleCommand>,
) -> Result<(), String> {
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("minimq")
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = started_tx.send(Err(ClusterError::Threads(error)));
            return Ok(());
        }
    };
    runtime.block_on(async {
        match builder.start_roles(folder).await {
            Err(error) => {
                let _ = started_tx.send(Err(error));
                Ok(())
            }
            Ok(mut roles) => {
                if started_tx.send(Ok(roles.addresses())).is_ok() {
                    builder.supervise(folder, &mut roles, commands).await;
                }
                roles.stop().await
            }
        }
    })
}

/// A running cluster. Dropping it stops the cluster and removes its temporary folder.
#[derive(Debug)]
pub struct Cluster {
    addresses: Addresses,
    folder: DataFolder,
    /// The cluster stops when this sender is dropped.
    commands: Option<mpsc::UnboundedSender<RoleCommand>>,
    thread: Option<JoinHandle<Result<(), String>>>,
}

impl Cluster {
    /// Returns a builder for one broker with free ports on 127.0.0.1 and a temporary folder.
    #[must_use]
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder {
            data: Data::Temporary,
            host: Ipv4Addr::LOCALHOST.into(),
            ports: Ports::Free,
            brokers: 1,
            replicas: 1,
            name_servers: 1,
            filter_servers: filter_servers::DEFAULT_COUNT.into(),
            has_proxy: cfg!(feature = "proxy"),
            catalog: CatalogMode::IfPresent,
            config_sources: Sources::default(),
            shared_settings: Vec::new(),
            name_server_setup: name_servers::Setup::default(),
        }
    }

    /// The address for clients: `host:port` of the name server, or of several, separated by `;`.
    #[must_use]
    pub fn name_server(&self) -> &str {
        &self.addresses.name_server
    }

    /// `host:port` of each broker that was a master when the cluster started.
    #[must_use]
    pub fn brokers(&self) -> &[String] {
        &self.addresses.brokers
    }

    /// `host:port` of each slave: the first slave of every master, in the order of the masters, then the second slave
    /// of every master, and so on.
    #[must_use]
    pub fn slaves(&self) -> &[String] {
        &self.addresses.slaves
    }

    /// `host:port` of each filter server: those of `broker-a`, `broker-b`, …, then those of their slaves.
    #[must_use]
    pub fn filter_servers(&self) -> &[String] {
        &self.addresses.filter_servers
    }

    /// `host:port` of the proxy, the endpoint for the gRPC SDKs of RocketMQ 5.x. The proxy takes a free port if its
    /// usual port is in use. `None` without the feature `proxy`, or if the proxy did not start; the log then says why.
    #[must_use]
    pub fn proxy(&self) -> Option<&str> {
        self.addresses.proxy.as_deref()
    }

    /// `host:port` of the metrics of the name server, each broker, each slave and each filter server, in this order;
    /// empty unless the broker key `metricsExporterType` is `PROM`.
    #[must_use]
    pub fn metrics(&self) -> &[String] {
        &self.addresses.metrics
    }

    /// The cluster's data folder.
    #[must_use]
    pub fn data(&self) -> &Path {
        self.folder.path()
    }

    /// Stops the cluster cleanly: finishes the requests in flight and flushes everything to disk.
    pub async fn stop(self) {
        // Any error has been logged.
        let _ = self.stop_checked().await;
    }

    pub(crate) async fn stop_checked(mut self) -> Result<(), String> {
        self.commands = None;
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        // Dropping `commands` ends the thread. Joining it must not block this runtime.
        match tokio::task::spawn_blocking(move || thread.join()).await {
            Ok(Ok(stopped)) => stopped,
            _ => Err("the cluster did not stop cleanly: its thread panicked".to_owned()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
