//! Starts, restarts and stops the roles of a node.

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use minimq_broker::{BrokerConfig, LocalBrokers};
use minimq_common::config::{Config, Origin};
use minimq_namesrv::Ending;
use minimq_protocol::report::health::{DismissalCause, Impact, ProblemKind, ProblemList};
use tokio::sync::watch;

use super::options::Options;
use super::peers::NodeTopology;
use super::settings::{MIN_IN_SYNC, Settings};
use crate::defaults::DRAIN_TIMEOUT;
use crate::roles::broker::{self, Host};
use crate::roles::{filter_servers, proxy};

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that all ports are free, before any role starts or writes a file.
pub(super) fn check_ports(options: &Options, topology: &NodeTopology) -> Result<(), String> {
    let ports = topology.local_peer().ports();
    let broker_port = ports.broker(0);
    let uses_default_proxy_port =
        options.has_proxy() && options.setting("grpcServerPort").is_none();
    for (role, port, is_needed) in [
        (
            "name server",
            topology.local_peer().port,
            topology.is_in_first_set(),
        ),
        ("broker", broker_port, true),
        ("broker's VIP channel", broker_port - 2, true),
        ("replication", broker_port + 1, true),
        (
            "filter server",
            ports.filter_server(),
            options.filter_servers > 0,
        ),
        ("proxy", ports.proxy(), uses_default_proxy_port),
    ] {
        let address = SocketAddr::new(topology.listen, port);
        if is_needed && let Err(error) = TcpListener::bind(address) {
            return Err(format!(
                "cannot listen on {address} for the {role}: {error}. If no node runs here already, stop the program \
                 that has this port, or give all nodes other ports with --port"
            ));
        }
    }
    Ok(())
}

fn not_ready(reason: &str) -> ProblemList {
    let mut problems = ProblemList::default();
    problems.add(Impact::NotReady, ProblemKind::Server, Some(reason));
    problems
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Restart {
    NameServer,
    Broker,
}

/// A role is `None` if this node does not run it, or if its restart has failed.
pub(super) struct Roles<'s> {
    settings: &'s Settings<'s>,
    /// The broker's configuration at the node's start, from which the other roles' configurations are derived.
    broker_config: Arc<BrokerConfig>,
    pub(super) name_server: Option<minimq_namesrv::Running>,
    pub(super) broker: Option<minimq_broker::Running>,
    filter_server: Option<filter_servers::Running>,
    proxy: Option<proxy::Running>,
    /// Lets the proxy reach this node's broker without a socket.
    local_brokers: LocalBrokers,
    /// Whether the broker has lost contact with its set. `ReadinessMonitor` updates this.
    pub(super) is_cut_off: Cell<bool>,
    /// What keeps the node from being ready. The health endpoints of the broker and the name server report these
    /// problems too.
    pub(super) problems: watch::Sender<ProblemList>,
}

impl<'s> Roles<'s> {
    pub(super) async fn start(
        settings: &'s Settings<'s>,
        config: Config<BrokerConfig>,
    ) -> Result<Self, String> {
        let mut roles = Self {
            settings,
            broker_config: config.to_arc(),
            name_server: None,
            broker: None,
            filter_server: None,
            proxy: None,
            local_brokers: LocalBrokers::default(),
            is_cut_off: Cell::new(false),
            problems: watch::Sender::new(not_ready("the node is starting")),
        };
        match roles.start_all(config).await {
            Ok(()) => Ok(roles),
            Err(error) => {
                let _ = roles.stop().await;
                Err(error)
            }
        }
    }

