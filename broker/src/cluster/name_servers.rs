//! Reaches the catalog through this broker's [`Peers`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_common::config::Config;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::catalog::map::announces_catalog;
use minimq_remoting::CallError;
use minimq_remoting::internal::{CatalogClient, NameServers};

use crate::base::{PeerError, Peers, Target, name_servers_of};
use crate::config::BrokerConfig;

use super::Cluster;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

struct ConfiguredNameServers {
    config: Arc<Config<BrokerConfig>>,
    peers: Arc<dyn Peers>,
}

impl NameServers for ConfiguredNameServers {
    fn addresses(&self) -> Vec<String> {
        name_servers_of(&self.config.get())
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        let id = request.id();
        let call = self.peers.request(Target::new(address, timeout), request);
        Box::pin(async move {
            call.await.or_else(|error| match error {
                PeerError::Call(error) => Err(error),
                PeerError::Refused { code, remark } => {
                    Ok(Command::response(id, code).with_remark(remark))
                }
            })
        })
    }
}

pub(crate) fn catalog_client(
    config: &Arc<Config<BrokerConfig>>,
    peers: &Arc<dyn Peers>,
) -> CatalogClient {
    let servers = ConfiguredNameServers {
        config: config.clone(),
        peers: peers.clone(),
    };
    CatalogClient::new(Arc::new(servers), &config.get().broker.broker_cluster_name)
}

impl Cluster {
    /// Asks whether the cluster has a catalog, with a request that every name server knows. The answers to registrations tell it too,
    /// but a start has to know before it serves.
    pub(crate) async fn probe(&self) {
        if self.governs() && !self.restore_note().exists() {
            return;
        }
        let ask = |server: &String| {
            self.peers.request(
                Target::new(server, PROBE_TIMEOUT),
                Command::request(request::GET_BROKER_CLUSTER_INFO),
            )
        };
        let mut answers: FuturesUnordered<_> = name_servers_of(&self.config.get())
            .iter()
            .map(ask)
            .collect();
        while let Some(answer) = answers.next().await {
            if let Some(answer) = answer
                .ok()
                .filter(|answer| answer.code == response::SUCCESS)
            {
                return self
                    .log
                    .catch_up
                    .hear_name_server(announces_catalog(&answer, &self.identity.cluster));
            }
        }
    }
}
