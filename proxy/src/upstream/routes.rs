//! The brokers of each topic in use, as the name servers tell them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use minimq_protocol::body::{ClusterInfo, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::WITH_ABSENT_SETS;
use minimq_protocol::internal::catalog::map::announces_inactive_set;
use minimq_protocol::{Command, perm};
use minimq_remoting::{Client, ClientConfig, ClientTls, TlsError};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::timings::Timings;
use crate::wire::status::{Refusal, Result};

/// Protects the memory from a wrong answer.
const MOST_QUEUES: i32 = 65_536;
/// A route that no call asks for is fetched after so many periods of `route_refresh`. A resize counts on routes younger than 35 s.
const IDLE_PERIODS: u32 = 4;
const DEFAULT_CLUSTER: &str = "DefaultCluster";

/// One broker of a topic.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Broker {
    pub(crate) name: String,
    cluster: String,
    master: Option<Arc<str>>,
    /// 0 without the permission.
    pub(crate) read_queues: i32,
    pub(crate) write_queues: i32,
    away_since: Option<Instant>,
}

impl Broker {
    pub(crate) fn master(&self) -> Result<&Arc<str>> {
        let none = || Refusal::transient(format!("broker {} has no master now", self.name));
        self.master.as_ref().ok_or_else(none)
    }
}

/// The brokers of a topic, by name. Those that are away stay for a while, so that message groups keep their queues.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Route {
    pub(crate) brokers: Vec<Broker>,
}

impl Route {
    fn new(data: &TopicRouteData) -> Self {
        let brokers = data.queue_datas.iter().map(|queues| {
            let addresses = data
                .broker_datas
                .iter()
                .find(|one| one.broker_name == queues.broker_name);
            let count = |is_allowed, count: i32| {
                if is_allowed {
                    count.clamp(0, MOST_QUEUES)
                } else {
                    0
                }
            };
            Broker {
                name: queues.broker_name.clone(),
                // A set that is down has no addresses.
                cluster: addresses
                    .or(data.broker_datas.first())
                    .and_then(|one| one.cluster.clone())
                    .unwrap_or_default(),
                master: addresses
                    .and_then(|one| one.broker_addrs.get(&0))
                    .map(|address| Arc::from(&**address)),
                read_queues: count(perm::is_readable(queues.perm), queues.read_queue_nums),
                write_queues: count(perm::is_writable(queues.perm), queues.write_queue_nums),
                away_since: None,
            }
        });
        Self {
            brokers: brokers.collect(),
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
struct Topic {
    /// The last route, and when a call last had it fetched.
    known: Mutex<Option<(Arc<Route>, Instant)>>,
    /// Locked during a fetch. When the last one began. If it has failed: when it ended, and why.
    fetching: tokio::sync::Mutex<Option<(Instant, Option<Refusal>)>>,
}

pub(crate) struct Routes {
    client: Client,
    timings: Timings,
    name_servers: Vec<String>,
    /// `rocketMQClusterName`.
    cluster_name: Option<String>,
    /// The name server that has answered last.
    chosen: AtomicUsize,
    topics: RwLock<HashMap<String, Arc<Topic>>>,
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
            chosen: AtomicUsize::new(fastrand::usize(..name_servers.len())),
            name_servers,
            cluster_name,
            timings,
            topics: RwLock::default(),
            suspects: RwLock::default(),
        })
    }

    /// The last route of a topic that exists. An old one is fetched again meanwhile.
    pub(crate) fn known(self: &Arc<Self>, name: &str) -> Option<Arc<Route>> {
        let topic = self.topics.read().get(name)?.clone();
        let mut known = topic.known.lock();
        let (route, asked) = known.as_mut()?;
        if asked.elapsed() >= self.timings.route_refresh {
            *asked = Instant::now();
            self.fetch_later(name);
        }
        Some(route.clone())
    }

    pub(crate) fn fetch_later(self: &Arc<Self>, name: &str) {
        let routes = self.clone();
        let name = name.to_owned();
        tokio::spawn(async move { routes.fetch(&name, routes.timings.shared_fetch).await });
    }

    /// Asks the name servers, unless they were asked at most `oldest` before this call. While none answers, the last route holds.
    pub(crate) async fn fetch(&self, name: &str, oldest: Duration) -> Result<Arc<Route>> {
        let topic = self
            .topics
            .write()
            .entry(name.to_owned())
            .or_default()
            .clone();
        let route = self.update(name, &topic, oldest).await?;
        if let Some((_, asked)) = &mut *topic.known.lock() {
            *asked = Instant::now();
        }
        Ok(route)
    }

