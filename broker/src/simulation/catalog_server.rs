//! Simulates the name servers' Raft leader in its role as server of the catalog (the cluster-wide metadata). It runs
//! the real catalog code behind a connection that can delay requests, and delay or drop answers. `Network::leader` is
//! this server, and a *node* is a machine of the simulated network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use minimq_namesrv::internal::LocalCatalogs;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::catalog::map::{Version, announces_catalog};
use minimq_remoting::CallError;
use minimq_remoting::internal::{CatalogClient, NameServers};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::network::{CLIENTS, NAME_SERVERS, Network};
use super::{Shared, now_ms};

pub(super) const ADDRESS: &str = "names:9876";
pub(super) const CLUSTER: &str = "DefaultCluster";
/// A request may take effect this long after its sender has given up.
pub(super) const MAX_DELAY_MS: i64 = 1_500;

#[derive(Default)]
pub(super) struct CatalogServer {
    pub(super) catalogs: Arc<LocalCatalogs>,
    /// The runtime that handles requests. It belongs to no broker, so a request survives the crash of its sender.
    pub(super) runtime: Option<Handle>,
    /// For each network node, the time until which it cannot reach the leader.
    pub(super) cut_off_until_ms: BTreeMap<usize, i64>,
    /// Until this time, calls are randomly delayed or lose their answers.
    pub(super) unreliable_until_ms: i64,
}

/// How the simulated network treats a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallFate {
    Answered,
    AnsweredLate,
    AnswerLost,
    /// The request arrives after its sender has timed out.
    ArrivesLate,
}

impl CatalogServer {
    /// Whether the cluster has a catalog. Finds out as a broker does, from the answer to `GET_BROKER_CLUSTER_INFO`.
    pub(super) fn has_catalog(&self) -> bool {
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let answer = Command::response_to(&request, response::SUCCESS);
        announces_catalog(&self.catalogs.announce(answer), CLUSTER)
    }

    fn choose_fate(&self) -> CallFate {
        match fastrand::u8(..8) {
            _ if now_ms() >= self.unreliable_until_ms => CallFate::Answered,
            0 => CallFate::AnsweredLate,
            1 => CallFate::AnswerLost,
            2 => CallFate::ArrivesLate,
            _ => CallFate::Answered,
        }
    }
}

impl Network {
    pub(super) fn reaches_leader(&self, node: usize) -> bool {
        let until_ms = self.leader.cut_off_until_ms.get(&node);
        self.reaches(node, NAME_SERVERS) && until_ms.is_none_or(|until_ms| *until_ms <= now_ms())
    }
}

/// Sends a request from network node `node` to the leader, with a randomly chosen `CallFate`.
async fn call(
    network: Shared<Network>,
    node: usize,
    request: Command,
) -> Result<Command, CallError> {
    if !network.get().reaches_leader(node) {
        return Err(CallError::Connect {
            addr: ADDRESS.into(),
            reason: "it is away".into(),
        });
    }
    let code = request.code;
    let fate = network.get().leader.choose_fate();
    let delay = Duration::from_millis(fastrand::u64(..MAX_DELAY_MS as u64));
    let timeout_error = CallError::Timeout {
        peer: ADDRESS.into(),
        code,
        timeout: delay,
    };
    let catalogs = network.get().leader.catalogs.clone();
    let runtime = network.get().leader.runtime.clone().unwrap();
    let task_catalogs = catalogs.clone();
    let server_task = runtime.spawn(async move {
        if fate == CallFate::ArrivesLate {
            sleep(delay).await;
        }
        task_catalogs.answer(&request).await
    });
    if fate == CallFate::ArrivesLate {
        return Err(timeout_error);
    }
    let answer = server_task.await.ok();
    if fate == CallFate::AnsweredLate {
        sleep(delay).await;
    }
    let network = network.get();
    // The answer is also lost if the node was cut off meanwhile, or if a fault replaced the name servers' state.
    let is_connected =
        network.reaches_leader(node) && Arc::ptr_eq(&catalogs, &network.leader.catalogs);
    answer
        .filter(|_| is_connected && fate != CallFate::AnswerLost)
        .ok_or(timeout_error)
}

/// Connects a catalog client on `node` to the simulated leader.
pub(super) struct LeaderTransport {
    pub(super) network: Shared<Network>,
    pub(super) node: usize,
}

impl NameServers for LeaderTransport {
    fn addresses(&self) -> Vec<String> {
        vec![ADDRESS.to_owned()]
    }

    fn call<'a>(
        &'a self,
        _: &'a str,
        request: Command,
        _: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(call(self.network.clone(), self.node, request))
    }
}

/// A catalog client that connects from the clients' node, as `mqadmin` would.
pub(super) fn admin_catalog_client(network: &Shared<Network>) -> CatalogClient {
    CatalogClient::new(
        Arc::new(LeaderTransport {
            network: network.clone(),
            node: CLIENTS,
        }),
        CLUSTER,
    )
}

/// Publishes a catalog without entries, which broker sets with empty stores join automatically.
pub(super) async fn publish_empty(network: &Shared<Network>) {
    let catalog = admin_catalog_client(network);
    let version = Version::new("empty".to_owned(), 1);
    let draft = catalog.stage(version, None, Vec::new()).await.unwrap();
    catalog.publish(draft).await.unwrap();
}
