//! Starts and stops all roles of an embedded cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_broker::{BrokerConfig, LocalBrokers, Running, StoreAccess};
use minimq_remoting::LocalServer;

use super::broker_keys::BrokerPlan;
use super::catalog::wait_for_catch_up;
use super::slot::Slot;
use super::{Addresses, ClusterBuilder};
use crate::defaults::{DRAIN_TIMEOUT, broker_name};
use crate::error::ClusterError;
use crate::key_values::Settings;
use crate::ports::internal_ip;
use crate::roles::broker::{self, Host};
use crate::roles::{filter_servers, name_servers, proxy};
use crate::security;

const SLAVE_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Roles {
    /// The address that clients use.
    host: IpAddr,
    /// The address by which the roles reach each other.
    internal_ip: IpAddr,
    pub(super) name_servers: Vec<Slot<minimq_namesrv::Running>>,
    /// While these guards live, clients in this process, such as the web console, can reach the name servers even if
    /// the advertised addresses are unreachable from this machine.
    name_server_redirects: Vec<Arc<LocalServer>>,
    uses_elections: bool,
    pub(super) brokers: Vec<Slot<Running>>,
    /// Lets the proxy reach the brokers through in-memory pipes.
    local_brokers: LocalBrokers,
    /// The host by which clients reach each broker.
    broker_hosts: Vec<String>,
    /// For each broker, the settings of its filter servers.
    filter_settings: Vec<Settings>,
    /// The indexes in `brokers` of the masters when the cluster started, in the order of their names.
    pub(super) masters: Vec<usize>,
    /// The indexes in `brokers` of the slaves: the first slave of each master, then the second of each, and so on.
    pub(super) slaves: Vec<usize>,
    /// The filter servers, grouped in the order of `brokers`.
    pub(super) filter_servers: Vec<Slot<filter_servers::Running>>,
    pub(super) proxy: Option<Slot<proxy::Running>>,
}

impl Roles {
    pub(super) fn running_brokers(&self) -> impl Iterator<Item = &Running> {
        self.brokers.iter().filter_map(Slot::running)
    }

    fn name_servers_at(&self, host: IpAddr) -> String {
        let ports = self.name_servers.iter().map(|slot| slot.address().port());
        let all: Vec<_> = ports
            .map(|port| SocketAddr::new(host, port).to_string())
            .collect();
        all.join(";")
    }

    /// Redirects the clients in this process from each name server's advertised address to its listen address.
    fn redirect_local_clients(&mut self) {
        let has_access_control = self
            .running_brokers()
            .any(|running| running.broker.access.is_some());
        for slot in &self.name_servers {
            let advertised = SocketAddr::new(self.host, slot.address().port()).to_string();
            self.name_server_redirects.push(LocalServer::register(
                slot.address(),
                has_access_control.then_some(self.host),
                move |address| address == advertised,
            ));
        }
    }

    /// Fills `masters` and `slaves`. The masters need not be the brokers that started first, because a master chosen
    /// with `mqadmin electMaster` stays master after a restart.
    fn record_masters(&mut self) {
        let mut all: Vec<_> = self.running_brokers().enumerate().collect();
        all.sort_by_cached_key(|(_, running)| {
            let broker = &running.broker;
            (
                broker.config.get().broker.broker_id,
                broker.identity.name.clone(),
            )
        });
        let indexes = |select_masters: bool| {
            let found = all
                .iter()
                .filter(|(_, running)| is_master(running) == select_masters);
            found.map(|(index, _)| *index).collect()
        };
        (self.masters, self.slaves) = (indexes(true), indexes(false));
    }

