//! Starts, restarts and stops the roles of a cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use minimq_broker::broker::Running;
use minimq_broker::{Broker, BrokerConfig};
use minimq_common::config::Config;
use minimq_remoting::address::own_ip;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{Addresses, ClusterBuilder, ClusterError, name_servers};
use crate::filter_servers;

/// How long a stopping cluster waits for requests in flight.
const DRAIN: Duration = Duration::from_secs(2);
/// How long a starting cluster waits for slaves to connect to their masters.
const SLAVES_CONNECT: Duration = Duration::from_secs(10);
/// The same if the masters have to be elected first.
const ELECTION: Duration = Duration::from_secs(30);

/// The running roles.
pub(super) struct Roles {
    /// The address that clients use.
    host: IpAddr,
    /// The address by which the roles reach each other.
    inside: IpAddr,
    name_servers: Vec<minimq_namesrv::Running>,
    /// Whether the name servers elect the masters.
    elects: bool,
    /// Masters and slaves; `None` for a broker whose restart failed.
    brokers: Vec<Option<Running>>,
    filter_servers: Vec<filter_servers::Running>,
}

impl Roles {
    /// The list of name servers for clients, with this host address.
    fn name_servers_at(&self, host: IpAddr) -> String {
        let ports = self
            .name_servers
            .iter()
            .map(|server| server.local_addr().port());
        let all: Vec<_> = ports
            .map(|port| SocketAddr::new(host, port).to_string())
            .collect();
        all.join(";")
    }

    /// Masters in the order of their names, then their slaves. `mqadmin electMaster` changes the roles permanently.
    fn in_order(&self) -> Vec<&Running> {
        let mut all: Vec<_> = self.brokers.iter().flatten().collect();
        all.sort_by_cached_key(|one| {
            let broker = &one.broker;
            (
                broker.config.get().broker.broker_id,
                broker.identity.name.clone(),
            )
        });
        all
    }

    /// Waits until this many masters have this many slaves in sync, so that the first sends are replicated.
    async fn wait_for_slaves(&self, masters: usize, slaves: usize) {
        let (begun, limit) = match self.elects {
            true => (Instant::now(), ELECTION),
            false => (Instant::now(), SLAVES_CONNECT),
        };
        let in_sync = |one: &Running| {
            let connected = one.broker.slaves.connected().into_iter();
            connected.filter(|(_, slave)| slave.in_sync).count()
        };
        let are_ready = || {
            let found = self.brokers.iter().flatten().filter(|one| is_master(one));
            found.filter(|one| in_sync(one) >= slaves).count() == masters
        };
        while !are_ready() && begun.elapsed() < limit {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let found: Vec<_> = self
            .in_order()
            .into_iter()
            .filter(|one| is_master(one))
            .collect();
        if found.len() < masters {
            tracing::warn!(
                "{} of {masters} masters are elected after {limit:?}; `mqadmin getSyncStateSet` shows which",
                found.len()
            );
        }
        for master in found.into_iter().filter(|one| in_sync(one) < slaves) {
            tracing::warn!(
                "the broker at {} has {} of {slaves} slaves after {limit:?}; `mqadmin haStatus` tells why",
                master.advertised(),
                in_sync(master)
            );
        }
    }

    pub(super) fn addresses(&self) -> Addresses {
        let brokers = self.in_order();
        let masters = brokers.iter().filter(|one| is_master(one)).count();
        let mut told = brokers.iter().map(|one| one.advertised().to_owned());
        let filter_servers = self.filter_servers.iter();
        let name_servers = self.name_servers.iter().map(|server| server.metrics_addr());
        let metrics = name_servers
            .chain(brokers.iter().map(|one| one.metrics_addr()))
            .chain(filter_servers.clone().map(|server| server.metrics_addr()));
        Addresses {
            name_server: self.name_servers_at(self.host),
            brokers: told.by_ref().take(masters).collect(),
            slaves: told.collect(),
            metrics: metrics
                .flatten()
                .map(|address| address.to_string())
                .collect(),
            filter_servers: filter_servers
                .map(|server| server.advertised().to_owned())
                .collect(),
        }
    }

    pub(super) async fn stop(self) {
        for filter_server in self.filter_servers {
            filter_server.stop(DRAIN).await;
        }
        // Slaves stop last, so that they copy everything that the masters store.
        let brokers = self.brokers.into_iter().flatten();
        let (mut first, mut last): (Vec<_>, Vec<_>) = brokers.partition(is_master);
        if self.elects {
            // Slaves stop first, because a remaining slave would be elected master.
            std::mem::swap(&mut first, &mut last);
        }
        for broker in first.into_iter().chain(last) {
            if let Err(error) = broker.stop().await {
                tracing::error!(%error, "a broker did not close cleanly");
            }
        }
        for name_server in self.name_servers {
            name_server.stop(DRAIN).await;
        }
    }
}

fn is_master(running: &Running) -> bool {
    !running.broker.config.get().is_slave()
}

impl ClusterBuilder {
    pub(super) async fn start_roles(&self, folder: &Path) -> Result<Roles, ClusterError> {
        let settings: Vec<_> = self.for_all().collect();
        let place = (self.host, self.ports);
        let name_servers = name_servers::start(self.name_servers, place, folder, &settings)?;
        let told = match self.host.is_unspecified() {
            true => own_ip(),
            false => self.host,
        };
        let mut roles = Roles {
            host: told,
            inside: super::inside(self.host),
            name_servers,
            elects: self.elects_masters(),
            brokers: Vec::new(),
            filter_servers: Vec::new(),
        };
        // All masters first: they have the same ports as without slaves.
        for index in 0..self.brokers * self.replicas {
            if let Err(error) = self.start_broker(folder, index, &mut roles).await {
                roles.stop().await;
                return Err(error);
            }
        }
        roles.wait_for_slaves(self.brokers, self.replicas - 1).await;
        Ok(roles)
    }

