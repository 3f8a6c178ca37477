//! Reads the clusters and their broker sets. Name servers soon forget a set that is down, so where a cluster has a
//! catalog, the catalog decides which sets exist. The catalog is read from a broker's copy, because the name servers
//! show it only to administrators.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_client::{Admin, Error};
use minimq_protocol::body::{ClusterInfo, MASTER_ID};
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::catalog::sets::CatalogMembership;

#[cfg_attr(test, derive(Default))]
pub struct Topology {
    /// The registered brokers. Each cluster's list of sets also includes the sets that are down but not retired.
    pub info: ClusterInfo,
    pub catalogs: Vec<CatalogView>,
}

/// What is known of a cluster's catalog. Exists only if at least one master has joined that catalog.
#[derive(Clone)]
pub struct CatalogView {
    pub cluster: String,
    /// The address of the proposer.
    pub proposer: String,
    pub sets: BTreeMap<String, SetView>,
}

#[derive(Clone)]
pub struct SetView {
    /// `None` for a running set that has not joined the catalog.
    pub state: Option<SetState>,
    /// Addresses by `brokerId`. The master has id 0.
    pub brokers: BTreeMap<i64, String>,
}

impl Topology {
    pub async fn read(admin: &Admin) -> Result<Self, Error> {
        let (mut info, clusters_with_catalog) = admin.cluster_info_with_catalogs().await?;
        let mut catalogs = Vec::new();
        for cluster in clusters_with_catalog {
            catalogs.extend(CatalogView::read(admin, &info, cluster).await);
        }
        // Add the catalog's sets to each cluster's list, and remove the retired sets that no longer have a master.
        for catalog in &catalogs {
            let names = info
                .cluster_addr_table
                .entry(catalog.cluster.clone())
                .or_default();
            let mut all = BTreeSet::from_iter(names.drain(..).chain(catalog.sets.keys().cloned()));
            all.retain(|name| {
                catalog
                    .sets
                    .get(name)
                    .is_none_or(|set| !set.is_retired() || set.master().is_some())
            });
            names.extend(all);
        }
        Ok(Self { info, catalogs })
    }

    pub fn catalog_of(&self, cluster: &str) -> Option<&CatalogView> {
        self.catalogs
            .iter()
            .find(|catalog| catalog.cluster == cluster)
    }

    pub fn is_retired(&self, set: &str) -> bool {
        self.catalogs
            .iter()
            .any(|catalog| catalog.state_of(set) == Some(SetState::Retired))
    }
}

impl CatalogView {
    /// Asks all masters concurrently for their standing, and for the catalog's list of sets. The first master that
    /// follows the catalog and reports no problem becomes the proposer, and the other answers are not awaited. Returns
    /// `None` if no answering master follows the catalog.
    async fn read(admin: &Admin, info: &ClusterInfo, cluster: String) -> Option<Self> {
        let brokers_of =
            |set: &String| info.broker_addr_table.get(set).map(|set| &set.broker_addrs);
        let masters = info
            .cluster_addr_table
            .get(&cluster)?
            .iter()
            .filter_map(|set| brokers_of(set)?.get(&MASTER_ID));
        let mut answers = FuturesUnordered::from_iter(
            masters.map(async |addr| (addr, admin.catalog_standing(addr).await)),
        );
        let mut chosen = None;
        while let Some((addr, answer)) = answers.next().await {
            let Ok(report) = answer else { continue };
            if report.is_master
                && matches!(
                    report.standing,
                    CatalogMembership::Member | CatalogMembership::CatchingUp
                )
            {
                // A master that is catching up or reports a problem is only a fallback: keep waiting for a better one.
                chosen = Some((addr, report.sets));
                if report.standing == CatalogMembership::Member && report.trouble.is_none() {
                    break;
                }
            }
        }
        // The view has the catalog's sets, and the running sets that have not joined it.
        let (proposer, catalog_sets) = chosen?;
        let running = info
            .cluster_addr_table
            .get(&cluster)?
            .iter()
            .filter(|set| brokers_of(set).is_some());
        let sets = catalog_sets.keys().chain(running).map(|name| {
            let state = catalog_sets.get(name).map(|entry| entry.state);
            let brokers = brokers_of(name).cloned().unwrap_or_default();
            (name.clone(), SetView { state, brokers })
        });
        Some(Self {
            cluster,
            proposer: proposer.clone(),
            sets: sets.collect(),
        })
    }

    /// Chooses the proposer for a change that affects `sets`. A proposer validates the change against its own
    /// configuration, so it should be the master of one of these sets.
    pub fn proposer_among<'s>(&self, sets: impl IntoIterator<Item = &'s str>) -> &str {
        let masters = sets.into_iter().filter_map(|set| self.master_of(set));
        // `false` sorts first, so the current proposer wins if it is among these masters.
        masters
            .min_by_key(|addr| **addr != self.proposer)
            .unwrap_or(&self.proposer)
    }

    pub fn with_proposer(&self, proposer: &str) -> Self {
        Self {
            proposer: proposer.to_owned(),
            ..self.clone()
        }
    }

    pub fn state_of(&self, set: &str) -> Option<SetState> {
        self.sets.get(set)?.state
    }

    pub fn is_active(&self, set: &str) -> bool {
        self.state_of(set) == Some(SetState::Active)
    }

    pub fn master_of(&self, set: &str) -> Option<&String> {
        self.sets.get(set)?.master()
    }

    /// The set of a broker, which is given by name or address.
    pub fn set_of(&self, broker: &str) -> Option<&str> {
        let found = self
            .sets
            .iter()
            .find(|(name, set)| *name == broker || set.brokers.values().any(|addr| addr == broker));
        found.map(|(name, _)| name.as_str())
    }
}

impl SetView {
    pub fn is_retired(&self) -> bool {
        self.state == Some(SetState::Retired)
    }

    pub fn master(&self) -> Option<&String> {
        self.brokers.get(&MASTER_ID)
    }
}
