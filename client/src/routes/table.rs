//! [`RouteTable`]: the client's cache of topic routes, and of the broker addresses in them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use minimq_protocol::body::MASTER_ID;
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::error::Error;
use crate::routes::route::Route;

/// After this time the client stops polling for a lost master. Only the periodic route refresh can then find it again.
const LOST_MASTER_EXPIRY: Duration = Duration::from_secs(24 * 3600);
/// Each broker set registers a new topic by itself, normally within this time.
const REGISTRATION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct RouteTable {
    pub(crate) topics: DashMap<Arc<str>, CachedRoute>,
    /// By topic: the lock that is held while its route is fetched.
    pub(crate) fetch_locks: DashMap<Arc<str>, Arc<tokio::sync::Mutex<()>>>,
    /// By topic: the error of the last fetch, if no name server answered it.
    pub(crate) failed_fetches: DashMap<Arc<str>, FailedFetch>,
    /// By topic: when a name server last said that it does not exist.
    last_missing: DashMap<Arc<str>, Instant>,
    /// By topic: the broker sets whose masters are lost, and since when.
    lost: DashMap<Arc<str>, BTreeMap<String, Instant>>,
    /// By topic: when an error last made the client fetch the route again.
    last_error_refresh: DashMap<Arc<str>, Option<Instant>>,
    /// The addresses of all brokers in the routes, by name and id.
    brokers: RwLock<HashMap<String, BTreeMap<i64, String>>>,
    /// Grows with each route change, so that callers can detect stale caches.
    version: AtomicU64,
}

#[derive(Debug, Clone)]
pub(crate) struct CachedRoute {
    pub(crate) route: Arc<Route>,
    pub(crate) provisional: bool,
    pub(crate) fetched_at: Instant,
}

#[derive(Debug)]
pub(crate) struct FailedFetch {
    pub(crate) ended: Instant,
    pub(crate) error: Error,
}

impl RouteTable {
    pub(crate) fn record_missing(&self, topic: &str) {
        self.last_missing.insert(topic.into(), Instant::now());
    }

    /// The topics that have got their route in the last `REGISTRATION_TIME`, so that it may still lack broker sets.
    pub(crate) fn new_topics(&self) -> Vec<String> {
        self.last_missing
            .retain(|_, time| time.elapsed() < REGISTRATION_TIME);
        let mut topics = Vec::from_iter(
            self.last_missing
                .iter()
                .map(|entry| entry.key().to_string()),
        );
        topics.retain(|topic| self.topics.contains_key(topic.as_str()));
        topics
    }

    pub(crate) fn get(&self, topic: &str) -> Option<Arc<Route>> {
        Some(self.topics.get(topic)?.route.clone())
    }

    pub(crate) fn broker(&self, broker_name: &str) -> Option<BTreeMap<i64, String>> {
        self.brokers.read().get(broker_name).cloned()
    }

    pub(crate) fn master(&self, broker_name: &str) -> Option<String> {
        self.brokers
            .read()
            .get(broker_name)?
            .get(&MASTER_ID)
            .cloned()
    }

    /// All addresses, each with whether it is a slave.
    pub(crate) fn addresses(&self) -> Vec<(String, bool)> {
        let brokers = self.brokers.read();
        let all = brokers.values().flatten();
        all.map(|(id, addr)| (addr.clone(), *id != MASTER_ID))
            .collect()
    }

