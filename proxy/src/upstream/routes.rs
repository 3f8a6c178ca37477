//! The proxy's cache of routes, and its list of suspect brokers.
//!
//! A FIFO message's queue is chosen by hashing its message group over the route's queues. A set that is down therefore
//! stays in the route for a while: dropping it would move message groups to other queues, and break their order.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use minimq_protocol::body::{ClusterInfo, MASTER_ID, TopicRouteData};
use minimq_protocol::catalog::map::announces_inactive_set;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::WITH_ABSENT_SETS;
use minimq_protocol::{Command, perm};
use minimq_remoting::{Client, ClientConfig, ClientTls, TlsError};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::timings::Timings;
use crate::wire::status::{Refusal, Result};

/// Caps the queue count in a name server's answer, to bound memory.
const MAX_QUEUES: i32 = 65_536;
/// Even an unused route is refreshed after this many `route_refresh` intervals (of 5 s). `mqadmin topic resize` waits
/// 35 s, and then assumes that all clients have the new route.
const IDLE_PERIODS: u32 = 4;
const DEFAULT_CLUSTER: &str = "DefaultCluster";

/// One broker set of a topic.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Broker {
    pub(crate) name: String,
    cluster: String,
    master: Option<Arc<str>>,
    /// Each count is 0 if the topic's permission forbids that access.
    pub(crate) read_queues: i32,
    pub(crate) write_queues: i32,
    /// When the name servers stopped listing this set, if it is kept from an earlier route.
    absent_since: Option<Instant>,
}

impl Broker {
    pub(crate) fn master(&self) -> Result<&Arc<str>> {
        let no_master = || Refusal::transient(format!("broker {} has no master now", self.name));
        self.master.as_ref().ok_or_else(no_master)
    }
}

/// The broker sets of a topic, sorted by name.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Route {
    pub(crate) brokers: Vec<Broker>,
    /// Why the name server cannot give the route yet, although the topic may exist.
    pending_reason: Option<String>,
}

impl Route {
    fn new(data: &TopicRouteData) -> Self {
        let brokers = data.queue_datas.iter().map(|queues| {
            let addresses = data
                .broker_datas
                .iter()
                .find(|set| set.broker_name == queues.broker_name);
            let usable_queues = |is_allowed, count: i32| {
                if is_allowed {
                    count.clamp(0, MAX_QUEUES)
                } else {
                    0
                }
            };
            Broker {
                name: queues.broker_name.clone(),
                // A set that is down has no entry with addresses and cluster, so assume the cluster of the first listed
                // set.
                cluster: addresses
                    .or(data.broker_datas.first())
                    .and_then(|set| set.cluster.clone())
                    .unwrap_or_default(),
                master: addresses
                    .and_then(|set| set.broker_addrs.get(&MASTER_ID))
                    .map(|address| Arc::from(&**address)),
                read_queues: usable_queues(perm::is_readable(queues.perm), queues.read_queue_nums),
                write_queues: usable_queues(
                    perm::is_writable(queues.perm),
                    queues.write_queue_nums,
                ),
                absent_since: None,
            }
        });
        Self {
            brokers: brokers.collect(),
            pending_reason: None,
        }
    }

    pub(crate) fn broker(&self, name: &str) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.name == name)
    }

    pub(crate) fn masters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.brokers
            .iter()
            .filter_map(|broker| broker.master.as_ref())
    }
}

#[derive(Default)]
struct CachedTopic {
    /// The route, and when it was last used. That time is approximate, because it advances only when a call triggers a
    /// fetch.
    cached: Mutex<Option<(Arc<Route>, Instant)>>,
    /// Locked during a fetch. After a success, it holds the time at which that fetch began. After a failure, it holds
    /// the time of the failure and the error.
    last_fetch: tokio::sync::Mutex<Option<(Instant, Option<Refusal>)>>,
}

pub(crate) struct Routes {
    client: Client,
    timings: Timings,
    name_servers: Vec<String>,
    /// The setting `rocketMQClusterName`.
    cluster_name: Option<String>,
    /// The index of the name server to ask first: normally the one that answered last.
    preferred_name_server: AtomicUsize,
    topics: RwLock<HashMap<String, Arc<CachedTopic>>>,
    /// When the broker at each address last failed.
    suspects: RwLock<HashMap<Arc<str>, Instant>>,
}

