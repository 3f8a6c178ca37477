//! Queries the name servers for the existing broker sets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::body::BrokerData;

use super::{Peers, Target, name_servers_of};
use crate::config::BrokerConfig;

type Sets = BTreeMap<String, BrokerData>;

#[derive(Clone, Copy)]
pub(crate) enum Scope {
    OwnSet,
    OwnCluster,
    /// The sets of every cluster that uses these name servers. A topic's route can span all of them.
    AllClusters,
}

pub(crate) struct SetLookup<'l> {
    pub(crate) peers: &'l dyn Peers,
    pub(crate) config: &'l BrokerConfig,
    pub(crate) scope: Scope,
    /// Timeout of the request to each name server.
    pub(crate) timeout: Duration,
}

impl SetLookup<'_> {
    /// Waits for all name servers and returns the union of their answers, including this broker's own set.
    pub(crate) async fn merged_from_all_servers(&self) -> Sets {
        let servers = name_servers_of(self.config);
        let answers = join_all(servers.iter().map(|server| self.query_name_server(server))).await;
        let mut sets = Sets::new();
        for (name, set) in answers.into_iter().flatten() {
            let known = sets.entry(name).or_insert_with(|| set.clone());
            known.broker_addrs.extend(set.broker_addrs);
        }
        sets
    }

    /// Returns the other sets, according to the first name server that lists this broker's own set, or `None` if none
    /// does. A name server without this set has just started, so its list may be incomplete.
    pub(crate) async fn other_sets(&self) -> Option<Sets> {
        let servers = name_servers_of(self.config);
        let mut answers = FuturesUnordered::from_iter(
            servers.iter().map(|server| self.query_name_server(server)),
        );
        while let Some(mut sets) = answers.next().await {
            if sets.remove(&self.config.broker.broker_name).is_some() {
                return Some(sets);
            }
        }
        // A broker without name servers is standalone, so there are no other sets.
        servers.is_empty().then(Sets::new)
    }

    /// The sets within `scope` that one name server lists. Empty if the request fails.
    async fn query_name_server(&self, server: &str) -> Sets {
        let answer = self.peers.broker_sets(Target::new(server, self.timeout));
        let mut sets = answer.await.unwrap_or_default();
        let local = &self.config.broker;
        sets.retain(|name, set| match self.scope {
            Scope::OwnSet => *name == local.broker_name,
            Scope::OwnCluster => set.cluster.as_ref() == Some(&local.broker_cluster_name),
            Scope::AllClusters => true,
        });
        sets
    }
}
