//! Builds the configuration of a server for a test.

use std::fmt::Display;
use std::path::Path;
use std::process::Command;

use minimq_common::config::{Config, Section, Sources};

/// The environment that lets a broker run on a nearly full disk, for tests that cannot use [`Keys::broker`].
pub const ON_A_FULL_DISK: [(&str, &str); 1] = [("MINIMQ_DISKSPACEWARNINGLEVELRATIO", "100")];

/// A list of `key=value` settings, for a server in this process or in a child process. A later value of a key replaces
/// an earlier one.
#[derive(Debug, Clone)]
#[must_use]
pub struct Keys(Vec<String>);

impl Keys {
    fn on_loopback() -> Self {
        Self(Vec::new()).with(["bindAddress=127.0.0.1", "listenPort=0"])
    }

    /// Settings for a broker on a free loopback port, with small log files in `store`, and otherwise the defaults.
    pub fn default_broker(store: &Path) -> Self {
        Self::on_loopback()
            .with(["brokerIP1=127.0.0.1", "mappedFileSizeCommitLog=1048576"])
            .set("storePathRootDir", store.display())
    }

    /// Settings for a broker whose `store` is a temporary folder. It runs on a nearly full disk, and does not wait for
    /// syncs, which tests that run side by side would slow down.
    pub fn broker(store: &Path) -> Self {
        Self::default_broker(store).with([
            "diskSpaceWarningLevelRatio=100",
            "flushDiskType=ASYNC_FLUSH",
        ])
    }

    /// Serves metrics on a port that stays the same when the server restarts.
    pub fn with_metrics(self) -> Self {
        self.set("metricsExporterType", "PROM")
            .set("metricsPromExporterPort", crate::ports::free(1))
    }

    /// A name server on a free port of loopback, with its files in this folder.
    pub fn name_server(folder: &Path) -> Self {
        Self::on_loopback()
            .set("kvConfigPath", folder.join("kv.json").display())
            .set(
                "configStorePath",
                folder.join("namesrv.properties").display(),
            )
    }

    /// Settings for member `id` of the name server group at `addresses`, which elects the brokers' masters.
    pub fn electing_name_server(folder: &Path, id: usize, addresses: &[String]) -> Self {
        let peers = addresses.iter().enumerate();
        let peers: Vec<_> = peers.map(|(id, at)| format!("n{id}-{at}")).collect();
        let (host, port) = addresses[id].rsplit_once(':').expect("host:port");
        Self::name_server(folder)
            .set("bindAddress", host)
            .set("listenPort", port)
            .set("enableControllerInNamesrv", true)
            .set("controllerDLegerPeers", peers.join(";"))
            .set("controllerDLegerSelfId", format!("n{id}"))
            .set("controllerStorePath", folder.display())
    }

    /// A filter server on a free port of loopback, for the broker at this address.
    pub fn filter_server(broker: &str) -> Self {
        Self::on_loopback().set("connectWhichBroker", broker)
    }

    /// A proxy on a free port of loopback.
    pub fn proxy() -> Self {
        Self(Vec::new()).with(["bindAddress=127.0.0.1", "grpcServerPort=0"])
    }

    /// Sets one key.
    pub fn set(self, key: &str, value: impl Display) -> Self {
        self.with([format!("{key}={value}")])
    }

    /// Sets keys that are written as `key=value`.
    pub fn with(mut self, pairs: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.0
            .extend(pairs.into_iter().map(|pair| pair.as_ref().to_owned()));
        self
    }

    /// Converts the settings into input for the configuration loader.
    pub fn sources(&self) -> Sources {
        let mut sources = Sources::default();
        for pair in &self.0 {
            sources.set(pair).unwrap();
        }
        sources
    }

    /// Loads the configuration for a server in this process.
    pub fn config<T: Section>(&self) -> Config<T> {
        Config::load(&self.sources()).unwrap()
    }

    /// The command that runs the program at this path with these keys.
    pub fn command(&self, program: &str) -> Command {
        self.pass_to(Command::new(program))
    }

    /// Adds the settings to a server's command line, and removes any name server address inherited from the
    /// environment.
    pub fn pass_to(&self, mut command: Command) -> Command {
        command
            .env_remove("MINIMQ_NAMESRV_ADDR")
            .env_remove("NAMESRV_ADDR")
            .args(self.0.iter().flat_map(|pair| ["--set", pair]));
        command
    }
}