impl Routes {
    pub(crate) fn new(
        name_servers: Vec<String>,
        cluster_name: Option<String>,
        tls: ClientTls,
        timings: Timings,
    ) -> std::result::Result<Self, TlsError> {
        Ok(Self {
            client: Client::new(ClientConfig {
                tls,
                ..ClientConfig::default()
            })?,
            preferred_name_server: AtomicUsize::new(fastrand::usize(..name_servers.len())),
            name_servers,
            cluster_name,
            timings,
            topics: RwLock::default(),
            suspects: RwLock::default(),
        })
    }

    /// Returns the cached route. If it is old, also starts a refresh in the background.
    pub(crate) fn cached(self: &Arc<Self>, name: &str) -> Option<Arc<Route>> {
        let topic = self.topics.read().get(name)?.clone();
        let mut cached = topic.cached.lock();
        let (route, last_used) = cached.as_mut()?;
        if last_used.elapsed() >= self.timings.route_refresh {
            *last_used = Instant::now();
            self.refresh_in_background(name);
        }
        Some(route.clone())
    }

    pub(crate) fn refresh_in_background(self: &Arc<Self>, name: &str) {
        let routes = self.clone();
        let name = name.to_owned();
        tokio::spawn(async move { routes.fetch(&name, routes.timings.shared_fetch).await });
    }

    /// Fetches the route, unless it is cached and the last attempt was less than `max_age` ago. Falls back to the
    /// cached route if no name server answers.
    pub(crate) async fn fetch(&self, name: &str, max_age: Duration) -> Result<Arc<Route>> {
        let topic = self
            .topics
            .write()
            .entry(name.to_owned())
            .or_default()
            .clone();
        let route = self.refresh(name, &topic, max_age).await?;
        if let Some((_, last_used)) = &mut *topic.cached.lock() {
            *last_used = Instant::now();
        }
        Ok(route)
    }

    /// As [`Routes::fetch`], but does not mark the route as used, so that an idle route is still evicted.
    async fn refresh(
        &self,
        name: &str,
        topic: &CachedTopic,
        max_age: Duration,
    ) -> Result<Arc<Route>> {
        let called_at = Instant::now();
        let mut last_fetch = topic.last_fetch.lock().await;
        let cached_route = topic.cached.lock().as_ref().map(|(route, _)| route.clone());
        if let Some(fresh_route) = cached_route.clone().filter(|_| {
            last_fetch
                .as_ref()
                .is_some_and(|(at, _)| *at + max_age > called_at)
        }) {
            return Ok(fresh_route);
        }
        // Another caller's fetch failed while this one waited for the lock. Reuse that failure, so that the waiting
        // callers do not time out one after the other.
        if let Some((at, Some(refusal))) = &*last_fetch
            && *at > called_at
        {
            return cached_route.ok_or_else(|| refusal.clone());
        }
        let fetch_began = Instant::now();
        let fetched = self
            .fetch_merged_route(name, cached_route.as_deref())
            .await
            .map(Arc::new);
        *last_fetch = Some(match &fetched {
            Ok(_) => (fetch_began, None),
            Err(refusal) => (Instant::now(), Some(refusal.clone())),
        });
        let route = fetched.or_else(|refusal| cached_route.ok_or(refusal))?;
        let mut cached = topic.cached.lock();
        let last_used = cached
            .as_ref()
            .map_or(fetch_began, |(_, last_used)| *last_used);
        // An empty route means that the topic does not exist. That result is not cached.
        *cached = (!route.brokers.is_empty()).then(|| (route.clone(), last_used));
        Ok(route)
    }

    pub(crate) fn invalidate(&self, name: &str) {
        self.topics.write().remove(name);
    }