    /// Waits until there are `masters` masters, each with `slaves` slaves in sync, so that the first sends are
    /// replicated. A timeout only causes a warning.
    async fn wait_for_slaves(&self, masters: usize, slaves: usize) {
        let started = Instant::now();
        let limit = match self.uses_elections {
            true => ELECTION_TIMEOUT,
            false => SLAVE_CONNECT_TIMEOUT,
        };
        let in_sync_count = |running: &Running| {
            let connected = running.broker.slaves.connected().into_iter();
            connected.filter(|(_, slave)| slave.in_sync).count()
        };
        let are_ready = || {
            let running_masters = self.running_brokers().filter(|running| is_master(running));
            running_masters
                .filter(|running| in_sync_count(running) >= slaves)
                .count()
                == masters
        };
        while !are_ready() && started.elapsed() < limit {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let running_masters: Vec<_> = self
            .running_brokers()
            .filter(|running| is_master(running))
            .collect();
        if running_masters.len() < masters {
            tracing::warn!(
                "{} of {masters} masters are elected after {limit:?}; `mqadmin broker elections` shows which",
                running_masters.len()
            );
        }
        for master in running_masters
            .into_iter()
            .filter(|running| in_sync_count(running) < slaves)
        {
            tracing::warn!(
                "the broker at {} has {} of {slaves} slaves after {limit:?}; `mqadmin broker replicas` tells why",
                master.advertised(),
                in_sync_count(master)
            );
        }
    }

    pub(super) fn addresses(&self) -> Addresses {
        let advertised = |indexes: &[usize]| {
            let found = indexes.iter().filter_map(|at| self.brokers[*at].running());
            found
                .map(|running| running.advertised().to_owned())
                .collect()
        };
        let brokers = self.masters.iter().chain(&self.slaves);
        let metrics = (self.name_servers.iter().map(Slot::metrics_address))
            .chain(brokers.map(|at| self.brokers[*at].metrics_address()))
            .chain(self.filter_servers.iter().map(Slot::metrics_address));
        let filter_servers = self.filter_servers.iter().filter_map(Slot::running);
        Addresses {
            name_server: self.name_servers_at(self.host),
            brokers: advertised(&self.masters),
            slaves: advertised(&self.slaves),
            proxy: (self.proxy.as_ref())
                .map(|slot| SocketAddr::new(self.host, slot.address().port()).to_string()),
            metrics: metrics
                .flatten()
                .map(|address| address.to_string())
                .collect(),
            filter_servers: filter_servers
                .map(|server| server.advertised().to_owned())
                .collect(),
        }
    }

    /// Fails if a broker's store did not close cleanly.
    pub(super) async fn stop(self) -> Result<(), String> {
        if let Some(proxy) = self.proxy.and_then(Slot::into_running) {
            proxy.stop().await;
        }
        let filter_servers = self.filter_servers.into_iter();
        for filter_server in filter_servers.filter_map(Slot::into_running) {
            filter_server.stop(DRAIN_TIMEOUT).await;
        }
        // With fixed masters, slaves stop last, so that they copy everything that the masters store.
        let brokers = self.brokers.into_iter().filter_map(Slot::into_running);
        let (mut first, mut last): (Vec<_>, Vec<_>) = brokers.partition(is_master);
        if self.uses_elections {
            // With elections, slaves stop first, because a remaining slave would be elected master.
            std::mem::swap(&mut first, &mut last);
        }
        let mut stopped = Ok(());
        for broker in first.into_iter().chain(last) {
            if let Err(error) = broker::stop(broker).await {
                tracing::error!(%error, "a broker did not close cleanly");
                stopped = Err(error);
            }
        }
        for name_server in self.name_servers.into_iter().filter_map(Slot::into_running) {
            name_server.stop(DRAIN_TIMEOUT).await;
        }
        stopped
    }
}

fn is_master(running: &Running) -> bool {
    !running.broker.config.get().is_slave()
}

impl ClusterBuilder {
    /// Fails if any role but the proxy does not start.
    pub(super) async fn start_roles(&self, folder: &Path) -> Result<Roles, ClusterError> {
        let listen = (self.host, self.ports);
        let name_servers =
            name_servers::start(self.name_servers, listen, folder, &self.name_server_setup)?;
        let slot = |running: minimq_namesrv::Running| {
            let addresses = (running.local_addr(), running.metrics_addr());
            Slot::new(running, addresses)
        };
        let mut roles = Roles {
            host: self.advertised_host(),
            internal_ip: internal_ip(self.host),
            name_servers: name_servers.into_iter().map(slot).collect(),
            name_server_redirects: Vec::new(),
            uses_elections: self.elects_masters(),
            brokers: Vec::new(),
            local_brokers: LocalBrokers::default(),
            broker_hosts: Vec::new(),
            filter_settings: Vec::new(),
            masters: Vec::new(),
            slaves: Vec::new(),
            filter_servers: Vec::new(),
            proxy: None,
        };
        // The lowest indexes are the masters, so their ports do not depend on the number of slaves.
        for index in 0..self.brokers * self.replicas {
            if let Err(error) = self.add_broker(folder, index, &mut roles).await {
                let _ = roles.stop().await;
                return Err(error);
            }
        }
        roles.wait_for_slaves(self.brokers, self.replicas - 1).await;
        roles.record_masters();
        roles.redirect_local_clients();
        wait_for_catch_up(roles.running_brokers()).await;
        let masters = Vec::from_iter(roles.running_brokers().filter(|running| is_master(running)));
        let name_servers = roles.name_servers_at(roles.internal_ip);
        if let Err(error) = self.set_up_catalog(&name_servers, &masters).await {
            let _ = roles.stop().await;
            return Err(error);
        }
        match self
            .has_proxy
            .then(|| self.start_proxy(folder, &roles, None))
        {
            Some(Ok(running)) => {
                let (address, metrics_address) = (running.local_addr(), None);
                roles.proxy = Some(Slot::new(running, (address, metrics_address)));
            }
            Some(Err(why)) => tracing::warn!("{why}. The cluster goes on without it"),
            None => {}
        }
        Ok(roles)
    }

