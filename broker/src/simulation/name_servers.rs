//! The three real name servers of a run, which agree through Raft, and what an operator asks of them. If the run has
//! a single set that elects its master, each name server shares the machine of one of that set's brokers. Otherwise the
//! name servers have their own machines.

mod server;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use minimq_namesrv::consensus::state::BrokerSet;
use minimq_protocol::Command;
use minimq_protocol::catalog::map::Version;
use minimq_protocol::code::request;
use minimq_protocol::header::ElectMemberRequest;
use minimq_remoting::{CallError, CatalogClient, Client, NameServers};
use minimq_store::io::SimulatedDisk;
pub(super) use server::NameServer;
use tokio::runtime::Handle;

use super::network::{CLIENTS, NAME_SERVERS, Network, client_at};
use super::{Shared, log_event};

const CLUSTER: &str = "DefaultCluster";
const TIMEOUT: Duration = Duration::from_secs(3);
/// How often in one tick the network delivers the name servers' messages, each of which may cause new ones.
const MAX_EXCHANGES_PER_TICK: usize = 16;

fn address_of(endpoint: usize) -> String {
    format!("names:{endpoint}")
}

pub(super) fn addresses() -> Vec<String> {
    NAME_SERVERS.map(address_of).collect()
}

#[derive(Clone)]
pub(super) struct NameServerGroup {
    pub(super) servers: Vec<Shared<NameServer>>,
    network: Shared<Network>,
    operator: OperatorClient,
    /// Runs the operator's requests.
    runtime: Handle,
    /// The newest state of each set that any name server has applied.
    committed: Shared<BTreeMap<String, BrokerSet>>,
    /// The last leader that was logged.
    leader: Shared<Option<usize>>,
}

impl NameServerGroup {
    /// The name servers are not started yet. The operator uses the current runtime.
    pub(super) fn new(network: &Shared<Network>) -> Self {
        let server = |endpoint| Shared::new(NameServer::new(endpoint, network.clone()));
        Self {
            servers: NAME_SERVERS.map(server).collect(),
            network: network.clone(),
            operator: OperatorClient(client_at(CLIENTS, network)),
            runtime: Handle::current(),
            committed: Shared::new(BTreeMap::new()),
            leader: Shared::new(None),
        }
    }

    fn for_each(&self, action: impl Fn(&mut NameServer)) {
        self.servers
            .iter()
            .for_each(|server| action(&mut server.get()));
    }

    pub(super) fn start_all(&self) {
        self.for_each(NameServer::start);
    }

    /// Lets time pass, and then lets the name servers exchange messages until they have nothing more to say.
    pub(super) fn tick(&self, tick: Duration) {
        self.for_each(|server| server.advance(tick));
        self.network.get().disturb_if_unreliable();
        for _ in 0..MAX_EXCHANGES_PER_TICK {
            let active = self.network.get().deliver();
            if active.is_empty() {
                break;
            }
            for (endpoint, server) in NAME_SERVERS.zip(&self.servers) {
                if active.contains(&endpoint) {
                    server.get().run_until_idle();
                }
            }
        }
        self.observe();
    }

    /// Logs what has changed, and checks that the name servers agree.
    fn observe(&self) {
        let (network, mut committed) = (self.network.get(), self.committed.get());
        let leader = network.leader();
        if std::mem::replace(&mut *self.leader.get(), leader) != leader {
            log_event(format_args!("the name servers' leader is {leader:?}"));
        }
        for running in network.name_servers.values() {
            for (name, set) in running.server.applied_sets().iter() {
                let known = committed.entry(name.to_owned()).or_default();
                if (set.epoch, set.version) == (known.epoch, known.version) {
                    assert_eq!(
                        (set.master, &set.in_sync),
                        (known.master, &known.in_sync),
                        "the name servers disagree about {name}"
                    );
                } else if (set.epoch, set.version) > (known.epoch, known.version) {
                    log_event(format_args!(
                        "{name}: in epoch {}, {:?} is master of {:?}",
                        set.epoch, set.master, set.in_sync
                    ));
                    known.clone_from(set);
                }
            }
        }
    }

    pub(super) fn committed(&self, set: &str) -> BrokerSet {
        self.committed.get().get(set).cloned().unwrap_or_default()
    }

    /// Called when a majority of the name servers has lost committed changes.
    pub(super) fn forget_committed(&self) {
        self.committed.get().clear();
    }

    pub(super) fn back_up(&self) -> Vec<SimulatedDisk> {
        Vec::from_iter(self.servers.iter().map(|server| server.get().snapshot()))
    }

    /// Restarts all name servers with the disks of a backup, or with empty ones.
    pub(super) fn restore(&self, backup: Option<Vec<SimulatedDisk>>) {
        self.for_each(NameServer::wipe);
        for (server, disk) in self.servers.iter().zip(backup.into_iter().flatten()) {
            server.get().restore(disk);
        }
        self.forget_committed();
        self.start_all();
    }

    /// Sends the request of `mqadmin broker elect` to each name server. Only the leader accepts it.
    pub(super) fn request_election(&self, request: &ElectMemberRequest<'_>) {
        let request = Command::request_with(request::ELECT_MASTER, request);
        let client = self.operator.0.clone();
        self.runtime.spawn(async move {
            let addresses = addresses();
            join_all(
                addresses
                    .iter()
                    .map(|address| client.call(address, request.clone(), TIMEOUT)),
            )
            .await
        });
    }

    /// The catalog as `mqadmin` reaches it.
    pub(super) fn catalog(&self) -> CatalogClient {
        CatalogClient::new(Arc::new(self.operator.clone()), CLUSTER)
    }

    /// Publishes a catalog without entries, which broker sets with empty stores join automatically.
    pub(super) fn publish_empty_catalog(&self) -> impl Future<Output = ()> + use<> {
        let catalog = self.catalog();
        async move {
            let version = Version::new("empty".to_owned(), 1);
            let (replaces, entries) = (None, Vec::new());
            let draft = catalog.stage(version, replaces, entries).await.unwrap();
            catalog.publish(draft).await.unwrap();
        }
    }
}

#[derive(Clone)]
struct OperatorClient(Client);

impl NameServers for OperatorClient {
    fn addresses(&self) -> Vec<String> {
        addresses()
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(self.0.call(address, request, timeout))
    }
}