    async fn fetch_registered_route(&self, topic: &str) -> Result<Route> {
        // Also ask for the sets that are down, because a proxy that starts during an outage must map message groups to
        // the same queues as the other proxies.
        let mut request = Command::request(request::GET_ROUTEINFO_BY_TOPIC)
            .with_ext("topic", topic)
            .with_ext(WITH_ABSENT_SETS, "true");
        // A set may advertise a load balancer in place of its master. The proxy needs the master's own address, which
        // name servers give only to Rust clients.
        request.language = minimq_protocol::Language::Rust;
        let answer = self.call_name_server(request).await?;
        match answer.code {
            response::TOPIC_NOT_EXIST => Ok(Route::default()),
            response::SERVICE_NOT_AVAILABLE => Ok(Route {
                pending_reason: Some(answer.remark().to_owned()),
                ..Route::default()
            }),
            _ => Ok(Route::new(
                &TopicRouteData::from_json(&answer.body).map_err(|_| unexpected_answer(&answer))?,
            )),
        }
    }

    /// Fetches the route, and adds each set of the previous route `last` that is missing only because its master is
    /// down. Such a set stays for `route_retention`.
    async fn fetch_merged_route(&self, topic: &str, last: Option<&Route>) -> Result<Route> {
        let mut route = self.fetch_registered_route(topic).await?;
        let previous_sets = last.map_or(&[][..], |last| &last.brokers);
        if previous_sets
            .iter()
            .any(|broker| route.broker(&broker.name).is_none())
        {
            // A set has disappeared from the route. If the cluster info lists its master, the topic was deleted there.
            // Otherwise the set is down, and is kept. Fetch the route again after the cluster info, so that a master
            // that has just come back is not mistaken for a deletion.
            let registered_sets = self.fetch_cluster_info().await?.broker_addr_table;
            route = self.fetch_registered_route(topic).await?;
            let absent = previous_sets.iter().filter(|broker| {
                route.broker(&broker.name).is_none()
                    && !registered_sets
                        .get(&broker.name)
                        .is_some_and(|set| set.broker_addrs.contains_key(&MASTER_ID))
                    && broker
                        .absent_since
                        .is_none_or(|since| since.elapsed() < self.timings.route_retention)
            });
            let absent: Vec<_> = absent
                .map(|broker| Broker {
                    master: None,
                    absent_since: broker.absent_since.or(Some(Instant::now())),
                    ..broker.clone()
                })
                .collect();
            route.brokers.extend(absent);
        }
        if let Some(reason) = route.pending_reason.take()
            && route.brokers.is_empty()
        {
            return Err(Refusal::transient(reason));
        }
        self.remove_inactive_write_queues(&mut route).await?;
        route.brokers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(route)
    }

    /// Removes the write queues of each set that has no master and is *inactive* (an operator is removing it). Normally
    /// the set's master takes these queues out of the route. If they stayed, the message groups that map to them would
    /// remain blocked.
    async fn remove_inactive_write_queues(&self, route: &mut Route) -> Result<()> {
        let is_writable_without_master =
            |broker: &Broker| broker.master.is_none() && broker.write_queues > 0;
        if route.brokers.iter().any(is_writable_without_master) {
            let answer = self
                .call_name_server(Command::request(request::GET_BROKER_CLUSTER_INFO))
                .await?;
            for broker in &mut route.brokers {
                if is_writable_without_master(broker)
                    && announces_inactive_set(&answer, &broker.cluster, &broker.name)
                {
                    broker.write_queues = 0;
                }
            }
        }
        Ok(())
    }

    async fn fetch_cluster_info(&self) -> Result<ClusterInfo> {
        let answer = self
            .call_name_server(Command::request(request::GET_BROKER_CLUSTER_INFO))
            .await?;
        ClusterInfo::from_json(&answer.body).map_err(|_| unexpected_answer(&answer))
    }

    pub(crate) async fn all_masters(&self) -> Result<Vec<Arc<str>>> {
        let brokers = self
            .fetch_cluster_info()
            .await?
            .broker_addr_table
            .into_values();
        Ok(brokers
            .filter_map(|mut broker| broker.broker_addrs.remove(&MASTER_ID).map(Arc::from))
            .collect())
    }

