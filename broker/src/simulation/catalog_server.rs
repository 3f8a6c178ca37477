//! The leader of the name servers with the real map of catalogs, and the unreliable way to it.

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
    /// Not that of a broker, so that a request outlives its sender.
    pub(super) runtime: Option<Handle>,
    /// Until when each node finds no leader.
    pub(super) cut_off_until_ms: BTreeMap<usize, i64>,
    /// Until then, requests and answers are late or lost.
    pub(super) unreliable_until_ms: i64,
}

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Answered,
    AnsweredLate,
    AnswerLost,
    /// The request arrives when its sender has given up.
    ArrivesLate,
}

impl CatalogServer {
    pub(super) fn has_catalog(&self) -> bool {
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let answer = Command::response_to(&request, response::SUCCESS);
        announces_catalog(&self.catalogs.announce(answer), CLUSTER)
    }

    fn choose_fate(&self) -> Fate {
        match fastrand::u8(..8) {
            _ if now_ms() >= self.unreliable_until_ms => Fate::Answered,
            0 => Fate::AnsweredLate,
            1 => Fate::AnswerLost,
            2 => Fate::ArrivesLate,
            _ => Fate::Answered,
        }
    }
}

impl Network {
    pub(super) fn reaches_leader(&self, node: usize) -> bool {
        let until_ms = self.leader.cut_off_until_ms.get(&node);
        self.reaches(node, NAME_SERVERS) && until_ms.is_none_or(|until_ms| *until_ms <= now_ms())
    }
}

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
    let lost = CallError::Timeout {
        peer: ADDRESS.into(),
        code,
        timeout: delay,
    };
    let catalogs = network.get().leader.catalogs.clone();
    let runtime = network.get().leader.runtime.clone().unwrap();
    let asked = catalogs.clone();
    let answering = runtime.spawn(async move {
        if fate == Fate::ArrivesLate {
            sleep(delay).await;
        }
        asked.answer(&request).await
    });
    if fate == Fate::ArrivesLate {
        return Err(lost);
    }
    let answer = answering.await.ok();
    if fate == Fate::AnsweredLate {
        sleep(delay).await;
    }
    let network = network.get();
    let is_connected =
        network.reaches_leader(node) && Arc::ptr_eq(&catalogs, &network.leader.catalogs);
    answer
        .filter(|_| is_connected && fate != Fate::AnswerLost)
        .ok_or(lost)
}

pub(super) struct WayToLeader {
    pub(super) network: Shared<Network>,
    pub(super) node: usize,
}

impl NameServers for WayToLeader {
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

/// The catalog as `mqadmin` reaches it.
pub(super) fn client_of_tools(network: &Shared<Network>) -> CatalogClient {
    CatalogClient::new(
        Arc::new(WayToLeader {
            network: network.clone(),
            node: CLIENTS,
        }),
        CLUSTER,
    )
}

/// A catalog without entries, which empty sets join by themselves.
pub(super) async fn publish_empty(network: &Shared<Network>) {
    let catalog = client_of_tools(network);
    let version = Version::new("empty".to_owned(), 1);
    let draft = catalog.stage(version, None, Vec::new()).await.unwrap();
    catalog.publish(draft).await.unwrap();
}