    /// As [`Routes::fetch`], but the route does not count as used.
    async fn update(&self, name: &str, topic: &Topic, oldest: Duration) -> Result<Arc<Route>> {
        let begun = Instant::now();
        let mut previous = topic.fetching.lock().await;
        let last = topic.known.lock().as_ref().map(|(route, _)| route.clone());
        if let Some(last) = last.clone().filter(|_| {
            previous
                .as_ref()
                .is_some_and(|(at, _)| *at + oldest > begun)
        }) {
            return Ok(last);
        }
        // Calls that have waited for silent name servers together do not wait again, one after the other.
        if let Some((at, Some(refusal))) = &*previous
            && *at > begun
        {
            return last.ok_or_else(|| refusal.clone());
        }
        let asked = Instant::now();
        let fetched = self
            .ask_for_route(name, last.as_deref())
            .await
            .map(Arc::new);
        *previous = Some(match &fetched {
            Ok(_) => (asked, None),
            Err(refusal) => (Instant::now(), Some(refusal.clone())),
        });
        let route = fetched.or_else(|refusal| last.ok_or(refusal))?;
        let mut known = topic.known.lock();
        let used = known.as_ref().map_or(asked, |(_, used)| *used);
        *known = (!route.brokers.is_empty()).then(|| (route.clone(), used));
        Ok(route)
    }

    /// Lets the next fetch ask the name servers in any case, because the topic has changed.
    pub(crate) fn forget(&self, name: &str) {
        self.topics.write().remove(name);
    }

    async fn registered(&self, topic: &str) -> Result<Route> {
        // The keys of an ordered topic also keep their queues at a set that this proxy has never seen.
        let mut request = Command::request(request::GET_ROUTEINFO_BY_TOPIC)
            .with_ext("topic", topic)
            .with_ext(WITH_ABSENT_SETS, "true");
        // The route then names the master itself, and no balancer.
        request.language = minimq_protocol::Language::Rust;
        let answer = self.ask(request).await?;
        match answer.code {
            response::TOPIC_NOT_EXIST => Ok(Route::default()),
            _ => Ok(Route::new(
                &TopicRouteData::from_json(&answer.body).map_err(|_| unexpected(&answer))?,
            )),
        }
    }

    async fn ask_for_route(&self, topic: &str, last: Option<&Route>) -> Result<Route> {
        let mut route = self.registered(topic).await?;
        let before = last.map_or(&[][..], |last| &last.brokers);
        if before
            .iter()
            .any(|broker| route.broker(&broker.name).is_none())
        {
            // At a broker that is in the cluster but not in the route, the topic was deleted. It may have come back just now, so the
            // route is fetched once more.
            let cluster = self.cluster().await?.broker_addr_table;
            route = self.registered(topic).await?;
            let away = before.iter().filter(|broker| {
                route.broker(&broker.name).is_none()
                    && !cluster
                        .get(&broker.name)
                        .is_some_and(|known| known.broker_addrs.contains_key(&0))
                    && broker
                        .away_since
                        .is_none_or(|since| since.elapsed() < self.timings.route_retention)
            });
            let away: Vec<_> = away
                .map(|broker| Broker {
                    master: None,
                    away_since: broker.away_since.or(Some(Instant::now())),
                    ..broker.clone()
                })
                .collect();
            route.brokers.extend(away);
        }
        self.close_inactive_sets(&mut route).await?;
        route.brokers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(route)
    }

    /// A set without a master cannot register that it was drained, and its message groups would keep waiting for it.
    async fn close_inactive_sets(&self, route: &mut Route) -> Result<()> {
        let is_awaited = |broker: &Broker| broker.master.is_none() && broker.write_queues > 0;
        if route.brokers.iter().any(is_awaited) {
            let answer = self
                .ask(Command::request(request::GET_BROKER_CLUSTER_INFO))
                .await?;
            for broker in &mut route.brokers {
                if is_awaited(broker)
                    && announces_inactive_set(&answer, &broker.cluster, &broker.name)
                {
                    broker.write_queues = 0;
                }
            }
        }
        Ok(())
    }