    /// Starts a broker and the filter servers beside it.
    async fn start_broker(
        &self,
        folder: &Path,
        index: usize,
        roles: &mut Roles,
    ) -> Result<(), ClusterError> {
        let metrics = self.ports.metrics(Some(index));
        let config = self.broker_config(folder, index, roles, metrics)?;
        let started = Broker::start(config, |_| {}).await;
        let running = started.map_err(|source| self.does_not_start(index, source))?;
        let broker = SocketAddr::new(roles.inside, running.local_addr().port());
        let host = running.advertised().rsplit_once(':');
        let host = host.map_or("", |(host, _)| host).to_owned();
        roles.brokers.push(Some(running));
        for _ in 0..self.filter_servers {
            let started = filter_servers::start(self.host, broker, &host, self.for_all());
            roles.filter_servers.push(started?);
        }
        Ok(())
    }

    fn does_not_start(&self, index: usize, source: minimq_broker::StartError) -> ClusterError {
        let name = broker_name(index % self.brokers);
        ClusterError::Broker { name, source }
    }

    fn broker_config(
        &self,
        folder: &Path,
        index: usize,
        roles: &Roles,
        metrics: u16,
    ) -> Result<Config<BrokerConfig>, ClusterError> {
        let (name, slave) = (broker_name(index % self.brokers), index / self.brokers);
        let (root, fixed) = match slave {
            0 => (folder.join(&name), Vec::new()),
            id => (
                folder.join(format!("{name}-slave-{id}")),
                match self.elects_masters() {
                    true => vec![("brokerId", id.to_string())],
                    false => vec![
                        ("brokerRole", "SLAVE".to_owned()),
                        ("brokerId", id.to_string()),
                    ],
                },
            ),
        };
        let role = if self.replicas > 1 {
            "SYNC_MASTER"
        } else {
            "ASYNC_MASTER"
        };
        let given = [
            ("brokerName", name),
            ("namesrvAddr", roles.name_servers_at(roles.inside)),
            ("bindAddress", self.host.to_string()),
            ("brokerIP1", roles.host.to_string()),
            ("listenPort", self.ports.broker(index).to_string()),
            ("storePathRootDir", root.display().to_string()),
            ("mappedFileSizeCommitLog", self.segment_size().to_string()),
            ("traceTopicEnable", "true".to_owned()),
            ("metricsPromExporterPort", metrics.to_string()),
            // A development machine's disk may be nearly full. So the cluster ignores the percentage in use, and only
            // requires a minimum of free space at its start.
            ("diskSpaceWarningLevelRatio", "100".to_owned()),
            ("diskSpaceCleanForciblyRatio", "100".to_owned()),
            ("brokerRole", role.to_owned()),
            ("enableControllerMode", self.elects_masters().to_string()),
        ];
        let config = self.load(&given, &fixed)?;
        config.store_in(root.join("config").join("broker.properties"));
        Ok(config)
    }

    /// Runs until the cluster is stopped or dropped. Restarts the brokers that need it: a master that hands over, or a
    /// slave whose log differs from its master's.
    pub(super) async fn keep(
        &self,
        folder: &Path,
        roles: &mut Roles,
        mut stopped: oneshot::Receiver<()>,
    ) {
        let mut wishes = JoinSet::new();
        let wish = |index: usize, running: &Running| {
            let wish = running.broker.start_again.clone();
            async move {
                wish.cancelled().await;
                index
            }
        };
        for (index, running) in roles.brokers.iter().flatten().enumerate() {
            wishes.spawn(wish(index, running));
        }
        loop {
            let index = tokio::select! {
                _ = &mut stopped => return,
                Some(Ok(index)) = wishes.join_next() => index,
            };
            match self.start_again(folder, index, roles).await {
                Ok(running) => {
                    wishes.spawn(wish(index, &running));
                    if let Some(place) = roles.brokers.get_mut(index) {
                        *place = Some(running);
                    }
                }
                Err(error) => {
                    tracing::error!("{error}. The cluster goes on without it; start it again")
                }
            }
        }
    }

    async fn start_again(
        &self,
        folder: &Path,
        index: usize,
        roles: &mut Roles,
    ) -> Result<Running, ClusterError> {
        let before = roles.brokers.get_mut(index).and_then(Option::take);
        let before = before.ok_or(ClusterError::Ended)?;
        // Clients and filter servers know its ports.
        let port = before.local_addr().port();
        let metrics = before.metrics_addr().map(|address| address.port());
        let metrics = metrics.unwrap_or(self.ports.metrics(Some(index)));
        let started = match before.stop().await {
            Ok(()) => {
                let config = self.broker_config(folder, index, roles, metrics)?;
                Broker::start_at(config, port, |_| {}).await
            }
            Err(error) => Err(error.into()),
        };
        started.map_err(|source| self.does_not_start(index, source))
    }
}

/// `broker-a`, `broker-b`, …, then by number.
fn broker_name(index: usize) -> String {
    match u8::try_from(index) {
        Ok(index @ 0..26) => format!("broker-{}", char::from(b'a' + index)),
        _ => format!("broker-{index}"),
    }
}