    pub(crate) fn forget(&self, topic: &str) {
        self.topics.remove(topic);
        self.fetch_locks.remove(topic);
        self.failed_fetches.remove(topic);
        self.lost.remove(topic);
        self.last_error_refresh.remove(topic);
        self.rebuild_broker_table();
        self.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn changes(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns whether the route differs from the old one.
    pub(crate) fn put(&self, topic: &str, route: Arc<Route>, provisional: bool) -> bool {
        let cached = CachedRoute {
            route: route.clone(),
            provisional,
            fetched_at: Instant::now(),
        };
        let before = self.topics.insert(topic.into(), cached);
        let changed = before.as_ref().is_none_or(|before| before.route != route);
        if changed {
            // A broker of a provisional route may never get the topic, so its master does not count as lost.
            if let Some(before) = before.filter(|before| !before.provisional) {
                self.record_lost_masters(topic, &before.route, &route);
            }
            self.rebuild_broker_table();
            self.version.fetch_add(1, Ordering::Release);
        }
        changed
    }

    fn record_lost_masters(&self, topic: &str, before: &Route, current: &Route) {
        let mut lost = self.lost.entry(topic.into()).or_default();
        // Add all masters of the old route, and then keep only those that the current route lacks.
        let brokers = before.data.broker_datas.iter();
        let masters = brokers.filter(|broker| broker.broker_addrs.contains_key(&MASTER_ID));
        lost.extend(masters.map(|broker| (broker.broker_name.clone(), Instant::now())));
        lost.retain(|broker, since| {
            !current.has_master(broker) && since.elapsed() < LOST_MASTER_EXPIRY
        });
    }

    pub(crate) fn lost_masters(&self, topic: &str) -> Vec<String> {
        self.masters_lost_within(topic, LOST_MASTER_EXPIRY)
    }

    pub(crate) fn masters_lost_within(&self, topic: &str, within: Duration) -> Vec<String> {
        let Some(lost) = self.lost.get(topic) else {
            return Vec::new();
        };
        let recent = lost.iter().filter(|(_, since)| since.elapsed() < within);
        recent.map(|(broker, _)| broker.clone()).collect()
    }

    /// Returns true at most once in `interval` for each topic.
    pub(crate) fn allow_error_refresh(&self, topic: &str, interval: Duration) -> bool {
        let mut last = self.last_error_refresh.entry(topic.into()).or_default();
        let due = last.is_none_or(|last| last.elapsed() >= interval);
        if due {
            *last = Some(Instant::now());
        }
        due
    }

    fn rebuild_broker_table(&self) {
        // Take the lock before reading the routes. Otherwise a thread that has read older routes could overwrite a
        // newer table.
        let mut table = self.brokers.write();
        let mut brokers: HashMap<String, BTreeMap<i64, String>> = HashMap::new();
        let mut newest: HashMap<String, Instant> = HashMap::new();
        for cached in &self.topics {
            for broker in &cached.route.data.broker_datas {
                // If several routes contain the broker, take its addresses from the route that was fetched last.
                let seen = newest.get(&broker.broker_name);
                if seen.is_none_or(|seen| *seen < cached.fetched_at) {
                    newest.insert(broker.broker_name.clone(), cached.fetched_at);
                    brokers.insert(broker.broker_name.clone(), broker.broker_addrs.clone());
                }
            }
        }
        *table = brokers;
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::body::{BrokerData, TopicRouteData};

    use super::*;

    /// A route with these broker sets, each with one member of the given broker id. 0 is the master.
    fn route(brokers: &[(&str, i64)]) -> Arc<Route> {
        let broker = |(name, id): &(&str, i64)| BrokerData {
            broker_name: (*name).to_owned(),
            broker_addrs: [(*id, format!("{name}:1"))].into(),
            cluster: None,
        };
        let data = TopicRouteData {
            broker_datas: brokers.iter().map(broker).collect(),
            ..TopicRouteData::default()
        };
        Route::new("t", data).into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_is_missed_until_it_is_back_or_a_day_has_passed() {
        let table = RouteTable::default();
        let lost_after = |brokers: &[(&str, i64)]| {
            let provisional = false;
            table.put("t", route(brokers), provisional);
            table.lost_masters("t").join(" ")
        };
        assert_eq!(lost_after(&[("a", 0), ("b", 0), ("c", 0)]), "");
        assert_eq!(lost_after(&[("a", 0), ("b", 1)]), "b c");
        assert_eq!(lost_after(&[("a", 0), ("b", 0)]), "c");
        tokio::time::advance(LOST_MASTER_EXPIRY).await;
        assert!(table.lost_masters("t").is_empty());
    }

    #[test]
    fn routes_that_come_at_the_same_time_leave_all_their_brokers_known() {
        let table = RouteTable::default();
        let barrier = std::sync::Barrier::new(2);
        let put_many = |side: &str| {
            let mut lost = Vec::new();
            for round in 0..500 {
                let name = format!("{side}{round}");
                let data = TopicRouteData {
                    broker_datas: vec![BrokerData {
                        broker_name: name.clone(),
                        broker_addrs: [(0, format!("{name}:1"))].into(),
                        cluster: None,
                    }],
                    ..TopicRouteData::default()
                };
                let route = Route::new(&name, data).into();
                let provisional = false;
                barrier.wait();
                table.put(&name, route, provisional);
                barrier.wait();
                if table.broker(&name).is_none() {
                    lost.push(name);
                }
            }
            lost
        };
        let lost = std::thread::scope(|threads| {
            let other = threads.spawn(|| put_many("b"));
            [put_many("a"), other.join().unwrap()].concat()
        });
        assert!(lost.is_empty(), "not known: {lost:?}");
    }
}
