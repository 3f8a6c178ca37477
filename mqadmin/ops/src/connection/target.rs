//! Resolves a command's `-b` (broker) and `-c` (cluster) options to broker addresses.

use std::collections::BTreeSet;

use clap::Args;
use minimq_protocol::catalog::sets::CatalogMembership;

use super::context::Context;
use super::reachability::Needs;
use super::topology::CatalogView;
use crate::failure::Failure;

const NO_BROKER: &str = "the name servers know no broker: see that mqbroker runs";

/// One broker, or those of a cluster.
#[derive(Args, Clone, Default)]
pub struct Target {
    /// The broker, name or host:port
    #[arg(short, long = "brokerAddr")]
    pub broker: Option<String>,
    /// All masters of this cluster
    #[arg(short, long = "clusterName", conflicts_with = "broker")]
    pub cluster: Option<String>,
}

impl Target {
    /// The help text of `-b` for commands whose target is optional.
    pub const BROKER_OR_ALL: &str = "The broker, name or host:port; all brokers without -b or -c";
    /// The help text of `-c` for commands that also address slaves.
    pub const WITH_SLAVES: &str = "All brokers of this cluster, with slaves";

    /// Targets `cluster`. With `None`, the target counts as not given.
    pub fn of_cluster(cluster: Option<&str>) -> Self {
        Self {
            broker: None,
            cluster: cluster.map(str::to_owned),
        }
    }

    /// The target as an option to append to a command line, with a leading space.
    pub fn as_option(&self) -> String {
        match (&self.broker, &self.cluster) {
            (Some(broker), _) => format!(" -b {broker}"),
            (_, Some(cluster)) => format!(" -c {cluster}"),
            _ => String::new(),
        }
    }

    pub fn is_given(&self) -> bool {
        self.broker.is_some() || self.cluster.is_some()
    }

    pub async fn or_only_cluster(&self, cx: &Context) -> Result<Self, Failure> {
        // Users of Kafka's tools may pass a setting as `-c key=value`. Point them to `--set`.
        if let Some(setting) = self.cluster.as_ref().filter(|name| name.contains('=')) {
            return Err(Failure::Usage(format!(
                "-c names a cluster: use --set {setting}"
            )));
        }
        if self.is_given() {
            return Ok(self.clone());
        }
        Ok(Self::of_cluster(Some(&cluster_or_only(cx, None).await?)))
    }

    /// The address of the broker, or those of the cluster's masters.
    pub async fn masters(&self, cx: &Context) -> Result<Vec<String>, Failure> {
        self.addrs(cx, Needs::Master).await
    }

    /// As [`masters`](Self::masters), with the cluster's slaves.
    pub async fn members(&self, cx: &Context) -> Result<Vec<String>, Failure> {
        self.addrs(cx, Needs::AnyMember).await
    }

    /// As [`masters`](Self::masters). No target means all clusters.
    pub async fn masters_or_all(&self, cx: &Context) -> Result<Vec<String>, Failure> {
        if self.is_given() {
            return self.masters(cx).await;
        }
        let brokers = cx.masters(None).await?.into_iter();
        Ok(brokers.map(|broker| broker.addr).collect())
    }

    /// The catalog that manages the target's settings, if any. With `-b`, the view's proposer is the master of that
    /// broker's set, or another master if the set has none.
    pub async fn catalog(&self, cx: &Context) -> Result<Option<CatalogView>, Failure> {
        if let Some(cluster) = &self.cluster {
            return Ok(cx.topology().await?.catalog_of(cluster).cloned());
        }
        let Some(broker) = &self.broker else {
            return Ok(None);
        };
        // A broker given as host:port must stay usable without a name server, so an error counts as "no catalog". That
        // is safe: if a catalog exists, the broker itself forwards the change to it.
        let topology = if broker.contains(':') {
            match cx.admin.catalog_standing(broker).await {
                Ok(report) if report.standing == CatalogMembership::Member => {
                    cx.topology().await.ok()
                }
                _ => None,
            }
        } else {
            Some(cx.topology().await?)
        };
        Ok(topology
            .into_iter()
            .flat_map(|topology| topology.catalogs)
            .find_map(|catalog| {
                let set = catalog.set_of(broker)?;
                Some(catalog.with_proposer(catalog.proposer_among([set])))
            }))
    }

