//! Configures, starts and stops a broker in this process.

use std::net::SocketAddr;

use minimq_broker::{Broker, BrokerConfig, Environment, LocalBrokers, Running, StartError};
use minimq_common::config::Config;
use minimq_protocol::report::health::{Deployment, ProblemList};
use tokio::sync::watch;

use super::proxy;
use crate::key_values::{Settings, setting};

/// What all programs preset, each with its own values.
pub(crate) struct Presets<'a> {
    pub(crate) set: &'a str,
    pub(crate) advertised_host: String,
    pub(crate) proxy_port: u16,
    pub(crate) metrics_port: u16,
    pub(crate) log_file_size: u64,
    pub(crate) archive: Option<std::path::PathBuf>,
}

impl Presets<'_> {
    pub(crate) fn settings(self) -> Settings {
        let mut settings = vec![
            setting("brokerName", self.set),
            setting("brokerIP1", self.advertised_host),
            setting("grpcServerPort", self.proxy_port),
            setting("metricsPromExporterPort", self.metrics_port),
            setting("mappedFileSizeCommitLog", self.log_file_size),
            setting("traceTopicEnable", true),
            setting("autoDeleteUnusedStats", true),
            setting("logLevel", "warn"),
        ];
        settings.extend(
            self.archive
                .map(|folder| setting("archiveLocation", folder.display())),
        );
        settings
    }
}

/// The keys that say where a broker listens, stores and registers.
pub(crate) fn placement(
    listen: SocketAddr,
    store: &std::path::Path,
    name_servers: &str,
) -> Settings {
    vec![
        setting("bindAddress", listen.ip()),
        setting("listenPort", listen.port()),
        setting("storePathRootDir", store.display()),
        setting("namesrvAddr", name_servers),
    ]
}

/// What a broker learns of the process in which it runs.
#[derive(Default)]
pub(crate) struct Host<'a> {
    /// The port before a restart, which the broker takes again if its settings ask for any free port.
    pub(crate) previous_port: u16,
    /// The peers of a node. The default tells tools that `minimq` hosts the broker.
    pub(crate) deployment: Deployment,
    /// The broker's health includes the problems of its node, and those of that node's proxy.
    pub(crate) problems: Option<watch::Receiver<ProblemList>>,
    pub(crate) proxy: Option<&'a proxy::Running>,
}

/// Starts a broker, and lets the proxy reach it through `local`.
pub(crate) async fn start(
    config: Config<BrokerConfig>,
    host: Host<'_>,
    local: &LocalBrokers,
) -> Result<Running, StartError> {
    let mut environment = Environment::default();
    environment.preferred_port = host.previous_port;
    environment.node_problems = host.problems;
    let running = Broker::start_in(config, environment, |_recovery_progress| {}).await?;
    running.watch_proxy(host.proxy.map(proxy::Running::monitored));
    running.declare_deployment(host.deployment);
    local.add(&running);
    Ok(running)
}

pub(crate) async fn stop(broker: Running) -> Result<(), String> {
    let stopped = broker.stop().await;
    stopped.map_err(|error| format!("the store did not close cleanly: {error}"))
}