    /// Starts the proxy with the configuration of the first broker. `port` is its previous port on a restart, and
    /// `None` at the first start.
    pub(super) fn start_proxy(
        &self,
        folder: &Path,
        roles: &Roles,
        port: Option<u16>,
    ) -> Result<proxy::Running, String> {
        let plan = BrokerPlan {
            name_servers: roles.name_servers_at(roles.internal_ip),
            ..BrokerPlan::first(folder)
        };
        let config = self
            .broker_config(&plan, StoreAccess::Read)
            .map_err(|error| error.to_string())?;
        let mut broker_config = BrokerConfig::clone(&config.get());
        broker_config.grpc.port = port.unwrap_or(broker_config.grpc.port);
        // Only at its first start may the proxy move to a free port if its own is in use.
        proxy::start(&broker_config, &roles.local_brokers, port.is_none())
    }

    async fn add_broker(
        &self,
        folder: &Path,
        index: usize,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let no_previous_port = 0;
        let ports = (no_previous_port, self.ports.metrics(Some(index)));
        let running = self.start_broker(folder, index, roles, ports).await?;
        let addresses = (running.local_addr(), running.metrics_addr());
        let host = running.advertised().rsplit_once(':');
        let host = host.map_or("", |(host, _)| host).to_owned();
        roles.filter_settings.push(security::filter_server_settings(
            &running.broker.config.get(),
        ));
        roles.brokers.push(Slot::new(running, addresses));
        roles.broker_hosts.push(host);
        for _ in 0..self.filter_servers {
            // Any free ports, for clients and for metrics.
            let running = self.start_filter_server(index, roles, (0, 0))?;
            let addresses = (running.local_addr(), running.metrics_addr());
            roles.filter_servers.push(Slot::new(running, addresses));
        }
        Ok(())
    }

    /// `port` is the broker's previous port, or 0. It is used only if the broker's settings ask for any free port.
    pub(super) async fn start_broker(
        &self,
        folder: &Path,
        index: usize,
        roles: &Roles,
        (port, metrics_port): (u16, u16),
    ) -> Result<Running, ClusterError> {
        let plan = BrokerPlan {
            folder,
            index,
            name_servers: roles.name_servers_at(roles.internal_ip),
            metrics_port,
        };
        let config = self.broker_config(&plan, StoreAccess::Write)?;
        for warning in config.warnings() {
            let is_logged = |other: &Running| other.broker.config.warnings().contains(warning);
            if !roles.running_brokers().any(is_logged) {
                tracing::warn!("{warning}");
            }
        }
        let host = Host {
            previous_port: port,
            ..Host::default()
        };
        let started = broker::start(config, host, &roles.local_brokers).await;
        started.map_err(|source| self.broker_start_error(index, source))
    }

    pub(super) fn start_filter_server(
        &self,
        broker: usize,
        roles: &Roles,
        (port, metrics_port): (u16, u16),
    ) -> Result<filter_servers::Running, ClusterError> {
        let listen = (SocketAddr::new(self.host, port), metrics_port);
        let broker_address =
            SocketAddr::new(roles.internal_ip, roles.brokers[broker].address().port());
        filter_servers::start(
            listen,
            broker_address,
            &roles.broker_hosts[broker],
            self.settings_with(&roles.filter_settings[broker]),
        )
    }

    pub(super) fn broker_start_error(
        &self,
        index: usize,
        source: minimq_broker::StartError,
    ) -> ClusterError {
        let name = broker_name(index % self.brokers);
        ClusterError::Broker { name, source }
    }
}
