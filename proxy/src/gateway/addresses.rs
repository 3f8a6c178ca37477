//! Finds the internal address that the gateway must dial for a client. Also rewrites the name servers' answers, so that
//! clients see each broker set only under its *advertised* address, which leads to that set's gateways.

use minimq_protocol::body::{BrokerData, ClusterInfo, MASTER_ID, TopicList, TopicRouteData};
use minimq_protocol::code::request;
use minimq_protocol::gateway::{SetTopology, Topology};

use crate::gateway::request::Refusal;

#[derive(Clone, Debug)]
pub(super) enum Target {
    Master,
    /// A filter server of the master.
    FilterServer,
    /// An internal address that the client has chosen with `SELECT_SERVER`.
    Selected(String),
}

pub(super) struct GatewayConfig {
    /// The key `gatewayBrokerName`.
    pub(super) set: Option<String>,
    /// The key `rocketMQClusterName`.
    pub(super) cluster: Option<String>,
    /// The gateway's address for clients. Overrides the one that the set has registered at the name servers.
    pub(super) advertised: Option<String>,
}

pub(super) struct Addresses<'a> {
    pub(super) topology: &'a Topology,
    pub(super) config: &'a GatewayConfig,
}

impl Addresses<'_> {
    /// The name and topology of this gateway's broker set: the configured set, or else the only one in the cluster.
    fn served_set(&self) -> Result<(&String, &SetTopology), Refusal> {
        let mut candidates =
            self.topology
                .sets
                .iter()
                .filter(|(name, set)| match &self.config.set {
                    Some(served) => served == *name,
                    None => self.config.cluster.is_none() || self.config.cluster == set.cluster,
                });
        match (candidates.next(), candidates.next()) {
            (Some(served), None) => Ok(served),
            (Some(_), Some(_)) => Err(Refusal::error(
                "there are several broker sets: name the one of this proxy with its key gatewayBrokerName",
            )),
            (None, _) => Err(Refusal::unavailable(match &self.config.set {
                Some(name) => format!(
                    "the name servers do not know {name}, the set of this proxy (gatewayBrokerName)"
                ),
                None => "the name servers know no broker of this proxy's cluster".to_owned(),
            })),
        }
    }

    pub(super) fn resolve(&self, target: &Target) -> Result<String, Refusal> {
        if let Target::Selected(address) = target {
            return Ok(address.clone());
        }
        let (name, set) = self.served_set()?;
        let master = set
            .members
            .get(&MASTER_ID)
            .ok_or_else(|| Refusal::unavailable(format!("{name} has no master now")))?;
        if let Target::Master = target {
            return Ok(master.clone());
        }
        // Always pick the lowest address, because a consumer's filter upload and its pulls must reach the same filter
        // server, even through different gateways.
        let lowest = set.filter_servers.get(master).into_iter().flatten().min();
        lowest.cloned().ok_or_else(|| {
            Refusal::unavailable(format!("the master of {name} has no filter server now"))
        })
    }

    /// Whether a broker or filter server has registered this address.
    pub(super) fn is_registered(&self, address: &str) -> bool {
        self.topology.sets.values().any(|set| {
            let mut servers = set
                .members
                .values()
                .chain(set.filter_servers.values().flatten());
            servers.any(|server| server == address)
        })
    }

    /// The address that clients dial for a broker set. Never falls back to an internal address, which in the client's
    /// network could belong to another cluster.
    fn advertised(&self, name: &str) -> Result<&String, Refusal> {
        let (served, _) = self.served_set()?;
        let address_of = |name: &str| {
            let overridden = self.config.advertised.as_ref().filter(|_| name == served);
            overridden.or_else(|| self.topology.sets.get(name)?.advertised.as_ref())
        };
        let address = address_of(name).ok_or_else(|| {
            Refusal::error(format!(
                "{name} has no address for RocketMQ's classic clients at the proxy's port: start it with --advertise \
                 HOST:PORT, or run `mqadmin broker alter {name} --set remotingAccessAddr=HOST:PORT`, with the address \
                 that they dial"
            ))
        })?;
        // Two live sets must not share an address, because a gateway relays to only one set.
        let mut sets = self.topology.sets.iter();
        match sets.find(|(other, set)| {
            *other != name && !set.members.is_empty() && address_of(other) == Some(address)
        }) {
            Some((other, _)) => Err(Refusal::error(format!(
                "{name} and {other} both advertise {address}: give each set its own proxies and address (--advertise, \
                 remotingAccessAddr)"
            ))),
            None => Ok(address),
        }
    }

    /// For the health check: why the gateway cannot rewrite routes.
    pub(super) fn problem(&self) -> Option<String> {
        let served = match self.served_set() {
            Ok((_, served)) => served,
            // Without an advertised address, the gateway may not be meant for classic clients, so report nothing.
            Err(refusal) => return self.config.advertised.as_ref().map(|_| refusal.remark),
        };
        // Likewise, report nothing if neither the gateway nor its set has an advertised address.
        self.config
            .advertised
            .as_ref()
            .or(served.advertised.as_ref())?;
        let sets = self.topology.sets.iter();
        sets.filter(|(_, set)| {
            set.cluster == served.cluster && set.members.contains_key(&MASTER_ID)
        })
        .find_map(|(name, _)| Some(self.advertised(name).err()?.remark))
    }

    /// The function that rewrites a name server's answer to this request code. `None` if that answer has no addresses.
    pub(super) fn rewriter(code: i32) -> Option<Rewriter> {
        match code {
            request::GET_ROUTEINFO_BY_TOPIC => Some(rewrite_route),
            request::GET_BROKER_CLUSTER_INFO => Some(rewrite_cluster),
            request::GET_SYSTEM_TOPIC_LIST_FROM_NS => Some(rewrite_topic_list),
            _ => None,
        }
    }

    /// Lists the gateway as the set's master and only member, so that a client's route does not change in a failover.
    /// Returns the gateway's address.
    fn point_to_gateway(&self, set: &mut BrokerData) -> Result<&String, Refusal> {
        let address = self.advertised(&set.broker_name)?;
        set.broker_addrs = [(MASTER_ID, address.clone())].into();
        Ok(address)
    }
}