    async fn start_all(&mut self, config: Config<BrokerConfig>) -> Result<(), String> {
        let settings = self.settings;
        let (topology, broker_config) = (&settings.topology, self.broker_config.clone());
        if topology.is_in_first_set() {
            self.start_name_server()?;
        }
        if settings.options.has_proxy() {
            let fall_back_to_free_port = false;
            self.proxy = Some(proxy::start(
                &settings.proxy_config(&broker_config),
                &self.local_brokers,
                fall_back_to_free_port,
            )?);
        }
        self.start_broker(config).await?;
        if settings.options.filter_servers > 0 {
            let ports = topology.local_peer().ports();
            let listen = (
                SocketAddr::new(topology.listen, ports.filter_server()),
                ports.filter_server_metrics(),
            );
            let broker = settings.local_broker_address();
            let filter_server_config = settings.filter_server_settings(&broker_config);
            let filter_server_config = filter_server_config
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str()));
            let started = filter_servers::start(
                listen,
                broker,
                settings.advertised_host(),
                filter_server_config,
            );
            self.filter_server = Some(started.map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    fn start_name_server(&mut self) -> Result<(), String> {
        let problems = self.problems.subscribe();
        self.name_server = Some(
            self.settings
                .start_name_server(&self.broker_config, problems)?,
        );
        Ok(())
    }

    async fn start_broker(&mut self, config: Config<BrokerConfig>) -> Result<(), String> {
        let host = Host {
            deployment: self.settings.deployment(&self.broker_config),
            problems: Some(self.problems.subscribe()),
            proxy: self.proxy.as_ref(),
            ..Host::default()
        };
        let started = broker::start(config, host, &self.local_brokers).await;
        let running = started.map_err(|error| format!("the broker does not start: {error}"))?;
        self.broker = Some(running);
        self.apply_min_in_sync_replicas();
        Ok(())
    }

    /// Sets the broker's `minInSyncReplicas` to the number of copies that the data folder records.
    /// Does nothing if the operator has set that key.
    pub(super) fn apply_min_in_sync_replicas(&self) {
        if let Some(running) = self
            .broker
            .as_ref()
            .filter(|running| running.broker.config.origin(MIN_IN_SYNC) == Origin::Default)
        {
            let copies = self.settings.folder.copies();
            running
                .broker
                .config
                .override_with(|broker_config| broker_config.store.min_in_sync_replicas = copies);
        }
    }

    /// While there is a cause, the proxy ends its clients' connections, so that they move to other nodes.
    pub(super) fn dismiss_clients(&self, cause: Option<DismissalCause>) {
        if let Some(proxy) = &self.proxy {
            proxy.dismiss_clients(cause);
        }
    }

    pub(super) async fn wait_for_filter_server(&self) {
        if let Some(filter_server) = &self.filter_server {
            let _ = tokio::time::timeout(REGISTRATION_TIMEOUT, filter_server.registered()).await;
        }
    }

    /// Waits until a role requests a restart. Fails if the name server has stopped and needs an operator.
    pub(super) async fn next_restart_request(&self) -> Result<Restart, String> {
        let name_server = async { Some(self.name_server.as_ref()?.ended().await) };
        let broker = async {
            // The broker requests a restart by cancelling this token.
            self.broker.as_ref()?.broker.start_again.cancelled().await;
            Some(())
        };
        tokio::select! {
            Some(ending) = name_server => match ending {
                // The name server has replaced its Raft log, and rejoins as a new member.
                Ending::Renewed(_) => Ok(Restart::NameServer),
                Ending::Failed(reason) => Err(reason),
            },
            Some(()) = broker => Ok(Restart::Broker),
        }
    }

    pub(super) async fn restart(&mut self, role: Restart) -> Result<(), String> {
        match role {
            Restart::NameServer => {
                self.stop_name_server().await;
                self.start_name_server()
            }
            Restart::Broker => {
                self.problems
                    .send_replace(not_ready("the node restarts its broker"));
                self.stop_broker().await?;
                // `mqadmin updateBrokerConfig` may have stored keys since the last start.
                self.start_broker(self.settings.load_broker_config()?).await
            }
        }
    }

    async fn stop_name_server(&mut self) {
        if let Some(name_server) = self.name_server.take() {
            name_server.stop(DRAIN_TIMEOUT).await;
        }
    }

    async fn stop_broker(&mut self) -> Result<(), String> {
        match self.broker.take() {
            Some(running) => broker::stop(running).await,
            None => Ok(()),
        }
    }

    /// Stops all roles. A master first hands its role over to a slave, which the name servers must elect, so this
    /// node's name server stops last. The filter server keeps serving until the handover is done.
    pub(super) async fn stop(mut self) -> Result<(), String> {
        self.problems
            .send_replace(not_ready("the node is stopping"));
        if let Some(proxy) = self.proxy.take() {
            proxy.drain_and_stop().await;
        }
        // The broker cancels its `stopping` token once the handover is done.
        let handover_done = self
            .broker
            .as_ref()
            .map(|running| running.broker.stopping.clone());
        let filter_server = self.filter_server.take();
        let stop_filter_server = async {
            if let Some(handover_done) = handover_done {
                handover_done.cancelled().await;
            }
            if let Some(filter_server) = filter_server {
                filter_server.stop(Duration::ZERO).await;
            }
        };
        let (stopped, ()) = tokio::join!(self.stop_broker(), stop_filter_server);
        self.stop_name_server().await;
        stopped
    }
}