    /// The masters for requests without a topic: those of the proxy's cluster, or all masters if that cluster has none.
    pub(crate) async fn local_cluster_masters(&self) -> Result<Vec<Arc<str>>> {
        let local_cluster = self.cluster_name.as_deref().unwrap_or(DEFAULT_CLUSTER);
        let brokers = self
            .fetch_cluster_info()
            .await?
            .broker_addr_table
            .into_values();
        let mut masters: Vec<_> = brokers
            .filter_map(|mut broker| {
                Some((
                    broker.cluster.as_deref() == Some(local_cluster),
                    broker.broker_addrs.remove(&MASTER_ID)?,
                ))
            })
            .collect();
        if masters.iter().any(|(is_local, _)| *is_local) {
            masters.retain(|(is_local, _)| *is_local);
        }
        Ok(masters
            .into_iter()
            .map(|(_, address)| address.into())
            .collect())
    }

    /// The masters on which to auto-create a topic. `template` is the route of `AUTO_CREATE_TOPIC`, which lists the
    /// sets that allow this. Only one cluster is used. If none is configured, the choice is deterministic, so that all
    /// proxies agree.
    pub(crate) fn masters_for_new_topic(&self, template: &Route) -> Vec<Arc<str>> {
        let clusters = template.brokers.iter().map(|broker| &broker.cluster);
        // `DEFAULT_CLUSTER` comes first, and then the other clusters by name.
        let fallback = clusters.min_by_key(|name| (*name != DEFAULT_CLUSTER, *name));
        let preferred = self.cluster_name.as_ref().or(fallback);
        let brokers = template
            .brokers
            .iter()
            .filter(|broker| Some(&broker.cluster) == preferred);
        brokers.filter_map(|broker| broker.master.clone()).collect()
    }

    /// Asks each name server once, in turn, until one answers. An answer with an error code is returned like any other.
    async fn call_name_server(&self, request: Command) -> Result<Command> {
        let first = self.preferred_name_server.load(Ordering::Relaxed);
        let timeout = self.timings.name_server_timeout;
        let count = self.name_servers.len();
        let mut last_error = String::new();
        for index in (first..first + count).map(|step| step % count) {
            let addr = &self.name_servers[index];
            // Advance `preferred_name_server` before the call, so that the next caller starts with another name server
            // if this one hangs and this caller is cancelled.
            self.preferred_name_server
                .store((index + 1) % count, Ordering::Relaxed);
            match self.client.call(addr, request.clone(), timeout).await {
                Ok(answer) => {
                    self.preferred_name_server.store(index, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(error) => {
                    tracing::debug!(%addr, %error, "name server does not answer");
                    last_error = error.to_string();
                }
            }
        }
        Err(Refusal::transient(format!(
            "the proxy reaches no name server (namesrvAddr): {last_error}"
        )))
    }

    pub(crate) fn mark_suspect(&self, address: &Arc<str>) {
        self.suspects
            .write()
            .insert(address.clone(), Instant::now());
    }

    pub(crate) fn is_suspect(&self, address: &str) -> bool {
        self.suspects
            .read()
            .get(address)
            .is_some_and(|since| since.elapsed() < self.timings.broker_avoidance)
    }

    pub(crate) async fn maintain(self: Arc<Self>) {
        loop {
            self.suspects
                .write()
                .retain(|_, since| since.elapsed() < self.timings.broker_avoidance);
            let is_used = |topic: &CachedTopic| {
                topic.cached.lock().as_ref().is_some_and(|(_, last_used)| {
                    last_used.elapsed() < self.timings.route_retention
                })
            };
            // A second reference means that the entry is in use right now, for example by a fetch.
            self.topics
                .write()
                .retain(|_, topic| Arc::strong_count(topic) > 1 || is_used(topic));
            let max_age = IDLE_PERIODS * self.timings.route_refresh;
            for (name, topic) in self.topics.read().iter() {
                let is_old = topic
                    .last_fetch
                    .try_lock()
                    .is_ok_and(|last| last.as_ref().is_some_and(|(at, _)| at.elapsed() >= max_age));
                if is_old {
                    let (routes, name, topic) = (self.clone(), name.clone(), topic.clone());
                    tokio::spawn(async move { routes.refresh(&name, &topic, max_age).await });
                }
            }
            tokio::time::sleep(self.timings.route_refresh).await;
        }
    }
}

fn unexpected_answer(answer: &Command) -> Refusal {
    Refusal::transient(format!(
        "the server of namesrvAddr has answered with code {} ({}): is it a name server?",
        answer.code,
        answer.remark().trim()
    ))
}