type Rewriter = fn(&Addresses<'_>, &[u8]) -> Result<Vec<u8>, Refusal>;

fn rewrite_route(addresses: &Addresses<'_>, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let mut route = TopicRouteData::from_json(body).map_err(unreadable)?;
    let internal_filter_servers = std::mem::take(&mut route.filter_server_table);
    for set in &mut route.broker_datas {
        let mut filter_servers = set
            .broker_addrs
            .values()
            .filter_map(|member| internal_filter_servers.get(member))
            .flatten();
        let has_filter_server = filter_servers.next().is_some();
        let gateway = addresses.point_to_gateway(set)?;
        if has_filter_server {
            route
                .filter_server_table
                .insert(gateway.clone(), vec![gateway.clone()]);
        }
    }
    Ok(route.to_wire())
}

/// Rewrites the cluster list. Omits other clusters at the same name servers, since those may have no gateways.
fn rewrite_cluster(addresses: &Addresses<'_>, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let mut info = ClusterInfo::from_json(body).map_err(unreadable)?;
    let (_, served) = addresses.served_set()?;
    info.cluster_addr_table
        .retain(|name, _| Some(name) == served.cluster.as_ref());
    info.broker_addr_table
        .retain(|_, set| set.cluster == served.cluster);
    for set in info.broker_addr_table.values_mut() {
        addresses.point_to_gateway(set)?;
    }
    Ok(info.to_wire())
}

fn rewrite_topic_list(addresses: &Addresses<'_>, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let mut list = TopicList::from_json(body).map_err(unreadable)?;
    let (served, _) = addresses.served_set()?;
    list.broker_addr = Some(addresses.advertised(served)?.clone());
    Ok(list.to_wire())
}

fn unreadable(error: impl std::fmt::Display) -> Refusal {
    Refusal::error(format!(
        "the gateway cannot read the name server's answer: {error}"
    ))
}