    async fn cluster(&self) -> Result<ClusterInfo> {
        let answer = self
            .ask(Command::request(request::GET_BROKER_CLUSTER_INFO))
            .await?;
        ClusterInfo::from_json(&answer.body).map_err(|_| unexpected(&answer))
    }

    /// The masters of all brokers.
    pub(crate) async fn all_masters(&self) -> Result<Vec<Arc<str>>> {
        let brokers = self.cluster().await?.broker_addr_table.into_values();
        Ok(brokers
            .filter_map(|mut broker| broker.broker_addrs.remove(&0).map(Arc::from))
            .collect())
    }

    /// The masters to ask where no topic decides: those of the proxy's cluster, or all if that has none.
    pub(crate) async fn home_masters(&self) -> Result<Vec<Arc<str>>> {
        let home = self.cluster_name.as_deref().unwrap_or(DEFAULT_CLUSTER);
        let brokers = self.cluster().await?.broker_addr_table.into_values();
        let mut masters: Vec<_> = brokers
            .filter_map(|mut broker| {
                Some((
                    broker.cluster.as_deref() == Some(home),
                    broker.broker_addrs.remove(&0)?,
                ))
            })
            .collect();
        if masters.iter().any(|(is_home, _)| *is_home) {
            masters.retain(|(is_home, _)| *is_home);
        }
        Ok(masters
            .into_iter()
            .map(|(_, address)| address.into())
            .collect())
    }

    /// The masters of the template's route that get a new topic. They belong to one cluster, and all proxies choose alike.
    pub(crate) fn masters_for_new_topic(&self, template: &Route) -> Vec<Arc<str>> {
        let clusters = template.brokers.iter().map(|broker| &broker.cluster);
        let first = clusters.min_by_key(|name| (*name != DEFAULT_CLUSTER, *name));
        let chosen = self.cluster_name.as_ref().or(first);
        let brokers = template
            .brokers
            .iter()
            .filter(|broker| Some(&broker.cluster) == chosen);
        brokers.filter_map(|broker| broker.master.clone()).collect()
    }

    /// Asks one name server after the other, each once, until one answers, whatever the answer's code is.
    async fn ask(&self, request: Command) -> Result<Command> {
        let first = self.chosen.load(Ordering::Relaxed);
        let timeout = self.timings.name_server_timeout;
        let count = self.name_servers.len();
        let mut why = String::new();
        for at in (first..first + count).map(|step| step % count) {
            let addr = &self.name_servers[at];
            // The caller may give up before a silent name server has timed out. The next caller then begins with another one.
            self.chosen.store((at + 1) % count, Ordering::Relaxed);
            match self.client.call(addr, request.clone(), timeout).await {
                Ok(answer) => {
                    self.chosen.store(at, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(error) => {
                    tracing::debug!(%addr, %error, "name server does not answer");
                    why = error.to_string();
                }
            }
        }
        Err(Refusal::transient(format!(
            "the proxy reaches no name server (namesrvAddr): {why}"
        )))
    }

    pub(crate) fn suspect(&self, address: &Arc<str>) {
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

    /// Forgets what is not in use, and keeps the other routes fresh.
    pub(crate) async fn maintain(self: Arc<Self>) {
        loop {
            self.suspects
                .write()
                .retain(|_, since| since.elapsed() < self.timings.broker_avoidance);
            let is_used = |topic: &Topic| {
                topic
                    .known
                    .lock()
                    .as_ref()
                    .is_some_and(|(_, asked)| asked.elapsed() < self.timings.route_retention)
            };
            self.topics
                .write()
                .retain(|_, topic| Arc::strong_count(topic) > 1 || is_used(topic));
            let oldest = IDLE_PERIODS * self.timings.route_refresh;
            for (name, topic) in self.topics.read().iter() {
                let is_old = topic
                    .fetching
                    .try_lock()
                    .is_ok_and(|last| last.as_ref().is_some_and(|(at, _)| at.elapsed() >= oldest));
                if is_old {
                    let (routes, name, topic) = (self.clone(), name.clone(), topic.clone());
                    tokio::spawn(async move { routes.update(&name, &topic, oldest).await });
                }
            }
            tokio::time::sleep(self.timings.route_refresh).await;
        }
    }
}

fn unexpected(answer: &Command) -> Refusal {
    Refusal::transient(format!(
        "the server of namesrvAddr has answered with code {} ({}): is it a name server?",
        answer.code,
        answer.remark().trim()
    ))
}