    /// The set of the broker that `-b` names, or else all sets of the catalog.
    pub fn sets_in<'c>(&self, catalog: &'c CatalogView) -> impl Iterator<Item = &'c str> + use<'c> {
        let named_set = self
            .broker
            .as_ref()
            .and_then(|broker| catalog.set_of(broker));
        catalog
            .sets
            .keys()
            .map(String::as_str)
            .filter(move |set| named_set.is_none_or(|named| named == *set))
    }

    /// The brokers from which to read the current settings before a change. With a catalog, the proposer alone is
    /// enough.
    pub async fn settings_sources(
        &self,
        cx: &Context,
        needs: Needs,
    ) -> Result<Vec<String>, Failure> {
        match self.catalog(cx).await? {
            Some(catalog) => Ok(vec![catalog.proposer]),
            None => self.addrs(cx, needs).await,
        }
    }

    pub async fn addrs(&self, cx: &Context, needs: Needs) -> Result<Vec<String>, Failure> {
        if let Some(broker) = &self.broker {
            return Ok(vec![cx.broker_addr(broker).await?]);
        }
        let Some(cluster) = &self.cluster else {
            return Err(Failure::Usage(
                "give a broker with -b host:port, or a cluster with -c NAME (a broker's name will do too; `mqadmin \
                 cluster list` shows them)"
                    .to_owned(),
            ));
        };
        let brokers = cx.reachable(Some(cluster), needs).await?;
        if brokers.is_empty() {
            return Err(Failure::Unreached(format!(
                "cluster {cluster} has no master"
            )));
        }
        Ok(brokers.into_iter().map(|broker| broker.addr).collect())
    }

    /// One address for each broker set that has the topic, within the target if there is one.
    pub async fn brokers_with_topic(
        &self,
        cx: &Context,
        topic: &str,
    ) -> Result<Vec<String>, Failure> {
        if !self.is_given() {
            cx.record_unreached_sets_of_topic(topic).await?;
        }
        let sets = SetFilter::of_cluster(cx, self.cluster.as_deref()).await?;
        let mut brokers = cx.admin.brokers_of(topic).await?;
        brokers.retain(|(name, addr)| {
            sets.contains(name)
                && self
                    .broker
                    .as_ref()
                    .is_none_or(|broker| broker == name || broker == addr)
        });
        if brokers.is_empty() && self.is_given() {
            return Err(lacks_topic(topic));
        }
        Ok(brokers.into_iter().map(|(_, addr)| addr).collect())
    }
}

pub fn lacks_topic(topic: &str) -> Failure {
    Failure::NotFound(format!(
        "none of these brokers has topic {topic}: `mqadmin topic describe {topic}` shows those that do"
    ))
}

/// Returns `given`, or else the name of the only cluster. Clusters that are down count too: otherwise a command meant
/// for a cluster that is down would silently go to the remaining one.
pub async fn cluster_or_only(cx: &Context, given: Option<&str>) -> Result<String, Failure> {
    if let Some(cluster) = given {
        return Ok(cluster.to_owned());
    }
    let (info, _) = cx.admin.cluster_info_with_catalogs().await?;
    match &Vec::from_iter(info.cluster_addr_table.keys().cloned())[..] {
        [cluster] => Ok(cluster.clone()),
        [] => Err(Failure::Unreached(NO_BROKER.to_owned())),
        clusters => Err(Failure::Usage(format!(
            "there are several clusters: choose {} with -c",
            clusters.join(" or ")
        ))),
    }
}

/// The address of the only set's master, or of a slave if that set has no master. Fails if there are several sets,
/// counting those that are down.
pub async fn broker_of_only_set(cx: &Context) -> Result<String, Failure> {
    let info = cx.topology().await?.info;
    match Vec::from_iter(
        info.cluster_addr_table
            .values()
            .flatten()
            .map(String::as_str),
    )[..]
    {
        [set] if info.broker_addr_table.contains_key(set) => cx.broker_addr(set).await,
        // There is no set, or the only one has no registered broker.
        [] | [_] => Err(Failure::Unreached(NO_BROKER.to_owned())),
        ref sets => Err(Failure::Usage(format!(
            "there are several broker sets: choose {} with -b",
            sets.join(" or ")
        ))),
    }
}

/// The broker sets to which a command's output is restricted.
pub enum SetFilter {
    All,
    Named(BTreeSet<String>),
}

impl SetFilter {
    pub async fn of_cluster(cx: &Context, cluster: Option<&str>) -> Result<Self, Failure> {
        if cluster.is_none() {
            return Ok(Self::All);
        }
        let brokers = cx.members(cluster).await?.into_iter();
        Ok(Self::Named(
            brokers.map(|broker| broker.broker_name).collect(),
        ))
    }

    pub fn contains(&self, set: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(names) => names.contains(set),
        }
    }
}
